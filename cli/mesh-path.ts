/**
 * Computes the path that a frame takes through the mesh, using the local router's status report.
 * The report contains the whole topology. Link details, such as RTT and MTU, are only available for
 * the local router's own connections.
 * Source: spec/weave-net-2/wire-protocol.md 7.
 */

import type { ClaimedLink } from '../lib/api/host-survey.ts';
import type { LinkSummary } from '../lib/api/network-overview.ts';
import type { PeerStatusReport, RouterStatusReport } from '../lib/api/status-report.ts';
import { isConnectionOverTcp, isTcpForced } from '../lib/health/connection-problems.ts';
import { formatHostLabel } from '../lib/health/find-endpoint.ts';
import { summarizeLink } from '../lib/health/host-health.ts';

/** One hop between two adjacent hosts. */
interface PathHop {
  readonly from: string;
  readonly to: string;
  /** Details of the link between the two hosts. Null unless one of them is the local host. */
  readonly details: LinkDetails | null;
  /** What the first host says about a link between two others. Absent if it has not answered. */
  readonly claim?: ClaimedLink | undefined;
}

export interface LinkDetails extends LinkSummary {
  /** Whether the link has fallen back to TCP. Defaults to false. */
  readonly isOverTcp?: boolean;
  readonly isPunched?: boolean;
}

/** Returns the peer names along the path, including both ends, or null if there is no route. */
export function findMeshRoute(
  from: string,
  to: string,
  report: RouterStatusReport,
): string[] | null {
  const peers = new Map(report.peers.map((peer) => [peer.name, peer]));
  const hops = [from];
  for (let at = from; at !== to;) {
    // For the hop from this host, use the local routing table. For all other hops, compute the next
    // hop from the topology.
    const local =
      at === report.localPeer ? report.unicastRoutes.find(({ dest }) => dest === to)?.via : null;
    const next = local ?? nextHop(at, to, peers);
    if (next === null || hops.includes(next)) return null;
    hops.push(next);
    at = next;
  }
  return hops;
}

/** Returns a peer's neighbours. A connection only counts if both ends report it as established. */
function listNeighbours(name: string, peers: ReadonlyMap<string, PeerStatusReport>): string[] {
  const works = (from: string, to: string): boolean =>
    peers.get(from)?.connections.some((link) => link.peer === to && link.established) === true;
  return (peers.get(name)?.connections ?? [])
    .map(({ peer }) => peer)
    .filter((other) => works(name, other) && works(other, name))
    .sort();
}

/**
 * Returns the next hop on the shortest path between two peers, or null if there is no path. The
 * breadth-first search visits peers in name order, so that it breaks ties as the routers do.
 */
function nextHop(
  from: string,
  to: string,
  peers: ReadonlyMap<string, PeerStatusReport>,
): string | null {
  const firstHops = new Map([[from, from]]);
  for (let level = [from]; level.length > 0;) {
    const next: string[] = [];
    for (const current of level.sort()) {
      for (const other of listNeighbours(current, peers)) {
        if (firstHops.has(other)) continue;
        firstHops.set(other, current === from ? other : (firstHops.get(current) as string));
        if (other === to) return firstHops.get(other) as string;
        next.push(other);
      }
    }
    level = next;
  }
  return null;
}

export function buildPathHops(hops: readonly string[], report: RouterStatusReport): PathHop[] {
  const { localPeer: local } = report;
  return hops.slice(1).map((to, index) => {
    const from = hops[index] as string;
    const other = from === local ? to : to === local ? from : null;
    if (other !== null) return { from, to, details: getLinkDetails(other, report) };
    const links = report.survey?.find(({ peer }) => peer === from)?.claims?.links;
    const claim = links?.find(({ peer }) => peer === to);
    return { from, to, details: null, ...(claim && { claim }) };
  });
}

/** Returns the details of the local link to a neighbour, or null if none is established. */
export function getLinkDetails(neighbour: string, report: RouterStatusReport): LinkDetails | null {
  const connection = report.connections.find(
    ({ peer, state }) => peer === neighbour && state === 'established',
  );
  if (connection?.attributes == null) return null;
  return {
    ...summarizeLink(connection, report.encryption),
    ...((isConnectionOverTcp(connection) || isTcpForced(connection)) && { isOverTcp: true }),
    ...(connection.isPunched && { isPunched: true }),
  };
}

/**
 * Describes the intermediate hosts that relay traffic on a path, for example `relayed by host2,
 * encrypted end to end to host3`. Returns null for a direct path.
 *
 * Relayed frames are encrypted end to end if both ends have host keys
 * (fastdp/relayed-peer-key-store.ts). The encryption does not protect against MAC spoofing: another
 * host can still receive a workload's frames by claiming the workload's MAC address.
 */
export function describeRelays(hops: readonly string[], report: RouterStatusReport): string | null {
  const relays = hops.slice(1, -1).map((peer) => formatHostLabel(peer, report));
  if (relays.length === 0) return null;
  const { members } = report;
  const ends = [hops[0], hops.at(-1)] as [string, string];
  const keyless = ends.find((end) => members?.hosts.every(({ peer }) => peer !== end) ?? true);
  const by = `relayed by ${relays.join(' and ')}`;
  if (keyless === undefined)
    return `${by}, encrypted end to end to ${formatHostLabel(ends[1], report)}`;
  const reason = members ? `: ${formatHostLabel(keyless, report)} has no host key` : '';
  return `${by}, which can read the traffic${reason}`;
}

/**
 * Formats a hop, such as `encrypted, sleeve (forwarded by the router), MTU 1412, 0.3 ms, 0 % loss`.
 */
export function describeLink(details: LinkDetails | null, claim?: ClaimedLink): string {
  if (claim !== undefined)
    return `reported as ${claim.isEncrypted ? '' : 'NOT '}encrypted${claim.isOverTcp ? ', over TCP' : ''}`;
  if (details === null) return 'details not available on this host';
  const { overlay, encrypted, mtu, roundTripMs: ms, lossPercent: loss } = details;
  return [
    encrypted ? 'encrypted' : 'NOT encrypted',
    `${overlay} (forwarded by the ${overlay === 'fastdp' ? 'kernel' : 'router'})`,
    ...(details.isOverTcp === true ? ['over TCP'] : []),
    ...(details.isPunched === true ? ['direct through NAT'] : []),
    ...(mtu === null ? [] : [`MTU ${mtu}`]),
    ...(loss === null ? [] : [ms === null ? 'no reply to probes' : `${ms} ms`, `${loss} % loss`]),
  ].join(', ');
}
