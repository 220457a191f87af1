/**
 * Prometheus metrics, made from the report at each scrape. Names, labels and scales of the original
 * are kept, since dashboards and alerts depend on them. Metrics of services that are off are
 * absent: `weave_ips` with the value 0, for example, would trigger an alert.
 * Source: docs/reference/metrics.md 2, 4.
 */
import { HOST_STATES, judgeHosts } from '../../api/host-health.js';
import type { Report, ReportConnection, ReportExtras } from '../../api/report.js';
import {
  counter,
  each,
  gauge,
  type MetricFamily,
  metricsText,
  type Sample,
} from '../../core/metrics.js';

export interface ProcessFigures {
  /** Since the last reading, in seconds. */
  readonly eventLoopDelay: { readonly median: number; readonly p99: number; readonly max: number };
  readonly cpuSeconds: { readonly user: number; readonly system: number };
  readonly residentBytes: number;
  readonly virtualBytes: number;
  readonly openFiles: number;
  readonly maxFiles: number;
  /** Unix time. */
  readonly startSeconds: number;
}

interface Scrape {
  readonly report: Report;
  readonly own: Partial<ReportExtras>;
  /** null: the data plane does not answer. */
  readonly plane: ReportExtras['DataPlane'];
  readonly process: ProcessFigures;
}

/** Counters of the control plane for finished handshakes: `handshake-` and the result. */
const HANDSHAKE = /^handshakes?-(.+)$/;
const STATES = ['established', 'pending', 'retrying', 'failed', 'connecting'];

const PROCESS: readonly MetricFamily<Scrape>[] = [
  counter(
    'process_cpu_user_seconds_total',
    'CPU time in user mode.',
    ({ process }) => process.cpuSeconds.user,
  ),
  counter(
    'process_cpu_system_seconds_total',
    'CPU time in the kernel.',
    ({ process }) => process.cpuSeconds.system,
  ),
  counter(
    'process_cpu_seconds_total',
    'CPU time.',
    ({ process: { cpuSeconds } }) => cpuSeconds.user + cpuSeconds.system,
  ),
  gauge(
    'process_resident_memory_bytes',
    'Resident memory.',
    ({ process }) => process.residentBytes,
  ),
  gauge('process_virtual_memory_bytes', 'Virtual memory.', ({ process }) => process.virtualBytes),
  gauge('process_open_fds', 'Open files.', ({ process }) => process.openFiles),
  gauge('process_max_fds', 'Limit of open files.', ({ process }) => process.maxFiles),
  gauge(
    'process_start_time_seconds',
    'Unix time of the start.',
    ({ process }) => process.startSeconds,
  ),
  gauge(
    'weave_event_loop_delay_seconds',
    'Event loop delay of the control thread since the last scrape.',
    ({ process }) => each('statistic', process.eventLoopDelay),
  ),
];

const MESH: readonly MetricFamily<Scrape>[] = [
  gauge(
    'weave_connections',
    'Connections and targets of this peer, by state, overlay and encryption.',
    ({ report }) => (report.Router.Connections ?? []).flatMap(connectionSamples),
  ),
  counter(
    'weave_connection_terminations_total',
    'Terminated connections with peers.',
    ({ report }) => report.Router.TerminationCount,
  ),
  gauge('weave_build_info', 'Always 1; the version is a label.', ({ report }) =>
    each('version', { [report.Version]: 1 }),
  ),
  gauge(
    'weave_ready',
    'Whether this host carries traffic, as /readyz says.',
    ({ report }) => report.Ready,
  ),
  gauge(
    'weave_warnings',
    'Warnings at the end of weave status.',
    ({ own }) => own.Warnings?.length ?? 0,
  ),
  gauge(
    'weave_peers',
    'Peers in the topology, including this one.',
    ({ report }) => report.Router.Peers?.length ?? 0,
  ),
  gauge('weave_hosts', 'Hosts by state, as in weave top.', ({ report }) => [
    ...HOST_STATES.map((state): Sample => [{ state }, 0]),
    ...judgeHosts(report).map(({ state }): Sample => [{ state }, 1]),
  ]),
  gauge(
    'weave_faulty_hosts',
    'Hosts that cannot be reached and should be, as in weave doctor.',
    ({ report }) => judgeHosts(report).filter(({ level }) => level === 'fault').length,
  ),
  gauge(
    'weave_peer_round_trip_seconds',
    'Time to a neighbour and back, median of the last probes.',
    ({ own }) =>
      (own.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): Sample[] => {
        const known = peer !== null && measured?.Milliseconds != null;
        return known ? [[{ peer }, measured.Milliseconds / 1000]] : [];
      }),
  ),
  counter(
    'weave_peer_probes_total',
    'Probes sent to a neighbour to measure the way, by whether an answer came.',
    ({ own }) =>
      (own.Connections ?? []).flatMap(({ Peer: peer, RoundTrip: measured }): Sample[] => {
        if (peer === null || measured === null) return [];
        const { TotalProbes: all, TotalLost: lost } = measured;
        return [
          [{ peer, result: 'answered' }, all - lost],
          [{ peer, result: 'lost' }, lost],
        ];
      }),
  ),
  counter('weave_handshakes_total', 'Finished handshakes with peers, by result.', ({ own }) =>
    Object.entries(own.Counters ?? {}).flatMap(([event, count]): Sample[] => {
      const result = HANDSHAKE.exec(event)?.[1];
      return result === undefined ? [] : [[{ result }, count]];
    }),
  ),
  counter('weave_mesh_events_total', 'Events of the control plane, by name.', ({ own }) =>
    each('event', own.Counters).filter(([{ event = '' }]) => !HANDSHAKE.test(event)),
  ),
  counter('weave_api_rejections_total', 'Rejected API requests, by reason.', ({ own }) =>
    each('reason', own.ApiRejections),
  ),
];

