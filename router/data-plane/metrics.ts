/** The Prometheus metrics of the data plane. Source: docs/weave-net-2/metrics.md 4. */

import type { ExtendedStatusReport, RouterStatusReport } from '../../lib/api/status-report.js';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.js';

export function registerDataPlaneMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addCounter({
    name: 'weave_frames_total',
    help: 'Ethernet frames exchanged with a neighbour, including relayed frames.',
    labelNames: ['peer', 'direction'],
    read: perPeer(({ FramesSent, FramesReceived }) => [FramesSent, FramesReceived]),
  });
  metrics.addCounter({
    name: 'weave_bytes_total',
    help: 'Bytes of Ethernet frames exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    read: perPeer(({ BytesSent, BytesReceived }) => [BytesSent, BytesReceived]),
  });
  metrics.addCounter({
    name: 'weave_datagrams_total',
    help: 'UDP datagrams exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    read: perPeer(({ DatagramsSent, DatagramsReceived }) => [DatagramsSent, DatagramsReceived]),
  });
  metrics.addCounter({
    name: 'weave_frames_captured_total',
    help: 'Frames received from the local bridge.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.FramesCaptured,
  });
  metrics.addCounter({
    name: 'weave_frames_injected_total',
    help: 'Frames delivered to the local bridge.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.FramesInjected,
  });
  metrics.addCounter({
    name: 'weave_datagrams_encrypted_total',
    help: 'Total number of datagrams encrypted.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsSealed,
  });
  metrics.addCounter({
    name: 'weave_datagrams_decrypted_total',
    help: 'Total number of datagrams decrypted.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsOpened,
  });
  metrics.addCounter({
    name: 'weave_rekeys_total',
    help: 'Total number of data plane key rotations.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.Rekeys,
  });
  metrics.addCounter({
    name: 'weave_mss_clamped_total',
    help: 'TCP connections whose MSS was clamped to the path MTU.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.MssClamped,
  });
  metrics.addCounter({
    name: 'weave_congestion_marks_total',
    help: 'Frames marked with ECN because their flow sent faster than the router could forward.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.CongestionMarks,
  });
  metrics.addCounter({
    name: 'weave_mac_moves_total',
    help: 'Number of times that a MAC address moved from one peer to another.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.MacMoves,
  });
  metrics.addCounter({
    name: 'weave_macs_not_learnt_total',
    help: 'Frames whose source MAC address was not learnt because the sending peer introduced too many new MAC addresses.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.MacsNotLearnt,
  });
  metrics.addCounter({
    name: 'weave_arp_unicast_requests_total',
    help: 'ARP requests and IPv6 neighbour solicitations that were sent as unicast instead of being flooded.',
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.UnicastArpRequests,
  });
  metrics.addCounter({
    name: 'weave_drops_total',
    help: 'Frames and datagrams dropped, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) => extras?.DataPlane?.Drops,
  });
  metrics.addGauge({
    name: 'weave_offload_enabled',
    help: 'Whether a data plane offload feature is enabled (1) or disabled (0), by feature.',
    labelNames: ['offload'],
    read: ({ WeaveNet: extras }) =>
      (extras?.DataPlane?.Offloads ?? []).map(({ Name: offload, Enabled }) => [
        { offload },
        Enabled ? 1 : 0,
      ]),
  });
  metrics.addGauge({
    name: 'weave_fastdp_enabled',
    help: 'Whether kernel forwarding is enabled for unencrypted connections.',
    read: ({ WeaveNet: extras }) => extras?.Fastdp?.Enabled === true,
  });
  metrics.addCounter({
    name: 'weave_fastdp_drops_total',
    help: 'Received VXLAN frames that were dropped, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) => extras?.Fastdp?.Refused,
  });
}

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
