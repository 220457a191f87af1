/**
 * Boots Debian's User-mode Linux with the test machine's file system mounted read-only, to test
 * features that the machine's own kernel may lack. Source: user-mode-linux(1).
 */
import { mkdtempDisposableSync, readdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { requireRealRoot, requireTool } from '../requirements.ts';
import { run } from '../shell.ts';

const PROGRAM = 'linux.uml';
const MODULES = '/usr/lib/uml/modules';
const END = 'end of the script';

export interface UserModeLinux {
  /** Directory containing the kernel modules. */
  readonly modules: string;
  /** Boots the kernel, runs a shell script as init and returns the script's output. */
  run(script: string, timeoutMs: number): Promise<string>;
}

export function requireUserModeLinux(t: Pick<TestContext, 'skip'>): UserModeLinux | null {
  if (!requireTool(t, PROGRAM) || !requireRealRoot(t)) return null;
  const [release] = readdirSync(MODULES);
  return { modules: join(MODULES, release ?? ''), run: runScript };
}

async function runScript(script: string, timeoutMs: number): Promise<string> {
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-uml-'));
  const folder = temporary.path;
  const argv = bootCommand(folder, script, ['mem=768M']);
  const { stdout, stderr } = await run(argv, { timeoutMs });
  if (stdout.includes(END)) return stdout;
  throw new Error(`user-mode Linux did not finish:\n${stdout}${stderr}`);
}

/**
 * Returns the command that boots the kernel, runs `script` as init and powers off.
 * @param folder Directory for the init script and runtime files.
 * @param hardware Kernel arguments for memory and network interfaces.
 */
export function bootCommand(folder: string, script: string, hardware: readonly string[]): string[] {
  const init = join(folder, 'init');
  const lines = [
    '#!/bin/sh',
    `export HOME=/root PATH=${process.env['PATH']}`,
    'mount -t proc proc /proc && mount -t sysfs sysfs /sys && mount -t tmpfs tmpfs /run',
    'mkdir /run/netns',
    // Silence kernel messages, which would mix with the script's output.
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
