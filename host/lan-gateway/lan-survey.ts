/**
 * Periodically probes (surveys) each LAN for which this host is a gateway, to detect other gateways
 * on the same LAN. Another gateway is on the same LAN if ARP resolves its advertised IP address to
 * its advertised MAC address.
 *
 * The survey also finds a few LAN machines that reply to pings. Other hosts ping these machines to
 * test the route end to end.
 */
import { cidrContains, type Ip, networkOf, parseCidr } from '../../core/ip.js';
import { formatPeerName } from '../../core/peer-name.js';
import type { LanProber } from '../linux/lan-prober.js';
import type { LinkState } from '../linux/link-state.js';
import type { Gateway } from './gateway-selector.js';
import { MAX_PROBE_TARGETS, MAX_SAME_LAN } from './route-record.js';

/**
 * The bounds of the interval between LAN probes. The interval doubles after each round, and is
 * reset to the minimum when the inputs, such as the list of other gateways, change.
 */
const MIN_INTERVAL_MS = 1000;
const MAX_INTERVAL_MS = 30_000;
/**
 * The number of consecutive failed ARP checks after which another gateway is no longer considered
 * to be on this LAN.
 */
const MAX_MISSES = 3;
/** Maximum number of LAN addresses to ping in one discovery round. */
const MAX_CANDIDATES = 8;

export interface LanSurveyInput {
  readonly network: string;
  /** The interface through which this host reaches the network. */
  readonly link: Pick<LinkState, 'name' | 'addresses'>;
  /** The other gateways that advertise a route to the same subnet. */
  readonly others: readonly Gateway[];
  /** The peer names of the gateways that were previously detected on this LAN. */
  readonly sameLan: readonly string[];
}

interface SurveyState {
  /** The inputs of the last LAN survey as JSON. A change triggers a new survey immediately. */
  readonly inputs: string;
  readonly intervalMs: number;
  readonly dueMs: number;
  readonly probeTargets: Ip[];
  /** The number of consecutive failed ARP checks for each gateway, keyed by peer name. */
  readonly misses: ReadonlyMap<string, number>;
}

export class LanSurvey {
  readonly #prober: LanProber;
  readonly #nowMs: () => number;
  readonly #states = new Map<string, SurveyState>();

  constructor(prober: LanProber, nowMs: () => number) {
    this.#prober = prober;
    this.#nowMs = nowMs;
  }

  probeTargets(network: string): Ip[] {
    return this.#states.get(network)?.probeTargets ?? [];
  }

  /**
   * Probes a LAN, and returns the peer names of the other gateways on it. Returns null without
   * probing if the next probe is not due yet.
   */
  async run({ network, link, others, sameLan }: LanSurveyInput): Promise<string[] | null> {
    const last = this.#states.get(network);
    const nics = others.flatMap(({ name, offer: { nic }, isAvailable }) =>
      isAvailable && nic !== null ? [{ name: formatPeerName(name), ...nic }] : [],
    );
    const isOnLink = (address: Ip): boolean =>
      link.addresses.some((cidr) => cidrContains(networkOf(cidr), address));
    const gatewayAddresses = nics.map(({ address }) => address).filter(isOnLink);
    const known = this.probeTargets(network);
    const isCandidate = (address: Ip): boolean =>
      cidrContains(parseCidr(network), address) && !gatewayAddresses.includes(address);
    const candidates = [...new Set([...known, ...this.#prober.neighbours(link.name).keys()])]
      .filter(isCandidate)
      .slice(0, MAX_CANDIDATES);
    const inputs = JSON.stringify([nics, known.length === 0 && candidates.length > 0]);
    const isUnchanged = last?.inputs === inputs;
    if (isUnchanged && this.#nowMs() < last.dueMs) return null;

    // Ping the other gateways to fill the kernel's ARP cache. This works even if they ignore pings.
    const replied = await this.#prober.ping([...candidates, ...gatewayAddresses]);
    const neighbours = this.#prober.neighbours(link.name);
    const misses = new Map(
      nics.map(({ name, address, mac }) => {
        return [name, neighbours.get(address) === mac ? 0 : (last?.misses.get(name) ?? 0) + 1];
      }),
    );
    const intervalMs = isUnchanged
      ? Math.min(2 * last.intervalMs, MAX_INTERVAL_MS)
      : MIN_INTERVAL_MS;
    const probeTargets = replied.filter(isCandidate).slice(0, MAX_PROBE_TARGETS);
    const dueMs = this.#nowMs() + intervalMs;
    this.#states.set(network, { inputs, intervalMs, dueMs, probeTargets, misses });
    // A gateway that is down is not probed. If it was on this LAN before, it stays in the list,
    // because hosts fail over only between gateways that are listed as sharing a LAN.
    const isOnLan = (name: string): boolean =>
      misses.get(name) === 0 || (sameLan.includes(name) && (misses.get(name) ?? 0) < MAX_MISSES);
    return others
      .map(({ name }) => formatPeerName(name))
      .filter(isOnLan)
      .slice(0, MAX_SAME_LAN);
  }
}
