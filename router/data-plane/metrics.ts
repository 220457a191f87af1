/** The Prometheus metrics of the data plane. Source: spec/weave-net-2/metrics.md 4. */

import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.ts';
import type { PeerTraffic } from '../../lib/core/protocol-status.ts';

export function registerDataPlaneMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addCounter({
    name: 'weave_frames_total',
    help: 'Ethernet frames exchanged with a neighbour, including relayed frames.',
    labelNames: ['peer', 'direction'],
    read: perPeer('framesSent', 'framesReceived'),
  });
  metrics.addCounter({
    name: 'weave_bytes_total',
    help: 'Bytes of Ethernet frames exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    read: perPeer('bytesSent', 'bytesReceived'),
  });
  metrics.addCounter({
    name: 'weave_datagrams_total',
    help: 'UDP datagrams exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    read: perPeer('datagramsSent', 'datagramsReceived'),
  });
  metrics.addCounter({
    name: 'weave_frames_captured_total',
    help: 'Frames received from the local bridge.',
    read: (report) => report.dataPlane?.framesCaptured,
  });
  metrics.addCounter({
    name: 'weave_frames_injected_total',
    help: 'Frames delivered to the local bridge.',
    read: (report) => report.dataPlane?.framesInjected,
  });
  metrics.addCounter({
    name: 'weave_datagrams_encrypted_total',
    help: 'Total number of datagrams encrypted.',
    read: (report) => report.dataPlane?.datagramsSealed,
  });
  metrics.addCounter({
    name: 'weave_datagrams_decrypted_total',
    help: 'Total number of datagrams decrypted.',
    read: (report) => report.dataPlane?.datagramsOpened,
  });
  metrics.addCounter({
    name: 'weave_rekeys_total',
    help: 'Total number of data plane key rotations.',
    read: (report) => report.dataPlane?.keyChanges,
  });
  metrics.addCounter({
    name: 'weave_mss_clamped_total',
    help: 'TCP connections whose MSS was clamped to the path MTU.',
    read: (report) => report.dataPlane?.mssClamped,
  });
  metrics.addCounter({
    name: 'weave_congestion_marks_total',
    help: 'Frames marked with ECN because their flow sent faster than the router could forward.',
    read: (report) => report.dataPlane?.congestionMarks,
  });
  metrics.addCounter({
    name: 'weave_mac_moves_total',
    help: 'Number of times that a MAC address moved from one peer to another.',
    read: (report) => report.dataPlane?.macMoves,
  });
  metrics.addCounter({
    name: 'weave_macs_not_learnt_total',
    help: 'Frames whose source MAC address was not learnt because the sending peer introduced too many new MAC addresses.',
    read: (report) => report.dataPlane?.macsNotLearnt,
  });
  metrics.addCounter({
    name: 'weave_arp_unicast_requests_total',
    help: 'ARP requests and IPv6 neighbour solicitations that were sent as unicast instead of being flooded.',
    read: (report) => report.dataPlane?.unicastArpRequests,
  });
  metrics.addCounter({
    name: 'weave_drops_total',
    help: 'Frames and datagrams dropped, by reason.',
    labelNames: ['reason'],
    read: (report) => report.dataPlane?.drops,
  });
  metrics.addGauge({
    name: 'weave_offload_enabled',
    help: 'Whether a data plane offload feature is enabled (1) or disabled (0), by feature.',
    labelNames: ['offload'],
    read: (report) =>
      report.dataPlane?.offloads?.map(({ name: offload, enabled }) => [
        { offload },
        enabled ? 1 : 0,
      ]),
  });
  metrics.addGauge({
    name: 'weave_fastdp_enabled',
    help: 'Whether kernel forwarding is enabled for unencrypted connections.',
    read: (report) => report.fastdp?.enabled === true,
  });
  metrics.addCounter({
    name: 'weave_fastdp_drops_total',
    help: 'Received VXLAN frames that were dropped, by reason.',
    labelNames: ['reason'],
    read: (report) => report.fastdp?.refused,
  });
}

type TrafficCounter = Exclude<keyof PeerTraffic, 'peer'>;

function perPeer(sent: TrafficCounter, received: TrafficCounter) {
  return (report: RouterStatusReport): MetricSample[] =>
    (report.dataPlane?.traffic ?? []).flatMap(({ peer, ...counters }) => [
      [{ peer, direction: 'sent' }, counters[sent]],
      [{ peer, direction: 'received' }, counters[received]],
    ]);
}
