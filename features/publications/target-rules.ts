/**
 * Builds the nftables chains with which a target returns its replies through the server. The data
 * plane has already checked which host has sent the packets (fastdp/published-port-guard.ts).
 */
import { MARKS, stage } from '../../host/firewall/layout.ts';
import { dynamicSet, type NftChains, type NftSets } from '../../host/firewall/nft-table-spec.ts';
import {
  drop,
  dropUncounted,
  familyKeyword,
  rejectUncounted,
} from '../../host/firewall/rule-syntax.ts';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.ts';
import { formatPortRange } from '../../lib/core/ip.ts';
import {
  type CounterKind,
  count,
  type FamilyPlan,
  listNonClientNetworks,
  matchConnections,
  matchPorts,
  toSet,
} from './family-plan.ts';
import { isOnPorts } from './listeners.ts';
import type { Ports } from './publication.ts';

/**
 * Maximum number of UDP flows per publication and family whose replies can be corrected. A flow is
 * remembered for as long as conntrack remembers a UDP stream.
 */
export const MAX_UDP_FLOWS = 262_144;
const UDP_FLOW_TIMEOUT = '2m';
const DNS_PORT = 53;

/** The mark of a client's packet that needs no route. It follows the marks of the servers. */
const UNROUTED_MARK = MARKS.firstPublicationServer + PUBLICATION_ROUTING_TABLES.length;
const IS_MARKED = `meta mark ${MARKS.firstPublicationServer}-${UNROUTED_MARK}`;

/** Each publication has its own set, so that one port's clients cannot crowd out another's. */
const flowSetOf = (ports: Ports): string => `udp-clients-${formatPortRange(ports)}`;

const listPorts = ({ received }: FamilyPlan): Ports[] => [
  ...new Map(received.map(({ target }) => [matchPorts(target.ports), target.ports])).values(),
];

const listUdpPorts = (plan: FamilyPlan): Ports[] =>
  plan.address === null ? [] : listPorts(plan).filter(({ protocol }) => protocol === 'udp');

export function buildTargetSets(plan: FamilyPlan): NftSets {
  const type = `ipv${plan.family}_addr . inet_service . inet_service`;
  const set = dynamicSet(type, UDP_FLOW_TIMEOUT, MAX_UDP_FLOWS);
  return Object.fromEntries(listUdpPorts(plan).map((ports) => [flowSetOf(ports), set]));
}

export const buildTargetChains = (plan: FamilyPlan): NftChains => ({
  ...buildMarkChains(plan),
  ...buildUnicastChain(plan),
});

/**
 * A UDP socket also receives broadcasts, multicast and anycast, whose senders the data plane does
 * not check.
 */
function buildUnicastChain({ guardedPorts, bridge }: FamilyPlan): NftChains {
  const rules = guardedPorts
    .filter(({ protocol }) => protocol === 'udp')
    .map((ports) => `iifname "${bridge.name}" ${matchPorts(ports)}`)
    .map((match) => `${match} fib daddr type != local ${drop('member-denied')}`);
  return rules.length === 0
    ? {}
    : { 'unicast-only': { hook: stage('ip.input.publication-unicast'), rules } };
}

