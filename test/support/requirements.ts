/**
 * Checks what a test needs from the machine. Each function returns false after skipping the test
 * with a reason that appears in the summary, so that a missing requirement never looks like a pass.
 */
import { spawnSync } from 'node:child_process';
import { accessSync, constants, existsSync, readFileSync } from 'node:fs';
import type { TestContext } from 'node:test';
import { findProgram } from '../../lib/core/io/developer-tools.ts';
import type { Family } from '../../lib/core/ip.ts';
import { BpfMap } from '../../lib/sys/bpf/bpf.ts';
import { loadAegisBackend } from '../../lib/sys/crypto/aegis.ts';
import { assertDeclared } from '../runner/declarations.ts';
import '../runner/isolate.ts';
import { NETWORK_TOOLS } from '../runner/tools.ts';

type Skippable = Pick<TestContext, 'skip'>;

/** CAP_NET_ADMIN and CAP_SYS_ADMIN, from linux/capability.h. */
const ADMIN_CAPABILITIES = (1n << 12n) | (1n << 21n);

/** Requires root with its administrative capabilities. Root in a user namespace is enough. */
export function requireRoot(t: Skippable): boolean {
  const status = readFileSync('/proc/self/status', 'utf8');
  const effective = BigInt(`0x${/^CapEff:\s*(\w+)/m.exec(status)?.[1] ?? 0}`);
  if (process.getuid?.() === 0 && (effective & ADMIN_CAPABILITIES) === ADMIN_CAPABILITIES) {
    return true;
  }
  t.skip('needs root with CAP_NET_ADMIN and CAP_SYS_ADMIN, or a user namespace');
  return false;
}

/** Requires the machine's own root, for example to act as another user or to run containers. */
export function requireRealRoot(t: Skippable): boolean {
  if (!requireRoot(t)) return false;
  const mapsAllUsers = /^\s*0\s+0\s+4294967295$/m.test(readFileSync('/proc/self/uid_map', 'utf8'));
  if (!mapsAllUsers) t.skip('needs root outside a user namespace');
  return mapsAllUsers;
}

export function requireTun(t: TestContext): boolean {
  if (!requireRoot(t)) return false;
  try {
    accessSync('/dev/net/tun', constants.R_OK | constants.W_OK);
    return true;
  } catch {
    t.skip('needs read and write access to /dev/net/tun');
    return false;
  }
}

let netnsWorks: boolean | null = null;

/** Requires network namespaces, and the programs that tests use in them without declaring them. */
export function requireNetns(t: TestContext): boolean {
  if (!Object.keys(NETWORK_TOOLS).every((program) => requireTool(t, program))) return false;
  if (!requireRoot(t)) return false;
  if (netnsWorks === null) {
    const name = `wtq-${process.pid}`;
    netnsWorks = spawnSync('ip', ['netns', 'add', name]).status === 0;
    if (netnsWorks) {
      netnsWorks = spawnSync('ip', ['netns', 'exec', name, 'true']).status === 0;
      spawnSync('ip', ['netns', 'del', name]);
    }
  }
  if (!netnsWorks) t.skip('needs permission to create network namespaces');
  return netnsWorks;
}

/** Requires IPv6 support in the kernel, unless `family` is 4. */
export function requireIpv6(t: TestContext, family: Family = 6): boolean {
  if (family === 4 || existsSync('/proc/net/if_inet6')) return true;
  t.skip('needs IPv6');
  return false;
}

/** Requires a program in PATH, or an absolute path. The test file must declare it with `@tools`. */
export function requireTool(t: Skippable, name: string): boolean {
  assertDeclared(name);
  const found = findProgram(name) !== null;
  if (!found) t.skip(`needs ${name.startsWith('/') ? name : `the program ${name}`}`);
  return found;
}

/** Requires the AEGIS-256 library. The test file must declare `@tools aegis`. */
export function requireAegis(t: Skippable): boolean {
  assertDeclared('aegis');
  const found = loadAegisBackend() !== null;
  if (!found) t.skip('needs libaegis (`npm test -- --all-tools` builds it) and a CPU with AES');
  return found;
}

let bpfRefusal: string | null | undefined;

/** Requires permission to use eBPF. */
export function requireBpf(t: TestContext): boolean {
  if (!requireNetns(t)) return false;
  if (bpfRefusal === undefined) {
    const shape = { type: 'array', keyBytes: 4, valueBytes: 4, maxEntries: 1 } as const;
    try {
      BpfMap.create('test_present', shape).close();
      bpfRefusal = null;
    } catch (error) {
      bpfRefusal = (error as Error).message;
    }
  }
  if (bpfRefusal !== null) t.skip(`needs eBPF: ${bpfRefusal}`);
  return bpfRefusal === null;
}
