/**
 * Decides at start whether unencrypted connections may use the kernel's own forwarding, and sets it
 * up or removes what an earlier run has left of it.
 */
import { errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import type { PeerName } from '../../core/peer-name.js';
import { removeKernelDevice, VXLAN_MTU } from '../../fastdp/kernel/io/kernel-device.js';
import { KernelOverlay } from '../../fastdp/kernel/io/kernel-overlay.js';
import { testKernelForwarding } from '../../fastdp/kernel/io/self-test.js';

export interface KernelForwardingOptions {
  readonly localPeer: PeerName;
  readonly port: number;
  readonly deviceName: string;
  readonly tapName: string;
  /** MTU of the bridge. */
  readonly workloadMtu: number;
  /** The user wants it. */
  readonly enabled: boolean;
  readonly hasPassword: boolean;
  /** Connections within them are not encrypted, password or not. */
  readonly hasTrustedSubnets: boolean;
  /** It has been tested on this running kernel before. */
  readonly isTested: boolean;
}

export interface KernelForwarding {
  /** null: everything goes through the router. */
  readonly overlay: KernelOverlay | null;
  /** Why it is used, or is not; one phrase for people. */
  readonly reason: string;
}

/** To be called when the TAP device is open. Never throws. */
export function openKernelForwarding(
  options: KernelForwardingOptions,
  log: Logger,
): KernelForwarding {
  const { deviceName, tapName } = options;
  let reason = refusalOf(options);
  if (reason === null) {
    try {
      // Nobody knows which of the paths that are left were to be in the clear, if some are not.
      const mayInherit = !options.hasPassword;
      const overlay = KernelOverlay.open({ ...options, mayInherit }, log);
      log.info('the kernel forwards frames of unencrypted connections', { device: deviceName });
      return {
        overlay,
        reason: options.isTested ? 'passed an earlier test' : 'passed the test at start',
      };
    } catch (error) {
      reason = errorText(error);
    }
  }
  log.info('all frames go through the router', { reason });
  try {
    removeKernelDevice(deviceName, tapName);
  } catch (error) {
    // It would go on sending in the clear.
    const fields = { device: deviceName, error: errorText(error) };
    log.error('the device of an earlier run could not be removed', fields);
  }
  return { overlay: null, reason };
}

function refusalOf(options: KernelForwardingOptions): string | null {
  if (!options.enabled) return 'switched off';
  if (options.hasPassword && !options.hasTrustedSubnets) return 'all connections are encrypted';
  if (options.workloadMtu > VXLAN_MTU) return `the MTU of the bridge is over ${VXLAN_MTU}`;
  return options.isTested ? null : testKernelForwarding();
}
