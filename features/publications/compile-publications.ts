/** Turns the publications of which this host is an end into nftables rules and policy routes. */

import type { BootProtection } from '../../host/boot/boot-rules.js';
import { MARKS, stage, TABLES } from '../../host/firewall/layout.js';
import {
  dynamicSet,
  type NftChains,
  type NftTableSpec,
} from '../../host/firewall/nft-table-spec.js';
import { drop } from '../../host/firewall/rule-syntax.js';
import { NON_PUBLIC_NETWORKS, PRIVATE_NETWORKS } from '../../host/firewall/ruleset-input.js';
import {
  ANY_ADDRESS,
  createRoutingRule,
  POLICY_ROUTING,
  type PolicyRoutingSpec,
} from '../../host/linux/policy-routing.js';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.js';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { type Cidr, type Ip, isIpv6, parseCidr } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { ProxiedPort } from './docker-proxies.js';
import {
  formatPortRange,
  isRange,
  type Ports,
  type Publication,
  parsePorts,
} from './publication.js';

export const [PUBLICATION_TABLE] = TABLES.publications;

export interface PublicationPlan {
  readonly bridge: { readonly name: string; readonly index: number };
  /** This host's addresses on the bridge, in both families. */
  readonly ownAddresses: readonly Ip[];
  /** The one of them to which servers forward, or null if it is not known yet. */
  readonly address: Ip | null;
  /** The overlay's IPv4 subnets, and the networks that gateways route into it. */
  readonly internalNetworks: readonly Cidr[];
  /** The publications that this host serves, each with its target's overlay address. */
  readonly served: readonly (Publication & { readonly to: Ip })[];
  /** This host's published ports whose targets have no known address. */
  readonly unservedPorts: readonly Ports[];
  /** The publications that lead to this host. */
  readonly received: readonly Publication[];
  /** Those of their ports on which Docker's proxy listens. */
  readonly proxiedPorts: readonly ProxiedPort[];
  /** Their servers, each with its overlay address if that is known. */
  readonly servers: readonly { readonly host: PeerName; readonly address: Ip | null }[];
}

/**
 * A server counts new connections before and after its firewall, and bytes. A target counts those
 * that have passed its firewall, to a program or to a container.
 */
export type CounterKind = 'arrived' | 'forwarded' | 'received' | 'sent' | 'program' | 'container';

export const counterName = (ports: Ports, kind: CounterKind): string =>
  `${ports.protocol}-${formatPortRange(ports)}-${kind}`;

/** Returns the ports that a table serves, from the names of its counters. */
export const listServedPorts = (counterNames: Iterable<string>): Ports[] =>
  [...counterNames].flatMap((name) => {
    const [, protocol, range] = /^(tcp|udp)-(.+)-arrived$/.exec(name) ?? [];
    return parsePorts(`${range}/${protocol}`) ?? [];
  });

const count = (ports: Ports, kind: CounterKind) => `counter name "${counterName(ports, kind)}"`;

/** Returns the networks whose addresses never belong to a client of a published port. */
export const listNonClientNetworks = (internalNetworks: readonly Cidr[]): Cidr[] => [
  ...NON_PUBLIC_NETWORKS.map(parseCidr),
  ...internalNetworks,
];

/** nftables merges the overlapping elements of an anonymous set. */
const toSet = (networks: readonly Cidr[]): string =>
  `{ ${formatUniqueSubnets(networks).join(', ')} }`;

/** Matches all packets of the connections to some ports, including replies and ICMP errors. */
const matchConnections = (ports: Ports): string =>
  `ct original protocol ${ports.protocol} ct original proto-dst ${formatPortRange(ports)}`;

const isUdp = ({ target }: Publication): boolean => target.ports.protocol === 'udp';

/** Returns the tables, which are empty if this host is an end of no publication. */
export const compileTables = (plan: PublicationPlan): NftTableSpec[] => [
  {
    ...PUBLICATION_TABLE,
    sets: plan.received.some(isUdp)
      ? { 'udp-clients': dynamicSet('ipv4_addr . inet_service . inet_service', '2m') }
      : {},
    chains: { ...buildServerChains(plan), ...buildTargetChains(plan), ...buildUnicastChain(plan) },
  },
  { ...TABLES.publications[1], sets: {}, chains: buildUnicastChain(plan) },
];

/**
 * A UDP socket also receives broadcasts, multicast and anycast, whose senders the data plane does
 * not check.
 */
function buildUnicastChain({ received, bridge }: PublicationPlan): NftChains {
  const rules = received.filter(isUdp).map(({ target }) => {
    const match = `iifname "${bridge.name}" udp dport ${formatPortRange(target.ports)}`;
    return `${match} fib daddr type != local ${drop('member-denied')}`;
  });
  return rules.length === 0
    ? {}
    : { 'unicast-only': { hook: stage('ip.input.publication-unicast'), rules } };
}

