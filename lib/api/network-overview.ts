/**
 * Types for `GET /overview`, a compact view of the network that is cheap enough to poll every few
 * seconds. The dashboard and `weave top` display it. Hosts are referenced by their index in
 * `hosts`.
 */

import type { ContainerHealth } from '../core/containers.ts';
import { defineGetEndpoint } from '../core/http/json-endpoint.ts';
import type { Problem, Severity } from '../core/problem.ts';
import type { PeerTraffic } from '../core/protocol-status.ts';
import type { CheckState, ThroughputRates } from './host-survey.ts';
import type { PlacementReport } from './placement-endpoints.ts';
import type { FlowReport, MemberRole, PublicationReport } from './status-report.ts';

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
  /** The routers are connected, but frames do not pass between the bridges. */
  'undelivered',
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

/**
 * The endpoints that the dashboard and `weave top` poll. They are read-only, so they are also
 * served on the status port.
 */
export const OverviewEndpoints = {
  overview: defineGetEndpoint<NetworkOverview>('/overview'),
  history: defineGetEndpoint<NetworkHistory>('/history'),
};

export interface NetworkOverview {
  readonly version: string;
  /**
   * One-line summary of the network's health, without a trailing full stop. The level is `unknown`
   * if nothing is known to be wrong, but a host does not answer.
   */
  readonly summary: { readonly level: Severity; readonly text: string };
  /** `enabled`, `disabled`, or `enabled` with a qualification. */
  readonly encryption: string;
  /** Current problems, most severe first. */
  readonly problems: readonly OverviewProblem[];
  /** The number of problems, including those that the list leaves out. */
  readonly problemCount: number;
  /** All known hosts, starting with the local host. */
  readonly hosts: readonly HostStatusSummary[];
  /**
   * The connections between hosts, as a flat array with three numbers per connection. The numbers
   * are the source host's index in `hosts`, the destination host's index, and an
   * `OverviewLinkState`. Healthy connections are omitted if there are more than
   * `MAX_HEALTHY_LINKS_IN_OVERVIEW`.
   */
  readonly links: readonly number[];
  /** The links that their ends have described. A large network has only the notable ones. */
  readonly linkDetails: readonly LinkDetails[];
  /**
   * The hosts that were recently removed from the network. For example, the entry `host2 by host1`
   * means that host1 removed host2.
   */
  readonly removed: readonly string[];
  /** Recent events, newest first. */
  readonly events: readonly NetworkEvent[];
  readonly workloads: readonly WorkloadSummary[];
  readonly dockerNetworks: readonly DockerNetworkSummary[];
  readonly rules: readonly AccessRuleSummary[];
  /** The connections that each host has refused in the last hour. A worker knows only its own. */
  readonly denied: readonly DeniedSummary[];
  readonly routes: readonly LanRouteSummary[];
  readonly publications: readonly PublicationReport[];
  readonly placements: readonly PlacementReport[];
  /** Multicast groups in use. */
  readonly groups: readonly MulticastGroupSummary[];
  readonly drops: readonly FrameDropSummary[];
  /** The busiest flows, with names for known addresses, or null if flow sampling is disabled. */
  readonly flows: readonly FlowReport[] | null;
}

export const MAX_HEALTHY_LINKS_IN_OVERVIEW = 500;

export const OverviewLinkState = {
  /** Traffic flows in both directions. */
  works: 0,
  /** Both hosts report the connection, but traffic does not flow in both directions yet. */
  pending: 1,
  /** Only the source host reports the connection. */
  oneWay: 2,
} as const;

export interface LinkDetails {
  readonly from: number;
  readonly to: number;
  readonly isEncrypted: boolean;
  readonly isOverTcp: boolean;
  /** The traffic in both directions, including what either end relays. */
  readonly bitsPerSecond: number;
}

interface DeniedSummary {
  readonly host: number;
  /** The connection, formatted like `web -> db tcp/5432`. */
  readonly text: string;
  readonly packets: number;
}

export interface OverviewProblem extends Problem {
  /** Index of the affected host, which is 0 for a problem of the local host. */
  readonly host: number;
  /** The other end, if the problem is one of a link that `host` reports. */
  readonly otherHost?: number | null;
}

