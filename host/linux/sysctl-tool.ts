/**
 * Sysctls below `net/`. The files refer to the network namespace of the calling thread, whichever
 * /proc they are opened through. Source: proc(5).
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { errorCode } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import type { SysctlTool } from './host-modules.js';
import { insideNetns } from './inside-netns.js';

/** Keys end in the name of a setting; what comes before it names an interface. */
const settingOf = (key: string): string => key.slice(key.lastIndexOf('/') + 1);

export function createSysctlTool(procPath: string, health: Health): SysctlTool {
  const pathOf = (key: string): string => `${procPath}/sys/${key}`;
  /** Setting → why it could not be changed. BOUNDED by the settings of this program. */
  const refusals = new Map<string, string>();

  /** Only writes what differs, since all of /proc/sys may be read-only, e.g. in a container. */
  const write = (key: string, value: string): void => {
    try {
      if (readFileSync(pathOf(key), 'utf8').trim() === value) return;
      writeFileSync(pathOf(key), value);
    } catch (error) {
      const code = errorCode(error);
      // The kernel has no IPv6, or is older than the setting.
      if (code === 'ENOENT') return;
      refusals.set(settingOf(key), code);
      const codes = [...new Set(refusals.values())].join(', ');
      health.set(
        'host settings',
        `host settings could not be changed (${codes}): ${[...refusals.keys()].join(', ')}`,
      );
    }
  };
  return {
    read(netns, key): string | null {
      try {
        return insideNetns(netns, () => readFileSync(pathOf(key), 'utf8')).trim();
      } catch {
        return null;
      }
    },
    writeAll: (netns, settings) =>
      insideNetns(netns, () => {
        for (const [key, value] of settings) write(key, value);
      }),
  };
}