function buildServerChains(plan: PublicationPlan): NftChains {
  const { served, unservedPorts, bridge } = plan;
  if (served.length + unservedPorts.length === 0) return {};
  const perConnection = (render: (match: string, ports: Ports) => string[]): string[] =>
    served.flatMap(({ server: { ports }, to }) =>
      render(`ct status dnat ct reply ip saddr ${to} ${matchConnections(ports)}`, ports),
    );
  return {
    translate: {
      hook: stage('ip.prerouting.publications'),
      rules: [
        `iifname "${bridge.name}" return`,
        `ip saddr ${toSet(listNonClientNetworks(plan.internalNetworks))} return`,
        'fib daddr type != local return',
        ...served.map(({ server: { ports }, target, to }) => {
          const destination = isRange(ports) ? to : `${to}:${target.ports.first}`;
          const match = `${ports.protocol} dport ${formatPortRange(ports)}`;
          return `${match} ${count(ports, 'arrived')} dnat to ${destination}`;
        }),
        // Otherwise a program of this host would get the clients while the target is down.
        ...unservedPorts.map(
          (ports) => `${ports.protocol} dport ${formatPortRange(ports)} ${drop('outsider-denied')}`,
        ),
      ],
    },
    // This SNAT leaves the address unchanged, but makes the kernel skip later source NAT chains.
    'keep-client': {
      hook: stage('ip.postrouting.publication-clients'),
      rules: perConnection((match, ports) => [
        `${match} ${count(ports, 'forwarded')} snat to ip saddr`,
      ]),
    },
    count: {
      hook: stage('ip.forward.publications'),
      rules: perConnection((match, ports) => [
        `${match} ct direction original ${count(ports, 'received')}`,
        `${match} ct direction reply ${count(ports, 'sent')}`,
      ]),
    },
  };
}

/**
 * Returns the chains that mark a client's connection for the routes of its server. The data plane
 * has already checked which host has sent the packets (fastdp/published-port-guard.ts).
 */
function buildTargetChains(plan: PublicationPlan): NftChains {
  const { received, servers, bridge, internalNetworks } = plan;
  const own = plan.ownAddresses.filter((address) => !isIpv6(address));
  if (received.length === 0 || own.length === 0) return {};
  const toThisHost = `ct original ip daddr { ${own.join(', ')} }`;
  const fromClient = `ct original ip saddr != ${toSet(listNonClientNetworks(internalNetworks))}`;
  const isMarked = `meta mark ${MARKS.firstPublicationServer}-${MARKS.firstPublicationServer + servers.length}`;
  const countDelivered = (kind: CounterKind): string[] =>
    received.map(
      ({ target: { ports } }) =>
        `${isMarked} ct state new ${matchConnections(ports)} ${count(ports, kind)}`,
    );
  const hasUdp = received.some(isUdp) && plan.address !== null;
  const [request, reply] = ['ip saddr . udp sport . udp dport', 'ip daddr . udp dport . udp sport'];
  return {
    input: {
      hook: stage('ip.input.publications'),
      rules: [
        ...countDelivered('program'),
        ...plan.proxiedPorts.map(
          ({ protocol, port }) => `${isMarked} ${protocol} dport ${port} ${drop('unfiltered')}`,
        ),
        // If the set is full, the reply would leave by the uplink.
        ...(hasUdp
          ? [
              `${isMarked} update @udp-clients { ${request} } accept`,
              `${isMarked} meta l4proto udp ${drop('exit-leak')}`,
            ]
          : []),
      ],
    },
    // A UDP socket that is bound to all addresses replies from the uplink's address. This corrects
    // the source before conntrack would take the reply for a new flow.
    ...(hasUdp && {
      'udp-source': {
        hook: stage('ip.output.publication-udp-source'),
        rules: [
          `${reply} @udp-clients update @udp-clients { ${reply} } ip saddr set ${plan.address}`,
        ],
      },
    }),
    // Requests are marked too, for the strict reverse path filter.
    prerouting: {
      hook: stage('ip.prerouting.publication-marks'),
      rules: [
        `${toThisHost} ${fromClient} jump mark-client`,
        `${toThisHost} iifname "${bridge.name}" ct state new ip saddr != ${toSet(internalNetworks)} ${drop('member-denied')}`,
      ],
    },
    output: {
      hook: stage('ip.output.publication-marks'),
      rules: [`${toThisHost} ct direction reply ${fromClient} jump mark-client`],
    },
    'mark-client': {
      rules: received.map(({ server, target }) => {
        const mark =
          MARKS.firstPublicationServer + servers.findIndex(({ host }) => host === server.host);
        return `${matchConnections(target.ports)} meta mark set ${mark} accept`;
      }),
    },
    // Another program's routing rule could send a reply to the uplink, and so reveal this host.
    postrouting: {
      hook: stage('ip.postrouting.publication-leaks'),
      rules: [
        `${isMarked} ct direction reply oifname != "${bridge.name}" ${drop('exit-leak')}`,
        ...countDelivered('container'),
        `${isMarked} meta mark set 0`,
      ],
    },
  };
}

/** Returns the ports whose clients no program of this host may get while it boots. */
export function compileBootProtection(plan: PublicationPlan): BootProtection {
  const ports = [...plan.served.map(({ server }) => server.ports), ...plan.unservedPorts].map(
    (each) => `${each.protocol} dport ${formatPortRange(each)}`,
  );
  return { published: { ports, nonClients: listNonClientNetworks(plan.internalNetworks) } };
}

/** Returns one routing table for each server of this host. */
export function compileRouting({ servers, bridge }: PublicationPlan): PolicyRoutingSpec {
  const tables = PUBLICATION_ROUTING_TABLES.slice(0, servers.length);
  const nowhere = { interfaceIndex: 0, gateway: null };
  // A request that Docker has translated must still find its container.
  const toContainers = PRIVATE_NETWORKS.map(parseCidr).map((destination) => ({
    ...nowhere,
    destination,
    isThrow: true,
  }));
  const routes = tables.map((table, index) => {
    const gateway = servers[index]?.address ?? null;
    const hop = gateway === null ? nowhere : { interfaceIndex: bridge.index, gateway };
    return [table, [...toContainers, { ...hop, destination: ANY_ADDRESS[4] }]];
  });
  const { priority } = POLICY_ROUTING.publications;
  return {
    purpose: 'publications',
    families: [4],
    routes: Object.fromEntries(routes),
    rules: tables.map((table, index) =>
      createRoutingRule(4, { priority, table, mark: MARKS.firstPublicationServer + index }),
    ),
  };
}
