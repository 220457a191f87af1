/** The Prometheus metrics of the mesh. Source: docs/reference/metrics.md 2, 4. */
import { isConnectionOverTcp } from '../../api/connection-problems.js';
import { assessHostHealth, HOST_STATES, levelOf } from '../../api/host-health.js';
import type { ConnectionStatusReport, RouterStatusReport } from '../../api/report.js';
import {
  buildLabelledSamples,
  counter,
  gauge,
  type MetricFamily,
  type MetricSample,
} from '../../core/metrics.js';

/**
 * Matches the names of the counters for handshake outcomes. The capture group is the outcome, which
 * becomes the metric's `result` label.
 */
const HANDSHAKE = /^handshakes?-(.+)$/;
const STATES = ['established', 'pending', 'retrying', 'failed', 'connecting'];

export const peerMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  gauge(
    'weave_connections',
    'Number of peer connections and connection attempts, by state, transport and encryption.',
    (report) => (report.Router.Connections ?? []).flatMap(connectionSamples),
  ),
  gauge(
    'weave_connections_over_tcp',
    'Number of peer connections that have fallen back to TCP because UDP is blocked.',
    ({ WeaveNet: extras }) => extras?.Connections.filter(isConnectionOverTcp).length,
  ),
  counter(
    'weave_connection_terminations_total',
    'Total number of peer connections that were terminated.',
    (report) => report.Router.TerminationCount,
  ),
  gauge(
    'weave_peers',
    'Number of peers in the topology, including the local peer.',
    (report) => report.Router.Peers?.length ?? 0,
  ),
  gauge('weave_hosts', 'Number of hosts by state, as shown by weave top.', (report) => [
    ...HOST_STATES.map((state): MetricSample => [{ state }, 0]),
    ...assessHostHealth(report).map(({ state }): MetricSample => [{ state }, 1]),
  ]),
  gauge(
    'weave_unreachable_hosts',
    'Number of hosts that are unexpectedly unreachable, as reported by weave doctor.',
    (report) => assessHostHealth(report).filter((host) => levelOf(host) === 'fault').length,
  ),
  gauge(
    'weave_peer_round_trip_seconds',
    'Median round-trip time to a neighbour over recent probes.',
    ({ WeaveNet: extras }) =>
      (extras?.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): MetricSample[] => {
        const known = peer !== null && measured?.Milliseconds != null;
        return known ? [[{ peer }, measured.Milliseconds / 1000]] : [];
      }),
  ),
  counter(
    'weave_peer_probes_total',
    'Latency probes sent to a neighbour, by result.',
    ({ WeaveNet: extras }) =>
      (extras?.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): MetricSample[] => {
        if (peer === null || measured === null) return [];
        const { TotalProbes: all, TotalLost: lost } = measured;
        return [
          [{ peer, result: 'answered' }, all - lost],
          [{ peer, result: 'lost' }, lost],
        ];
      }),
  ),
  counter(
    'weave_handshakes_total',
    'Completed peer handshakes, by result.',
    ({ WeaveNet: extras }) =>
      Object.entries(extras?.Counters ?? {}).flatMap(([event, count]): MetricSample[] => {
        const result = HANDSHAKE.exec(event)?.[1];
        return result === undefined ? [] : [[{ result }, count]];
      }),
  ),
  counter(
    'weave_mesh_events_total',
    'Number of control plane events, by event name.',
    ({ WeaveNet: extras }) =>
      buildLabelledSamples('event', extras?.Counters).filter(
        ([{ event = '' }]) => !HANDSHAKE.test(event),
      ),
  ),
];

/**
 * Returns two `weave_connections` samples for a connection: one labelled as encrypted and one as
 * unencrypted. One sample has the value 1 and the other 0. Both series must always exist, because
 * alerting rules compare them.
 */
function connectionSamples({
  Attrs: attributes,
  State: state,
}: ConnectionStatusReport): MetricSample[] {
  // Skip connection states that Weave Net 2 did not have, so that existing monitoring dashboards
  // see no unexpected label values.
  if (!STATES.includes(state)) return [];
  // Only established and pending connections have a transport (sleeve or fastdp).
  const live = state === 'established' || state === 'pending';
  const name = live ? attributes?.['name'] : undefined;
  const type = typeof name === 'string' ? name : 'unknown';
  const encrypted = attributes?.['encrypted'] === true;
  // Keep the labels in alphabetical order, because existing scripts search the metrics output for
  // the exact label string.
  return [
    [{ encryption: 'yes', state, type }, encrypted ? 1 : 0],
    [{ encryption: '', state, type }, encrypted ? 0 : 1],
  ];
}
