/**
 * The rules as two nftables tables. Workloads are judged by their port, where a frame leaves the
 * bridge, so it doesn't matter to which of their addresses it is sent, or which way it came.
 *
 *   bridge  enter   a guarded address comes from its own port only        priority = OWN
 *   inet            notes connections that an owner has begun             mark of the connection
 *                   their answers, and errors about any connection        priority = ANSWER
 *                   judges what is for this host, or for a network behind it
 *   bridge  leave   judges what is for a port; a port that is not listed yet is closed
 *
 * Not every kernel tracks connections in the bridge family, hence the priorities. Only answers pass
 * unjudged: a rule holds at once for open connections. And only answers to an owner: else anybody
 * could make up a question in the target's name, and then answer it.
 */
import { INTERFACE_PREFIX, RULE_TABLE } from '../../api/host-resources.js';
import { type Cidr, FAMILIES, type Family, familyOf, formatCidr, type Ip } from '../../core/ip.js';
import type { Table } from '../../host/firewall/table-change.js';
import { HOST_PORT_GROUP, HOST_PORT_PREFIX } from '../../host/linux/interface-names.js';
import { digest } from '../compiler/policy-rules.js';
import { bodyOf, LOG_GROUP } from '../compiler/render.js';
import type { Rule } from '../compiler/ruleset.js';
import { type Groups, type Holder, isChosen } from './name-groups.js';
import { type AllowRule, ANY, isName } from './rule.js';

export const RULE_TABLES = [
  { family: 'inet', name: RULE_TABLE },
  { family: 'bridge', name: RULE_TABLE },
] as const;
/** Prefix in the log of packets with the address of another port. */
export const FORGED = 'forged';

export interface BridgePort extends Holder {
  /** Of the interface: unlike its name, it is not given twice. */
  readonly index: number;
  /** `new`: its names aren't known yet. `foreign`: of a virtual machine, or whatever else. */
  readonly kind: 'workload' | 'new' | 'foreign';
}

export interface BridgeFacts {
  readonly bridge: string;
  /** null: the router is starting, and doesn't know yet who is who. */
  readonly self: Holder | null;
  readonly ports: readonly BridgePort[];
  /** Virtual machines with an address of this host, also those that are off. */
  readonly machines: readonly Holder[];
  /** At which workloads ask this host for names. */
  readonly dnsPort: number | null;
  /** Packets between ports pass connection tracking. */
  readonly tracksBridge: boolean;
}

/** No type of service leads to such priorities. */
const OWN = '574e:4e60';
const ANSWER = '574e:4e70';
/** A bit in the mark of connections that kube-proxy, CNI plugins and Tailscale leave alone. */
const BEGUN = '0x1000';
const IS_ANSWER = [`ct direction reply ct mark & ${BEGUN} != 0`, 'ct state related'];
const LOG = `limit rate 50/second log group ${LOG_GROUP}`;

/** What a target gets whatever its rules say. */
const ALWAYS = [
  // Groups and neighbour discovery. `nft` knows few names without /etc/protocols.
  'ip protocol 2 accept',
  'meta l4proto 58 icmpv6 type 130-137 accept',
  // Groups that it has joined. Those that every machine is in would lead to all its UDP ports.
  'ip daddr 224.0.0.3-239.255.255.255 accept',
  'ip6 daddr ff02::3-ffff:: ip6 daddr != { ff02::1:ff00:0/104, ff05::2 } accept',
];

const ipOf = (family: Family): string => (family === 4 ? 'ip' : 'ip6');
/** A rule for each family. */
const both = (rule: (ip: string, family: Family) => string): string[] =>
  FAMILIES.map((family) => rule(ipOf(family), family));
const idOf = (end: string): string => digest(end).slice(0, 12);

type Sets = Table['sets'];
type Chains = Table['chains'];

