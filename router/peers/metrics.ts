/** The Prometheus metrics of the mesh. Source: docs/reference/metrics.md 2, 4. */
import { HOST_STATES, judgeHosts } from '../../api/host-health.js';
import type { Report, ReportConnection } from '../../api/report.js';
import { counter, each, gauge, type MetricFamily, type Sample } from '../../core/metrics.js';

/** Counters of the control plane for finished handshakes: `handshake-` and the result. */
const HANDSHAKE = /^handshakes?-(.+)$/;
const STATES = ['established', 'pending', 'retrying', 'failed', 'connecting'];

export const peerMetrics: readonly MetricFamily<Report>[] = [
  gauge(
    'weave_connections',
    'Connections and targets of this peer, by state, overlay and encryption.',
    (report) => (report.Router.Connections ?? []).flatMap(connectionSamples),
  ),
  counter(
    'weave_connection_terminations_total',
    'Terminated connections with peers.',
    (report) => report.Router.TerminationCount,
  ),
  gauge(
    'weave_peers',
    'Peers in the topology, including this one.',
    (report) => report.Router.Peers?.length ?? 0,
  ),
  gauge('weave_hosts', 'Hosts by state, as in weave top.', (report) => [
    ...HOST_STATES.map((state): Sample => [{ state }, 0]),
    ...judgeHosts(report).map(({ state }): Sample => [{ state }, 1]),
  ]),
  gauge(
    'weave_faulty_hosts',
    'Hosts that cannot be reached and should be, as in weave doctor.',
    (report) => judgeHosts(report).filter(({ level }) => level === 'fault').length,
  ),
  gauge(
    'weave_peer_round_trip_seconds',
    'Time to a neighbour and back, median of the last probes.',
    ({ WeaveNet: own }) =>
      (own?.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): Sample[] => {
        const known = peer !== null && measured?.Milliseconds != null;
        return known ? [[{ peer }, measured.Milliseconds / 1000]] : [];
      }),
  ),
  counter(
    'weave_peer_probes_total',
    'Probes sent to a neighbour to measure the way, by whether an answer came.',
    ({ WeaveNet: own }) =>
      (own?.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): Sample[] => {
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
    'Finished handshakes with peers, by result.',
    ({ WeaveNet: own }) =>
      Object.entries(own?.Counters ?? {}).flatMap(([event, count]): Sample[] => {
        const result = HANDSHAKE.exec(event)?.[1];
        return result === undefined ? [] : [[{ result }, count]];
      }),
  ),
  counter('weave_mesh_events_total', 'Events of the control plane, by name.', ({ WeaveNet: own }) =>
    each('event', own?.Counters).filter(([{ event = '' }]) => !HANDSHAKE.test(event)),
  ),
];

/** Both encryptions have a series, since alerts compare them. */
function connectionSamples({ Attrs: attributes, State: state }: ReportConnection): Sample[] {
  // Dashboards do not know other states.
  if (!STATES.includes(state)) return [];
  // In other states the connection has no overlay.
  const live = state === 'established' || state === 'pending';
  const name = live ? attributes?.['name'] : undefined;
  const type = typeof name === 'string' ? name : 'unknown';
  const encrypted = attributes?.['encrypted'] === true;
  // Alphabetical, since scripts search for series as text.
  return [
    [{ encryption: 'yes', state, type }, encrypted ? 1 : 0],
    [{ encryption: '', state, type }, encrypted ? 0 : 1],
  ];
}
