/**
 * Packets that a host must let pass, and what `weave doctor` says about those that its packet
 * filter refuses. The router tries them out, see host/firewall/find-dropping-rule.ts.
 */

import { isKernelSilent, isSilent } from '../../api/faults.js';
import type { Endpoint } from '../../api/find-endpoint.js';
import type { Finding } from '../../api/findings.js';
import { NFT_TABLE, NPC_NFT_TABLE, RULE_TABLE } from '../../api/host-resources.js';
import type { PacketQuestion, PacketRefusal, PacketVerdict } from '../../api/packet-filter.js';
import type { Report, ReportConnection } from '../../api/report.js';
import { type AttachmentView, EXPOSED_TARGET } from '../../api/workloads.js';
import {
  bitsOf,
  FAMILIES,
  type Family,
  ipFromBytes,
  networkOf,
  parseCidr,
  parseEndpoint,
  spanOf,
} from '../../core/ip.js';
import { MAX_LANES } from '../../core/limits.js';
import { lanePort } from '../../core/ports.js';
import type { HostSources } from '../host-actions.js';

/** Of a rule that lets packets pass, and of the sentence about them. */
interface Passage {
  readonly about: string;
  /** `refuses …` */
  readonly what: string;
  readonly ufw: string;
  readonly firewalld: string;
  readonly iptables: string;
  readonly nft: string;
  /** The rule may be there on purpose. */
  readonly mayBeIntended: boolean;
}

export interface Trial {
  readonly packet: PacketQuestion;
  readonly passage: Passage;
  /** What lets its answers pass, where these pass other rules. */
  readonly answer: Passage | null;
}

export interface TrialFacts {
  readonly report: Report;
  readonly attachments: readonly AttachmentView[];
  readonly servedPorts: HostSources['servedPorts'];
  /** This host forwards packets, and has a way to other networks. */
  readonly leadsOut: boolean;
}

const MAX_HOSTS = 4;
const MAX_SERVICES = 16;
/** Nobody has such an address, so that no rule names it. Source: RFC 5737, 3849. */
const SOMEWHERE = { 4: '203.0.113.113', 6: '2001:db8::113' } as const;
const CLIENT_PORT = 49_152;
const HTTPS = 443;
/** `--add-port` would open the port to all networks of the host. */
const TRUST_OVERLAY = '--zone=trusted --change-interface=weave';

export function trialsFor(facts: TrialFacts): Trial[] {
  return [...withOtherHosts(facts.report), ...FAMILIES.flatMap((one) => onOverlay(facts, one))];
}

/** Each family has rules of its own. */
function onOverlay({ attachments, servedPorts, leadsOut }: TrialFacts, family: Family): Trial[] {
  const exposed = ownCidr(attachments, family);
  const workload = attachments
    .filter(({ target }) => target !== EXPOSED_TARGET)
    .flatMap(({ cidrs }) => cidrs.find(isOf(family)) ?? [])[0];
  const inUse = attachments.flatMap(({ cidrs }) => cidrs.map(addressOf));
  const trials: Trial[] = [];
  const other = exposed === undefined ? null : unusedIn(exposed, inUse);
  if (exposed !== undefined && other !== null) {
    for (const toPort of servedPorts(family).slice(0, MAX_SERVICES)) {
      trials.push(served({ ...client(other), to: addressOf(exposed), toPort }));
    }
    if (leadsOut && family === 4) trials.push(toOtherNetworks(other));
  }
  if (workload !== undefined) {
    const from = unusedIn(workload, inUse) ?? SOMEWHERE[family];
    trials.push(switched({ ...client(from), to: addressOf(workload), toPort: HTTPS }));
  }
  return trials;
}

const client = (from: string) => ({ protocol: 'tcp', from, fromPort: CLIENT_PORT }) as const;

const familyIn = (text: string | null): Family => (text?.includes(':') ? 6 : 4);
const isOf = (family: Family) => (cidr: string) => familyIn(cidr) === family;