function addressSets(name: string, all: Iterable<Ip>): Sets {
  const addresses = [...all];
  return Object.fromEntries(
    FAMILIES.map((family) => [
      `${name}${family}`,
      { type: `ipv${family}_addr`, elements: addresses.filter((one) => familyOf(one) === family) },
    ]),
  );
}

export function ruleTables(groups: Groups, facts: BridgeFacts): readonly Table[] {
  const sources = [...new Set(groups.rules.map(({ from }) => from))].filter(isName);
  const relied = sources.flatMap((name) => [...groups.given(name)]);
  const held = facts.ports.filter((port) => groups.targetsOf(port).length > 0);
  const ofHost = facts.self !== null && groups.targetsOf(facts.self).length > 0 ? [facts.self] : [];
  const reached = groups.targets.filter(isName).map((to) => ({
    to,
    addresses: addressesOfTarget(to, groups, facts),
  }));
  const sets: Sets = Object.assign(
    addressSets('guarded', [...relied, ...[...held, ...ofHost].flatMap((one) => one.addresses)]),
    addressSets(
      'targets',
      reached.flatMap(({ addresses }) => addresses),
    ),
    ...sources.map((name) => addressSets(`from-${idOf(name)}-`, groups.given(name))),
    ...reached.map(({ to, addresses }) => addressSets(`to-${idOf(to)}-`, addresses)),
  );
  const chains = sharedChains(groups);
  return [
    { ...RULE_TABLES[0], ...hostTable(groups, facts, sets, chains) },
    { ...RULE_TABLES[1], ...portTable(groups, facts, sets, chains) },
  ];
}

/** With machines of other hosts: one may arrive here at any time. */
function addressesOfTarget(to: string, groups: Groups, { machines }: BridgeFacts): Ip[] {
  const isHere = (address: Ip): boolean => machines.some((one) => one.addresses.includes(address));
  return [
    ...groups.given(to),
    ...groups.addressesOf(groups.entriesOf(to).filter(isChosen)).filter((one) => !isHere(one)),
    ...machines.flatMap(({ labels, addresses }) => (labels.includes(to) ? addresses : [])),
  ];
}

const matchNetwork = (network: Cidr): string =>
  `${ipOf(familyOf(network.address))} daddr ${formatCidr(network)}`;

/** For each target: what it allows. And the same by address, for what has no port of its own. */
function sharedChains(groups: Groups): Chains {
  const allowing = groups.targets.map((to) => {
    const rules = groups.rules
      .filter((one) => one.to === to)
      .flatMap((one) => compile(one, groups));
    const chain = { kind: 'policy', direction: 'ingress', policy: to, rules } as const;
    return [`allow-${idOf(to)}`, { rules: bodyOf(chain) }];
  });
  const matchesOf = (to: string): string[] =>
    isName(to)
      ? both((ip, family) => `${ip} daddr @to-${idOf(to)}-${family}`)
      : groups.networksOf(to).map(matchNetwork);
  const addressed = groups.targets.flatMap((to) =>
    matchesOf(to).map((match) => `${match} jump allow-${idOf(to)}`),
  );
  return {
    ...Object.fromEntries(allowing),
    'by-address': { rules: toTargets(groups).map((match) => `${match} goto addressed`) },
    addressed: { rules: ['jump always', ...addressed, 'goto refuse'] },
    // Broadcasts aren't meant for the target.
    refuse: { rules: [`meta pkttype != 1-2 ${LOG}`, 'drop'] },
    forged: { rules: [`${LOG} prefix "${FORGED}"`, 'drop'] },
  };
}

const toTargets = (groups: Groups): string[] => [
  ...both((ip, family) => `${ip} daddr @targets${family}`),
  ...groups.targets.flatMap((to) => groups.networksOf(to).map(matchNetwork)),
];

