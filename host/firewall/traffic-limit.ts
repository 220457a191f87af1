/** How much a workload may send. anti-spoofing-rules.ts enforces the limits for floods. */
import type { PortTraffic } from '../linux/host-modules.js';

/** Per port and second. */
export const TRAFFIC_LIMITS = { frames: 1_000_000, bytes: 12_500_000_000 } as const;

/** Per port and second. */
export interface PortLimits {
  /** With ARP, and groups that reach all ports. What is above is lost. As many may come at once. */
  readonly broadcasts: number;
  /** Frames to IPv4 groups, which the bridge sends to listeners only. The same. */
  readonly multicasts: number;
  /**
   * MAC addresses that a workload outside Kubernetes begins to use. Ten times as many may come at
   * once, e.g. of virtual machines behind one workload.
   */
  readonly newSources: number;
}

export const PORT_LIMITS: PortLimits = {
  broadcasts: 10_000,
  multicasts: 50_000,
  newSources: 100,
};
/**
 * Frames a second of a port in a loop. A frame that circles in a LAN is faster, and gets dropped.
 */
export const LOOPED_LIMIT = 1000;

/**
 * Finds ports above TRAFFIC_LIMITS. The kernel counts what each port receives anyway, whereas rules
 * that do would cost each packet more than all other rules together.
 */
export class TrafficLimit {
  #last: PortTraffic = { atMs: 0, ports: new Map() };

  /** @returns the ports that were above a limit since the call before. */
  check(now: PortTraffic): string[] {
    const last = this.#last;
    this.#last = now;
    const seconds = (now.atMs - last.atMs) / 1000;
    if (seconds <= 0) return [];
    return [...now.ports].flatMap(([name, { frames, bytes }]) => {
      const before = last.ports.get(name);
      if (before === undefined) return [];
      const isAbove =
        frames - before.frames > TRAFFIC_LIMITS.frames * seconds ||
        bytes - before.bytes > TRAFFIC_LIMITS.bytes * seconds;
      return isAbove ? [name] : [];
    });
  }
}
