/**
 * Probes the LANs that this host offers, to find out which other gateways are on them
 * (lan-monitor.ts), which machines reply, and whether their return routes lead to this host.
 */

import { LAN_SENDERS_SET } from '../../../host/firewall/unmasqueraded-lan-rules.ts';
import type { LanProber } from '../../../host/linux/lan-prober.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import { NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import { announce, dependOn, derive } from '../../../lib/core/facts.ts';
import {
  anyCidrContains,
  cidrContains,
  type Ip,
  ipFromBytes,
  parseCidr,
} from '../../../lib/core/ip.ts';
import { Errno } from '../../../lib/sys/libc.ts';
import { hasErrno } from '../../../lib/sys/netlink/netlink.ts';
import type { GatewayContext } from '../context.ts';
import { type Gateway, MAX_PROBE_TARGETS, parseRoutedNetwork } from '../route-record.ts';
import { LanMonitor } from './lan-monitor.ts';
import { type LocalOffer, listLanDevices } from './offer-plan.ts';
import { isSameSite, type RouteDirectory } from './route-directory.ts';

/**
 * The bounds of the interval between LAN probes. The interval doubles after each round, and is
 * reset to the minimum when the inputs, such as the list of other gateways, change.
 */
const PROBE_BACKOFF = { firstMs: 1000, maxMs: 30_000 };
/** Maximum number of LAN addresses to ping in one discovery round. */
const MAX_CANDIDATES = 16;
/** How long every ARP request must go unanswered before the LAN counts as silent. */
export const SILENCE_MS = 8000;

export class OfferProber {
  /** This host's saved offers with the latest results. */
  readonly localOffers = derive(() => this.#listOffers());
  readonly #context: GatewayContext;
  readonly #directory: RouteDirectory;
  readonly #prober: LanProber;
  readonly #survey: LanSurvey;
  /** The ARP monitor of each offered network. */
  readonly #monitors = new Map<string, LanMonitor>();
  /** The networks whose traffic for the overlay last arrived at this gateway. */
  #returnPaths: readonly string[] = [];

  constructor(context: GatewayContext, directory: RouteDirectory, prober: LanProber) {
    this.#context = context;
    this.#directory = directory;
    this.#prober = prober;
    this.#survey = new LanSurvey(prober, () => context.env.clock.nowMs());
    const { env, store, hasWaitedForPeers } = context;
    const isNeeded = (): boolean => {
      dependOn(this);
      return hasWaitedForPeers() && store.state.routes.length + this.#monitors.size > 0;
    };
    const poll = () => this.poll().finally(() => announce(this));
    context.scope.add('LAN survey', env.scheduler.everyWhile(isNeeded, 1000, 'LAN survey', poll));
    context.scope.add('LAN monitors', () => {
      for (const monitor of this.#monitors.values()) monitor.close();
    });
  }

  #listOffers(): LocalOffer[] {
    const { store, localPeer } = this.#context;
    dependOn(this);
    return store.state.routes.map((saved) => {
      const { network } = saved;
      const monitor = this.#monitors.get(network);
      const { isCutOff = false, neighbours = [] } = monitor?.status ?? {};
      // The survey is slower, but also covers an interface that has no address in the LAN.
      const isSilent = monitor?.isSilent || this.#survey.isSilent(network);
      const probeTargets = this.#survey.probeTargets(network);
      const isReturnPath = this.#returnPaths.includes(network);
      return {
        offer: { ...saved, isCutOff, isSilent, isReturnPath, neighbours, probeTargets },
        isApproved: this.#directory.isApproved(network, localPeer),
        hasOtherGateway: this.#otherGateways(network).some(({ isAvailable }) => isAvailable),
      };
    });
  }

  /** Runs one round of probes, and saves the gateways found on each LAN. Call it every second. */
  async poll(): Promise<void> {
    const { store } = this.#context;
    this.#returnPaths = store.state.routes.flatMap(({ network, masquerade }) =>
      !masquerade && this.#isReturnPath(network) ? network : [],
    );
    for (const [network, monitor] of this.#monitors) {
      if (store.state.routes.some((offer) => offer.network === network)) continue;
      monitor.close();
      this.#monitors.delete(network);
      this.#survey.forget(network);
    }
    for (const offer of store.state.routes) {
      const { network } = offer;
      const link = this.#readLink(network);
      if (link === null) continue;
      const otherGateways = this.#otherGateways(network);
      const monitor = this.#monitors.getOrInsertComputed(
        network,
        () => new LanMonitor(this.#prober),
      );
      const probeTargets = this.#survey.probeTargets(network);
      const seen = this.#survey.machines(network);
      const sameLan = monitor.poll({
        link,
        otherGateways,
        seen,
        offer: { ...offer, probeTargets },
      });
      if (`${sameLan}` !== `${offer.sameLan}`) {
        const routes = store.state.routes.map((saved) =>
          saved.network === network ? { ...saved, sameLan } : saved,
        );
        store.update({ routes });
      }
      announce(this);
      await this.#survey.run(network, link, otherGateways, monitor.suggestedTargets);
    }
  }

  /**
   * Returns whether a LAN sends through this gateway rather than another one at its site. An idle
   * gateway keeps the role until another takes it, so that a pause in the traffic changes nothing.
   */
  #isReturnPath(network: string): boolean {
    const { localPeer, hostDeps } = this.#context;
    const own = this.#directory.gatewaysOf(network).find(({ name }) => name === localPeer);
    const others = this.#otherGateways(network).filter((other) => own && isSameSite(own, other));
    if (own?.isAvailable !== true || others.length === 0) return false;
    const isTaken = others.some(({ isAvailable, offer }) => isAvailable && offer.isReturnPath);
    if (own.offer.isReturnPath && !isTaken) return true;
    try {
      return hostDeps.nft
        .listElements(hostDeps.netns.host, NFT_TABLE, LAN_SENDERS_SET, 'inet')
        .some(({ key }) => cidrContains(parseRoutedNetwork(network), ipFromBytes(key)));
    } catch (error) {
      // The set exists only while this host is an approved gateway.
      if (hasErrno(error, Errno.ENOENT)) return false;
      throw error;
    }
  }

  #otherGateways(network: string): Gateway[] {
    const { localPeer } = this.#context;
    return this.#directory.gatewaysOf(network).filter(({ name }) => name !== localPeer);
  }

  /** Reads only the LAN's interface, because a host may have thousands of others. */
  #readLink(network: string): LinkState | null {
    const { ip, netns } = this.#context.hostDeps;
    const host = { bridge: this.#context.config.bridge, routes: ip.routes(netns.host) };
    const devices = listLanDevices(host, parseRoutedNetwork(network));
    return devices.map((name) => ip.link(netns.host, name)).find((link) => link?.carrier) ?? null;
  }
}

interface SurveyState {
  /** The inputs of the last LAN survey as JSON. A change triggers a new survey immediately. */
  readonly inputsKey: string;
  readonly intervalMs: number;
  readonly nextProbeAtMs: number;
  readonly probeTargets: Ip[];
}

/**
 * Periodically pings (surveys) each LAN for which this host is a gateway, to find a few machines
 * that reply. Other hosts ping these machines to test the route end to end.
 */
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
      .filter(({ address: ip }) => isInside(ip) || anyCidrContains(link.addresses, ip));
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
