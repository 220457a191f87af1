/**
 * `GET /overview`: the network as one router sees it, short enough to be asked for every few
 * seconds. The status page and `weave top` show it. Hosts are numbered by their place in `hosts`.
 */
import { getEndpoint } from '../core/json-endpoint.js';
import type { HostState, Level } from './host-health.js';

/** These endpoints are read-only, and the status listener serves them too. */
export const OverviewEndpoints = {
  overview: getEndpoint<Overview>('/overview'),
  history: getEndpoint<NetworkPast>('/history'),
};

export interface Overview {
  readonly version: string;
  /** Whether the network is well, in one sentence without full stop. */
  readonly summary: { readonly level: Level; readonly text: string };
  /** What needs attention, worst first. */
  readonly problems: readonly OverviewProblem[];
  /** The router that was asked comes first. */
  readonly hosts: readonly OverviewHost[];
  /**
   * Pairs of hosts with a connection, three numbers each: from, to, and one of `LinkState`. Those
   * that work are left out if there are more than `MAX_LINKS`.
   */
  readonly links: readonly number[];
  /** Hosts that were removed from the network lately: `NAME by NAME`. */
  readonly removed: readonly string[];
  /** What has happened lately, newest first. */
  readonly events: readonly NetworkEvent[];
  readonly workloads: readonly OverviewWorkload[];
  /** Multicast groups in use. */
  readonly groups: readonly OverviewGroup[];
  readonly drops: readonly OverviewDrop[];
  /** Traffic between workloads, the busiest first; null: not sampled. */
  readonly flows: readonly OverviewFlow[] | null;
}

export const MAX_LINKS = 500;

export const LinkState = {
  /** Data passes both ways. */
  works: 0,
  /** Both ends try, but data does not pass both ways. */
  pending: 1,
  /** Only the first host says that it is connected. */
  oneWay: 2,
} as const;

export interface OverviewProblem {
  readonly level: Level;
  /** Hosts that have it, in one sentence without full stop. */
  readonly hosts: readonly number[];
  readonly text: string;
  /** A command, or what else to do; null: nothing, or the text says it. */
  readonly fix: string | null;
}

export interface OverviewHost {
  /** Peer name; null: no router has answered yet at the address that is the nickname. */
  readonly name: string | null;
  readonly nickname: string;
  readonly state: HostState;
  readonly level: Level;
  /** What is wrong, a sentence without full stop; empty: nothing. */
  readonly fault: string;
  /** Its own address on the overlay, without prefix length; null: none is known. */
  readonly address: string | null;
  readonly dnsName: string | null;
  /** Of its key, for people to compare; null: it has none. */
  readonly fingerprint: string | null;
  /** Of its router; null: not known. */
  readonly version: string | null;
  /** The same. */
  readonly uptimeSeconds: number | null;
  /** Of the range of the allocator, on this host; null: not known. */
  readonly addressesInUse: number | null;
  /** How many hosts it is connected with. */
  readonly linkCount: number;
  /** The connection with the router that was asked; null: there is none that works. */
  readonly path: OverviewPath | null;
}

export interface OverviewPath {
  /** `ip:port` in the network between the hosts. */
  readonly underlay: string;
  readonly overlay: string | null;
  readonly encrypted: boolean;
  /** Largest packet; null: not known yet. */
  readonly mtu: number | null;
  readonly milliseconds: number | null;
  readonly lossPercent: number | null;
  /** Since the router started. */
  readonly bytesSent: number;
  readonly bytesReceived: number;
}

export interface OverviewWorkload {
  /** In DNS, or as it was attached. */
  readonly name: string;
  readonly address: string;
  readonly host: number | null;
}

export interface NetworkEvent {
  /** Seconds since 1970. */
  readonly atSeconds: number;
  readonly level: Level;
  /** Nickname. */
  readonly host: string;
  /** See `eventText` in overview-texts.ts. */
  readonly text: string;
}

/** `GET /history`. */
export interface NetworkPast {
  /** By peer name. */
  readonly hosts: { readonly [peer: string]: HostHistory };
  /**
   * What each other host has measured, by its peer name. In base64, as 300 hosts have up to 90,000:
   *
   *   n × (peer u48 ‖ steps u8)        leastMs · step ^ steps
   */
  readonly roundTrips: { readonly [from: string]: string };
}

export const ROUND_TRIP = { leastMs: 0.1, step: 1.25 } as const;

/** @returns milliseconds by peer name. */
export function readRoundTrips(base64: string): ReadonlyMap<string, number> {
  const bytes = [...atob(base64)].map((char) => char.charCodeAt(0));
  const found = new Map<string, number>();
  for (let at = 0; at + 7 <= bytes.length; at += 7) {
    const name = bytes.slice(at, at + 6).map((byte) => byte.toString(16).padStart(2, '0'));
    found.set(name.join(':'), ROUND_TRIP.leastMs * ROUND_TRIP.step ** (bytes[at + 6] as number));
  }
  return found;
}

/**
 * The connection with a host during the last 60 minutes, as this router saw it: one value for each,
 * the present one last. null: not known, or nothing was sent that could tell.
 */
export interface HostHistory {
  /** The worst of each minute, as are the next two. */
  readonly levels: readonly (Level | null)[];
  readonly milliseconds: readonly (number | null)[];
  readonly lossPercent: readonly (number | null)[];
  /** Sent and received. */
  readonly bytes: readonly (number | null)[];
}

/** Between a workload of this host and one of another, in one direction. */
export interface OverviewFlow {
  /** Names of workloads, or addresses. */
  readonly from: string;
  readonly to: string;
  /** E.g. `tcp/80`. */
  readonly service: string;
  readonly bytesPerSecond: number;
}

export interface OverviewGroup {
  /** IP address, or `every group`. */
  readonly group: string;
  /** Workloads of this host, with their rates. */
  readonly from: readonly string[];
  /** Hosts, with the workloads of this one, or with the reason why they get every group. */
  readonly to: readonly string[];
}

export interface OverviewDrop {
  /** A sentence without full stop. */
  readonly text: string;
  readonly count: number;
  /** It happens in every healthy network. */
  readonly isNormal: boolean;
}
