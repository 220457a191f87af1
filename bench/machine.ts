/** Describes the hardware and software that the benchmark runs on. */
import { availableParallelism, cpus, loadavg, release, totalmem } from 'node:os';
import type { MachineInfo } from './sample.ts';

export function describeMachine(): MachineInfo {
  return {
    cpu: cpus()[0]?.model.trim() ?? 'unknown',
    processors: availableParallelism(),
    kernel: release(),
    node: process.version,
    memoryMb: Math.round(totalmem() / 1024 / 1024),
    loadBefore: loadavg()[0] ?? 0,
  };
}

export function formatMachineSummary(machine: MachineInfo, date: string): string {
  const { cpu, processors, kernel, node, memoryMb } = machine;
  return `${processors} × ${cpu}, ${memoryMb} MB, Linux ${kernel}, Node ${node}, ${date}`;
}