export interface HostStatusSummary {
  /**
   * The host's peer name, or null if no router has responded at its address yet. If it is null,
   * `nickname` holds the address that is being dialled.
   */
  readonly name: string | null;
  readonly nickname: string;
  readonly state: HostState;
  readonly level: HealthLevel;
  /** Description of the problem without a trailing full stop, or empty if the host is healthy. */
  readonly problem: string;
  /** Whether the host was checked. It is null for the local host, and for an absent one. */
  readonly check: CheckState | null;
  /** What the host and its workloads exchange with all other hosts, or null if that is unknown. */
  readonly rates: ThroughputRates | null;
  /** Whether the host is an admin that refuses what workers send, unless a rule allows it. */
  readonly isClosed: boolean;
  /** The host's overlay address without a prefix length, or null if unknown. */
  readonly address: string | null;
  readonly dnsName: string | null;
  /** Fingerprint of the host key, or null if the host has no key. */
  readonly fingerprint: string | null;
  /** The host's role, or null if it is not a member or the network has no password. */
  readonly role: MemberRole | null;
  /** The subjects (lib/core/grant.ts) that a worker may run. */
  readonly grants: readonly string[];
  /** Whether the host is known to run Weave Net 2, which does not announce its version. */
  readonly isLegacy: boolean;
  /** Version of the host's router, or null if unknown. */
  readonly version: string | null;
  /** Uptime of the host's router, or null if unknown. */
  readonly uptimeSeconds: number | null;
  /** Number of IPAM addresses allocated on the host, or null if unknown. */
  readonly addressesInUse: number | null;
  /** Number of direct connections that the listed host has to other hosts. */
  readonly linkCount: number;
  /** The local router's connection to the host, or null if none is established. */
  readonly path: PeerConnectionSummary | null;
}

export interface LinkSummary {
  /** How frames are carried: `fastdp` (by the kernel) or `sleeve` (by the router process). */
  readonly overlay: string | null;
  readonly encrypted: boolean;
  /** The MTU of the connection's transport (sleeve or fastdp), or null if it is not known yet. */
  readonly mtu: number | null;
  readonly roundTripMs: number | null;
  readonly lossPercent: number | null;
}

export interface PeerConnectionSummary
  extends LinkSummary,
    Pick<PeerTraffic, 'bytesSent' | 'bytesReceived'> {
  /** The peer's underlay address, as `ip:port`. */
  readonly underlay: string;
}

/**
 * `running` is the state of a workload without a health check, `off` that of a VM that is shut
 * down, and `unreachable` that of any workload whose host cannot be reached.
 */
export type WorkloadState = Exclude<ContainerHealth, 'none'> | 'running' | 'off' | 'unreachable';

export interface WorkloadSummary {
  /** Identifies the workload on its host, for example a full container ID. */
  readonly id: string;
  /**
   * The container's name or the target given to `weave attach`. If this host knows neither, it is
   * one of the workload's DNS names without the domain.
   */
  readonly name: string;
  /** The Compose project, or null if Compose did not create the workload. */
  readonly project: string | null;
  readonly service: string | null;
  readonly state: WorkloadState;
  /** The known IPv4 addresses, or the IPv6 addresses if there are none. */
  readonly addresses: readonly string[];
  /** The DNS names, starting with that of the workload's service or container. */
  readonly dnsNames: readonly string[];
  /** The names of the container's Docker networks. */
  readonly networks: readonly string[];
  readonly host: number | null;
}

export interface DockerNetworkSummary {
  readonly name: string;
  readonly subnet: string;
  /** The hosts that have containers on the network, such as `host1` or `host2 (unreachable)`. */
  readonly hosts: readonly string[];
  readonly containers: readonly string[];
}

export interface AccessRuleSummary {
  /** The rule, formatted like `web -> db tcp/5432`. */
  readonly rule: string;
  /** Where the rule comes from, such as `added by host1`, or empty if that is unknown. */
  readonly origin: string;
  /** The reason why the rule matches nothing, or null if it has an effect. */
  readonly unmatchedReason: string | null;
  /** The level that `weave doctor` gives the rule. A rule that is merely idle is `ok`. */
  readonly level: HealthLevel;
}