const TRAFFIC: readonly MetricFamily<Scrape>[] = [
  counter(
    'weave_frames_total',
    'Ethernet frames exchanged with a neighbour, including relayed ones.',
    perPeer(({ FramesSent, FramesReceived }) => [FramesSent, FramesReceived]),
  ),
  counter(
    'weave_bytes_total',
    'Bytes of Ethernet frames exchanged with a neighbour.',
    perPeer(({ BytesSent, BytesReceived }) => [BytesSent, BytesReceived]),
  ),
  counter(
    'weave_datagrams_total',
    'UDP datagrams exchanged with a neighbour.',
    perPeer(({ DatagramsSent, DatagramsReceived }) => [DatagramsSent, DatagramsReceived]),
  ),
  counter(
    'weave_frames_captured_total',
    'Frames received from the bridge.',
    ({ plane }) => plane?.FramesCaptured,
  ),
  counter(
    'weave_frames_injected_total',
    'Frames sent to the bridge.',
    ({ plane }) => plane?.FramesInjected,
  ),
  counter('weave_seals_total', 'Encrypted datagrams.', ({ plane }) => plane?.DatagramsSealed),
  counter('weave_opens_total', 'Decrypted datagrams.', ({ plane }) => plane?.DatagramsOpened),
  counter('weave_key_changes_total', 'Changes of data keys.', ({ plane }) => plane?.KeyChanges),
  counter(
    'weave_mss_clamped_total',
    'TCP connections whose MSS was lowered to the path MTU.',
    ({ plane }) => plane?.MssClamped,
  ),
  counter(
    'weave_mac_moves_total',
    'MAC addresses that moved to another peer.',
    ({ plane }) => plane?.MacMoves,
  ),
  counter(
    'weave_macs_not_learnt_total',
    'Frames whose source MAC address was not learnt, as their peer had too many new ones.',
    ({ plane }) => plane?.MacsNotLearnt,
  ),
  counter(
    'weave_address_questions_directed_total',
    'ARP requests and neighbour solicitations that went to the owner of the address alone.',
    ({ plane }) => plane?.OwnersAsked,
  ),
  counter('weave_drops_total', 'Frames and datagrams dropped, by reason.', ({ plane }) =>
    each('reason', plane?.Drops),
  ),
  gauge('weave_offload_enabled', 'Whether an offload is in use.', ({ plane }) =>
    (plane?.Offloads ?? []).map(({ Name: offload, Enabled }) => [{ offload }, Enabled ? 1 : 0]),
  ),
  gauge(
    'weave_fastdp_enabled',
    'Whether the kernel forwards frames of unencrypted connections by itself.',
    ({ own }) => own.Fastdp?.Enabled === true,
  ),
  counter(
    'weave_fastdp_refused_total',
    'Frames that came over VXLAN and were dropped, by reason.',
    ({ own }) => each('reason', own.Fastdp?.Refused),
  ),
];

const FAMILIES = [...PROCESS, ...MESH, ...TRAFFIC];

/**
 * Renders all metrics in the Prometheus text format, version 0.0.4.
 * @param ofFeatures The metrics of the started features.
 */
export function routerMetrics(
  report: Report,
  process: ProcessFigures,
  ofFeatures: readonly MetricFamily<Report>[] = [],
): Promise<string> {
  const own: Partial<ReportExtras> = report.WeaveNet ?? {};
  const families = ofFeatures.map(
    ([kind, name, help, read]): MetricFamily<Scrape> => [kind, name, help, () => read(report)],
  );
  const scrape = { report, own, plane: own.DataPlane ?? null, process };
  return metricsText([...FAMILIES, ...families], scrape);
}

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

type Traffic = NonNullable<ReportExtras['DataPlane']>['Traffic'][number];

function perPeer(read: (traffic: Traffic) => readonly [sent: number, received: number]) {
  return ({ plane }: Scrape): Sample[] =>
    (plane?.Traffic ?? []).flatMap((traffic) => {
      const [sent, received] = read(traffic);
      const peer = traffic.Peer;
      return [
        [{ peer, direction: 'sent' }, sent],
        [{ peer, direction: 'received' }, received],
      ];
    });
}
