/**
 * Periodically pings (surveys) each LAN for which this host is a gateway, to find a few machines
 * that reply. Other hosts ping these machines to test the route end to end.
 */

import type { LanProber } from '../../../host/linux/lan-prober.js';
import type { LinkState } from '../../../host/linux/link-state.js';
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
   * The machines last seen on each network's interface, and since when all of them have failed to
   * resolve, or Infinity if they have not.
   */
  readonly #machines = new Map<string, { silentSinceMs: number; addresses: Ip[] }>();

  constructor(prober: LanProber, nowMs: () => number) {
    this.#prober = prober;
    this.#nowMs = nowMs;
  }

  probeTargets(network: string): Ip[] {
    return this.#states.get(network)?.probeTargets ?? [];
  }

  /** Returns the machines that were last seen on the network's interface. */
  machines(network: string): readonly Ip[] {
    return this.#machines.get(network)?.addresses ?? [];
  }

  /** Returns whether this host asks for machines on the network's interface, and none answers. */
  isSilent(network: string): boolean {
    return this.#nowMs() - (this.#machines.get(network)?.silentSinceMs ?? Infinity) >= SILENCE_MS;
  }

  /** Discards the results for a network that this host no longer offers. */
  forget(network: string): void {
    this.#states.delete(network);
    this.#machines.delete(network);
  }

  /**
   * Probes a LAN, unless the next probe is not due yet.
   * @param link The interface through which this host reaches the network.
   * @param others The other gateways that advertise a route to the same subnet.
   * @param suggested Further machines to ping while another gateway is lost (see lan-monitor.ts).
   */
  async run(
    network: string,
    link: Pick<LinkState, 'name' | 'addresses'>,
    others: readonly { readonly offer: Pick<Gateway['offer'], 'nic'> }[],
    suggested: readonly Ip[] | null,
  ): Promise<void> {
    const last = this.#states.get(network);
    const gatewayAddresses = others.flatMap(({ offer }) => offer.nic?.address ?? []);
    const known = this.probeTargets(network);
    // Gateways are not pinged, so the ARP entry of one that has stopped answering stays resolved.
    const ignored = suggested === null ? [] : gatewayAddresses;
    const isInside = (address: Ip): boolean => cidrContains(parseCidr(network), address);
    // A ping to an off-link address goes elsewhere, so its entry would stay resolved forever.
    const cached = this.#prober
      .neighbours(link.name)
      .filter(({ address }) => !ignored.includes(address))
      .filter(({ address: ip }) => isInside(ip) || link.addresses.some((a) => cidrContains(a, ip)));
    const neighbours = this.#trackMachines(network, cached);
    const candidates = [...new Set([...known, ...(suggested ?? []), ...neighbours])].filter(
      (address) => isInside(address) && !gatewayAddresses.includes(address),
    );
    const outsiders = known.length === 0 ? neighbours.filter((address) => !isInside(address)) : [];
    const inputsKey = JSON.stringify([
      gatewayAddresses,
      suggested,
      known.length === 0 && candidates.length > 0,
    ]);
    const isUnchanged = last?.inputsKey === inputsKey;
    if (isUnchanged && this.#nowMs() < last.nextProbeAtMs) return;

    const answered = await this.#prober.ping(
      [...candidates, ...outsiders].slice(0, MAX_CANDIDATES),
    );
    const probeTargets = answered.filter(isInside).slice(0, MAX_PROBE_TARGETS);
    const intervalMs = nextBackoffMs(PROBE_BACKOFF, isUnchanged ? last.intervalMs : 0);
    const nextProbeAtMs = this.#nowMs() + intervalMs;
    this.#states.set(network, { inputsKey, intervalMs, nextProbeAtMs, probeTargets });
  }

  /**
   * Returns the neighbours to ping. They are remembered, because the kernel deletes entries at any
   * time, so an empty cache shows neither that the LAN works nor that it has failed.
   */
  #trackMachines(network: string, cached: ReturnType<LanProber['neighbours']>): Ip[] {
    const resolved = cached.flatMap(({ address, isResolved }) => (isResolved ? address : []));
    if (resolved.length > 0) {
      this.#machines.set(network, { silentSinceMs: Infinity, addresses: resolved });
      return resolved;
    }
    const { silentSinceMs = Infinity, addresses = [] } = this.#machines.get(network) ?? {};
    const asked = [...new Set([...addresses, ...cached.map(({ address }) => address)])];
    this.#machines.set(network, {
      silentSinceMs: Math.min(silentSinceMs, cached.length > 0 ? this.#nowMs() : Infinity),
      addresses: asked.slice(0, MAX_CANDIDATES),
    });
    return asked;
  }
}
