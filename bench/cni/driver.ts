#!/usr/bin/env node
/**
 * Runs CNI plugins and prints the duration of each call. This program is started inside the test
 * host's network namespace, so that the timings do not include entering that namespace. It reads a
 * `CniDriverInput` as JSON from stdin, and writes an array of `CniCallTiming` as JSON to stdout.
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
}

/** Runs one CNI command and returns the plugin's run time in milliseconds. */
function call(contender: CniPluginUnderTest, command: string, pod: string): Promise<number> {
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
      if (code === 0) resolve(performance.now() - startedMs);
      else reject(new Error(`${contender.label} ${command}: ${code} ${output}`));
    });
    child.stdin.on('error', () => {});
    child.stdin.end(JSON.stringify(contender.config));
  });
}

async function measure({ contenders, pods, rounds }: CniDriverInput): Promise<CniCallTiming[]> {
  const samples: CniCallTiming[] = [];
  const commands = ['ADD', 'DEL'] as const;
  for (let round = 0; round < rounds; round += 1) {
    // Alternate between plugins for each pod, so that a load spike affects them all equally.
    for (const pod of pods) {
      for (const contender of contenders) {
        for (const command of commands) {
          const ms = await call(contender, command, pod);
          samples.push({ contender: contender.label, command, mode: 'alone', ms });
        }
      }
    }
    for (const contender of contenders) {
      for (const command of commands) {
        const all = await Promise.all(pods.map((pod) => call(contender, command, pod)));
        for (const ms of all) {
          samples.push({ contender: contender.label, command, mode: 'parallel', ms });
        }
      }
    }
  }
  return samples;
}

const input = (await json(process.stdin)) as CniDriverInput;
process.stdout.write(JSON.stringify(await measure(input)));
