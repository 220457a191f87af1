/**
 * Runs each microbenchmark in its own process, so that they don't share a heap, and collects the
 * results.
 */
import { join } from 'node:path';
import { run } from '../../test/support/shell.ts';
import type { ProcessMemory } from '../measure/parse.ts';
import type { MicrobenchmarkResults } from '../report/targets.ts';

const scriptDir = import.meta.dirname;
const LIMIT_MS = 150_000;

/** The per-packet cost of one data path stage. */
export interface DataPathStageCost {
  readonly stage: string;
  readonly nanoseconds: number;
}

/** The CPU cost of a handshake, in milliseconds. */
export interface HandshakeCost {
  /** The combined cost for the initiator and the responder. */
  readonly handshakeMs: number;
  /** The part of `handshakeMs` that is spent in ML-KEM. */
  readonly kemMs: number;
  /** The CPU time that the responder spends on rejecting a peer that has the wrong password. */
  readonly wrongPasswordMs: number;
}

/** The memory usage of one router, before and after 100 peers connect to it. */
export interface RouterMemoryReport {
  readonly idle: ProcessMemory;
  readonly hundredPeers: ProcessMemory;
}

export interface MicrobenchmarkReport extends MicrobenchmarkResults {
  readonly stages: readonly DataPathStageCost[];
  /** The results as human-readable text. */
  readonly text: string;
}

const formatMemory = ({ residentMb, privateMb }: ProcessMemory): string =>
  `${residentMb.toFixed(1)} MB resident, ${privateMb.toFixed(1)} MB private`;

async function child(script: string, flags: readonly string[] = []): Promise<unknown> {
  const argv = [process.execPath, ...flags, join(scriptDir, script)];
  const result = await run(argv, { timeoutMs: LIMIT_MS });
  if (result.code !== 0) throw new Error(`${script}: ${result.stderr.trim().slice(-300)}`);
  const last = result.stdout.trim().split('\n').at(-1) ?? '';
  return JSON.parse(last);
}

/**
 * Runs all microbenchmarks. If one fails, its results are omitted and the error is added to `text`.
 */
export async function runMicrobenchmarks(
  progress: (step: string) => void,
): Promise<MicrobenchmarkReport> {
  const lines: string[] = [];
  const attempt = async <T>(script: string, flags: readonly string[] = []): Promise<T | null> => {
    progress(`micro: ${script} …`);
    try {
      return (await child(script, flags)) as T;
    } catch (error) {
      lines.push(`  FAILED ${error instanceof Error ? error.message : error}`);
      return null;
    }
  };
  const stages = (await attempt<DataPathStageCost[]>('stages.ts')) ?? [];
  for (const { stage, nanoseconds } of stages) {
    lines.push(`  ${stage.padEnd(34)}${nanoseconds.toFixed(0).padStart(7)} ns per packet`);
  }
  const heap = await attempt<{ nacl: number; others: number }>('allocation.ts', ['--expose-gc']);
  const memory = await attempt<RouterMemoryReport>('memory.ts');
  const handshake = await attempt<HandshakeCost>('handshake.ts');
  if (handshake !== null) {
    const [both, kem, rejection] = Object.values(handshake).map((ms: number) => ms.toFixed(2));
    lines.push(`  handshake CPU time: ${both} ms for both peers, including ${kem} ms for ML-KEM`);
    lines.push(`  CPU time to reject a wrong password: ${rejection} ms`);
  }
  if (heap !== null) {
    lines.push(
      `  heap growth per million frames: ${heap.others.toFixed(3)} MB, or ${heap.nacl.toFixed(0)} MB with NaCl`,
    );
  }
  if (memory !== null) {
    lines.push(`  memory when idle: ${formatMemory(memory.idle)}`);
    lines.push(`  memory with 100 peers: ${formatMemory(memory.hundredPeers)}`);
  }
  return {
    stages,
    heapMbPerMillionFrames: heap?.others ?? null,
    naclHeapMbPerMillionFrames: heap?.nacl ?? null,
    privateMbIdle: memory?.idle.privateMb ?? null,
    privateMbHundredPeers: memory?.hundredPeers.privateMb ?? null,
    residentMbHundredPeers: memory?.hundredPeers.residentMb ?? null,
    text: lines.join('\n'),
  };
}
