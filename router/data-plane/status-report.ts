/**
 * Builds the data plane's section of the router's status report (`weave report`): frame counters
 * and the state of kernel forwarding.
 */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { FastPathCounters } from '../../fastdp/kernel/io/vxlan-transport.js';
import type { DataPlaneStatus, PeerTraffic } from '../../lib/core/protocol-status.js';
import type { KernelForwarding } from './kernel-forwarding.js';

export type UserspaceDataPlaneStatus = Awaited<ReturnType<SleeveTransport['status']>>;

export type DataPlaneReportInput = ReturnType<typeof collectDataPlaneReportInput>;

export function collectDataPlaneReportInput(
  status: UserspaceDataPlaneStatus | null,
  sleeve: SleeveTransport,
  kernel: KernelForwarding,
) {
  const kernelStatus = kernel.transport?.status() ?? null;
  return {
    tapName: sleeve.tapName,
    dataPlane: status && addKernelTrafficCounters(status, kernelStatus),
    fastdp: {
      enabled: kernelStatus !== null,
      reason: kernel.reason,
      refused: kernelStatus?.refused ?? {},
    },
    diagnostics: { CryptoLibrary: sleeve.cryptoLibrary },
  };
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
