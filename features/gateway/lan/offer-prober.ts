/**
 * Probes the LANs that this host offers, to find out which other gateways are on them
 * (lan-monitor.ts), which machines reply (lan-survey.ts), and whether their return routes lead to
 * this host.
 */

import { LAN_SENDERS_SET } from '../../../host/firewall/unmasqueraded-lan-rules.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import type { LanProber } from '../../../host/linux/lan-prober.js';
import type { LinkState } from '../../../host/linux/link-state.js';
import { NFT_TABLE } from '../../../lib/api/host-resource-names.js';
import type { Env } from '../../../lib/core/env.js';
import { cidrContains, ipFromBytes } from '../../../lib/core/ip.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import { Errno } from '../../../lib/sys/libc.js';
import { hasErrno } from '../../../lib/sys/netlink/netlink.js';
import { type Gateway, isSameSite } from './gateway-selector.js';
import { listLanDevices } from './host-snapshot.js';
import { LanMonitor } from './lan-monitor.js';
import { LanSurvey } from './lan-survey.js';
import type { LocalOffer } from './offer-plan.js';
import { parseRoutedNetwork } from './parse-routed-network.js';
import type { RouteDirectory } from './route-directory.js';
import type { LanGatewayState } from './state.js';

export interface OfferProberDeps {
  readonly directory: RouteDirectory;
  readonly prober: LanProber;
  readonly hostDeps: Pick<HostDeps, 'ip' | 'netns' | 'nft'>;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Pick<Env, 'clock'>;
}

export class OfferProber {
  readonly #bridge: string;
  readonly #deps: OfferProberDeps;
  readonly #survey: LanSurvey;
  /** The ARP monitor of each offered network. */
  readonly #monitors = new Map<string, LanMonitor>();
  /** The networks whose traffic for the overlay last arrived at this gateway. */
  #returnPaths: readonly string[] = [];

  constructor(bridge: string, deps: OfferProberDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
    this.#survey = new LanSurvey(deps.prober, () => deps.env.clock.nowMs());
  }

  /** Returns this host's saved offers with the latest results. */
  localOffers(): LocalOffer[] {
    const { store, directory } = this.#deps;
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
        isApproved: directory.isApproved(network, directory.self),
        hasOtherGateway: this.#otherGateways(network).some(({ isAvailable }) => isAvailable),
      };
    });
  }

  /** Runs one round of probes, and saves the gateways found on each LAN. Call it every second. */
  async poll(): Promise<void> {
    const { store, prober } = this.#deps;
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
      const monitor = this.#monitors.get(network) ?? new LanMonitor(prober);
      this.#monitors.set(network, monitor);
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
      await this.#survey.run(network, link, otherGateways, monitor.suggestedTargets);
    }
  }

  close(): void {
    for (const monitor of this.#monitors.values()) monitor.close();
  }

  /**
   * Returns whether a LAN sends through this gateway rather than another one at its site. An idle
   * gateway keeps the role until another takes it, so that a pause in the traffic changes nothing.
   */
  #isReturnPath(network: string): boolean {
    const { directory, hostDeps } = this.#deps;
    const own = directory.gatewaysOf(network).find(({ name }) => name === directory.self);
    const others = this.#otherGateways(network).filter((other) => own && isSameSite(own, other));
    if (own?.isAvailable !== true || others.length === 0) return false;
    const isTaken = others.some(({ isAvailable, offer }) => isAvailable && offer.isReturnPath);
    if (own.offer.isReturnPath && !isTaken) return true;
    try {
      return hostDeps.nft
        .listElements(hostDeps.netns.host, NFT_TABLE, LAN_SENDERS_SET, 'ip')
        .some(({ key }) => cidrContains(parseRoutedNetwork(network), ipFromBytes(key)));
    } catch (error) {
      // The set exists only while this host is an approved gateway.
      if (hasErrno(error, Errno.ENOENT)) return false;
      throw error;
    }
  }

  #otherGateways(network: string): Gateway[] {
    const { directory } = this.#deps;
    return directory.gatewaysOf(network).filter(({ name }) => name !== directory.self);
  }

  /** Reads only the LAN's interface, because a host may have thousands of others. */
  #readLink(network: string): LinkState | null {
    const { ip, netns } = this.#deps.hostDeps;
    const host = { bridge: this.#bridge, routes: ip.routes(netns.host) };
    const devices = listLanDevices(host, parseRoutedNetwork(network));
    return devices.map((name) => ip.link(netns.host, name)).find((link) => link?.carrier) ?? null;
  }
}
