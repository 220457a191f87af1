/** Distinguishes a power-off from a reboot, which an ephemeral host must announce differently. */
import { execFile } from 'node:child_process';

const SYSTEMCTL_TIMEOUT_MS = 2_000;

/** Returns whether systemd is powering this host off, as opposed to rebooting it. */
export function isPoweringOff(): Promise<boolean> {
  const args = ['list-jobs', '--no-legend', '--no-pager'];
  return new Promise((resolve) => {
    execFile('systemctl', args, { timeout: SYSTEMCTL_TIMEOUT_MS }, (_error, stdout) =>
      resolve(/\s(poweroff|halt)\.target\s+start\s/.test(stdout)),
    );
  });
}
