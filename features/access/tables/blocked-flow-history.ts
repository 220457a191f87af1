/**
 * Summarises the connections that were recently blocked on this host, from the packets that the
 * kernel and the worker gate report.
 */

import { LRUCache } from 'lru-cache';
import type { Protocol } from '../../../host/filter/filter-rule.ts';
import { type PacketFlow, parseFlow } from '../../../host/filter/parse-flow.ts';
import { isFirewallProbePacket } from '../../../host/firewall/probe-packet.ts';
import type { AllowRulesReport } from '../../../lib/api/allow-and-route-endpoints.ts';
import { parseUnicastIpOrNull } from '../../../lib/core/cidr-validation.ts';
import type { DenialCounter } from '../metrics.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { formatAllowCommand } from '../rules/rule.ts';
import type { SavedRules } from '../rules/saved-rules.ts';
import { SPOOFED_LOG_PREFIX } from './compile-nft-tables.ts';

const MAX_LINES = 20;
const RETENTION_MS = 3600_000;
/** How long after a packet its source's name may arrive and still remove it from the list. */
const LATE_NAME_MS = 5000;

interface BlockedFlow {
  readonly packets: number;
  readonly atMs: number;
  /** The latest packet's flow if its source had no name, or else null. */
  readonly unnamed: PacketFlow | null;
  /** The command that opens the connection, if the worker gate has refused it. */
  readonly fix?: string;
}

export class BlockedFlowHistory {
  /** The flows, keyed by a description such as `web -> db tcp/5432`. */
  readonly #packetsByFlow = new LRUCache<string, BlockedFlow>({ max: MAX_LINES });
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
    const { source, destination } = flow;
    if (parseUnicastIpOrNull(destination) === null) return;
    const from = evaluator.displayName(source);
    const to = evaluator.displayName(destination);
    // A new workload's first packets can arrive before its name does. Listing them would suggest,
    // after every deployment, that its rule is not working.
    const hasRule = evaluator.rulesByTarget.get(to)?.some((rule) => rule.from === from);
    if (hasRule && prefix !== SPOOFED_LOG_PREFIX && isAllowedNow(flow, evaluator)) return;
    this.#denials.count({
      target: to === destination ? null : to,
      reason: prefix === SPOOFED_LOG_PREFIX ? 'spoofed' : 'no-rule',
    });
    const sender = prefix === SPOOFED_LOG_PREFIX ? `spoofed source ${from}` : from;
    this.#add(`${sender} -> ${to}`, flow, {
      atMs: nowMs,
      unnamed: sender === source ? flow : null,
    });
  }

  /** Records a packet that this admin has refused because it came from a worker. */
  handleWorkerRefused(
    packet: Uint8Array,
    evaluator: RuleEvaluator,
    domain: string,
    atMs: number,
  ): void {
    const flow = parseFlow(packet);
    if (flow === null || parseUnicastIpOrNull(flow.destination) === null) return;
    const { source, destination, destinationPort: port } = flow;
    const [from, to] = [source, destination].map((address) => evaluator.displayName(address));
    this.#denials.count({ target: to === destination ? null : (to as string), reason: 'no-rule' });
    // A protocol without ports has the port 0, for which the rule ignores the protocol.
    const protocol = flow.protocol as Protocol;
    const rule = evaluator.suggestRule({ from: source, to: destination, protocol, port });
    const fix = formatAllowCommand(rule, domain);
    this.#add(`${from} -> ${to}`, flow, { atMs, unnamed: null, fix });
  }

  #add(ends: string, flow: PacketFlow, details: Omit<BlockedFlow, 'packets'>): void {
    const { protocol, destinationPort: port } = flow;
    const text = `${ends} ${protocol.toLowerCase()}${port === 0 ? '' : `/${port}`}`;
    const packets = (this.#packetsByFlow.get(text)?.packets ?? 0) + 1;
    this.#packetsByFlow.set(text, { packets, ...details });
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
    return recent.map(([text, { packets, fix }]) => ({ text, packets, ...(fix && { fix }) }));
  }

  /** Forgets the flows that the worker gate has refused and that a rule now allows. */
  handleRules({ isFlat, restricting }: SavedRules, domain: string): void {
    if (this.#packetsByFlow.size === 0) return;
    const commands = new Set(restricting.map((rule) => formatAllowCommand(rule, domain)));
    for (const [text, { fix }] of [...this.#packetsByFlow])
      if (fix && (isFlat || commands.has(fix))) this.#packetsByFlow.delete(text);
  }
}

function isAllowedNow(flow: PacketFlow, evaluator: RuleEvaluator): boolean {
  const { source: from, destination, protocol, destinationPort: port } = flow;
  const hasPorts = protocol === 'TCP' || protocol === 'UDP' || protocol === 'SCTP';
  const { allowing, isPublished } = evaluator.evaluate(
    { addresses: [destination], labels: [] },
    hasPorts ? { from, protocol, port } : { from, protocol: 'ICMP', port: 0 },
  );
  return allowing !== undefined || isPublished;
}
