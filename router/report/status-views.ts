/**
 * Renders the text views under /status from the report. They match Weave Net 2, with these
 * deliberate differences:
 *
 * - Connection attributes are separated by spaces (`encrypted=true mtu=1414`).
 * - Each connection also shows its RTT, its packet loss and any reason for not using fastdp.
 * - Peers without a direct connection are listed after the connections.
 * - The main view begins with the overall health and the problems, and ends with the hosts.
 *
 * Source: spec/weave-net-2/http-api.md 7, spec/weave-net-2/cli.md 5.
 */

import { createMemberLabeler, formatLocalRole, quoteNickname } from '../../lib/api/host-labels.ts';
import {
  buildMulticastStatusRows,
  formatLocalTime,
  formatOpenSubnet,
  formatVerdict,
} from '../../lib/api/overview-format.ts';
import { formatPlaces } from '../../lib/api/placement-endpoints.ts';
import type {
  ConnectionStatusReport,
  DnsStatusReport,
  IpamStatusReport,
  LinkMeasurements,
  MemberKeyStatus,
  PodNetworkReport,
  RouterStatusReport,
} from '../../lib/api/status-report.ts';
import { formatPublication } from '../../lib/api/status-report.ts';
import { formatDuration } from '../../lib/core/duration.ts';
import { areaOf, formatProblem, type Problem } from '../../lib/core/problem.ts';
import { assessHostHealth, HOST_AREA } from '../../lib/health/host-health.ts';
import { listDockerNetworks, listLiveRecords } from '../../lib/health/list-workloads.ts';
import { assessOtherHosts, summarizeNetwork } from '../../lib/health/other-hosts.ts';
import { lossPercentOf } from '../../lib/health/packet-loss.ts';
import { labelProblem } from '../../lib/health/problem-list.ts';

/**
 * Maps each argument of `weave status VIEW` to the function that renders that view as text. A
 * function returns null if the service that it describes is disabled.
 */
export const statusViewRenderers: ReadonlyMap<
  string,
  (report: RouterStatusReport) => string | null
> = new Map([
  ['targets', renderTargets],
  ['connections', renderConnections],
  ['peers', renderPeers],
  ['members', renderMembers],
  ['multicast', renderMulticast],
  ['dns', renderDns],
  ['ipam', renderIpam],
]);

const lines = (rows: readonly string[]): string => rows.map((row) => `${row}\n`).join('');
const row = (label: string, value: string | number): string => `${label.padStart(15)}: ${value}`;
const joined = (list: readonly string[]): string => list.join(', ') || 'none';

export function renderStatus(report: RouterStatusReport): string {
  const { ipam, dns, plugin, dhcp, rules, podNetwork, members, exitNodes, problems } = report;
  const blocks = [[row('Version', `${report.version} (version check update disabled)`)]];
  blocks.push(routerBlock(report));
  if (ipam) blocks.push(ipamBlock(ipam));
  if (dns) blocks.push(dnsBlock(dns));
  if (plugin)
    blocks.push([row('Service', 'plugin (legacy)'), row('DriverName', plugin.driverName)]);

  if (dhcp) blocks.push([row('Service', 'dhcp'), row('Status', dhcp)]);

  if (rules !== undefined) {
    const gaps = rules.unenforced.map((host) => row('Not enforced', host));
    blocks.push([row('Service', 'rules'), row('Rules', rules.rules.length), ...gaps]);
  }
  if (podNetwork) blocks.push(podsBlock(podNetwork));
  const hosts = hostRows(report);
  if (hosts.length > 0) blocks.push(hosts);
  const health = assessHostHealth(report);
  const networks = listDockerNetworks(report, health).map(({ name, subnet, containers, hosts }) =>
    row(
      'DockerNetwork',
      `${name} ${subnet} (containers: ${containers.length}; hosts: ${joined(hosts)})`,
    ),
  );
  const projects = (report.placements ?? []).map(({ project, places }) =>
    row('Project', `${project}: ${formatPlaces(places).join(' ')}`),
  );
  if (networks.length + projects.length > 0) blocks.push([...networks, ...projects]);
  if (members) {
    blocks.push([row('Role', formatLocalRole(members)), row('Fingerprint', members.fingerprint)]);
  }
  if (exitNodes?.summary) blocks.push([row('Route', exitNodes.summary)]);
  if (report.publications)
    blocks.push(report.publications.map((each) => row('Published', formatPublication(each))));
  const open = report.openAddresses ?? [];
  if (open.length > 0) blocks.push(open.map((cidr) => row('Exposed', formatOpenSubnet(cidr))));

  if (problems !== undefined) {
    const others = assessOtherHosts(report, health);
    const reported = others.problems.map((problem) =>
      problemRow({ ...problem, message: `${health[problem.host]?.nickname}: ${problem.message}` }),
    );
    const verdict = formatVerdict(summarizeNetwork(report, health, others));
    blocks.unshift([verdict, ...problems.map(problemRow), ...reported]);
  }
  return blocks.map(lines).join('\n');
}

