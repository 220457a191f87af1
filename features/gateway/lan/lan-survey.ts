/**
 * Periodically pings (surveys) each LAN for which this host is a gateway, to find a few machines
 * that reply. Other hosts ping these machines to test the route end to end.
 */

import type { LanProber } from '../../../host/linux/lan-prober.js';
import { nextBackoffMs } from '../../../lib/core/backoff.js';
import { cidrContains, type Ip, parseCidr } from '../../../lib/core/ip.js';
import type { Gateway } from './gateway-selector.js';
import { MAX_PROBE_TARGETS } from './route-record.js';

/**
 * The bounds of the interval between LAN probes. The interval doubles after each round, and is
 * reset to the minimum when the inputs, such as the list of other gateways, change.
 */
const PROBE_BACKOFF = { firstMs: 1000, maxMs: 30_000 };
/** Maximum number of LAN addresses to ping in one discovery round. */
const MAX_CANDIDATES = 16;
/** How long every ARP request must go unanswered before the LAN counts as silent. */
export const SILENCE_MS = 8000;

interface SurveyState {
  /** The inputs of the last LAN survey as JSON. A change triggers a new survey immediately. */
  readonly inputsKey: string;
  readonly intervalMs: number;
  readonly nextProbeAtMs: number;
  readonly probeTargets: Ip[];
}

export class LanSurvey {
  readonly #prober: LanProber;
  readonly #nowMs: () => number;
  readonly #states = new Map<string, SurveyState>();
  /**
   * The addresses that each network's interface has failed to resolve since it last had a reply.
   */
  readonly #unansweredByNetwork = new Map<string, { sinceMs: number; addresses: Ip[] }>();

  constructor(prober: LanProber, nowMs: () => number) {
    this.#prober = prober;
    this.#nowMs = nowMs;
  }

  probeTargets(network: string): Ip[] {
    return this.#states.get(network)?.probeTargets ?? [];
  }

  /** Returns whether this host asks for machines on the network's interface, and none answers. */
  isSilent(network: string): boolean {
    return (
      this.#nowMs() - (this.#unansweredByNetwork.get(network)?.sinceMs ?? Infinity) >= SILENCE_MS
    );
  }

  /** Discards the results for a network that this host no longer offers. */
  forget(network: string): void {
    this.#states.delete(network);
    this.#unansweredByNetwork.delete(network);
  }

  /**
   * Probes a LAN, unless the next probe is not due yet.
   * @param device The interface through which this host reaches the network.
   * @param others The other gateways that advertise a route to the same subnet.
   * @param suggested Further machines to ping while another gateway is lost (see lan-monitor.ts).
   */
  async run(
    network: string,
    device: string,
    others: readonly { readonly offer: Pick<Gateway['offer'], 'nic'> }[],
    suggested: readonly Ip[] | null,
  ): Promise<void> {
    const last = this.#states.get(network);
    const gatewayAddresses = others.flatMap(({ offer }) => offer.nic?.address ?? []);
    const known = this.probeTargets(network);
    // Gateways are not pinged, so the ARP entry of one that has stopped answering stays resolved.
    const ignored = suggested === null ? [] : gatewayAddresses;
    const neighbours = this.#readNeighbours(network, device, ignored);
    const candidates = [...new Set([...known, ...(suggested ?? []), ...neighbours])]
      .filter(
        (address) =>
          cidrContains(parseCidr(network), address) && !gatewayAddresses.includes(address),
      )
      .slice(0, MAX_CANDIDATES);
    const inputsKey = JSON.stringify([
      gatewayAddresses,
      suggested,
      known.length === 0 && candidates.length > 0,
    ]);
    const isUnchanged = last?.inputsKey === inputsKey;
    if (isUnchanged && this.#nowMs() < last.nextProbeAtMs) return;

    const probeTargets = (await this.#prober.ping(candidates)).slice(0, MAX_PROBE_TARGETS);
    const intervalMs = nextBackoffMs(PROBE_BACKOFF, isUnchanged ? last.intervalMs : 0);
    const nextProbeAtMs = this.#nowMs() + intervalMs;
    this.#states.set(network, { inputsKey, intervalMs, nextProbeAtMs, probeTargets });
  }

  /** Returns the neighbours to ping. Those of a silent LAN are kept, to notice when it recovers. */
  #readNeighbours(network: string, device: string, ignored: readonly Ip[]): Ip[] {
    const cached = this.#prober
      .neighbours(device)
      .filter(({ address }) => !ignored.includes(address));
    const resolved = cached.flatMap(({ address, isResolved }) => (isResolved ? address : []));
    if (resolved.length > 0) {
      this.#unansweredByNetwork.delete(network);
      return resolved;
    }
    // The kernel soon deletes failed entries, so an empty cache does not mean that the LAN is back.
    const { sinceMs = this.#nowMs(), addresses = [] } =
      this.#unansweredByNetwork.get(network) ?? {};
    const asked = [...new Set([...addresses, ...cached.map(({ address }) => address)])];
    if (asked.length > 0)
      this.#unansweredByNetwork.set(network, {
        sinceMs,
        addresses: asked.slice(0, MAX_CANDIDATES),
      });
    return this.isSilent(network) ? asked : [];
  }
}
