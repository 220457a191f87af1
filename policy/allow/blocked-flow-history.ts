/**
 * Summarises the connections that `weave allow` rules recently blocked on this host, from the
 * packets that the kernel logs.
 */

import { LRUCache } from 'lru-cache';
import type { AllowRulesReport } from '../../api/allow-and-route-endpoints.js';
import { parseUnicastIpOrNull } from '../../core/cidr-validation.js';
import { isFirewallProbePacket } from '../../host/firewall/probe-packet.js';
import { parseFlow } from '../parse-flow.js';
import { SPOOFED_LOG_PREFIX } from './compile-nft-tables.js';
import type { RuleEvaluator } from './rule-evaluator.js';

const MAX_LINES = 20;
const RETENTION_MS = 3600_000;

export class BlockedFlowHistory {
  /**
   * The number of blocked packets for each flow, keyed by a description such as `web -> db
   * tcp/5432`.
   */
  readonly #packetsByFlow = new LRUCache<
    string,
    { readonly packets: number; readonly atMs: number }
  >({
    max: MAX_LINES,
  });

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
    const sender = prefix === SPOOFED_LOG_PREFIX ? `spoofed source ${from}` : from;
    const service = `${protocol.toLowerCase()}${port === 0 ? '' : `/${port}`}`;
    const text = `${sender} -> ${evaluator.displayName(destination)} ${service}`;
    const packets = (this.#packetsByFlow.get(text)?.packets ?? 0) + 1;
    this.#packetsByFlow.set(text, { packets, atMs: nowMs });
  }

  list(nowMs: number): AllowRulesReport['Denied'] {
    const recent = [...this.#packetsByFlow].filter(([, { atMs }]) => nowMs - atMs < RETENTION_MS);
    return recent.map(([text, { packets }]) => ({ Text: text, Packets: packets }));
  }
}
