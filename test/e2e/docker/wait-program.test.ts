/**
 * Runs the wait program natively, and under qemu-user for the other architecture.
 *
 * @tools cross-compiler gcc qemu-aarch64
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import {
  getWaitBuildDirectory,
  getWaitMountSource,
  installWaitProgram,
} from '../../../docker/wait/install-wait-program.js';
import { e2e } from '../../support/e2e.js';
import { run } from '../../support/shell.js';

/** Starts the given command, then creates the interface, and finally sets its NOTRAILERS flag. */
const SCENARIO = `"$@" &
sleep 0.3; ip link add ethwe up type veth
sleep 0.3; echo ready; ip link set ethwe trailers off
wait`;

for (const [architecture, qemu] of [
  ['x64', 'qemu-x86_64'],
  ['arm64', 'qemu-aarch64'],
] as const) {
  e2e(
    `the ${architecture} wait program executes its arguments once the interface is ready`,
    [],
    async (lab, t) => {
      const emulator =
        architecture === process.arch ? [] : [(await run(['which', qemu])).stdout.trim()];
      if (emulator[0] === '') return t.skip(`needs ${qemu}`);
      const built = getWaitBuildDirectory(architecture);
      const compiler =
        architecture === process.arch ? 'gcc' : `${qemu.slice('qemu-'.length)}-linux-gnu-gcc`;
      if ((await run(['which', compiler])).code !== 0) return t.skip(`needs ${compiler}`);
      await installWaitProgram(lab.folder, built);
      const commandFor = (waits: boolean): string[] => [
        ...emulator,
        join(getWaitMountSource(lab.folder, waits), 'w'),
      ];
      const command = [...commandFor(true), 'grep', 'SigBlk', '/proc/self/status'];
      const waited = await run(['unshare', '-n', 'sh', '-c', SCENARIO, 'sh', ...command]);
      assert.match(waited.stdout, /^ready\nSigBlk:\t0+\n$/);

      const immediate = ['env', '-C', '/bin', '-i', 'PATHS=x', 'a.b=c'];
      const program = commandFor(false);
      const cases: [path: string, args: string[], code: number, output: string][] = [
        ['/none:/etc/passwd:/usr/bin', ['printenv', 'a.b'], 0, 'c'],
        ['/none:', ['echo', 'a b', '', 'c'], 0, 'a b  c'],
        ['/none', ['./echo', 'a'], 0, 'a'],
        ['/none', ['echo'], 127, 'exec: "echo": executable file not found in $PATH'],
        ['/bin', ['/none'], 127, 'exec: "/none": no such file or directory'],
        ['/bin', ['/etc'], 126, 'exec: "/etc": permission denied'],
        [
          '/'.repeat(5000),
          ['echo'],
          126,
          'exec: "echo": cannot execute the file; check its format and architecture',
        ],
        ['/bin', [], 127, 'No command specified'],
      ];
      for (const [path, args, code, output] of cases) {
        const result = await run([...immediate, `PATH=${path}`, ...program, ...args]);
        assert.deepEqual([result.code, result.stdout + result.stderr], [code, `${output}\n`]);
      }
    },
  );
}
