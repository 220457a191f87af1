/**
 * Reads and writes `net.*` sysctls. They apply to the calling thread's network namespace,
 * regardless of which procfs mount is used. Source: proc(5).
 */

import { readFileSync, writeFileSync } from 'node:fs';
import { errorCode } from '../../lib/core/errors.js';
import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { createWarning } from '../../lib/core/problem.js';
import type { SysctlFiles } from './host-deps.js';
import { runInsideNetns } from './run-inside-netns.js';

/**
 * Returns the last component of a sysctl path, for example `accept_ra` for
 * `net/ipv6/conf/eth0/accept_ra`.
 */
const settingOf = (key: string): string => key.slice(key.lastIndexOf('/') + 1);

export function createSysctlFiles(procPath: string, health: HealthTracker): SysctlFiles {
  const pathOf = (key: string): string => `${procPath}/sys/${key}`;
  /** Maps the name of each sysctl that could not be written to the error code of the failure. */
  const failures = new Map<string, string>();

  /**
   * Writes a sysctl only if its value differs, because /proc/sys may be read-only in a container.
   */
  const write = (key: string, value: string): void => {
    try {
      if (readFileSync(pathOf(key), 'utf8').trim() === value) return;
      writeFileSync(pathOf(key), value);
    } catch (error) {
      const code = errorCode(error);
      // Ignore missing sysctls. The kernel either has no IPv6 support or is too old to have this
      // setting.
      if (code === 'ENOENT') return;
      failures.set(settingOf(key), code);
      const codes = [...new Set(failures.values())].join(', ');
      health.set(
        'sysctls',
        createWarning(
          'sysctl-failed',
          'kernel',
          `failed to set sysctls (${codes}): ${[...failures.keys()].join(', ')}`,
        ),
      );
    }
  };
  return {
    read(netns, key): string | null {
      try {
        return runInsideNetns(netns, () => readFileSync(pathOf(key), 'utf8')).trim();
      } catch {
        return null;
      }
    },
    writeAll: (netns, settings) =>
      runInsideNetns(netns, () => {
        for (const [key, value] of settings) write(key, value);
      }),
  };
}
