/** What the report tells about frames that the kernel forwards by itself. */
import type { ReportExtras } from '../../api/report.js';
import { mapOf } from '../../core/exact-json.js';
import { printable } from '../../core/text.js';
import type { KernelStatus } from '../../fastdp/kernel/io/kernel-overlay.js';
import type { DataPlaneStatus, PeerTraffic } from '../../fastdp/status.js';
import type { ConnectionStatus } from '../../mesh/status.js';

export interface KernelReportInput {
  /** Why the kernel forwards frames, or does not. */
  readonly reason: string;
  /** null: it does not. */
  readonly status: KernelStatus | null;
}

export function reportKernel(input: KernelReportInput): NonNullable<ReportExtras['Fastdp']> {
  const { reason, status } = input;
  return {
    Enabled: status !== null,
    Reason: reason,
    Refused: mapOf<number>(status?.refused ?? {}),
  };
}

/** Why the kernel does not forward the frames of a connection by itself; null: it does. */
export function fastdpFault(
  { overlay, overlayFault }: ConnectionStatus,
  kernel: KernelReportInput | null,
): string | null {
  if (overlay === null || overlay === 'fastdp' || kernel === null) return null;
  return printable((kernel.status === null ? kernel.reason : overlayFault) ?? 'not known');
}

/** Adds what passed in the kernel to what the data plane has counted for each peer. */
export function withKernelTraffic(
  dataPlane: DataPlaneStatus,
  status: KernelStatus | null,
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
