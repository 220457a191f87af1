/** Reads the facts about this host on which the expiry of ephemeral hosts depends. */
import { execFile } from 'node:child_process';
import { networkInterfaces } from 'node:os';
import { parseIp } from '../../core/ip.js';
import { listDefaultRouteSources } from '../../mesh/io/advertised-addresses.js';

const SYSTEMCTL_TIMEOUT_MS = 2_000;

/**
 * Returns whether the interface of a default route has a carrier. Without a default route, any
 * interface with a routable address counts. The given bridges do not count, and neither does a
 * default route through them, such as the route to an exit node.
 */
export function isUnderlayLinkUp(bridges: readonly string[]): boolean {
  // Node lists only the interfaces that are up and have a carrier.
  const interfaces = Object.entries(networkInterfaces());
  const listAddresses = (isBridge: boolean) =>
    interfaces
      .flatMap(([name, list = []]) => (bridges.includes(name) === isBridge ? list : []))
      .filter(({ internal, scopeid }) => !internal && !scopeid)
      .map(({ address }) => parseIp(address));
  const onBridges = listAddresses(true);
  const sources = listDefaultRouteSources().filter((ip) => !onBridges.includes(ip));
  return listAddresses(false).some((ip) => sources.length === 0 || sources.includes(ip));
}

/** Returns whether systemd is powering this host off, as opposed to rebooting it. */
export function isPoweringOff(): Promise<boolean> {
  const args = ['list-jobs', '--no-legend', '--no-pager'];
  return new Promise((resolve) => {
    execFile('systemctl', args, { timeout: SYSTEMCTL_TIMEOUT_MS }, (_error, stdout) =>
      resolve(/\s(poweroff|halt)\.target\s+start\s/.test(stdout)),
    );
  });
}