/** Of this host on the overlay. */
const ownCidr = (attachments: readonly AttachmentView[], family: Family): string | undefined =>
  attachments.find(({ target }) => target === EXPOSED_TARGET)?.cidrs.find(isOf(family));

const addressOf = (cidr: string): string => cidr.replace(/\/.*$/, '');

/** The last address of a network that no workload here has. */
function unusedIn(cidr: string, inUse: readonly string[]): string | null {
  const network = networkOf(parseCidr(cidr));
  const [first, last] = spanOf(network);
  for (let address = last - 1n; address > first; address--) {
    const digits = address.toString(16).padStart(bitsOf(network.address) / 4, '0');
    const text = ipFromBytes(Buffer.from(digits, 'hex'));
    if (!inUse.includes(text)) return text;
  }
  return null;
}

function withOtherHosts({ Router: { Connections, Port }, WeaveNet: own }: Report): Trial[] {
  const hostsWhere = (isAffected: typeof isSilent) => {
    const ends = (Connections ?? [])
      .filter((connection, index) => isAffected(connection, own?.Connections[index]))
      .flatMap(({ Address }) => parseEndpoint(Address) ?? []);
    return [...new Map(ends.map((end) => [end.ip, end])).values()].slice(0, MAX_HOSTS);
  };
  return [
    ...hostsWhere(isSilent).flatMap(({ ip: host, port }) =>
      (['tcp', 'udp'] as const).flatMap((protocol) => {
        const fromPort = protocol === 'udp' ? Port : CLIENT_PORT;
        return [
          sent({ protocol, from: null, fromPort, to: host, toPort: port }),
          received({ protocol, from: host, fromPort: port, to: null, toPort: Port }),
        ];
      }),
    ),
    ...hostsWhere(isKernelSilent).map(({ ip: host }) => {
      const ends = { from: host, fromPort: CLIENT_PORT, to: null, toPort: Port + 1 };
      const trial = received({ protocol: 'udp', ...ends });
      const what = `${trial.passage.what}, so the kernel can't forward frames`;
      const passage = { ...trial.passage, about: 'fastdp', what, mayBeIntended: true };
      return { ...trial, passage };
    }),
    ...(Connections ?? [])
      .flatMap((connection) => blockedLanes(connection, Port))
      .slice(0, MAX_HOSTS),
  ];
}

/** Tries the port of the first one. The remedy opens the ports of all. */
function blockedLanes({ State, Address, Attrs }: ReportConnection, meshPort: number): Trial[] {
  const [, lane] = /^lane(\d)/.exec(`${Attrs?.['blocked']}`) ?? [];
  const from = parseEndpoint(Address)?.ip;
  if (State !== 'established' || lane === undefined || from === undefined) return [];
  const toPort = lanePort(meshPort, Number(lane));
  const packet = { protocol: 'udp', from, fromPort: toPort, to: null, toPort } as const;
  const trial = received(packet, [lanePort(meshPort, 1), lanePort(meshPort, MAX_LANES)]);
  const what = `${trial.passage.what}, which limits the speed of encrypted traffic`;
  return [{ ...trial, passage: { ...trial.passage, about: 'lanes', what, mayBeIntended: true } }];
}

/** What other hosts send to this one. @param ports to open: one, or the first and the last. */
const received = (packet: PacketQuestion, ports = [packet.toPort]): Trial => {
  const { protocol, from, toPort } = packet;
  const passage = {
    about: `to ${from}`,
    what: `incoming ${protocol.toUpperCase()} from ${from} to port ${toPort}`,
    ufw: `allow ${ports.join(':')}/${protocol}`,
    firewalld: `--add-port=${ports.join('-')}/${protocol}`,
    iptables: `-p ${protocol} --dport ${ports.join(':')}`,
    nft: `${protocol} dport ${ports.join('-')}`,
    mayBeIntended: false,
  };
  return { packet, passage, answer: null };
};

