/**
 * Counts and logs the connections that network policies block. Every connection is counted. Logging
 * is limited to one line per flow every ten seconds, and a few lines per second overall. The
 * message matches that of Weave Net 2, because users search their logs for it.
 * Source: spec/weave-net-2/metrics.md 3.
 */

import { LRUCache } from 'lru-cache';
import { type PacketFlow, parseFlow } from '../../../host/filter/parse-flow.ts';
import { formatEndpoint, type Ip } from '../../../lib/core/ip.ts';
import type { LogFields, Logger } from '../../../lib/core/log.ts';
import { TokenBucket } from '../../../lib/core/rate-limits.ts';

/** The endpoints of a dropped flow, and the policies that caused the drop. */
export interface DroppedFlowDetails {
  /**
   * The source pod as `namespace/pod`, or the source node's name. Null if the address is unknown.
   */
  readonly from: string | null;
  readonly to: string | null;
  /**
   * The direction in which a network policy dropped the packet: `ingress` or `egress`. Null if the
   * direction is unknown.
   */
  readonly direction: string | null;
  /**
   * The network policies that apply to the pod whose traffic was dropped, each as
   * `namespace/policy`. Only policies for the direction of the drop are listed.
   */
  readonly policies: readonly string[];
}

export interface DropLogDeps {
  readonly log: Logger;
  readonly explain: (flow: PacketFlow, prefix: string) => DroppedFlowDetails;
}

/** Minimum interval between log lines for the same flow. */
const REPEAT_MS = 10_000;
const MAX_FLOWS = 4096;
const BURST = 20;
const REFILL_INTERVAL_MS = 200;
/** Maximum number of policy names in one log line. */
const MAX_POLICIES = 3;
/**
 * Maximum number of time series in the `weavenpc_blocked_connections_total` metric. Without a
 * limit, a port scan would create one series for every port.
 */
const MAX_SERIES = 512;
const OTHER_PORTS = 'other';

export interface BlockedConnectionCount {
  readonly protocol: string;
  readonly port: string;
  readonly count: number;
}

/**
 * Reports whether a flow is ICMPv6 link-local multicast, such as the router solicitations and MLD
 * reports that every pod sends at startup. Logging those drops would only be noise.
 */
const isLinkLocalIcmpv6 = ({ protocol, destination }: PacketFlow): boolean =>
  protocol === 'ICMPv6' && destination.startsWith('ff02:');

export class DropLog {
  readonly #deps: DropLogDeps;
  readonly #logTokenBucket: TokenBucket;
  /**
   * For each flow, the earliest time at which it may be logged again, and the number of drops since
   * it was last logged.
   */
  readonly #flows = new LRUCache<string, { nextMs: number; suppressed: number }>({
    max: MAX_FLOWS,
  });
  /**
   * The number of blocked connections for each protocol and port. Holds at most MAX_SERIES entries,
   * plus one `other` entry per protocol.
   */
  readonly #blockedCounts = new Map<string, BlockedConnectionCount>();
  /** The number of log lines that rate limiting has suppressed. */
  suppressedLineCount = 0;
  /** The number of logged packets whose IP header was truncated or invalid. */
  malformedPacketCount = 0;

  constructor(deps: DropLogDeps, nowMs: number) {
    this.#deps = deps;
    this.#logTokenBucket = new TokenBucket(
      { capacity: BURST, refillMs: REFILL_INTERVAL_MS },
      nowMs,
    );
  }

  blockedCounts(): readonly BlockedConnectionCount[] {
    return [...this.#blockedCounts.values()];
  }

  /** Counts and logs a dropped packet. `payload` starts at the IP header. */
  handlePacket(payload: Uint8Array, prefix: string, nowMs: number): void {
    const flow = parseFlow(payload);
    if (flow === null) {
      this.malformedPacketCount += 1;
      return;
    }
    if (!flow.opensConnection || isLinkLocalIcmpv6(flow)) return;
    this.#count(flow);
    const suppressed = this.#rateLimit(flow, nowMs);
    if (suppressed !== null) this.#logDrop(flow, prefix, suppressed);
  }

  #count({ protocol, destinationPort }: PacketFlow): void {
    const name = protocol.toLowerCase();
    const seriesKey = `${name}/${destinationPort}`;
    const isNew = !this.#blockedCounts.has(seriesKey);
    const port =
      isNew && this.#blockedCounts.size >= MAX_SERIES ? OTHER_PORTS : `${destinationPort}`;
    const key = `${name}/${port}`;
    const count = (this.#blockedCounts.get(key)?.count ?? 0) + 1;
    this.#blockedCounts.set(key, { protocol: name, port, count });
  }

  /**
   * Decides whether a dropped packet may be logged, given the per-flow and overall rate limits.
   * Returns null if it may not. Otherwise it returns how many packets of the same flow were dropped
   * without being logged since the flow's last log line.
   */
  #rateLimit(flow: PacketFlow, nowMs: number): number | null {
    const { protocol, source, destination, destinationPort } = flow;
    const key = `${protocol} ${source} ${destination} ${destinationPort}`;
    const flowState = this.#flows.get(key);
    const isRepeated = flowState !== undefined && flowState.nextMs > nowMs;
    if (isRepeated || !this.#logTokenBucket.tryTake(nowMs)) {
      if (flowState !== undefined) flowState.suppressed += 1;
      this.suppressedLineCount += 1;
      return null;
    }
    this.#flows.set(key, { nextMs: nowMs + REPEAT_MS, suppressed: 0 });
    return flowState?.suppressed ?? 0;
  }

  #logDrop(flow: PacketFlow, prefix: string, suppressed: number): void {
    const { from, to, direction, policies } = this.#deps.explain(flow, prefix);
    const formatAddress = (ip: Ip, port: number): string =>
      port === 0 ? ip : formatEndpoint({ ip, port });
    const more = policies.length - MAX_POLICIES;
    const named = policies.slice(0, MAX_POLICIES).join(',') + (more > 0 ? `,+${more}` : '');
    const fields: LogFields = {
      from: from ?? undefined,
      to: to ?? undefined,
      direction: direction ?? undefined,
      policy: named === '' ? undefined : named,
      suppressed: suppressed === 0 ? undefined : suppressed,
    };
    const endpoints =
      `from ${formatAddress(flow.source, flow.sourcePort)} ` +
      `to ${formatAddress(flow.destination, flow.destinationPort)}`;
    this.#deps.log.warn(`${flow.protocol} connection ${endpoints} blocked by Weave NPC.`, fields);
  }
}
