/** The Prometheus metrics of the publications. */
import { runInsideNetns } from '../../host/linux/netns-manager.ts';
import { FAMILIES } from '../../lib/core/ip.ts';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.ts';
import { Conntrack } from '../../lib/sys/netlink/conntrack.ts';
import type { MemberContext } from './context.ts';
import { formatEnds } from './describe-publications.ts';
import type { CounterKind } from './family-plan.ts';
import { formatPorts, type Ports, type Publication } from './publication.ts';
import type { PublicationList } from './publication-list.ts';
import type { PublicationService } from './publication-service.ts';
import { isFailure, isWorking, type Verdict } from './verdict.ts';

interface MetricSources {
  readonly context: MemberContext;
  readonly service: PublicationService;
  readonly list: PublicationList;
  readonly findVerdict: (publication: Publication) => Verdict;
}

export function registerPublicationMetrics<Report>(
  metrics: ReportMetrics<Report>,
  sources: MetricSources,
): void {
  /** Returns a sample for each of the ports and kinds, summed over both families. */
  const read = (all: readonly Ports[], kinds: [CounterKind, labels: object][]): MetricSample[] => {
    const counter = sources.service.readCounters();
    return [...new Map(all.map((ports) => [formatPorts(ports), ports]))].flatMap(([port, ports]) =>
      kinds.map(
        ([kind, labels]): MetricSample => [
          { port, ...labels },
          counter(4, ports, kind) + counter(6, ports, kind),
        ],
      ),
    );
  };
  const listServed = () => sources.service.listServed(4).map(({ server }) => server.ports);
  metrics.addCounter({
    name: 'weave_published_connections_total',
    help: 'Connections and UDP flows that this server has forwarded, by published port.',
    labelNames: ['port'],
    read: () => read(listServed(), [['forwarded', {}]]),
  });
  metrics.addCounter({
    name: 'weave_published_bytes_total',
    help: 'Bytes that this server has received from clients and sent to them, by published port.',
    labelNames: ['port', 'direction'],
    read: () =>
      read(listServed(), [
        ['received', { direction: 'received' }],
        ['sent', { direction: 'sent' }],
      ]),
  });
  metrics.addCounter({
    name: 'weave_published_drops_total',
    help: 'Packets from clients that this target has refused, because its port has too many UDP flows or a proxy.',
    labelNames: ['port', 'reason'],
    read: () =>
      read(sources.service.hostPorts.value, [
        ['overflow', { reason: 'too-many-flows' }],
        ['proxy', { reason: 'proxy' }],
      ]),
  });
  metrics.addCounter({
    name: 'weave_published_conntrack_drops_total',
    help: "Packets that this server's conntrack has dropped, and entries that it has evicted from a full table.",
    read: () => (listServed().length === 0 ? [] : [[{}, countConntrackDrops(sources.context)]]),
  });
  metrics.addGauge({
    name: 'weave_published_up',
    help: 'Whether the last test of a published port has passed. It is absent if the test could not tell.',
    labelNames: ['publication', 'family'],
    read: () =>
      sources.list.list().flatMap((each) => {
        const verdict = sources.findVerdict(each);
        const publication = formatEnds(each, sources.context).from;
        return FAMILIES.filter((it) => isWorking(verdict[it]) || isFailure(verdict[it])).map(
          (it): MetricSample => [
            { publication, family: `ipv${it}` },
            Number(isWorking(verdict[it])),
          ],
        );
      }),
  });
}

function countConntrackDrops({ hostDeps }: MemberContext): number {
  using conntrack = runInsideNetns(hostDeps.netns.host, () => new Conntrack());
  return conntrack.countDrops();
}