/** As the rules of a network policy. */
function compile({ from, ports }: AllowRule, groups: Groups): Rule[] {
  const rest = {
    protocol: ports?.protocol ?? null,
    ports: ports && [[ports.first, ports.last] as const],
    endpoints: null,
  };
  if (from === ANY) return [{ family: null, peer: null, ...rest }];
  if (isName(from)) {
    const setOf = (family: Family): string => `from-${idOf(from)}-${family}`;
    return FAMILIES.map((family) => ({
      family,
      peer: { kind: 'set', set: setOf(family) },
      ...rest,
    }));
  }
  return groups.networksOf(from).map((cidr) => {
    const peer = { kind: 'block', cidr, except: [], exceptNodes: null } as const;
    return { family: familyOf(cidr.address), peer, ...rest };
  });
}

const judging = (targets: readonly string[]): string[] => [
  'jump always',
  ...targets.map((to) => `jump allow-${idOf(to)}`),
  'goto refuse',
];

function hostTable(groups: Groups, facts: BridgeFacts, sets: Sets, chains: Chains) {
  const { bridge, self, dnsPort } = facts;
  const [from, to] = [`iifname "${bridge}"`, `oifname "${bridge}"`];
  const [notFrom, notTo] = [`iifname != "${bridge}"`, `oifname != "${bridge}"`];
  const targets = self === null ? [] : groups.targetsOf(self);
  const isClosed = self === null || targets.length > 0;
  const own = self?.addresses ?? [];
  const isSource = groups.rules.some(
    (rule) => rule.from !== ANY && own.some((address) => groups.has(rule.from, address)),
  );
  const names = dnsPort === null ? [] : [`meta l4proto { 6, 17 } th dport ${dnsPort} accept`];
  const answers = IS_ANSWER.map((match) => `${match} meta priority set ${ANSWER}`);
  const hook = (name: string, priority: number, rules: readonly string[]) => ({
    [name]: { hook: `type filter hook ${name} priority ${priority};`, rules },
  });
  return {
    sets: { ...sets, ...addressSets('self', own) },
    chains: {
      ...chains,
      always: { rules: [...IS_ANSWER.map((match) => `${match} accept`), ...ALWAYS] },
      host: { rules: judging(targets) },
      begun: {
        rules: [
          // A connection older than the tracking, of which this end is the server.
          'tcp flags & (syn | ack) != syn tcp sport < 32768 return',
          `ct direction original ct mark set ct mark | ${BEGUN}`,
        ],
      },
      // Containers on other bridges, and machines of the host's own networks.
      entering: {
        rules: [
          ...both((ip, f) => `${ip} saddr @guarded${f} fib saddr ${to} goto forged`),
          'goto begun',
        ],
      },
      // Before addresses are translated, so that a published port has the number that users know.
      // Any address of this host counts: workloads could send to that of its network card.
      ...hook('prerouting', -160, [
        `meta priority ${OWN} ${from} jump begun`,
        ...names.flatMap((rule) => both((ip, f) => `${ip} daddr @self${f} ${rule}`)),
        ...(isClosed ? [`${from} fib daddr type local goto host`] : []),
      ]),
      ...hook('input', -5, [
        `${from} fib daddr type != local goto ${isClosed ? 'host' : 'by-address'}`,
        ...(isClosed ? [] : [`${from} goto by-address`]),
      ]),
      ...hook('forward', -5, [
        `${from} ${notTo} goto by-address`,
        `${notTo} accept`,
        `${notFrom} jump entering`,
        ...answers,
      ]),
      ...hook('output', -5, [
        `${notTo} accept`,
        // Any user may send from any IPv6 address.
        ...both((ip, f) => `${ip} saddr @guarded${f} fib saddr type != local goto forged`),
        'jump begun',
        ...answers,
      ]),
      // A workload that sends by way of this host must not get the host's rights with its address.
      masqueraded: { rules: toTargets(groups).map((match) => `${match} goto forged`) },
      ...hook(
        'postrouting',
        110,
        isSource
          ? both(
              (ip, f) =>
                `${ip} saddr @self${f} ct direction original ${from} ${to} goto masqueraded`,
            )
          : [],
      ),
    },
  };
}

