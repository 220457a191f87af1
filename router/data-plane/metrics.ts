/** The Prometheus metrics of the data plane. Source: docs/weave-net-2/metrics.md 4. */

import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.js';
import type { PeerTraffic } from '../../lib/core/protocol-status.js';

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
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.framesCaptured,
  });
  metrics.addCounter({
    name: 'weave_frames_injected_total',
    help: 'Frames delivered to the local bridge.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.framesInjected,
  });
  metrics.addCounter({
    name: 'weave_datagrams_encrypted_total',
    help: 'Total number of datagrams encrypted.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.datagramsSealed,
  });
  metrics.addCounter({
    name: 'weave_datagrams_decrypted_total',
    help: 'Total number of datagrams decrypted.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.datagramsOpened,
  });
  metrics.addCounter({
    name: 'weave_rekeys_total',
    help: 'Total number of data plane key rotations.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.keyChanges,
  });
  metrics.addCounter({
    name: 'weave_mss_clamped_total',
    help: 'TCP connections whose MSS was clamped to the path MTU.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.mssClamped,
  });
  metrics.addCounter({
    name: 'weave_congestion_marks_total',
    help: 'Frames marked with ECN because their flow sent faster than the router could forward.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.congestionMarks,
  });
  metrics.addCounter({
    name: 'weave_mac_moves_total',
    help: 'Number of times that a MAC address moved from one peer to another.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.macMoves,
  });
  metrics.addCounter({
    name: 'weave_macs_not_learnt_total',
    help: 'Frames whose source MAC address was not learnt because the sending peer introduced too many new MAC addresses.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.macsNotLearnt,
  });
  metrics.addCounter({
    name: 'weave_arp_unicast_requests_total',
    help: 'ARP requests and IPv6 neighbour solicitations that were sent as unicast instead of being flooded.',
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.unicastArpRequests,
  });
  metrics.addCounter({
    name: 'weave_drops_total',
    help: 'Frames and datagrams dropped, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet }) => WeaveNet?.dataPlane?.drops,
  });
  metrics.addGauge({
    name: 'weave_offload_enabled',
    help: 'Whether a data plane offload feature is enabled (1) or disabled (0), by feature.',
    labelNames: ['offload'],
    read: ({ WeaveNet }) =>
      (WeaveNet?.dataPlane?.offloads ?? []).map(({ name: offload, enabled }) => [
        { offload },
        enabled ? 1 : 0,
      ]),
  });
  metrics.addGauge({
    name: 'weave_fastdp_enabled',
    help: 'Whether kernel forwarding is enabled for unencrypted connections.',
    read: ({ WeaveNet }) => WeaveNet?.fastdp?.enabled === true,
  });
  metrics.addCounter({
    name: 'weave_fastdp_drops_total',
    help: 'Received VXLAN frames that were dropped, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet }) => WeaveNet?.fastdp?.refused,
  });
}

type TrafficCounter = Exclude<keyof PeerTraffic, 'peer'>;

function perPeer(sent: TrafficCounter, received: TrafficCounter) {
  return ({ WeaveNet }: RouterStatusReport): MetricSample[] =>
    (WeaveNet?.dataPlane?.traffic ?? []).flatMap(({ peer, ...counters }) => [
      [{ peer, direction: 'sent' }, counters[sent]],
      [{ peer, direction: 'received' }, counters[received]],
    ]);
}
