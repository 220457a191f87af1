/**
 * Decides at startup whether the kernel can forward the frames of unencrypted connections (fastdp).
 * If it can, kernel forwarding is set up. If not, any VXLAN device left by a previous router
 * process is removed.
 */
import { testKernelForwarding } from '../../fastdp/kernel/io/forwarding-self-test.ts';
import { removeVxlanDevice, VXLAN_MTU } from '../../fastdp/kernel/io/vxlan-device.ts';
import { type FastPathCounters, VxlanTransport } from '../../fastdp/kernel/io/vxlan-transport.ts';
import type { HostContext } from '../../host/context.ts';
import { DEFAULT_TAP_NAME, VXLAN_DEVICE_NAME } from '../../host/index.ts';
import { errorText } from '../../lib/core/errors.ts';
import type { DataPlaneStatus, PeerTraffic } from '../../lib/core/protocol-status.ts';
import type { RouterContext } from '../context.ts';

export interface KernelForwarding {
  /**
   * The object that controls kernel forwarding, or null if all frames are forwarded in userspace.
   */
  readonly transport: VxlanTransport | null;
  /** A short, human-readable reason why kernel forwarding is enabled or disabled. */
  readonly reason: string;
}

/** Sets up kernel forwarding if possible. The TAP device must already be open. Never throws. */
export function openKernelForwarding(
  context: RouterContext & HostContext,
  workloadMtu: number,
): KernelForwarding {
  const { localPeer, config, hasPassword } = context;
  const { log } = context.env;
  const deviceName = VXLAN_DEVICE_NAME;
  const tapName = DEFAULT_TAP_NAME;
  let reason =
    explainDisabledByConfig(context) ??
    (workloadMtu > VXLAN_MTU ? `the bridge MTU exceeds ${VXLAN_MTU}` : testKernelForwarding());
  if (reason === null) {
    try {
      // The kernel may still hold forwarding entries from the previous router process. Don't keep
      // them if a network password is set, because they could send unencrypted frames to a peer
      // that now requires encryption.
      const mayInheritRoutes = !hasPassword;
      const transport = VxlanTransport.open(
        { localPeer, deviceName, tapName, workloadMtu, meshPort: config.port, mayInheritRoutes },
        log,
      );
      log.info('kernel forwarding enabled for unencrypted connections', { device: deviceName });
      return { transport, reason: 'the kernel self-test passed at startup' };
    } catch (error) {
      reason = errorText(error);
    }
  }
  log.info('kernel forwarding disabled; forwarding all frames in userspace', { reason });
  try {
    removeVxlanDevice(deviceName, tapName);
  } catch (error) {
    // Log this as an error, because the leftover device could keep sending unencrypted frames.
    const fields = { device: deviceName, error: errorText(error) };
    log.error('failed to remove the VXLAN device left by the previous router process', fields);
  }
  return { transport: null, reason };
}

/** Returns why the options rule out kernel forwarding, or null if they allow it. */
export function explainDisabledByConfig({ config, hasPassword }: RouterContext): string | null {
  if (!config.fastdp) return 'disabled by --no-fastdp';
  // Traffic within trusted subnets is unencrypted even if the network has a password.
  return hasPassword && config.trustedSubnets.length === 0 ? 'all connections are encrypted' : null;
}

/** Adds the kernel's per-peer traffic counters to those of the userspace data plane. */
export function addKernelTrafficCounters(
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
