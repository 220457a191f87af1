/**
 * Debian's user-mode Linux: a kernel that runs as a process, with this machine's files read-only.
 * For tests of what the machine's own kernel may lack. Source: user-mode-linux(1).
 */
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { requireRealRoot, requireTool } from '../requirements.js';
import { run } from '../shell.js';

const PROGRAM = 'linux.uml';
const MODULES = '/usr/lib/uml/modules';
const END = 'end of the script';

export interface UserModeLinux {
  /** Folder of its modules. */
  readonly modules: string;
  /** Runs a shell script as its only process. @returns what the script printed. */
  run(script: string, timeoutMs: number): Promise<string>;
}

export function requireUserModeLinux(t: Pick<TestContext, 'skip'>): UserModeLinux | null {
  if (!requireTool(t, PROGRAM) || !requireRealRoot(t)) return null;
  const [release] = readdirSync(MODULES);
  return { modules: join(MODULES, release ?? ''), run: runScript };
}

async function runScript(script: string, timeoutMs: number): Promise<string> {
  const folder = mkdtempSync(join(tmpdir(), 'weave-uml-'));
  try {
    const argv = bootCommand(folder, script, ['mem=768M']);
    const { stdout, stderr } = await run(argv, { timeoutMs });
    if (stdout.includes(END)) return stdout;
    throw new Error(`user-mode Linux did not finish:\n${stdout}${stderr}`);
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

/**
 * @param folder for its files @param script its only process; it powers off afterwards
 * @param hardware words for the kernel: memory, network cards
 */
export function bootCommand(folder: string, script: string, hardware: readonly string[]): string[] {
  const init = join(folder, 'init');
  const lines = [
    '#!/bin/sh',
    `export HOME=/root PATH=${process.env['PATH']}`,
    'mount -t proc proc /proc && mount -t sysfs sysfs /sys && mount -t tmpfs tmpfs /run',
    'mkdir /run/netns',
    // Otherwise the kernel's messages mix with those of the script.
    'echo 1 > /proc/sys/kernel/printk',
    script,
    `echo "${END}"`,
    'echo o > /proc/sysrq-trigger',
    'sleep 60',
  ];
  writeFileSync(init, `${lines.join('\n')}\n`, { mode: 0o755 });
  const kernel = [...hardware, 'root=/dev/root', 'rootfstype=hostfs', 'rootflags=/', 'ro', 'quiet'];
  const console = ['con=null', 'con0=null,fd:1', 'con1=null'];
  const files = [`init=${init}`, `uml_dir=${folder}`, 'umid=test'];
  return ['env', 'TMPDIR=/dev/shm', PROGRAM, ...kernel, ...console, ...files];
}
