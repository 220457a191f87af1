#!/usr/bin/env node
/**
 * Runs CNI plugins and prints the duration of each call. This program is started inside the test
 * host's network namespace, so that the timings do not include entering that namespace. It reads a
 * `CniDriverInput` as JSON from stdin, and writes a `CniDriverOutput` as JSON to stdout.
 */
import { spawn } from 'node:child_process';
import { json } from 'node:stream/consumers';

export interface CniPluginUnderTest {
  readonly label: string;
  readonly argv: readonly string[];
  readonly env: Readonly<Record<string, string>>;
  readonly config: Readonly<Record<string, unknown>>;
}

export interface CniDriverInput {
  readonly contenders: readonly CniPluginUnderTest[];
  /** The names of the pods' network namespaces. */
  readonly pods: readonly string[];
  readonly rounds: number;
}

export interface CniCallTiming {
  readonly contender: string;
  readonly command: 'ADD' | 'DEL';
  /**
   * How the plugin was invoked: for one pod at a time (`alone`), or for all pods concurrently
   * (`parallel`).
   */
  readonly mode: 'alone' | 'parallel';
  readonly ms: number;
  /** The CPU time of the plugin and its children. It is measured only in the mode `alone`. */
  readonly cpuMs?: number;
}

export interface CniDriverOutput {
  readonly samples: readonly CniCallTiming[];
  /** The CPU time of each run of `node -e 0`, which took turns with the plugins. */
  readonly nodeCpuMs: readonly number[];
}

/** Runs one CNI command and returns the plugin's run time in milliseconds, and its output. */
function call(
  contender: CniPluginUnderTest,
  command: string,
  pod: string,
): Promise<{ ms: number; output: string }> {
  const [program, ...args] = contender.argv as [string, ...string[]];
  const startedMs = performance.now();
  return new Promise((resolve, reject) => {
    const child = spawn(program, args, {
      env: {
        PATH: process.env['PATH'],
        CNI_PATH: '/usr/lib/cni',
        CNI_COMMAND: command,
        CNI_CONTAINERID: pod,
        CNI_NETNS: `/run/netns/${pod}`,
        CNI_IFNAME: 'eth0',
        CNI_ARGS: `IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=${pod};K8S_POD_UID=uid-${pod}`,
        ...contender.env,
      },
    });
    let output = '';
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding('utf8').on('data', (chunk: string) => {
        output += chunk;
      });
    }
    child.once('error', reject);
    child.once('close', (code) => {
      if (code === 0) resolve({ ms: performance.now() - startedMs, output });
      else reject(new Error(`${contender.label} ${command}: ${code} ${output}`));
    });
    child.stdin.on('error', () => {});
    child.stdin.end(JSON.stringify(contender.config));
  });
}

/** Runs one CNI command under bash's `time`, because Node does not report a child's CPU time. */
async function callAlone(contender: CniPluginUnderTest, command: string, pod: string) {
  const argv = [
    'bash',
    '--norc',
    '-c',
    'TIMEFORMAT="took %3R %3U %3S"; time "$@"',
    '',
    ...contender.argv,
  ];
  const { output } = await call({ ...contender, argv }, command, pod);
  const times = /took ([\d.]+) ([\d.]+) ([\d.]+)/.exec(output) ?? [];
  const [, ms = NaN, userMs = NaN, systemMs = NaN] = [...times].map((text) => Number(text) * 1000);
  return { ms, cpuMs: userMs + systemMs };
}

async function measure({ contenders, pods, rounds }: CniDriverInput): Promise<CniDriverOutput> {
  const samples: CniCallTiming[] = [];
  const nodeCpuMs: number[] = [];
  const bareNode = { label: 'node', argv: [process.execPath, '-e', '0'], env: {}, config: {} };
  const commands = ['ADD', 'DEL'] as const;
  for (let round = 0; round < rounds; round += 1) {
    // Alternate between plugins for each pod, so that a load spike affects them all equally.
    for (const pod of pods) {
      nodeCpuMs.push((await callAlone(bareNode, 'ADD', pod)).cpuMs);
      for (const contender of contenders) {
        for (const command of commands) {
          const times = await callAlone(contender, command, pod);
          samples.push({ contender: contender.label, command, mode: 'alone', ...times });
        }
      }
    }
    for (const contender of contenders) {
      for (const command of commands) {
        const all = await Promise.all(pods.map((pod) => call(contender, command, pod)));
        for (const { ms } of all) {
          samples.push({ contender: contender.label, command, mode: 'parallel', ms });
        }
      }
    }
  }
  return { samples, nodeCpuMs };
}

const input = (await json(process.stdin)) as CniDriverInput;
process.stdout.write(JSON.stringify(await measure(input)));
