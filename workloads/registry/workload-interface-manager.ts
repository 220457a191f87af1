/**
 * Implements the network interface operations of `weave attach`: resolves a target to a network
 * namespace, and configures the `ethwe` interface in that namespace. Source:
 * docs/weave-net-2/host-network.md 4.
 */

import type { HostDeps, NetnsHandle } from '../../host/linux/host-deps.js';
import {
  deriveWorkloadVethName,
  WORKLOAD_INTERFACE_NAME,
} from '../../host/linux/interface-names.js';
import { cidrListIncludesCidr, parseInterfaceCidr } from '../../lib/core/cidr-validation.js';
import { RequestError } from '../../lib/core/errors.js';
import { type Cidr, formatCidr } from '../../lib/core/ip.js';
import { MULTICAST_ROUTE, type WorkloadConnector } from './workload-connector.js';
import { identifyTargetWorkload, openTargetNetns } from './workload-target.js';

/** The properties of a workload that address allocation needs. */
export interface WorkloadIdentity {
  /** The ID under which the workload's addresses are allocated. */
  readonly ident: string;
  /** The name of the host end of the workload's veth pair. The pair may not exist yet. */
  readonly portName: string;
  /**
   * The current addresses of the workload's interface. IPv6 addresses that were derived from one of
   * its IPv4 addresses are omitted.
   */
  readonly addresses: readonly Cidr[];
  /** Whether the interface exists without an address, because an attach was interrupted. */
  readonly isHalfAttached: boolean;
}

/**
 * Attaches and detaches workloads. Each workload is specified by a target: a network namespace, a
 * PID or a container. Every method throws `RequestError` if the target is not a workload.
 */
export class WorkloadInterfaceManager {
  readonly #connector: WorkloadConnector;
  readonly #deps: HostDeps;

  constructor(connector: WorkloadConnector, deps: HostDeps) {
    this.#connector = connector;
    this.#deps = deps;
  }

  /** Returns a target's identity and current addresses, without changing anything. */
  async identify(target: string): Promise<WorkloadIdentity> {
    const { netns, ident } = await identifyTargetWorkload(target, this.#deps);
    try {
      const found = this.#connector.find(netns, WORKLOAD_INTERFACE_NAME, '');
      const addresses = this.#deps.ipv6Mapping.withoutDerived(found?.link.addresses ?? []);
      return {
        ident,
        addresses,
        portName: found?.port.name ?? deriveWorkloadVethName(netns.inode),
        isHalfAttached: found !== null && addresses.length === 0,
      };
    } finally {
      netns.close();
    }
  }

  /**
   * Adds addresses to a workload, and creates its interface if necessary. The call is idempotent,
   * and its changes are rolled back if it fails.
   * @param cidrs The addresses to add, at least one. For each IPv4 address, the derived IPv6
   *   address is added too.
   * @returns The requested addresses. If the interface already had an address, it is returned with
   *   its existing prefix length.
   */
  async attach(
    target: string,
    cidrs: readonly string[],
    { multicastRoute }: { readonly multicastRoute: boolean },
  ): Promise<{ readonly cidrs: readonly string[]; readonly changed: boolean }> {
    const addresses = cidrs.map(parseInterfaceCidr);
    if (addresses.length === 0) {
      throw new RequestError('address-missing', 'expected at least one address like 10.2.1.5/24');
    }
    return await this.#withTargetNetns(target, async (netns) => {
      const { link, routedElsewhere, changed } = await this.#connector.attach({
        netns,
        interfaceName: WORKLOAD_INTERFACE_NAME,
        alias: aliasOf(target),
        addresses: this.#deps.ipv6Mapping.withDerived(addresses),
        routes: multicastRoute ? [MULTICAST_ROUTE] : [],
        mac: null,
        mtu: null,
        pod: null,
        guardsMulticast: true,
        // Only pods need hairpin mode, so that they can reach themselves through a Service. Other
        // workloads would receive their own broadcasts, and a bridge inside the workload would then
        // learn MAC addresses on the wrong port.
        hairpin: false,
      });
      if (routedElsewhere.length > 0) {
        const text = 'workload already has a multicast route over another interface; keeping it';
        this.#deps.env.log.warn(text, { target });
      }
      const now = link.addresses;
      const attached = addresses.map(
        (cidr) => now.find(({ address }) => address === cidr.address) ?? cidr,
      );
      return { cidrs: attached.map(formatCidr), changed };
    });
  }

  /**
   * Removes addresses from a workload, and returns them. The interface is deleted along with its
   * last address.
   * @param cidrs The addresses exactly as returned by `identify`. An empty list means all of them.
   * @throws {RequestError} `link-not-found` or `address-not-attached`, in which case nothing was
   *   changed.
   */
  async detach(target: string, cidrs: readonly string[]): Promise<string[]> {
    const wanted = cidrs.map(parseInterfaceCidr);
    return await this.#withTargetNetns(target, async (netns) => {
      const found = this.#connector.find(netns, WORKLOAD_INTERFACE_NAME, '');
      if (found === null) {
        const text = `Link not found: "${target}" has no interface "${WORKLOAD_INTERFACE_NAME}"`;
        throw new RequestError('link-not-found', text, 409);
      }
      const { ipv6Mapping } = this.#deps;
      const addresses = ipv6Mapping.withoutDerived(found.link.addresses);
      const absent = wanted.find((cidr) => !cidrListIncludesCidr(addresses, cidr));
      if (absent !== undefined) {
        throw new RequestError(
          'address-not-attached',
          `cannot assign requested address: ${formatCidr(absent)} is not attached to "${target}"`,
          409,
        );
      }
      const isSelected = (cidr: Cidr): boolean =>
        wanted.length === 0 || cidrListIncludesCidr(wanted, cidr);
      const removed = addresses.filter(isSelected);
      await this.#connector.removeAddresses(netns, found, ipv6Mapping.withDerived(removed));
      return removed.map(formatCidr);
    });
  }

  async #withTargetNetns<T>(target: string, work: (netns: NetnsHandle) => Promise<T>): Promise<T> {
    const netns = await openTargetNetns(target, this.#deps);
    try {
      return await work(netns);
    } finally {
      netns.close();
    }
  }
}

/**
 * Returns the interface alias to set on a workload's bridge port. The alias is the target itself,
 * or an empty string if the target is too long or contains unusual characters.
 */
const aliasOf = (target: string): string => (/^[\w.:@/+-]{1,200}$/.test(target) ? target : '');