/** What this host sends itself. */
const sent = (packet: PacketQuestion): Trial => {
  const { protocol, to, toPort } = packet;
  const passage = {
    about: `to ${to}`,
    what: `outgoing ${protocol.toUpperCase()} to port ${toPort} of ${to}`,
    ufw: `allow out ${toPort}/${protocol}`,
    firewalld: `--add-port=${toPort}/${protocol}`,
    iptables: `-p ${protocol} --dport ${toPort}`,
    nft: `${protocol} dport ${toPort}`,
    mayBeIntended: false,
  };
  const answer = {
    ...passage,
    what: `answers from ${protocol.toUpperCase()} port ${toPort} of ${to}`,
    ufw: `allow proto ${protocol} from ${to} port ${toPort}`,
    iptables: `-p ${protocol} --sport ${toPort} -m conntrack --ctstate ESTABLISHED`,
    nft: `${protocol} sport ${toPort} ct state established`,
  };
  return { packet, passage, answer };
};

/** What other hosts and workloads ask of this one. */
const served = (packet: PacketQuestion): Trial => {
  const { protocol, toPort } = packet;
  const passage = {
    about: 'services',
    what: `connections from the overlay to ${protocol.toUpperCase()} port ${toPort} of this host`,
    ufw: `allow in on weave to any port ${toPort} proto ${protocol}`,
    firewalld: TRUST_OVERLAY,
    iptables: `-i weave -p ${protocol} --dport ${toPort}`,
    nft: `iifname "weave" ${protocol} dport ${toPort}`,
    mayBeIntended: true,
  };
  return { packet, passage, answer: null };
};

const switched = (packet: PacketQuestion): Trial => {
  const passage = {
    about: 'workloads',
    what: 'packets between workloads',
    ufw: 'route allow in on weave out on weave',
    firewalld: TRUST_OVERLAY,
    iptables: '-i weave -o weave',
    nft: 'iifname "weave" oifname "weave"',
    mayBeIntended: false,
  };
  return { packet, passage, answer: null };
};

export interface Ends {
  readonly source: Endpoint;
  readonly destination: Endpoint;
  readonly protocol: 'tcp' | 'udp';
  readonly port: number;
}

/**
 * @param ownName peer name of this host.
 * @returns what `weave trace` has this host try; null: the packet does not pass this host.
 */
export function trialBetween(
  { source, destination, protocol, port }: Ends,
  ownName: string,
  attachments: readonly AttachmentView[],
): Trial | null {
  const exposed = ownCidr(attachments, familyIn(destination.address ?? source.address)) ?? null;
  const inUse = attachments.flatMap(({ cidrs }) => cidrs.map(addressOf));
  const own = exposed && addressOf(exposed);
  const isHere = (end: Endpoint): boolean => end.peer === ownName;
  const from = source.address ?? (isHere(source) ? own : exposed && unusedIn(exposed, inUse));
  const to = destination.address ?? (isHere(destination) ? own : null);
  if (from === null || to === null || !(isHere(source) || isHere(destination))) return null;
  const packet = { protocol, from, fromPort: CLIENT_PORT, to, toPort: port };
  if (from === own) return sent(packet);
  return to === own ? served(packet) : switched(packet);
}

const toOtherNetworks = (workload: string): Trial => {
  const common = { about: 'forwarding', firewalld: TRUST_OVERLAY, mayBeIntended: true };
  return {
    packet: { ...client(workload), to: SOMEWHERE[4], toPort: HTTPS },
    passage: {
      ...common,
      what: 'packets of workloads to other networks',
      ufw: 'route allow in on weave',
      iptables: '-i weave',
      nft: 'iifname "weave"',
    },
    answer: {
      ...common,
      what: 'answers of other networks to workloads',
      ufw: 'route allow out on weave',
      // `iptables` can't list what `nft` writes for states of connections.
      iptables: '-o weave -m conntrack --ctstate ESTABLISHED,RELATED',
      nft: 'oifname "weave" ct state established,related',
    },
  };
};

/** What our own tables refuse, they refuse on purpose: policies, the ports of routers. */
const OWN_CHAINS = new RegExp(`^\\S+ (${NFT_TABLE}|${NPC_NFT_TABLE}|${RULE_TABLE}) `);

