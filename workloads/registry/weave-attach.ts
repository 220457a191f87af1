/**
 * `weave attach`: finds the network namespace that users mean by a target, and gives it the
 * interface `ethwe`. Source: docs/reference/host-network.md 4.
 */
import { RequestError } from '../../core/errors.js';
import { hasCidr, MULTICAST_NETWORK, parseHostCidr } from '../../core/host-cidr.js';
import { type Cidr, formatCidr, parseCidr } from '../../core/ip.js';
import type { HostModules, NetnsHandle } from '../../host/linux/host-modules.js';
import { WORKLOAD_INTERFACE, workloadPortName } from '../../host/linux/interface-names.js';
import type { Connector } from './connect.js';
import { identifyTarget, openTarget } from './workload-target.js';

/** A workload as the allocator needs it. */
export interface WorkloadIdentity {
  /** Identifies the holder of its addresses. */
  readonly ident: string;
  /** The host's end of its pair, which may not exist yet. */
  readonly portName: string;
  /** Present addresses of its interface, one for each of the allocator: see `Ipv6Twins.reduce`. */
  readonly addresses: readonly Cidr[];
  /** It has the interface without an address, since something interrupted an attach. */
  readonly isHalfAttached: boolean;
}

const MULTICAST_ROUTE = { destination: parseCidr(MULTICAST_NETWORK), gateway: null };

/** All methods throw `RequestError` for a target that is no workload. */
export class WeaveAttach {
  readonly #connector: Connector;
  readonly #deps: HostModules;

  constructor(connector: Connector, deps: HostModules) {
    this.#connector = connector;
    this.#deps = deps;
  }

  /** Changes nothing. */
  async identify(target: string): Promise<WorkloadIdentity> {
    const { netns, ident } = await identifyTarget(target, this.#deps);
    try {
      const found = this.#connector.find(netns, WORKLOAD_INTERFACE, '');
      const addresses = this.#deps.twins.reduce(found?.link.addresses ?? []);
      return {
        ident,
        addresses,
        portName: found?.port.name ?? workloadPortName(netns.inode),
        isHalfAttached: found !== null && addresses.length === 0,
      };
    } finally {
      netns.close();
    }
  }

  /**
   * Idempotent; on failure the workload is as it was before.
   * @param cidrs at least one. An IPv4 address brings its IPv6 twin.
   * @returns them as they are on the workload now: one that was there keeps its prefix.
   */
  async attach(
    target: string,
    cidrs: readonly string[],
    { multicastRoute }: { readonly multicastRoute: boolean },
  ): Promise<string[]> {
    const addresses = cidrs.map(parseHostCidr);
    if (addresses.length === 0) {
      throw new RequestError('address-missing', 'expected at least one address like 10.2.1.5/24');
    }
    return await this.#inside(target, async (netns) => {
      const { link, routedElsewhere } = await this.#connector.attach({
        netns,
        interfaceName: WORKLOAD_INTERFACE,
        alias: aliasOf(target),
        addresses: this.#deps.twins.complete(addresses),
        routes: multicastRoute ? [MULTICAST_ROUTE] : [],
        mac: null,
        mtu: null,
        pod: null,
        guardsMulticast: true,
        // Only pods call services that may lead back to themselves. Others would get their own
        // broadcasts back, by which a bridge inside learns that all its ports are out here.
        hairpin: false,
      });
      if (routedElsewhere.length > 0) {
        const text = 'workload already has a multicast route over another interface; keeping it';
        this.#deps.env.log.warn(text, { target });
      }
      const now = link.addresses;
      return addresses.map((cidr) => {
        return formatCidr(now.find(({ address }) => address === cidr.address) ?? cidr);
      });
    });
  }

  /**
   * @param cidrs with the exact prefix, and as `identify` gives them; an empty list means all.
   * @returns the addresses removed. The interface goes with the last one.
   * @throws {RequestError} `link-not-found`, `address-not-attached`: nothing was changed
   */
  async detach(target: string, cidrs: readonly string[]): Promise<string[]> {
    const wanted = cidrs.map(parseHostCidr);
    return await this.#inside(target, async (netns) => {
      const found = this.#connector.find(netns, WORKLOAD_INTERFACE, '');
      if (found === null) {
        const text = `Link not found: "${target}" has no interface "${WORKLOAD_INTERFACE}"`;
        throw new RequestError('link-not-found', text, 409);
      }
      const { twins } = this.#deps;
      const addresses = twins.reduce(found.link.addresses);
      const absent = wanted.find((cidr) => !hasCidr(addresses, cidr));
      if (absent !== undefined) {
        const text = `${formatCidr(absent)} is not attached to "${target}"`;
        throw new RequestError(
          'address-not-attached',
          `cannot assign requested address: ${text}`,
          409,
        );
      }
      const isMeant = (cidr: Cidr): boolean => wanted.length === 0 || hasCidr(wanted, cidr);
      const removed = addresses.filter(isMeant);
      await this.#connector.removeAddresses(netns, found, twins.complete(removed));
      return removed.map(formatCidr);
    });
  }

  async #inside<T>(target: string, work: (netns: NetnsHandle) => Promise<T>): Promise<T> {
    const netns = await openTarget(target, this.#deps);
    try {
      return await work(netns);
    } finally {
      netns.close();
    }
  }
}

/**
 * @returns the target as text of the port, for people, unless others could misread it. Ports
 *   without one count as made by Weave Net 2.
 */
const aliasOf = (target: string): string => (/^[\w.:@/+-]{1,200}$/.test(target) ? target : '');