function portTable(groups: Groups, facts: BridgeFacts, sets: Sets, chains: Chains) {
  const { ports, self, tracksBridge } = facts;
  const known = ports.filter(({ kind }) => kind !== 'new');
  const judged: Record<string, { rules: readonly string[] }> = {};
  const verdictOf = (port: BridgePort): string => {
    const targets = groups.targetsOf(port);
    if (self === null) return 'goto closed';
    if (targets.length === 0) return port.kind === 'foreign' ? 'goto by-address' : 'accept';
    const name = `judge-${idOf(targets.join(' '))}`;
    judged[name] = { rules: judging(targets) };
    return `goto ${name}`;
  };
  const verdicts = known.map((port) => `${port.index} : ${verdictOf(port)}`);
  const own = FAMILIES.map((family) => {
    const elements = ports.flatMap(({ index, addresses }) =>
      addresses.filter((one) => familyOf(one) === family).map((one) => `${index} . ${one}`),
    );
    return [`own${family}`, { type: `iface_index . ipv${family}_addr`, elements }];
  });
  // With its protocol named, `nft` also finds a packet behind a VLAN tag.
  const sent = (ip: string): string => `meta protocol ${ip}`;
  return {
    sets: {
      ...sets,
      ...Object.fromEntries(own),
      ...addressSets(
        'machines',
        facts.machines.flatMap(({ addresses }) => addresses),
      ),
      known: { type: 'iface_index', elements: known.map(({ index }) => `${index}`) },
      ports: { type: 'iface_index : verdict', elements: verdicts },
    },
    chains: {
      ...chains,
      ...judged,
      always: {
        rules: [
          'ether type { 0x8100, 0x88a8 } drop',
          ...both((ip, f) => `meta priority ${ANSWER} oif . ${ip} daddr @own${f} accept`),
          `meta priority ${ANSWER} meta l4proto { 1, 58 } accept`,
          'ether type arp accept',
          'udp sport 67 udp dport 68 accept',
          // Later fragments have no ports, and are of no use without the first.
          'ip frag-off & 0x1fff != 0 accept',
          'ether type ip6 frag frag-off != 0 accept',
          ...(tracksBridge ? [] : ['tcp flags & (syn | ack) != syn accept']),
          ...ALWAYS,
        ],
      },
      closed: { rules: ['jump always', `meta priority ${ANSWER} accept`, 'drop'] },
      // Its addresses aren't known yet, and it must be able to announce them.
      'from-new': {
        rules: [`${sent('ip6')} ip6 saddr fe80::/10 accept`, `meta priority set ${OWN} accept`],
      },
      enter: {
        // After `weave-ports`, which notes who uses which address.
        hook: 'type filter hook prerouting priority -240;',
        rules: [
          `meta iifgroup ${HOST_PORT_GROUP} accept`,
          ...both(
            (ip, f) => `${sent(ip)} iif . ${ip} saddr @own${f} meta priority set ${OWN} accept`,
          ),
          // Other bridges of the host pass here, too.
          `iif != @known iifname != "${INTERFACE_PREFIX}*" accept`,
          `iifname "${HOST_PORT_PREFIX}*" accept`,
          'meta priority set none',
          ...both((ip, f) => `${sent(ip)} ${ip} saddr @guarded${f} goto forged`),
          // Two tags hide the packet, and receivers take empty ones away.
          'meta protocol { 0x8100, 0x88a8 } @ll,116,12 0 drop',
          'iif != @known goto from-new',
          `${sent('arp')} arp saddr ip @guarded4 iif . arp saddr ip != @own4 drop`,
        ],
      },
      leave: {
        hook: 'type filter hook postrouting priority -240;',
        rules: [
          'oif vmap @ports',
          `oifname "${HOST_PORT_PREFIX}*" accept`,
          `oifname "${INTERFACE_PREFIX}*" goto closed`,
          // A machine may start while no router runs. Other such ports are on other bridges.
          'ip daddr @machines4 goto by-address',
        ],
      },
    },
  };
}
