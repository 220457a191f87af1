/**
 * Deletes a server's conntrack entries that a change has made wrong. Otherwise, a client would keep
 * the former target, or the lack of one, for as long as it keeps sending.
 */
import { runInsideNetns } from '../../host/linux/netns-manager.ts';
import { anyCidrContains, IP_PROTOCOLS, type Ip, ipFamily } from '../../lib/core/ip.ts';
import { Conntrack } from '../../lib/sys/netlink/conntrack.ts';
import type { MemberContext } from './context.ts';
import type { Served } from './family-plan.ts';
import { formatPorts, type Ports } from './publication.ts';

const identify = ({ server, target, to }: Served): string =>
  `${formatPorts(server.ports)} ${to} ${target.ports.first}`;

function except(some: readonly Served[], others: readonly Served[]): Served[] {
  const ids = new Set(others.map(identify));
  return some.filter((each) => !ids.has(identify(each)));
}

/** @param removed The ports whose publications ended while the router was down. */
export function forgetConnections(
  { hostDeps, host }: MemberContext,
  before: readonly Served[],
  after: readonly Served[],
  removed: readonly Ports[],
): void {
  const [ended, begun] = [except(before, after), except(after, before)];
  if (ended.length + begun.length + removed.length === 0) return;
  const { ip, netns } = hostDeps;
  const own = ip.links(netns.host).flatMap(({ addresses }) => addresses.map((a) => a.address));
  const subnets = host.routes.exposedCidrs();
  const changes = [
    ...ended.map(({ server, to }) => ({ ...server.ports, has: (from: Ip) => from === to })),
    ...begun.map(({ server, to }) => ({
      ...server.ports,
      has: (from: Ip) => ipFamily(from) === ipFamily(to) && own.includes(from),
    })),
    // The targets of these ports are unknown.
    ...removed.map((ports) => ({
      ...ports,
      has: (from: Ip) => anyCidrContains(subnets, from),
    })),
  ];
  runInsideNetns(netns.host, () =>
    Conntrack.deleteFlows(({ protocol, port, replyFrom }) =>
      changes.some(
        (each) =>
          IP_PROTOCOLS[each.protocol] === protocol &&
          each.first <= port &&
          port <= each.last &&
          each.has(replyFrom()),
      ),
    ),
  );
}
