/** The Prometheus metrics of the data plane. Source: docs/weave-net-2/metrics.md 4. */

import { Counter, Gauge, type Registry } from 'prom-client';
import type { ExtendedStatusReport, RouterStatusReport } from '../../lib/api/status-report.js';
import {
  buildLabelledSamples,
  type CollectorFactory,
  type MetricSample,
} from '../../lib/core/metrics.js';

export function registerDataPlaneMetrics(
  registry: Registry,
  fromReport: CollectorFactory<RouterStatusReport>,
): void {
  const registers = [registry];
  new Counter({
    name: 'weave_frames_total',
    help: 'Ethernet frames exchanged with a neighbour, including relayed frames.',
    labelNames: ['peer', 'direction'],
    registers,
    collect: fromReport(perPeer(({ FramesSent, FramesReceived }) => [FramesSent, FramesReceived])),
  });
  new Counter({
    name: 'weave_bytes_total',
    help: 'Bytes of Ethernet frames exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    registers,
    collect: fromReport(perPeer(({ BytesSent, BytesReceived }) => [BytesSent, BytesReceived])),
  });
  new Counter({
    name: 'weave_datagrams_total',
    help: 'UDP datagrams exchanged with a neighbour.',
    labelNames: ['peer', 'direction'],
    registers,
    collect: fromReport(
      perPeer(({ DatagramsSent, DatagramsReceived }) => [DatagramsSent, DatagramsReceived]),
    ),
  });
  new Counter({
    name: 'weave_frames_captured_total',
    help: 'Frames received from the local bridge.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.FramesCaptured),
  });
  new Counter({
    name: 'weave_frames_injected_total',
    help: 'Frames delivered to the local bridge.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.FramesInjected),
  });
  new Counter({
    name: 'weave_datagrams_encrypted_total',
    help: 'Total number of datagrams encrypted.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsSealed),
  });
  new Counter({
    name: 'weave_datagrams_decrypted_total',
    help: 'Total number of datagrams decrypted.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.DatagramsOpened),
  });
  new Counter({
    name: 'weave_rekeys_total',
    help: 'Total number of data plane key rotations.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.Rekeys),
  });
  new Counter({
    name: 'weave_mss_clamped_total',
    help: 'TCP connections whose MSS was clamped to the path MTU.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.MssClamped),
  });
  new Counter({
    name: 'weave_congestion_marks_total',
    help: 'Frames marked with ECN because their flow sent faster than the router could forward.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.CongestionMarks),
  });
  new Counter({
    name: 'weave_mac_moves_total',
    help: 'Number of times that a MAC address moved from one peer to another.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.MacMoves),
  });
  new Counter({
    name: 'weave_macs_not_learnt_total',
    help: 'Frames whose source MAC address was not learnt because the sending peer introduced too many new MAC addresses.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.MacsNotLearnt),
  });
  new Counter({
    name: 'weave_arp_unicast_requests_total',
    help: 'ARP requests and IPv6 neighbour solicitations that were sent as unicast instead of being flooded.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.DataPlane?.UnicastArpRequests),
  });
  new Counter({
    name: 'weave_drops_total',
    help: 'Frames and datagrams dropped, by reason.',
    labelNames: ['reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('reason', extras?.DataPlane?.Drops),
    ),
  });
  new Gauge({
    name: 'weave_offload_enabled',
    help: 'Whether a data plane offload feature is enabled (1) or disabled (0), by feature.',
    labelNames: ['offload'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      (extras?.DataPlane?.Offloads ?? []).map(({ Name: offload, Enabled }) => [
        { offload },
        Enabled ? 1 : 0,
      ]),
    ),
  });
  new Gauge({
    name: 'weave_fastdp_enabled',
    help: 'Whether kernel forwarding is enabled for unencrypted connections.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Fastdp?.Enabled === true),
  });
  new Counter({
    name: 'weave_fastdp_drops_total',
    help: 'Received VXLAN frames that were dropped, by reason.',
    labelNames: ['reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('reason', extras?.Fastdp?.Refused),
    ),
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