/** Formats a problem as one line. Only a message about another host does not name its subject. */
function problemRow(problem: Problem) {
  const label = areaOf(problem) === HOST_AREA ? `${labelProblem(problem)}: ` : '';
  return row(problem.severity === 'fault' ? 'Fault' : 'Warning', label + formatProblem(problem));
}

function podsBlock({ role, pods, waiting, runtime }: PodNetworkReport) {
  const interfaces =
    runtime === ''
      ? 'added after the pod starts'
      : `added before the containers start (${runtime})`;
  return [
    row('Service', 'pods'),
    row('Network', role === 'only' ? 'primary pod network' : 'secondary pod network'),
    row('Connected', counted(pods, [[waiting, 'waiting']])),
    ...(role === 'only' ? [] : [row('Interfaces', interfaces)]),
  ];
}

/** Maximum number of hosts listed by `weave status`. The full list is in `weave status dns`. */
const MAX_HOST_ROWS = 20;

/** Returns the rows that list the overlay address and DNS name of each host. */
function hostRows({ hosts = [], localPeer }: RouterStatusReport): string[] {
  const shown = hosts.slice(0, MAX_HOST_ROWS).map(({ peer, hostname, address }) => {
    const own = peer === localPeer ? ' (this host)' : '';
    return `${address.padEnd(15)} ${hostname.replace(/\.$/, '')}${own}`;
  });
  const rest = hosts.length - shown.length;
  const texts = rest === 0 ? shown : [...shown, `and ${rest} more, see 'weave status dns'`];
  return texts.map((text, index) =>
    index === 0 ? row('Hosts', text) : `${' '.repeat(17)}${text}`,
  );
}

function routerBlock(report: RouterStatusReport): string[] {
  const { protocolMinVersion: min, protocolMaxVersion: max } = report;
  return [
    row('Service', 'router'),
    row('Protocol', `weave ${min === max ? max : `${min}..${max}`}`),
    row('Name', `${report.localPeer}(${report.nickname})`),
    row('Encryption', report.encryption ? 'enabled' : 'disabled'),
    row('PeerDiscovery', report.discovery ? 'enabled' : 'disabled'),
    row('Targets', report.targets.length),
    row('Connections', connectionCounts(report.connections)),
    row('Peers', peerCounts(report)),
    row('TrustedSubnets', joined(report.trustedSubnets)),
  ];
}

/** Formats a total with its non-zero parts, for example `3 (2 established, 1 failed)`. */
function counted(total: number, counts: readonly (readonly [number, string])[]): string {
  const parts = counts.filter(([count]) => count > 0).map(([count, word]) => `${count} ${word}`);
  return parts.length === 0 ? `${total}` : `${total} (${parts.join(', ')})`;
}

function connectionCounts(connections: readonly ConnectionStatusReport[]): string {
  const states = ['established', 'pending', 'retrying', 'failed', 'connecting', 'stopped'];
  const counts = states.map((state): [number, string] => [
    connections.filter((connection) => connection.state === state).length,
    state,
  ]);
  return counted(connections.length, counts);
}

function peerCounts({ peers }: RouterStatusReport): string {
  let established = 0;
  let pending = 0;
  for (const peer of peers) {
    for (const { established: works } of peer.connections) {
      if (works) established++;
      else pending++;
    }
  }
  const counts = [
    ...(established > 0 ? [`${established} established`] : []),
    ...(pending > 0 ? [`${pending} pending`] : []),
  ];
  if (counts.length === 0) return `${peers.length}`;
  return `${peers.length} (with ${counts.join(', ')} connections)`;
}

function ipamBlock(ipam: IpamStatusReport): string[] {
  const { summary = 'unknown', ipv6Range = null } = ipam;
  return [
    row('Service', 'ipam'),
    row('Status', summary),
    row('Range', ipam.range),
    row('DefaultSubnet', ipam.defaultSubnet),
    ...(ipv6Range === null ? [] : [row('IPv6Range', ipv6Range)]),
  ];
}

