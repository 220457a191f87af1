/**
 * Notices ARP and NDP requests that workloads repeat. If another host's bridge loses frames, they
 * are the only sign of it, because no frame is ever addressed to that host.
 */
import { PEER_ACTIVITY_REPORT_INTERVAL_MS } from '../../mesh/transport/overlay-transport.ts';
import { type IpAddressMapKey, parseArpOrNdp } from '../packet/arp-ndp.ts';
import type { Frame } from '../packet/frame.ts';

/** Linux repeats a request every second. A quicker repeat is the flood after a unicast request. */
const REPEAT_MS = { min: 500, max: 5_000 };
const MAX_REQUESTS = 256;

export class UnansweredRequestDetector {
  readonly #onUnanswered: () => void;
  /** The latest request for each address. The map is emptied when it is full. */
  readonly #requests = new Map<IpAddressMapKey, { mac: number; atMs: number }>();
  #nextReportMs = 0;

  /** @param onUnanswered Runs at most once per PEER_ACTIVITY_REPORT_INTERVAL_MS. */
  constructor(onUnanswered: () => void) {
    this.#onUnanswered = onUnanswered;
  }

  /** Call this for each small frame from the local bridge that is flooded to a group address. */
  noteFlooded(frame: Frame, nowMs: number): void {
    const request = nowMs < this.#nextReportMs ? null : parseArpOrNdp(frame);
    // A request without a sender is a probe for a duplicate address, which expects no answer.
    if (request === null || request.targetIp === null || request.ip === null) return;
    const last = this.#requests.get(request.targetIp);
    const gapMs = last?.mac === request.mac ? nowMs - last.atMs : Infinity;
    if (this.#requests.size >= MAX_REQUESTS) this.#requests.clear();
    this.#requests.set(request.targetIp, { mac: request.mac, atMs: nowMs });
    if (gapMs < REPEAT_MS.min || gapMs > REPEAT_MS.max) return;
    this.#nextReportMs = nowMs + PEER_ACTIVITY_REPORT_INTERVAL_MS;
    this.#onUnanswered();
  }
}