export interface LanRouteSummary {
  readonly network: string;
  /** Nicknames of the usable gateways, starting with the active one. */
  readonly gateways: readonly string[];
  /** Offers that await approval, and hosts that do not use the route. */
  readonly notes: readonly string[];
}

/**
 * One short line about what happened. It contains no advice, which would outlive the problem.
 * See `formatEvent`.
 */
export interface NetworkEvent {
  /** Time of the event, as a Unix timestamp. */
  readonly atSeconds: number;
  readonly level: HealthLevel;
  /** Nickname of the affected host. */
  readonly host: string;
  /** The affected workload, if the event is not about the host itself. */
  readonly workload?: string | undefined;
  /** What happened: `is back` for a host, or `stopped on` for a workload. */
  readonly text: string;
  /** Number of further hosts or workloads to which the same happened at the same time. */
  readonly others?: number | undefined;
  /** Identifies the events that the log must recognise later, so that it does not repeat them. */
  readonly kind?: HostState | 'healthy' | 'restarted' | undefined;
}

/** The reply to `GET /history`. */
export interface NetworkHistory {
  /** Connection history, keyed by peer name. */
  readonly hosts: { readonly [peer: string]: HostConnectionHistory };
  /**
   * The RTTs that each remote host has measured to other hosts, keyed by the measuring host's peer
   * name. A network of 300 hosts has up to 90,000 values, so each list is packed into bytes and
   * encoded as base64.
   *
   * Each measurement takes 7 bytes: a 6-byte peer name and a 1-byte exponent. The RTT in
   * milliseconds is `RTT_ENCODING.leastMs * RTT_ENCODING.step ** exponent`.
   */
  readonly roundTrips: { readonly [from: string]: string };
}

export const RTT_ENCODING = { leastMs: 0.1, step: 1.25 } as const;

/**
 * Decodes a packed RTT list into a map from peer name to milliseconds.
 * @param names A cache of formatted names, for callers that decode many lists.
 */
export function decodeRoundTripTimes(
  base64: string,
  names = new Map<string, string>(),
): ReadonlyMap<string, number> {
  const bytes = atob(base64);
  const found = new Map<string, number>();
  for (let at = 0; at + 7 <= bytes.length; at += 7) {
    const raw = bytes.slice(at, at + 6);
    const name =
      names.get(raw) ??
      [...raw].map((char) => char.charCodeAt(0).toString(16).padStart(2, '0')).join(':');
    names.set(raw, name);
    found.set(name, RTT_ENCODING.leastMs * RTT_ENCODING.step ** bytes.charCodeAt(at + 6));
  }
  return found;
}

/**
 * Per-minute statistics for the connection to a host over the last hour, oldest first. A value is
 * null if there is no data for that minute.
 */
export interface HostConnectionHistory {
  /**
   * The worst health level that was seen in each minute. `roundTripMs` and `lossPercent` hold the
   * highest RTT and the highest packet loss in each minute.
   */
  readonly levels: readonly (HealthLevel | null)[];
  readonly roundTripMs: readonly (number | null)[];
  readonly lossPercent: readonly (number | null)[];
  /** The bytes that the direct link has carried in each minute. */
  readonly bytes: readonly (number | null)[];
}

interface MulticastGroupSummary {
  /**
   * The multicast group's IP address. One special entry has the value `every group` instead of an
   * address. That entry lists the hosts that receive all multicast traffic.
   */
  readonly group: string;
  /** Local workloads that send to the group, with their rates. */
  readonly from: readonly string[];
  /**
   * One line of text for each host that receives the group's traffic. The line for the local host
   * lists the listening workloads. If a host receives all multicast traffic, its line says why.
   */
  readonly to: readonly string[];
}

export interface FrameDropSummary {
  /** Description of the drop reason, without a trailing full stop. */
  readonly text: string;
  readonly count: number;
  /** Whether these drops are expected in a healthy network. */
  readonly isNormal: boolean;
}
