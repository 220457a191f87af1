/**
 * Rate limits for workload traffic. port-security-rules.ts enforces the broadcast and multicast
 * limits.
 */
import type { PortTrafficCounters } from '../linux/host-deps.js';

/** The maximum number of frames and bytes per second that a workload may send into the bridge. */
export const PORT_TRAFFIC_LIMITS_PER_SECOND = { frames: 1_000_000, bytes: 12_500_000_000 } as const;

/** The rate limits for each bridge port, in frames per second. */
export interface BridgePortRateLimits {
  /**
   * The rate limit for broadcast frames (including ARP) and for multicast frames that are flooded
   * to all ports. The burst size is one second's worth of frames.
   */
  readonly broadcasts: number;
  /**
   * The rate limit for IPv4 multicast frames that the bridge delivers only to group members (IGMP
   * snooping). The burst size is one second's worth of frames.
   */
  readonly multicasts: number;
  /**
   * The rate limit for new source MAC addresses from a workload that is not a pod. The burst size
   * is ten times the rate, because a single workload may host many VMs.
   */
  readonly newSources: number;
}

export const BRIDGE_PORT_RATE_LIMITS: BridgePortRateLimits = {
  broadcasts: 10_000,
  multicasts: 50_000,
  newSources: 100,
};
/** The maximum frames per second accepted from a port that is part of a bridge loop. */
export const BRIDGE_LOOP_MAX_FRAMES_PER_SECOND = 1000;

/**
 * Detects bridge ports that exceed `PORT_TRAFFIC_LIMITS_PER_SECOND`. It polls the kernel's
 * interface counters, because an nftables rate limit on every packet would use too much CPU.
 */
export class PortTrafficLimitMonitor {
  #previousCounters: PortTrafficCounters = { atMs: 0, ports: new Map() };

  /** Returns the ports that exceeded a limit since the previous call. */
  check(now: PortTrafficCounters): string[] {
    const last = this.#previousCounters;
    this.#previousCounters = now;
    const seconds = (now.atMs - last.atMs) / 1000;
    if (seconds <= 0) return [];
    return [...now.ports].flatMap(([name, { frames, bytes }]) => {
      const before = last.ports.get(name);
      if (before === undefined) return [];
      const isAbove =
        frames - before.frames > PORT_TRAFFIC_LIMITS_PER_SECOND.frames * seconds ||
        bytes - before.bytes > PORT_TRAFFIC_LIMITS_PER_SECOND.bytes * seconds;
      return isAbove ? [name] : [];
    });
  }
}
