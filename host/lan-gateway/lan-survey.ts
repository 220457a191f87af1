/**
 * Examines the LANs that this host offers. Another gateway is on the same LAN if ARP resolves its
 * advertised LAN address to its advertised MAC address. The survey also finds a few machines that
 * reply to pings, so that other hosts can probe the whole route.
 */
import { cidrContains, type Ip, networkOf, parseCidr } from '../../core/ip.js';
import { formatPeerName } from '../../core/peer-name.js';
import type { LanProber } from '../linux/lan-prober.js';
import type { LinkState } from '../linux/link-state.js';
import type { Gateway } from './gateway-selector.js';
import { MAX_PROBE_TARGETS, MAX_SAME_LAN } from './route-record.js';

/** After a change, the interval between surveys starts at the minimum and then doubles. */
const MIN_INTERVAL_MS = 1000;
const MAX_INTERVAL_MS = 30_000;
/** The number of consecutive surveys that must miss a gateway before it counts as moved. */
const MAX_MISSES = 3;
/** Maximum number of neighbours that one survey pings in search of probe targets. */
const MAX_CANDIDATES = 8;

export interface LanSurveyInput {
  readonly network: string;
  /** The interface through which this host reaches the network. */
  readonly link: Pick<LinkState, 'name' | 'addresses'>;
  /** The other gateways that offer the network. */
  readonly others: readonly Gateway[];
  /** The peer names of the gateways that earlier surveys found on this LAN. */
  readonly sameLan: readonly string[];
}

interface SurveyState {
  /** A fingerprint of the inputs of the last survey. */
  readonly inputs: string;
  readonly intervalMs: number;
  readonly dueMs: number;
  readonly probeTargets: Ip[];
  /** The number of consecutive surveys that missed each gateway, keyed by peer name. */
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

  /** Surveys a LAN, and returns the gateways that are on it. Returns null if no survey is due. */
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

    // A ping makes the kernel resolve the address, even if the other gateway does not reply to it.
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
    // An unavailable gateway keeps its earlier result, because failover depends on it.
    const isOnLan = (name: string): boolean =>
      misses.get(name) === 0 || (sameLan.includes(name) && (misses.get(name) ?? 0) < MAX_MISSES);
    return others
      .map(({ name }) => formatPeerName(name))
      .filter(isOnLan)
      .slice(0, MAX_SAME_LAN);
  }
}
