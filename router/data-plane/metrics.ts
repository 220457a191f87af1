/** The Prometheus metrics of the data plane. Source: docs/reference/metrics.md 4. */
import type { Report, ReportExtras } from '../../api/report.js';
import { counter, each, gauge, type MetricFamily, type Sample } from '../../core/metrics.js';

export const dataPlaneMetrics: readonly MetricFamily<Report>[] = [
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
    ({ WeaveNet: own }) => own?.DataPlane?.FramesCaptured,
  ),
  counter(
    'weave_frames_injected_total',
    'Frames sent to the bridge.',
    ({ WeaveNet: own }) => own?.DataPlane?.FramesInjected,
  ),
  counter(
    'weave_seals_total',
    'Encrypted datagrams.',
    ({ WeaveNet: own }) => own?.DataPlane?.DatagramsSealed,
  ),
  counter(
    'weave_opens_total',
    'Decrypted datagrams.',
    ({ WeaveNet: own }) => own?.DataPlane?.DatagramsOpened,
  ),
  counter(
    'weave_key_changes_total',
    'Changes of data keys.',
    ({ WeaveNet: own }) => own?.DataPlane?.KeyChanges,
  ),
  counter(
    'weave_mss_clamped_total',
    'TCP connections whose MSS was lowered to the path MTU.',
    ({ WeaveNet: own }) => own?.DataPlane?.MssClamped,
  ),
  counter(
    'weave_mac_moves_total',
    'MAC addresses that moved to another peer.',
    ({ WeaveNet: own }) => own?.DataPlane?.MacMoves,
  ),
  counter(
    'weave_macs_not_learnt_total',
    'Frames whose source MAC address was not learnt, as their peer had too many new ones.',
    ({ WeaveNet: own }) => own?.DataPlane?.MacsNotLearnt,
  ),
  counter(
    'weave_address_questions_directed_total',
    'ARP requests and neighbour solicitations that went to the owner of the address alone.',
    ({ WeaveNet: own }) => own?.DataPlane?.OwnersAsked,
  ),
  counter('weave_drops_total', 'Frames and datagrams dropped, by reason.', ({ WeaveNet: own }) =>
    each('reason', own?.DataPlane?.Drops),
  ),
  gauge('weave_offload_enabled', 'Whether an offload is in use.', ({ WeaveNet: own }) =>
    (own?.DataPlane?.Offloads ?? []).map(({ Name: offload, Enabled }) => [
      { offload },
      Enabled ? 1 : 0,
    ]),
  ),
  gauge(
    'weave_fastdp_enabled',
    'Whether the kernel forwards frames of unencrypted connections by itself.',
    ({ WeaveNet: own }) => own?.Fastdp?.Enabled === true,
  ),
  counter(
    'weave_fastdp_refused_total',
    'Frames that came over VXLAN and were dropped, by reason.',
    ({ WeaveNet: own }) => each('reason', own?.Fastdp?.Refused),
  ),
];

type Traffic = NonNullable<ReportExtras['DataPlane']>['Traffic'][number];

function perPeer(read: (traffic: Traffic) => readonly [sent: number, received: number]) {
  return ({ WeaveNet: own }: Report): Sample[] =>
    (own?.DataPlane?.Traffic ?? []).flatMap((traffic) => {
      const [sent, received] = read(traffic);
      const peer = traffic.Peer;
      return [
        [{ peer, direction: 'sent' }, sent],
        [{ peer, direction: 'received' }, received],
      ];
    });
}
