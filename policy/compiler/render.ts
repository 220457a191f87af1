/**
 * A ruleset as one `nft -f` transaction: all or nothing in the kernel. Objects are added before
 * what refers to them and removed after it. Every text in it is made here or checked by parse.ts:
 * names of objects never reach the script.
 */
import { NPC_NFT_TABLE } from '../../api/host-resources.js';
import { FAMILIES, type Family, familyOf, formatCidr, type Ip } from '../../core/ip.js';
import {
  DELETE_FRAME_TABLE,
  FRAME_TABLE,
  GROUP_REPORTS,
  renderFrameChange,
  renderFrames,
} from './frame-rules.js';
import {
  type Chain,
  type Direction,
  type NamedSet,
  NO_RULES,
  type OwnPackets,
  type Rule,
  type Ruleset,
} from './ruleset.js';

const TABLE = `inet ${NPC_NFT_TABLE}`;
export const TABLES = [
  { family: 'inet', name: NPC_NFT_TABLE },
  { family: 'bridge', name: FRAME_TABLE },
] as const;
/** Whether they are there or not. */
export const DELETE_TABLES = `add table ${TABLE}\ndelete table ${TABLE}\n${DELETE_FRAME_TABLE}\n`;
/** Dropped packets go to this group of NFLOG, as with the original. */
export const LOG_GROUP = 86;

/** A map of the kernel: addresses of one family, each to the chain of a local pod. */
export interface VerdictMap {
  readonly direction: Direction;
  readonly family: Family;
  readonly entries: ReadonlyMap<Ip, string>;
}

/** In no order; `entries` hold both families. */
function mapsOf(ruleset: Ruleset): VerdictMap[] {
  return (['ingress', 'egress'] as const).flatMap((direction) =>
    FAMILIES.map((family) => ({ direction, family, entries: ruleset[direction] })),
  );
}

const OWN_SET = 'self';

/**
 * Sets with `ADDRESS . ADDRESS` of each pod that something isolates: what it sends to itself is
 * always allowed. Such packets pass here if they were sent to a service that chose the same pod.
 */
function ownSets(
  ruleset: Ruleset,
): { readonly name: string; readonly family: Family; readonly elements: ReadonlySet<string> }[] {
  const addresses = [...judgedAddresses(ruleset)];
  return FAMILIES.map((family) => {
    const own = addresses.filter((address) => familyOf(address) === family);
    return {
      name: `${OWN_SET}${family}`,
      family,
      elements: new Set(own.map(toItself)),
    };
  });
}

const toItself = (address: Ip): string => `${address} . ${address}`;

/** Those of local pods that something isolates. */
const judgedAddresses = ({ ingress, egress }: Ruleset): ReadonlySet<Ip> =>
  new Set([...ingress.keys(), ...egress.keys()]);

/** Makes the table anew, whatever was there. */
export function renderAll(ruleset: Ruleset): string {
  const lines = [
    // Deleting needs a table, and adding an existing one does no harm.
    `add table ${TABLE}`,
    `delete table ${TABLE}`,
    `add table ${TABLE}`,
    ...mapsOf(ruleset).map(
      ({ direction, family }) =>
        `add map ${TABLE} ${direction}${family} { type ipv${family}_addr : verdict; }`,
    ),
    ...ownSets(ruleset).map(
      ({ name, family }) =>
        `add set ${TABLE} ${name} { type ipv${family}_addr . ipv${family}_addr; }`,
    ),
  ];
  const empty = { ...ruleset, ...NO_RULES };
  const fixed = Object.entries(fixedChains(ruleset));
  for (const [name] of fixed) lines.push(`add chain ${TABLE} ${name}${hookOf(name, ruleset)}`);
  for (const [name, rules] of fixed) lines.push(...ruleLines(name, rules));
  return text([...lines, ...changeLines(empty, ruleset), ...renderFrames(ruleset)]);
}

/** @returns an empty text if there is nothing to do. */
export function renderChange(before: Ruleset, after: Ruleset): string {
  const sameBase =
    before.allowMulticast === after.allowMulticast &&
    before.ownPackets === after.ownPackets &&
    before.closedBridge === after.closedBridge;
  if (before.ports !== null && after.ports === null) {
    return `${renderAll(after)}${DELETE_FRAME_TABLE}\n`;
  }
  if (!sameBase || (before.ports === null) !== (after.ports === null)) return renderAll(after);
  const frames =
    before.ports === null || after.ports === null
      ? []
      : renderFrameChange(before.ports, after.ports, after.allowMulticast);
  // The kernel can't change a chain's hook, so the chain is made anew.
  const hooks = Object.entries(fixedChains(after)).flatMap(([name, rules]) =>
    hookOf(name, before) === hookOf(name, after)
      ? []
      : [
          `flush chain ${TABLE} ${name}`,
          `delete chain ${TABLE} ${name}`,
          `add chain ${TABLE} ${name}${hookOf(name, after)}`,
          ...ruleLines(name, rules),
        ],
  );
  return text([...changeLines(before, after), ...hooks, ...frames]);
}