function dnsBlock(dns: DnsStatusReport): string[] {
  return [
    row('Service', 'dns'),
    row('Domain', dns.domain),
    row('Upstream', joined(dns.upstreams)),
    row('TTL', dns.ttlSeconds),
    row('Entries', listLiveRecords(dns).length),
  ];
}

function renderTargets(report: RouterStatusReport): string {
  return lines(report.targets);
}

/**
 * Maximum number of indirectly reached peers that `weave status connections` lists. In a large
 * network, most peers are reached through other hosts.
 */
const MAX_RELAYED_ROWS = 20;

const arrow = (outbound: boolean): string => (outbound ? '->' : '<-');

/**
 * Returns the width of the address column. As in Weave Net 2, the minimum is 21 characters, which
 * is enough for any IPv4 address and port.
 */
const addressColumnWidth = (addresses: readonly string[]): number =>
  addresses.reduce((width, { length }) => Math.max(width, length), 21);

function renderConnections(report: RouterStatusReport): string {
  const { connections } = report;
  const width = addressColumnWidth(connections.map(({ address }) => address));
  const rows = connections.map((connection) => {
    const attributes = Object.entries(connection.attributes ?? {})
      .filter(([key]) => key !== 'name')
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, value]) => `${key}=${value}`)
      .join(' ');
    const { address, state, info, fastdpError } = connection;
    const start = `${arrow(connection.outbound)} ${address.padEnd(width)} ${state.padEnd(11)}`;

    const measured = roundTripText(connection, connection.overlay);
    const end = `${measured}${fastdpError ? ` (no fastdp: ${fastdpError})` : ''}`;
    return `${start} ${info} ${attributes}${end}`;
  });
  return lines([...rows, ...relayedRows(report)]);
}

/** Returns the rows of `weave status connections` for peers whose traffic is relayed. */
function relayedRows(report: RouterStatusReport): string[] {
  const relayed = report.unicastRoutes.filter(
    ({ dest, via }) => dest !== report.localPeer && dest !== via,
  );
  if (relayed.length === 0) return [];
  const nicknames = new Map(report.peers.map(({ name, nickname }) => [name, nickname]));
  const who = (name: string): string => `${name}(${nicknames.get(name) ?? ''})`;
  const reasons = new Map(report.relayedPeers?.map(({ peer, reason }) => [peer, `: ${reason}`]));
  for (const { peer, reason } of report.avoidedLinks ?? []) {
    reasons.set(peer, `: the direct link is avoided because of ${reason}`);
  }
  const rows = relayed
    .slice(0, MAX_RELAYED_ROWS)
    .map(
      ({ dest, via }) =>
        `   ${who(dest).padEnd(37)} relayed by ${who(via)}${reasons.get(dest) ?? ''}`,
    );
  const rest = relayed.length - rows.length;
  return rest === 0 ? rows : [...rows, `   and ${rest} more relayed peers`];
}

/**
 * Formats a measurement as ` rtt=0.31ms loss=0%`, or returns an empty string if there is none. The
 * label is `probe-loss` where the loss of workload frames cannot be measured and may be higher.
 */
function roundTripText(link: LinkMeasurements | undefined, overlay?: string | null): string {
  if (link?.roundTrip == null) return '';
  const { roundTripMs: ms, answersByDatagram } = link.roundTrip;
  const label = overlay === 'fastdp' || !answersByDatagram ? 'probe-loss' : 'loss';
  return ` rtt=${ms === null ? 'unknown' : `${ms}ms`} ${label}=${lossPercentOf(link)}%`;
}

function renderPeers({ peers }: RouterStatusReport): string {
  const width = Math.max(
    ...peers.map(({ connections }) =>
      addressColumnWidth(connections.map(({ address }) => address)),
    ),
  );
  const rows = peers.flatMap((peer) => [
    `${peer.name}(${peer.nickname})`,
    ...peer.connections.map((connection) => {
      const who = `${connection.peer}(${connection.nickname})`.padEnd(37);
      const state = connection.established ? 'established' : 'pending';
      return `   ${arrow(connection.outbound)} ${connection.address.padEnd(width)} ${who} ${state}`;
    }),
  ]);
  return lines(rows);
}

const KEY_STATUS_NOTES: Readonly<Record<MemberKeyStatus, readonly string[]>> = {
  active: [],
  unsupported: ['refused because its certificate needs a later version; upgrade this host'],
  shadowed: ['refused because its peer name is registered to a different host key'],
  denied: ['refused by this host, which saw it removed'],
};

/**
 * Renders `weave status members`, with this host first and revoked keys last. Returns null if the
 * network has no password, and therefore no members.
 */
