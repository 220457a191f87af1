/** The Prometheus metrics of the publications that this host serves. */
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.js';
import { formatPorts } from './publication.js';
import type { PublicationService } from './publication-service.js';

export function registerPublicationMetrics<Report>(
  metrics: ReportMetrics<Report>,
  service: PublicationService,
): void {
  const read = () => {
    const counter = service.readCounters();
    return service.served.map(({ server: { ports } }) => ({
      port: formatPorts(ports),
      forwarded: counter(ports, 'forwarded'),
      received: counter(ports, 'received'),
      sent: counter(ports, 'sent'),
    }));
  };
  metrics.addCounter({
    name: 'weave_published_connections_total',
    help: 'Connections and UDP flows that this server has forwarded, by published port.',
    labelNames: ['port'],
    read: () => read().map(({ port, forwarded }): MetricSample => [{ port }, forwarded]),
  });
  metrics.addCounter({
    name: 'weave_published_bytes_total',
    help: 'Bytes that this server has received from clients and sent to them, by published port.',
    labelNames: ['port', 'direction'],
    read: () =>
      read().flatMap(({ port, ...bytes }) =>
        (['received', 'sent'] as const).map(
          (direction): MetricSample => [{ port, direction }, bytes[direction]],
        ),
      ),
  });
}