/** Returns the chains that mark a client's connection for the routes of its server. */
function buildMarkChains(plan: FamilyPlan): NftChains {
  const { family, received, servers, bridge, internalNetworks, ownAddresses } = plan;
  if (received.length === 0 || ownAddresses.length === 0) return {};
  const ip = familyKeyword(family);
  const toThisHost = `ct original ${ip} daddr { ${ownAddresses.join(', ')} }`;
  const trusted = [...internalNetworks, ...plan.attachedNetworks];
  const fromClient = `ct original ${ip} saddr != ${toSet(listNonClientNetworks(family, trusted))}`;
  const isNew = `iifname "${bridge.name}" ct state new`;
  const countDelivered = (kind: CounterKind): string[] =>
    listPorts(plan).map(
      (ports) => `${IS_MARKED} ct state new ${matchConnections(ports)} ${count(ports, kind)}`,
    );
  // Other IPv6 traffic has sources of its own, such as link-local addresses and Docker's networks.
  const denied = family === 4 ? [''] : listPorts(plan).map(matchConnections);
  const udp = renderUdpRules(plan);
  // A client must never reach the router's DNS server, even while the published one is stopped.
  const toDnsPort = listPorts(plan)
    .filter(({ first, last }) => first <= DNS_PORT && DNS_PORT <= last)
    .map(
      ({ protocol }) =>
        `${protocol} dport ${DNS_PORT} ${isNew} ${toThisHost} ${fromClient} meta mark set ${MARKS.unredirectedDns}`,
    );
  // The routes that replies need while an exit node is blocked must not carry new connections.
  const outbound = (plan.exit === 'blocked' ? listPorts(plan) : []).map(
    (ports) =>
      `meta iif 0 oifname "${bridge.name}" ct direction original ${ports.protocol} sport ${formatPortRange(ports)} ${ip} daddr != ${toSet(listNonClientNetworks(family, trusted))} ${drop('exit-leak')}`,
  );
  return {
    input: {
      hook: stage('ip.input.publications'),
      rules: [...countDelivered('program'), ...renderProxyRules(plan), ...udp.input],
    },
    ...(udp.output.length > 0 && {
      'udp-source': { hook: stage('ip.output.publication-udp-source'), rules: udp.output },
    }),
    ...(toDnsPort.length > 0 && {
      'published-dns': { hook: stage('ip.prerouting.published-dns'), rules: toDnsPort },
    }),
    prerouting: {
      hook: stage('ip.prerouting.publication-marks'),
      rules: [
        `${toThisHost} ${fromClient} jump mark-client`,
        ...denied.map(
          (match) =>
            `${toThisHost} ${isNew} ${match} ${ip} saddr != ${toSet(internalNetworks)} ${drop('member-denied')}`,
        ),
      ],
    },
    output: {
      hook: stage('ip.output.publication-marks'),
      rules: [`${toThisHost} ct direction reply ${fromClient} jump mark-client`],
    },
    'mark-client': {
      rules: received.flatMap(({ server, target }) => {
        const match = matchConnections(target.ports);
        const mark =
          MARKS.firstPublicationServer + servers.findIndex(({ host }) => host === server.host);
        // An IPv4 request needs its server's routes for the strict reverse path filter. They would
        // keep an IPv6 request from a container that has a public address.
        const request = `${match} ct direction original meta mark set ${UNROUTED_MARK} accept`;
        return [...(family === 6 ? [request] : []), `${match} meta mark set ${mark} accept`];
      }),
    },
    // Another program's routing rule could send a reply to the uplink, and so reveal this host.
    postrouting: {
      hook: stage('ip.postrouting.publication-leaks'),
      rules: [
        `${IS_MARKED} ct direction reply oifname != "${bridge.name}" ${drop('reply-leak')}`,
        ...outbound,
        ...countDelivered('container'),
        `${IS_MARKED} meta mark set 0`,
      ],
    },
  };
}

/** A reset makes a TCP client try the other address family immediately. */
const renderProxyRules = (plan: FamilyPlan): string[] =>
  listPorts(plan).flatMap((ports) =>
    plan.proxies
      .filter((proxy) => isOnPorts(proxy, ports))
      .map(({ protocol, port }) => {
        const verdict =
          protocol === 'tcp'
            ? rejectUncounted('publication-proxy', protocol)
            : dropUncounted('publication-proxy');
        return `${IS_MARKED} ${protocol} dport ${port} ${count(ports, 'proxy')} ${verdict}`;
      }),
  );

/**
 * A UDP socket that is bound to all addresses replies from the uplink's address. These rules record
 * the flows of such sockets, and correct the source before conntrack would take a reply for a new
 * flow. If a set is full, the request is dropped, because its reply would leave by the uplink.
 */
function renderUdpRules(plan: FamilyPlan): Record<'input' | 'output', string[]> {
  const ip = familyKeyword(plan.family);
  const request = `${ip} saddr . udp sport . udp dport`;
  const reply = `${ip} daddr . udp dport . udp sport`;
  const all = listUdpPorts(plan);
  return {
    input: all.flatMap((ports) => {
      const match = `${IS_MARKED} ${matchPorts(ports)} socket wildcard 1`;
      return [
        `${match} update @${flowSetOf(ports)} { ${request} } accept`,
        `${match} ${count(ports, 'overflow')} ${dropUncounted('too-many-flows')}`,
      ];
    }),
    output: all.flatMap((ports) => {
      const isKnown = `udp sport ${formatPortRange(ports)} ${reply} @${flowSetOf(ports)}`;
      // An update ends its rule if it fails, so it is separate from the correction.
      return [
        `${isKnown} ${ip} saddr set ${plan.address}`,
        `${isKnown} update @${flowSetOf(ports)} { ${reply} }`,
      ];
    }),
  };
}
