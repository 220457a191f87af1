/** The Prometheus metrics of the mesh. Source: spec/weave-net-2/metrics.md 2, 4. */

import { HOST_STATES } from '../../lib/api/network-overview.ts';
import type { ConnectionStatusReport, RouterStatusReport } from '../../lib/api/status-report.ts';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.ts';
import { isConnectionOverTcp } from '../../lib/health/connection-problems.ts';
import { assessHostHealth, levelOf } from '../../lib/health/host-health.ts';

/**
 * Matches the names of the counters for handshake outcomes. The capture group is the outcome, which
 * becomes the metric's `result` label.
 */
const HANDSHAKE = /^handshakes?-(.+)$/;
const STATES = ['established', 'pending', 'retrying', 'failed', 'connecting'];

export function registerPeerMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_connections',
    help: 'Number of peer connections and connection attempts, by state, transport and encryption.',
    labelNames: ['encryption', 'state', 'type'],
    read: (report) => report.connections.flatMap(connectionSamples),
  });
  metrics.addGauge({
    name: 'weave_connections_over_tcp',
    help: 'Number of peer connections that have fallen back to TCP because UDP is blocked.',
    read: (report) => report.connections.filter(isConnectionOverTcp).length,
  });
  metrics.addCounter({
    name: 'weave_connection_terminations_total',
    help: 'Total number of peer connections that were terminated.',
    read: (report) => report.terminationCount,
  });
  metrics.addGauge({
    name: 'weave_peers',
    help: 'Number of peers in the topology, including the local peer.',
    read: (report) => report.peers.length,
  });
  metrics.addGauge({
    name: 'weave_hosts',
    help: 'Number of hosts by state, as shown by weave top.',
    labelNames: ['state'],
    read: (report) => [
      ...HOST_STATES.map((state): MetricSample => [{ state }, 0]),
      ...assessHostHealth(report).map(({ state }): MetricSample => [{ state }, 1]),
    ],
  });
  metrics.addGauge({
    name: 'weave_unreachable_hosts',
    help: 'Number of hosts that are unexpectedly unreachable, as reported by weave doctor.',
    read: (report) => assessHostHealth(report).filter((host) => levelOf(host) === 'fault').length,
  });
  metrics.addGauge({
    name: 'weave_peer_round_trip_seconds',
    help: 'Median round-trip time to a neighbour over recent probes.',
    labelNames: ['peer'],
    read: (report) =>
      report.connections.flatMap(({ peer, roundTrip: measured }): MetricSample[] => {
        const known = peer != null && measured?.roundTripMs != null;
        return known ? [[{ peer }, measured.roundTripMs / 1000]] : [];
      }),
  });
  metrics.addCounter({
    name: 'weave_peer_probes_total',
    help: 'Latency probes sent to a neighbour, by result.',
    labelNames: ['peer', 'result'],
    read: (report) =>
      report.connections.flatMap(({ peer, roundTrip: measured }): MetricSample[] => {
        if (peer == null || measured == null) return [];
        const { totalProbes: all, totalLost: lost } = measured;
        return [
          [{ peer, result: 'answered' }, all - lost],
          [{ peer, result: 'lost' }, lost],
        ];
      }),
  });
  metrics.addCounter({
    name: 'weave_peer_frames_total',
    help: 'Workload frames on the link to a neighbour, by direction and by whether they arrived.',
    labelNames: ['peer', 'direction', 'result'],
    read: (report) =>
      report.connections.flatMap(({ peer, frameLoss: loss }) => {
        if (peer == null || loss === undefined) return [];
        return Object.entries({ sent: loss.totalOutbound, received: loss.totalInbound }).flatMap(
          ([direction, { frames: all, lost }]): MetricSample[] => [
            [{ peer, direction, result: 'delivered' }, all - lost],
            [{ peer, direction, result: 'lost' }, lost],
          ],
        );
      }),
  });
  metrics.addCounter({
    name: 'weave_handshakes_total',
    help: 'Peer handshakes, by result: ok, or failed- followed by the reason.',
    labelNames: ['result'],
    read: (report) =>
      Object.entries(report.counters ?? {}).flatMap(([event, count]): MetricSample[] => {
        const result = HANDSHAKE.exec(event)?.[1];
        return result === undefined ? [] : [[{ result }, count]];
      }),
  });
  metrics.addCounter({
    name: 'weave_mesh_events_total',
    help: 'Number of control plane events, by event name.',
    labelNames: ['event'],
    read: (report) =>
      Object.entries(report.counters ?? {}).flatMap(([event, count]): MetricSample[] =>
        HANDSHAKE.test(event) ? [] : [[{ event }, count]],
      ),
  });
}

/**
 * Returns two `weave_connections` samples for a connection: one labelled as encrypted and one as
 * unencrypted. One sample has the value 1 and the other 0. Both series must always exist, because
 * alerting rules compare them.
 */
function connectionSamples({ attributes, overlay, state }: ConnectionStatusReport): MetricSample[] {
  // Skip connection states that Weave Net 2 did not have, so that existing monitoring dashboards
  // see no unexpected label values.
  if (!STATES.includes(state)) return [];
  // Only established and pending connections have a transport (sleeve or fastdp).
  const live = state === 'established' || state === 'pending';
  const type = (live && overlay) || 'unknown';
  const encrypted = attributes?.['encrypted'] === true;
  // Keep the labels in alphabetical order, because existing scripts search the metrics output for
  // the exact label string.
  return [
    [{ encryption: 'yes', state, type }, encrypted ? 1 : 0],
    [{ encryption: '', state, type }, encrypted ? 0 : 1],
  ];
}
