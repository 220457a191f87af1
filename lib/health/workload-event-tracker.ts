/**
 * Derives events from successive lists of workloads. A new workload is not an event, and neither is
 * anything that the absence of its host explains.
 */

import type { NetworkEvent } from '../api/network-overview.ts';
import { isContainerId } from '../core/containers.ts';
import type { NetworkSnapshot } from './build-overview.ts';
import { ABSENT_STATES } from './host-health.ts';
import type { Workload } from './list-workloads.ts';

const TEXTS = {
  running: 'is running again on',
  unhealthy: 'became unhealthy on',
  paused: 'was paused on',
  stopped: 'stopped on',
  gone: 'disappeared from',
} as const;
type Phase = keyof typeof TEXTS;

/** The phase of each state. The other states do not show yet what has become of the workload. */
const PHASES: Readonly<Record<string, Phase>> = {
  running: 'running',
  healthy: 'running',
  unhealthy: 'unhealthy',
  paused: 'paused',
  stopped: 'stopped',
};

interface KnownWorkload {
  readonly workload: Workload;
  /** The phase at the last poll. */
  readonly phase: Phase | undefined;
  /** The last phase that two consecutive polls have seen. */
  readonly stablePhase: Phase | undefined;
}

/** Identifies a container by its name, so that replacing it is not an event. */
const keyOf = ({ peer, id, name }: Workload): string => `${peer} ${isContainerId(id) ? name : id}`;

export class WorkloadEventTracker {
  /** The listed workloads, and those of absent hosts. */
  #known = new Map<string, KnownWorkload>();

  /** Returns the changes that this snapshot confirms. */
  update({ hosts, workloads }: NetworkSnapshot): Omit<NetworkEvent, 'atSeconds'>[] {
    const before = this.#known;
    this.#known = new Map();
    if (workloads === null) return [];
    const hostsByPeer = new Map(hosts.map((host) => [host.name, host]));
    const listed = new Map(workloads.map((workload) => [keyOf(workload), workload]));
    return [...new Set([...before.keys(), ...listed.keys()])].flatMap((key) => {
      const known = before.get(key);
      const workload = (listed.get(key) ?? known?.workload) as Workload;
      const host = hostsByPeer.get(workload.peer);
      if (host === undefined) return [];
      const observed = listed.has(key) ? PHASES[workload.state] : 'gone';
      const phase = ABSENT_STATES.includes(host.state) ? undefined : observed;
      const previous = known?.stablePhase;
      const stablePhase = phase !== undefined && phase === known?.phase ? phase : previous;
      if (stablePhase !== 'gone') this.#known.set(key, { workload, phase, stablePhase });
      if (previous === undefined || stablePhase === undefined || stablePhase === previous)
        return [];
      if (previous === 'stopped' && stablePhase === 'gone') return [];
      const hasRecovered = previous === 'unhealthy' && stablePhase === 'running';
      return {
        level: stablePhase === 'unhealthy' ? 'warning' : 'ok',
        host: host.nickname,
        workload: workload.service ? `${workload.service}.${workload.project}` : workload.name,
        text: hasRecovered ? 'recovered on' : TEXTS[stablePhase],
      };
    });
  }
}
