/**
 * Builds the data plane's section of the router's status report (`weave report`): frame counters
 * and the state of kernel forwarding.
 */

import type { OffloadState } from '../../fastdp/io/offload-state-tracker.js';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { FastPathCounters } from '../../fastdp/kernel/io/vxlan-transport.js';
import type { DataPlaneStatus, PeerTraffic } from '../../fastdp/status.js';
import type { ExtendedStatusReport } from '../../lib/api/status-report.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import { toSortedDictionary } from '../../lib/core/report-json.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import type { ConnectionStatus } from '../../mesh/mesh-status-types.js';
import type { KernelForwarding } from './kernel-forwarding.js';

export interface KernelForwardingReportInput {
  /** The reason why kernel forwarding is enabled or disabled. */
  readonly reason: string;
  /** The kernel's counters, or null if kernel forwarding is disabled. */
  readonly status: FastPathCounters | null;
}

export type UserspaceDataPlaneStatus = Awaited<ReturnType<SleeveTransport['status']>>;

export interface DataPlaneReportInput {
  readonly tapName: string;
  /**
   * The combined traffic counters of the forwarding threads and the kernel, or null if the data
   * plane does not respond.
   */
  readonly dataPlane: DataPlaneStatus | null;
  /**
   * Whether each offload feature, such as GSO, is enabled, and why. The list is empty if the data
   * plane does not respond.
   */
  readonly offloads?: readonly OffloadState[];
  readonly kernel?: KernelForwardingReportInput | null;
  /**
   * Free-form debugging data, which appears in the status report as
   * `Router.OverlayDiagnostics.sleeve`.
   */
  readonly diagnostics: Readonly<Record<string, unknown>>;
}

export function collectDataPlaneReportInput(
  status: UserspaceDataPlaneStatus | null,
  sleeve: SleeveTransport,
  kernel: KernelForwarding,
): DataPlaneReportInput {
  const kernelStatus = kernel.transport?.status() ?? null;
  return {
    tapName: sleeve.tapName,
    dataPlane: status && addKernelTrafficCounters(status, kernelStatus),
    offloads: status?.offloads ?? [],
    kernel: { reason: kernel.reason, status: kernelStatus },
    diagnostics: { CryptoLibrary: sleeve.cryptoLibrary, Io: status?.io ?? null },
  };
}

export function buildDataPlaneReport(
  dataPlane: DataPlaneStatus,
  offloads: readonly OffloadState[],
): ExtendedStatusReport['DataPlane'] {
  return {
    FramesCaptured: dataPlane.framesCaptured,
    FramesInjected: dataPlane.framesInjected,
    DatagramsSealed: dataPlane.datagramsSealed,
    DatagramsOpened: dataPlane.datagramsOpened,
    Rekeys: dataPlane.keyChanges,
    MacMoves: dataPlane.macMoves,
    MacsNotLearnt: dataPlane.macsNotLearnt,
    UnicastArpRequests: dataPlane.unicastArpRequests,
    MssClamped: dataPlane.mssClamped,
    CongestionMarks: dataPlane.congestionMarks,
    Offloads: offloads.map(({ name, enabled, reason }) => ({
      Name: name,
      Enabled: enabled,
      Reason: reason,
    })),
    Drops: toSortedDictionary(dataPlane.drops),
    Traffic: dataPlane.traffic.map((traffic) => ({
      Peer: formatPeerName(traffic.peer),
      FramesSent: traffic.framesSent,
      BytesSent: traffic.bytesSent,
      FramesReceived: traffic.framesReceived,
      BytesReceived: traffic.bytesReceived,
      DatagramsSent: traffic.datagramsSent,
      DatagramsReceived: traffic.datagramsReceived,
    })),
  };
}

export function buildKernelForwardingReport(
  input: KernelForwardingReportInput,
): NonNullable<ExtendedStatusReport['Fastdp']> {
  const { reason, status } = input;
  return {
    Enabled: status !== null,
    Reason: reason,
    Refused: toSortedDictionary<number>(status?.refused ?? {}),
  };
}

/**
 * Explains why a connection's frames are forwarded in userspace rather than by the kernel (fastdp).
 * Returns null if the connection does use fastdp, or if its transport has not been chosen yet.
 */
export function explainFastdpUnavailable(
  { overlay, transportError }: ConnectionStatus,
  kernel: KernelForwardingReportInput | null,
): string | null {
  if (overlay === null || overlay === 'fastdp' || kernel === null) return null;
  return escapeUnprintable(
    (kernel.status === null ? kernel.reason : transportError) ?? 'unknown reason',
  );
}

/** Adds the kernel's per-peer traffic counters to those of the userspace data plane. */
function addKernelTrafficCounters(
  dataPlane: DataPlaneStatus,
  status: FastPathCounters | null,
): DataPlaneStatus {
  if (status === null) return dataPlane;
  const traffic = new Map(dataPlane.traffic.map((counted) => [counted.peer, counted]));
  for (const inKernel of status.traffic) {
    const { peer } = inKernel;
    const counted: PeerTraffic = traffic.get(peer) ?? { ...NO_TRAFFIC, peer };
    traffic.set(peer, {
      ...counted,
      framesSent: counted.framesSent + inKernel.framesSent,
      bytesSent: counted.bytesSent + inKernel.bytesSent,
      framesReceived: counted.framesReceived + inKernel.framesReceived,
      bytesReceived: counted.bytesReceived + inKernel.bytesReceived,
    });
  }
  return { ...dataPlane, traffic: [...traffic.values()] };
}

const NO_TRAFFIC = {
  framesSent: 0,
  bytesSent: 0,
  framesReceived: 0,
  bytesReceived: 0,
  datagramsSent: 0,
  datagramsReceived: 0,
};