const IPTABLES_TABLES: readonly string[] = ['filter', 'mangle', 'raw', 'security'];

type Firewall = Pick<HostSources, 'hasUfw' | 'hasStrictRoutes'>;

export function aboutPackets(
  trials: readonly Trial[],
  verdicts: readonly PacketVerdict[],
  host: Firewall,
): Finding[] {
  const told = new Set<string>();
  return trials.flatMap(({ packet, passage, answer }, index) => {
    const refusal = verdicts[index]?.refusal ?? null;
    if (refusal === null || OWN_CHAINS.test(refusal.chain ?? '')) return [];
    const refused = refusal.isAnswer && answer !== null ? answer : passage;
    const [by, fix] = causeOf(refused, refusal, host);
    // One command often opens both families.
    const key = `${refused.what} ${fix}`;
    if (told.has(key)) return [];
    told.add(key);
    const over = familyIn(packet.from ?? packet.to) === 6 ? ' over IPv6' : '';
    const intended = refused.mayBeIntended ? ', perhaps on purpose' : '';
    return [
      {
        about: refused.about,
        state: refused.mayBeIntended ? 'warning' : 'fault',
        text: `this host refuses ${refused.what}${over}${intended}: ${by}`,
        fix,
      },
    ];
  });
}

/**
 * The command that lets packets pass whatever refuses them. test/support/remedies.ts has a row for
 * each.
 */
const OPENINGS = {
  'strict-routes': () => 'sysctl -w net.ipv4.conf.all.rp_filter=2',
  firewalld: ({ firewalld }) => `firewall-cmd --permanent ${firewalld} && firewall-cmd --reload`,
  // A later rule would not help against one that refuses.
  ufw: ({ ufw }, { rule }) =>
    `ufw ${rule === null || ufw.startsWith('route') ? '' : 'prepend '}${ufw}`,
  iptables({ iptables }, { chain }) {
    const [family, table, name] = partsOf(chain);
    const place = table === 'filter' ? name : `${name} -t ${table}`;
    return `${family}tables -I ${place} ${iptables} -j ACCEPT`;
  },
  nft: ({ nft }, { chain }) => `nft 'insert rule ${chain} ${nft} accept'`,
} as const satisfies Readonly<Record<string, (to: Passage, refusal: PacketRefusal) => string>>;

export type Opening = keyof typeof OPENINGS;

const partsOf = (chain: string | null): readonly string[] => chain?.split(' ') ?? [];

function openingFor({ chain }: PacketRefusal, host: Firewall): Opening | null {
  if (chain === null) return host.hasStrictRoutes() ? 'strict-routes' : null;
  const [family = '', table = ''] = partsOf(chain);
  if (table === 'firewalld') return 'firewalld';
  if (!/^ip6?$/.test(family) || !IPTABLES_TABLES.includes(table)) return 'nft';
  return table === 'filter' && host.hasUfw(family === 'ip' ? 4 : 6) ? 'ufw' : 'iptables';
}

/** @returns what refuses it, and the command that lets it pass. */
function causeOf(
  passage: Passage,
  refusal: PacketRefusal,
  host: Firewall,
): readonly [by: string, fix: string | null] {
  const { chain, rule, isRouted } = refusal;
  const opening = openingFor(refusal, host);
  // Before the kernel has chosen a route, no rule can name the interface to which it leads.
  const reachable = (match: string): string =>
    isRouted ? match : match.replace(/ ?(-o weave|oifname "weave") ?/, ' ').trim();
  const { iptables, nft } = passage;
  const to = { ...passage, iptables: reachable(iptables), nft: reachable(nft) };
  const by =
    chain !== null
      ? `${rule ?? 'the policy of the chain'} (${chain})`
      : opening === 'strict-routes'
        ? 'the strict reverse-path filter of the kernel'
        : 'something other than nftables, such as iptables-legacy';
  return [by, opening && OPENINGS[opening](to, refusal)];
}
