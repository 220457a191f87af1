/** The states and health levels in which the API describes a host. */
import type { Severity } from '../core/problem.js';

export const HOST_STATES = [
  /** The host that produced the report. */
  'self',
  'connected',
  /** Connected without encryption. */
  'unencrypted',
  /** The direct link is missing or avoided. Other hosts relay the traffic. */
  'relayed',
  /** Connected, with high latency. */
  'slow',
  /** Connected, with packet loss. */
  'lossy',
  /** The first connection attempt is still in progress. */
  'connecting',
  /**
   * The host's router is not running. If the router was shut down cleanly, this state is not
   * treated as a fault during the first hour.
   */
  'stopped',
  /** An ephemeral host that cannot be reached and will be removed. This is not a fault. */
  'absent',
  'unreachable',
] as const;
export type HostState = (typeof HOST_STATES)[number];

/** The severities that a host can have, from best to worst. `ok` means that it has no problem. */
export const HEALTH_LEVELS = ['ok', 'warning', 'fault'] as const satisfies Severity[];
export type HealthLevel = (typeof HEALTH_LEVELS)[number];