const text = (lines: readonly string[]): string =>
  lines.length === 0 ? '' : `${lines.join('\n')}\n`;

const ruleLines = (chain: string, rules: readonly string[]): string[] =>
  rules.map((body) => `add rule ${TABLE} ${chain} ${body}`);

/** After service translation (-100), and before ordinary filters (0). */
export const HOOK_PRIORITY = -5;

/**
 * Packets pass the table while it could deny one. Without a hook its rules stay all the same: the
 * kernel tracks connections only while a rule asks for them, and those that exist when a policy is
 * made go on.
 */
const isHooked = ({ closedBridge, ingress, egress }: Ruleset): boolean =>
  closedBridge !== null || ingress.size + egress.size > 0;

/** The hook of a fixed chain has the chain's name. @returns null: the chain has none now. */
const hookNameOf = (chain: string, ruleset: Ruleset): string | null =>
  (chain === 'forward' || chain === 'output') && isHooked(ruleset) ? chain : null;

function hookOf(chain: string, ruleset: Ruleset): string {
  const hook = hookNameOf(chain, ruleset);
  if (hook === null) return '';
  return ` { type filter hook ${hook} priority ${HOOK_PRIORITY}; policy accept; }`;
}

/**
 * The chains that every ruleset has. A second chain at the hook would cost each packet as much as
 * the first one, so `forward` asks for both directions. What egress allows must go on to ingress
 * then, so `accept` is not the word for it: the packet gets a mark on its way out of the chains of
 * policies, in a field that packets of pods don't use.
 */
export function fixedChains(ruleset: Ruleset): Readonly<
  Record<'forward' | Direction, readonly string[]>
> & {
  readonly output?: readonly string[];
} {
  const { allowMulticast, closedBridge, ports } = ruleset;
  const known = 'ct state established,related accept';
  const judge = [
    // Without neighbour discovery no IPv6 address can be reached at all.
    'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept',
    `ip saddr . ip daddr @${OWN_SET}4 accept`,
    `ip6 saddr . ip6 daddr @${OWN_SET}6 accept`,
    ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept', 'ip6 daddr ff00::/8 accept'] : []),
    // Without them an isolated pod would miss the groups that it may receive. The other table sees
    // to it that only the router hears them.
    ...(ports === null ? [] : Object.values(GROUP_REPORTS).map((match) => `${match} accept`)),
    'jump egress',
    'jump ingress',
  ];
  const egress = [
    // Nobody else may have set it.
    `${IS_ALLOWED} ${CLEAR_MARK}`,
    'ip saddr vmap @egress4',
    'ip6 saddr vmap @egress6',
    `${IS_ALLOWED} ${CLEAR_MARK} return`,
  ];
  const ingress = ['ip daddr vmap @ingress4', 'ip6 daddr vmap @ingress6'];
  if (closedBridge !== null) ingress.push(`oifname ${JSON.stringify(closedBridge)} drop`);
  const chains = { egress, ingress, forward: [known, ...judge] };
  if (ruleset.ownPackets === null) return chains;
  return { ...chains, output: [known, OWN_PACKETS[ruleset.ownPackets], ...judge] };
}

const OWN_PACKETS: { readonly [O in OwnPackets]: string } = {
  addresses: 'fib saddr type local accept',
  // Any user: without a socket there is none.
  sockets: 'meta skuid != 4294967295 accept',
};

/** Without effect; fails in a kernel that can't tell the node's own packets by their addresses. */
export const OWN_ADDRESSES_TEST = [
  `add table ${TABLE}-test`,
  `add chain ${TABLE}-test output { type filter hook output priority ${HOOK_PRIORITY}; }`,
  `add rule ${TABLE}-test output ${OWN_PACKETS.addresses}`,
  `delete table ${TABLE}-test\n`,
].join('\n');

/** No type of service leads to such a priority, and devices of pods set it to zero. */
const ALLOWED = '574e:4e50';
const IS_ALLOWED = `meta priority ${ALLOWED}`;
const CLEAR_MARK = 'meta priority set none';
const ALLOW: { readonly [D in Direction]: string } = {
  egress: `meta priority set ${ALLOWED} return`,
  ingress: 'accept',
};

function changeLines(before: Ruleset, after: Ruleset): string[] {
  const lines: string[] = [];
  for (const [name, set] of after.sets) lines.push(...setChange(name, before.sets.get(name), set));
  const changed = [...after.chains].filter(([name, chain]) => {
    const old = before.chains.get(name);
    if (old === chain) return false;
    return old === undefined || bodyOf(old).join('\n') !== bodyOf(chain).join('\n');
  });
  for (const [name] of changed) {
    lines.push(`${before.chains.has(name) ? 'flush' : 'add'} chain ${TABLE} ${name}`);
  }
  for (const [name, chain] of changed) {
    for (const body of bodyOf(chain)) lines.push(`add rule ${TABLE} ${name} ${body}`);
  }
  const old = mapsOf(before);
  // Both have the same maps, or the table would be made anew.
  for (const [at, map] of mapsOf(after).entries()) lines.push(...mapChange(map, old[at]));
  lines.push(...ownSetChange(judgedAddresses(before), judgedAddresses(after)));
  const gone = [...before.chains].filter(([name]) => !after.chains.has(name));
  // Groups first: they refer to the chains of policies.
  gone.sort(([, a], [, b]) => Number(a.kind === 'policy') - Number(b.kind === 'policy'));
  for (const [name] of gone) lines.push(`flush chain ${TABLE} ${name}`);
  for (const [name] of gone) lines.push(`delete chain ${TABLE} ${name}`);
  for (const name of before.sets.keys()) {
    if (!after.sets.has(name)) lines.push(`delete set ${TABLE} ${name}`);
  }
  return lines;
}

