/**
 * Summarises the connections that `weave allow` rules recently blocked on this host, from the
 * packets that the kernel logs.
 */

import { LRUCache } from 'lru-cache';
import { type PacketFlow, parseFlow } from '../../host/filter/parse-flow.js';
import { isFirewallProbePacket } from '../../host/firewall/probe-packet.js';
import type { AllowRulesReport } from '../../lib/api/allow-and-route-endpoints.js';
import { parseUnicastIpOrNull } from '../../lib/core/cidr-validation.js';
import { SPOOFED_LOG_PREFIX } from './compile-nft-tables.js';
import type { DenialCounter } from './metrics.js';
import type { RuleEvaluator } from './rule-evaluator.js';

const MAX_LINES = 20;
const RETENTION_MS = 3600_000;
/** How long after a packet its source's name may arrive and still remove it from the list. */
const LATE_NAME_MS = 5000;

export class BlockedFlowHistory {
  /**
   * The number of blocked packets for each flow, keyed by a description such as `web -> db
   * tcp/5432`.
   */
  readonly #packetsByFlow = new LRUCache<
    string,
    {
      readonly packets: number;
      readonly atMs: number;
      /** The latest packet's flow if its source had no name, or else null. */
      readonly unnamed: PacketFlow | null;
    }
  >({
    max: MAX_LINES,
  });
  readonly #denials: DenialCounter;

  constructor(denials: DenialCounter) {
    this.#denials = denials;
  }

  handlePacket(payload: Buffer, prefix: string, evaluator: RuleEvaluator, nowMs: number): void {
    const flow = parseFlow(payload);
    if (
      flow === null ||
      isFirewallProbePacket(payload) ||
      (!flow.opensConnection && prefix !== SPOOFED_LOG_PREFIX)
    )
      return;
    const { source, destination, protocol, destinationPort: port } = flow;
    if (parseUnicastIpOrNull(destination) === null) return;
    const from = evaluator.displayName(source);
    const to = evaluator.displayName(destination);
    // A new workload's first packets can arrive before its name does. Listing them would suggest,
    // after every deployment, that its rule is not working.
    const hasRule = evaluator.rules.some((rule) => rule.from === from && rule.to === to);
    if (hasRule && prefix !== SPOOFED_LOG_PREFIX && isAllowedNow(flow, evaluator)) return;
    this.#denials.count({
      target: to === destination ? null : to,
      reason: prefix === SPOOFED_LOG_PREFIX ? 'spoofed' : 'no-rule',
    });
    const sender = prefix === SPOOFED_LOG_PREFIX ? `spoofed source ${from}` : from;
    const service = `${protocol.toLowerCase()}${port === 0 ? '' : `/${port}`}`;
    const text = `${sender} -> ${to} ${service}`;
    const packets = (this.#packetsByFlow.get(text)?.packets ?? 0) + 1;
    this.#packetsByFlow.set(text, {
      packets,
      atMs: nowMs,
      unnamed: sender === source ? flow : null,
    });
  }

  /** Removes the flows that were blocked only because their source's name had not arrived yet. */
  handleNames(evaluator: RuleEvaluator, nowMs: number): void {
    for (const [text, { atMs, unnamed }] of [...this.#packetsByFlow]) {
      if (unnamed === null || nowMs - atMs > LATE_NAME_MS) continue;
      const isNamed = evaluator.displayName(unnamed.source) !== unnamed.source;
      if (isNamed && isAllowedNow(unnamed, evaluator)) this.#packetsByFlow.delete(text);
    }
  }

  list(nowMs: number): AllowRulesReport['denied'] {
    const recent = [...this.#packetsByFlow].filter(([, { atMs }]) => nowMs - atMs < RETENTION_MS);
    return recent.map(([text, { packets }]) => ({ text, packets }));
  }
}

function isAllowedNow(flow: PacketFlow, evaluator: RuleEvaluator): boolean {
  const { source: from, destination, protocol, destinationPort: port } = flow;
  const hasPorts = protocol === 'TCP' || protocol === 'UDP' || protocol === 'SCTP';
  const { allowing } = evaluator.evaluate(
    { addresses: [destination], labels: [] },
    hasPorts ? { from, protocol, port } : { from, protocol: 'ICMP', port: 0 },
  );
  return allowing !== undefined;
}
