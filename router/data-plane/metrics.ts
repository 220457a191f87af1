/** The Prometheus metrics of the data plane. Source: docs/reference/metrics.md 4. */
import type { ExtendedStatusReport, RouterStatusReport } from '../../api/report.js';
import {
  buildLabelledSamples,
  counter,
  gauge,
  type MetricFamily,
  type MetricSample,
} from '../../core/metrics.js';

export const dataPlaneMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  counter(
    'weave_frames_total',
    'Ethernet frames exchanged with a neighbour, including relayed frames.',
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
    'Frames received from the local bridge.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.FramesCaptured,
  ),
  counter(
    'weave_frames_injected_total',
    'Frames delivered to the local bridge.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.FramesInjected,
  ),
  counter(
    'weave_datagrams_encrypted_total',
    'Total number of datagrams encrypted.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsSealed,
  ),
  counter(
    'weave_datagrams_decrypted_total',
    'Total number of datagrams decrypted.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsOpened,
  ),
  counter(
    'weave_rekeys_total',
    'Total number of data plane key rotations.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.Rekeys,
  ),
  counter(
    'weave_mss_clamped_total',
    'TCP connections whose MSS was clamped to the path MTU.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.MssClamped,
  ),
  counter(
    'weave_mac_moves_total',
    'Number of times that a MAC address moved from one peer to another.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.MacMoves,
  ),
  counter(
    'weave_macs_not_learnt_total',
    'Frames whose source MAC address was not learnt because the sending peer introduced too many new MAC addresses.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.MacsNotLearnt,
  ),
  counter(
    'weave_arp_unicast_requests_total',
    'ARP requests and IPv6 neighbour solicitations that were sent as unicast instead of being flooded.',
    ({ WeaveNet: extras }) => extras?.DataPlane?.UnicastArpRequests,
  ),
  counter('weave_drops_total', 'Frames and datagrams dropped, by reason.', ({ WeaveNet: extras }) =>
    buildLabelledSamples('reason', extras?.DataPlane?.Drops),
  ),
  gauge(
    'weave_offload_enabled',
    'Whether a data plane offload feature is enabled (1) or disabled (0), by feature.',
    ({ WeaveNet: extras }) =>
      (extras?.DataPlane?.Offloads ?? []).map(({ Name: offload, Enabled }) => [
        { offload },
        Enabled ? 1 : 0,
      ]),
  ),
  gauge(
    'weave_fastdp_enabled',
    'Whether kernel forwarding is enabled for unencrypted connections.',
    ({ WeaveNet: extras }) => extras?.Fastdp?.Enabled === true,
  ),
  counter(
    'weave_fastdp_drops_total',
    'Received VXLAN frames that were dropped, by reason.',
    ({ WeaveNet: extras }) => buildLabelledSamples('reason', extras?.Fastdp?.Refused),
  ),
];

type Traffic = NonNullable<ExtendedStatusReport['DataPlane']>['Traffic'][number];

function perPeer(read: (traffic: Traffic) => readonly [sent: number, received: number]) {
  return ({ WeaveNet: extras }: RouterStatusReport): MetricSample[] =>
    (extras?.DataPlane?.Traffic ?? []).flatMap((traffic) => {
      const [sent, received] = read(traffic);
      const peer = traffic.Peer;
      return [
        [{ peer, direction: 'sent' }, sent],
        [{ peer, direction: 'received' }, received],
      ];
    });
}
