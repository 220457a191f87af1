/**
 * Reads and writes `net.*` sysctls. They apply to the calling thread's network namespace,
 * regardless of which procfs mount is used. Source: proc(5).
 */

import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import type { Env } from '../../lib/core/env.ts';
import { errorCode } from '../../lib/core/errors.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { monitorOf, type NetnsHandle, runInsideNetns } from './netns-manager.ts';

/**
 * Returns the last component of a sysctl path, for example `accept_ra` for
 * `net/ipv6/conf/eth0/accept_ra`.
 */
const settingOf = (key: string): string => key.slice(key.lastIndexOf('/') + 1);

export type SysctlFiles = ReturnType<typeof createSysctlFiles>;

export function createSysctlFiles(procPath: string, host: NetnsHandle, env: Env) {
  const pathOf = (key: string): string => `${procPath}/sys/${key}`;
  const log = new RateLimitedLog(env);
  /** The writes to retry, by key. The size is limited by the number of the host's interfaces. */
  const failures = new Map<string, { readonly value: string; readonly code: string }>();
  env.health.watch(() => {
    if (failures.size === 0) return null;
    const codes = [...new Set([...failures.values()].map(({ code }) => code))].join(', ');
    const names = [...new Set([...failures.keys()].map(settingOf))].join(', ');
    return OPERATION_FAILED.create('kernel/sysctls', `failed to set sysctls (${codes}): ${names}`);
  });

  /**
   * Writes a sysctl only if its value differs, because /proc/sys may be read-only in a container.
   */
  const write = (netns: NetnsHandle, key: string, value: string): void => {
    // A workload's namespace is not kept open, and forwarding may no longer be wanted later.
    const isRetried = netns.inode === host.inode && !key.includes('forward');
    if (isRetried) failures.delete(key);
    try {
      if (readFileSync(pathOf(key), 'utf8').trim() === value) return;
      writeFileSync(pathOf(key), value);
      if (netns.inode === host.inode) announce(host, key);
    } catch (error) {
      const code = errorCode(error);
      // Ignore missing sysctls. The kernel either has no IPv6 support or is too old to have this
      // setting.
      if (code === 'ENOENT') return;
      if (isRetried) failures.set(key, { value, code });
      else log.warn('sysctl-failed', 'failed to set a sysctl', { key, code }, env.clock.nowMs());
    }
  };
  return {
    /** Unlike `read`, this is right even while the router is out of file descriptors. */
    exists: (netns: NetnsHandle, key: string): boolean =>
      runInsideNetns(netns, () => existsSync(pathOf(key))),
    /**
     * Returns the trimmed value of a sysctl, or null if it cannot be read. On the host, it is a
     * fact, but of other programs' writes the kernel announces only those of the topic `sysctls`.
     * @param key The path relative to /proc/sys, such as `net/ipv4/ip_forward`.
     */
    read(netns: NetnsHandle, key: string): string | null {
      dependOn(netns, key);
      dependOn(monitorOf(netns), 'sysctls');
      return readOrNull(() =>
        runInsideNetns(netns, () => readFileSync(pathOf(key), 'utf8')).trim(),
      );
    },
    /**
     * Writes each sysctl that does not already have the given value. A failed write is reported or
     * logged instead of thrown, because forwarding works without these settings.
     */
    writeAll: (netns: NetnsHandle, settings: readonly (readonly [key: string, value: string])[]) =>
      runInsideNetns(netns, () => {
        for (const [key, value] of settings) write(netns, key, value);
      }),
    /** Repeats the writes to the host's sysctls that have failed. */
    retryFailedWrites(): void {
      for (const [key, { value }] of [...failures])
        runInsideNetns(host, () => write(host, key, value));
    },
  };
}