function renderMembers(report: RouterStatusReport): string | null {
  const { members } = report;
  if (!members) return null;
  const labelOf = createMemberLabeler(members);
  const line = (
    host: { peer: string; nickname: string; fingerprint?: string | null },
    role: string,
    notes: readonly string[],
  ): string => {
    const name = host.nickname === '' ? host.peer : `${host.peer}(${quoteNickname(host.nickname)})`;
    const fingerprint = host.fingerprint ?? '-';
    return `${name.padEnd(37)} ${fingerprint.padEnd(23)} ${role.padEnd(7)} ${notes.join(', ')}`;
  };
  const isLocal = ({ peer, fingerprint }: (typeof members.hosts)[number]): boolean =>
    peer === report.localPeer && fingerprint === members.fingerprint;
  const reachable = new Set(report.unicastRoutes.map(({ dest }) => dest));
  const current = new Set(members.hosts.map(({ peer }) => peer));
  return lines([
    ...members.hosts
      .toSorted((a, b) => Number(isLocal(b)) - Number(isLocal(a)))
      .map((host) =>
        // A host that has lost the password is a worker, although its certificate is an admin's.
        line(host, isLocal(host) ? members.role : host.role, [
          ...(isLocal(host) ? ['this host'] : []),
          ...(host.removeAfterSeconds && !isLocal(host) && !reachable.has(host.peer)
            ? ['absent']
            : []),
          host.admittedBy === null
            ? 'joined with the password'
            : `admitted by ${labelOf(host.admittedBy)}`,
          `first seen ${formatLocalTime(Date.parse(host.firstSeen))}`,
          ...(host.removeAfterSeconds
            ? [
                `ephemeral (removed if absent for ${formatDuration(1000 * host.removeAfterSeconds)})`,
              ]
            : []),
          ...(host.grants.length > 0 ? [`may run ${host.grants.join(' ')}`] : []),
          ...(host.hasLeft ? ['has left'] : []),
          ...KEY_STATUS_NOTES[host.status],
        ]),
      ),
    ...members.legacyPeers.map((host) =>
      line(host, 'admin', ['Weave Net 2, no certificate', ...(host.reachable ? [] : ['offline'])]),
    ),
    // Expiry is routine, and a fleet would fill the list. The event log records it.
    ...members.removed
      .filter(({ reason }) => reason !== 'expired')
      .map((host) =>
        line(host, 'revoked', [
          // A host that has rejoined with a new key must not look as if it were still removed.
          ...(current.has(host.peer) ? ['former key'] : []),
          `${host.reason} by ${labelOf(host.removedBy)}`,
        ]),
      ),
  ]);
}

/**
 * Renders each multicast group with its local senders and its receivers. Hosts that receive all
 * groups are listed last.
 */
function renderMulticast(report: RouterStatusReport): string {
  return lines(
    buildMulticastStatusRows(report.multicast).flatMap(({ group, from, to }) => [
      ...from.map((sender, index) => `${(index === 0 ? group : '').padEnd(16)} from  ${sender}`),
      `${(from.length === 0 ? group : '').padEnd(16)} to    ${to.join('; ') || 'nobody'}`,
    ]),
  );
}

function renderDns({ dns }: RouterStatusReport): string | null {
  if (dns == null) return null;
  const rows = listLiveRecords(dns).map((entry) => {
    const domain = `.${dns.domain}`;
    const name = entry.hostname.endsWith(domain)
      ? entry.hostname.slice(0, -domain.length)
      : entry.hostname;
    const id = entry.containerId.slice(0, 12).padStart(12);
    return `${name.padEnd(12)} ${entry.address.padEnd(15)} ${id} ${entry.origin}`;
  });
  return lines(rows);
}

/**
 * Renders `weave status ipam`: one line for each peer that owns IP address ranges, with the local
 * peer first. Returns null if IPAM is disabled.
 */
function renderIpam({ ipam, localPeer }: RouterStatusReport): string | null {
  if (ipam == null) return null;
  const rows = (ipam.owners ?? []).map(({ peer, nickname, addresses, reachable }) => {
    const percent = ((100 * addresses) / ipam.rangeAddresses).toFixed(1).padStart(4, '0');
    const absence = reachable ? '' : '- unreachable!';
    const note = peer === localPeer ? `(${ipam.activeAddresses} active)` : absence;
    const who = `${peer}(${nickname})`.padEnd(37);
    return `${who} ${String(addresses).padStart(8)} IPs (${percent}% of total) ${note}`;
  });
  return lines(rows);
}