function setChange(name: string, before: NamedSet | undefined, after: NamedSet): string[] {
  // What did not change is the same object, as the compiler keeps it.
  if (before === after) return [];
  const lines: string[] = [];
  if (before === undefined) {
    const port = after.type === 'endpoint' ? ' . inet_service' : '';
    lines.push(`add set ${TABLE} ${name} { type ipv${after.family}_addr${port}; }`);
  }
  return [...lines, ...elementChange(name, before?.elements ?? new Set(), after.elements)];
}

/** Thousands stay as they are, so that only the others become elements. */
function ownSetChange(before: ReadonlySet<Ip>, after: ReadonlySet<Ip>): string[] {
  const gone = [...before].filter((address) => !after.has(address));
  const fresh = [...after].filter((address) => !before.has(address));
  if (gone.length + fresh.length === 0) return [];
  return FAMILIES.flatMap((family) => {
    const ofFamily = (addresses: readonly Ip[]): ReadonlySet<string> =>
      new Set(addresses.filter((one) => familyOf(one) === family).map(toItself));
    return elementChange(`${OWN_SET}${family}`, ofFamily(gone), ofFamily(fresh));
  });
}

function elementChange(
  name: string,
  before: ReadonlySet<string>,
  after: ReadonlySet<string>,
): string[] {
  const gone = [...before].filter((element) => !after.has(element));
  const fresh = [...after].filter((element) => !before.has(element));
  const lines: string[] = [];
  if (gone.length > 0) lines.push(`delete element ${TABLE} ${name} { ${gone.join(', ')} }`);
  if (fresh.length > 0) lines.push(`add element ${TABLE} ${name} { ${fresh.join(', ')} }`);
  return lines;
}

function mapChange(after: VerdictMap, before: VerdictMap | undefined): string[] {
  const { direction, family, entries } = after;
  const old = before?.entries ?? new Map<Ip, string>();
  const changed = (a: ReadonlyMap<Ip, string>, b: ReadonlyMap<Ip, string>): string =>
    [...a]
      .filter(([address, chain]) => b.get(address) !== chain && familyOf(address) === family)
      .map(([address, chain]) => `${address} : jump ${chain}`)
      .join(', ');
  const [gone, fresh] = [changed(old, entries), changed(entries, old)];
  const lines: string[] = [];
  if (gone !== '') lines.push(`delete element ${TABLE} ${direction}${family} { ${gone} }`);
  if (fresh !== '') lines.push(`add element ${TABLE} ${direction}${family} { ${fresh} }`);
  return lines;
}

/** The rules of a chain. */
export function bodyOf(chain: Chain): string[] {
  const { kind, direction } = chain;
  const allow = ALLOW[direction];
  if (kind === 'policy') return chain.rules.map((rule) => ruleBody(rule, direction, allow));
  const log = `log prefix "${direction}" group ${LOG_GROUP}`;
  const jumps = chain.policies.map((policy) => `jump ${policy}`);
  const end = direction === 'egress' ? [`${IS_ALLOWED} return`] : [];
  return [...jumps, ...end, log, 'drop'];
}

function ruleBody(rule: Rule, direction: Direction, verdict: string): string {
  const { family, peer, protocol, ports, endpoints } = rule;
  const ip = family === 6 ? 'ip6' : 'ip';
  const field = `${ip} ${direction === 'ingress' ? 'saddr' : 'daddr'}`;
  const parts: string[] = [];
  if (peer?.kind === 'set') parts.push(`${field} @${peer.set}`);
  if (peer?.kind === 'block') {
    parts.push(
      // A prefix of no bits would be left out, and the rule would match both families.
      peer.cidr.prefixLength === 0
        ? `meta nfproto ipv${family === 6 ? 6 : 4}`
        : `${field} ${formatCidr(peer.cidr)}`,
    );
    if (peer.except.length > 0)
      parts.push(`${field} != { ${peer.except.map(formatCidr).join(', ')} }`);
    if (peer.exceptNodes !== null) parts.push(`${field} != @${peer.exceptNodes}`);
  }
  const name = protocol?.toLowerCase();
  if (endpoints !== null) parts.push(`${ip} daddr . ${name} dport @${endpoints}`);
  else if (ports !== null) {
    const ranges = ports.map(([first, last]) => (first === last ? first : `${first}-${last}`));
    parts.push(`${name} dport { ${ranges.join(', ')} }`);
  } else if (protocol !== null) parts.push(`meta l4proto ${name}`);
  return [...parts, verdict].join(' ');
}
