/** Defines the performance targets of one router in a large network. */
import { atMost, type Limits, type PerformanceTarget } from '../report/verdict.ts';
import type { ScaleEvent } from './measure-router.ts';

/** Limits that grow linearly with the size of the network, once it has 1,000 members. */
interface ScaledLimits {
  readonly perThousandMembers: Limits;
  /** The floor in small networks, where fixed costs dominate. */
  readonly minFloor: number;
}

const FIRST_ADDRESS_SECONDS: ScaledLimits = {
  perThousandMembers: { goal: 5, floor: 5 },
  minFloor: 5,
};
const STALL_MS: ScaledLimits = { perThousandMembers: { goal: 50, floor: 50 }, minFloor: 100 };
const CPU_SECONDS: Partial<Record<ScaleEvent, ScaledLimits>> = {
  'cold start': { perThousandMembers: { goal: 3, floor: 3 }, minFloor: 5 },
  join: { perThousandMembers: { goal: 0.2, floor: 0.2 }, minFloor: 0.75 },
  removal: { perThousandMembers: { goal: 0.2, floor: 0.75 }, minFloor: 0.75 },
};

export function evaluateMemberTargets(
  members: number,
  firstAddressMs: number,
  costs: readonly { event: ScaleEvent; cpuSeconds: number; cpuStall: { cpuMs: number } }[],
): PerformanceTarget[] {
  const scale = ({ perThousandMembers: { goal, floor }, minFloor }: ScaledLimits): Limits => ({
    goal: (goal * Math.max(1000, members)) / 1000,
    floor: Math.max(minFloor, (floor * members) / 1000),
  });
  const targets = [
    atMost('time to the first address, s', scale(FIRST_ADDRESS_SECONDS), firstAddressMs / 1000),
  ];
  for (const { event, cpuSeconds, cpuStall } of costs) {
    const cpu = CPU_SECONDS[event];
    if (cpu !== undefined) targets.push(atMost(`${event}, CPU time, s`, scale(cpu), cpuSeconds));
    targets.push(atMost(`${event}, longest stall, CPU ms`, scale(STALL_MS), cpuStall.cpuMs));
  }
  return targets;
}
