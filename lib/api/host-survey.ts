/**
 * Types for the survey, in which a router asks the other hosts about themselves while a user is
 * looking. See features/dashboard/host-survey.ts.
 */
import { defineGetEndpoint } from '../core/http/json-endpoint.ts';

/** Asks the other hosts, and returns once they have answered, or after three seconds. */
export const SURVEY_ENDPOINT = defineGetEndpoint<SurveyReply>('/survey');

export interface SurveyReply {
  /** The nicknames of the reachable hosts that have not answered. */
  readonly unanswered: readonly string[];
}

/** The most hosts that one round asks. The next round continues with the others. */
export const MAX_SURVEYED_HOSTS = 128;
export const MAX_CLAIMED = { problems: 20, links: 32, denied: 20, ports: 256, workloads: 1_023 };

export interface ByteCounts {
  readonly bytesSent: number;
  readonly bytesReceived: number;
}

/** Throughput in bits per second. */
export interface ThroughputRates {
  readonly sent: number;
  readonly received: number;
}

export interface ClaimedProblem {
  readonly code: string;
  readonly severity: 'warning' | 'fault';
  /** The subject, or only its area if the rest is not a single word. */
  readonly subject: string;
  /** The other host, if the problem is one of the link to it. */
  readonly peer?: string | undefined;
}

/** A direct link. Its counts include the frames that either end relays. */
export interface ClaimedLink extends ByteCounts {
  readonly peer: string;
  readonly isEncrypted: boolean;
  readonly isOverTcp: boolean;
}

/** A workload that the record of its host's containers does not list, such as a VM or a pod. */
export interface ClaimedWorkload {
  readonly id: string;
  readonly name: string;
  readonly addresses: readonly string[];
  readonly isOff: boolean;
}

/** Ports of a host that Docker leads to a container. */
export interface HostPortReport {
  readonly container: string;
  readonly protocol: 'tcp' | 'udp';
  readonly first: number;
  readonly last: number;
}

/** What a host says about itself. Nothing proves it. */
export interface HostClaims {
  /** The time of the counts, on the host's own monotonic clock. */
  readonly atMs: number;
  /** What the host and its workloads have exchanged with other hosts, without relayed frames. */
  readonly traffic: ByteCounts;
  /** The most severe first. */
  readonly problems: readonly ClaimedProblem[];
  /** The unencrypted links first, then those over TCP, and then the busiest. */
  readonly links: readonly ClaimedLink[];
  /** The connections that the host has refused in the last hour. Only admins are told. */
  readonly denied: readonly {
    readonly from: string;
    readonly to: string;
    readonly service: string;
    readonly isSpoofed: boolean;
    readonly packets: number;
  }[];
  readonly meshPort: number;
  readonly ports: readonly HostPortReport[];
  readonly workloads: readonly ClaimedWorkload[];
}

/**
 * - `checked`: The host has answered, and frames have been sent to its bridge.
 * - `silent`: It has a route and should have answered, but has not.
 * - `unchecked`: It runs an earlier version, or its turn has not come yet.
 */
export type CheckState = 'checked' | 'silent' | 'unchecked';

/** The result of the survey for one host, which may be the local one. */
export interface SurveyedHost {
  readonly peer: string;
  readonly check: CheckState;
  /** The latest answer. It is null if there is none, or if it is too old. */
  readonly claims: HostClaims | null;
  /** The rates between the last two answers, or null if there have not been two. */
  readonly rates: ThroughputRates | null;
  /** The same for each link, in both directions together, by the other end's peer name. */
  readonly linkRates: Readonly<Record<string, number>>;
}
