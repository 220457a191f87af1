/**
 * Decides at startup whether the kernel can forward the frames of unencrypted connections (fastdp).
 * If it can, kernel forwarding is set up. If not, any VXLAN device left by a previous router
 * process is removed.
 */

import { testKernelForwarding } from '../../fastdp/kernel/io/forwarding-self-test.js';
import { removeVxlanDevice, VXLAN_MTU } from '../../fastdp/kernel/io/vxlan-device.js';
import { VxlanTransport } from '../../fastdp/kernel/io/vxlan-transport.js';
import { errorText } from '../../lib/core/errors.js';
import type { Logger } from '../../lib/core/log.js';
import type { PeerName } from '../../lib/core/peer-name.js';

export interface KernelForwardingOptions {
  readonly localPeer: PeerName;
  readonly port: number;
  readonly deviceName: string;
  readonly tapName: string;
  /** The MTU of the bridge. */
  readonly workloadMtu: number;
  /** Whether the configuration allows kernel forwarding. */
  readonly enabled: boolean;
  readonly hasPassword: boolean;
  /**
   * Whether `--trusted-subnets` is set. Traffic between hosts in those subnets is sent unencrypted
   * even if the network has a password.
   */
  readonly hasTrustedSubnets: boolean;
}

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
  options: KernelForwardingOptions,
  log: Logger,
): KernelForwarding {
  const { deviceName, tapName } = options;
  let reason = disabledReason(options);
  if (reason === null) {
    try {
      // The kernel may still hold forwarding entries from the previous router process. Don't keep
      // them if a network password is set, because they could send unencrypted frames to a peer
      // that now requires encryption.
      const mayInheritRoutes = !options.hasPassword;
      const transport = VxlanTransport.open(
        { ...options, meshPort: options.port, mayInheritRoutes },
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

function disabledReason(options: KernelForwardingOptions): string | null {
  if (!options.enabled) return 'disabled by --no-fastdp';
  if (options.hasPassword && !options.hasTrustedSubnets) return 'all connections are encrypted';
  if (options.workloadMtu > VXLAN_MTU) return `the bridge MTU exceeds ${VXLAN_MTU}`;
  return testKernelForwarding();
}
