/**
 * Manages this host's overlay addresses (`weave expose`), on the bridge and on disk. The methods
 * are not reentrant, so `HostNetwork` calls them through its queue. The caller flushes the stored
 * addresses to disk before it reports success.
 * Source: spec/weave-net-2/host-network.md 6, 7.
 */

import { isDeepStrictEqual } from 'node:util';
import {
  cidrListIncludesAddress,
  cidrListIncludesCidr,
  parseInterfaceCidr,
} from '../../lib/core/cidr-validation.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { createFactMap, OwnedFact } from '../../lib/core/facts.ts';
import { type Cidr, formatCidr, isIpv6, isLinkLocal, parseCidr } from '../../lib/core/ip.ts';
import { IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import { sh } from '../../lib/core/shell.ts';
import type { Bridge } from '../bridge/bridge.ts';
import { buildNeighbourSysctls } from '../bridge/sysctls.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import type { LinkState } from '../linux/link-state.ts';
import { OVERLAY_SHADOWED } from '../problems.ts';

/**
 * Maximum number of overlay addresses that the host may have. Each address adds firewall rules to
 * the forwarding path.
 */
const MAX_EXPOSURES = 256;

/** A host overlay address (`weave expose`), as stored on disk. */
export interface ExposedAddressRecord {
  /**
   * The address in CIDR notation. For an IPv4 address, the derived IPv6 address is also assigned
   * but is not stored.
   */
  readonly cidr: string;
  readonly masquerade: boolean;
  /**
   * Whether the address was assigned automatically, not by the user. See
   * workloads/host-address-assigner.ts.
   */
  readonly automatic: boolean;
  /** Whether the operator has opened the address's subnet to the underlay with `weave expose`. */
  readonly open: boolean;
}

/**
 * A function that checks whether an address can be assigned to the bridge. It returns null if the
 * address can be assigned, or otherwise a message that explains the conflict.
 */
export type AddressConflictChecker = (cidr: Cidr) => string | null;

export class ExposedAddressManager {
  readonly #bridge: Bridge;
  readonly #context: HostNetworkContext;
  readonly #createCheck: () => AddressConflictChecker;
  /** This host's overlay addresses, keyed by CIDR. Holds at most MAX_EXPOSURES entries. */
  readonly #exposures = createFactMap<
    string,
    Omit<ExposedAddressRecord, 'cidr'> & { readonly cidr: Cidr }
  >();
  /**
   * The host's overlay addresses that could not be restored on the bridge because of a routing
   * conflict. Each value describes the conflict.
   */
  #withheldReasons: ReadonlyMap<string, string> = new Map();
  /** A new address that waits for its firewall rules, and may yet fail to reach the bridge. */
  readonly #pendingCidr = new OwnedFact<string | null>(null);

  /** @param createCheck Called only if an address is missing, as it lists the host's routes. */
  constructor(
    context: HostNetworkContext,
    bridge: Bridge,
    createCheck: () => AddressConflictChecker,
  ) {
    this.#createCheck = createCheck;
    this.#bridge = bridge;
    this.#context = context;
    context.env.health.watch(() =>
      [...this.#withheldReasons]
        .filter(([cidr]) => this.#exposures.has(cidr))
        .map(([cidr, why]) =>
          OVERLAY_SHADOWED.create(
            `addresses/${cidr}`,
            `cannot restore an exposed address on this host: ${why}`,
            sh`if the address is no longer needed, run 'weave hide ${cidr}'`,
          ),
        ),
    );
  }

  list(): ExposedAddressRecord[] {
    return [...this.#exposures].map(([cidr, exposure]) => ({ ...exposure, cidr }));
  }

  listAssigned(): ExposedAddressRecord[] {
    return this.list().filter(({ cidr }) => cidr !== this.#pendingCidr.value);
  }

  cidrs(): Cidr[] {
    return [...this.#exposures.values()].map(({ cidr }) => cidr);
  }

  /**
   * Loads the host's saved overlay addresses at startup. Addresses that were added by keepalived or
   * other programs are left alone. If no addresses have been saved yet, the bridge's current
   * addresses are saved.
   * @param isLegacyBridge Whether Weave Net 2 last used the bridge. If so, the bridge's current
   *   addresses replace the saved ones.
   */
  adopt(isLegacyBridge: boolean): void {
    const { config, store, ipv6Mapping, env } = this.#context;
    const { bridge } = this.#bridge.requireLink();
    const stored = isLegacyBridge ? null : store.state.exposures;
    // Weave Net 2 gives a Kubernetes node an address automatically. On other hosts, assume that the
    // operator ran `weave expose`, and may rely on routing through this host.
    const open = isLegacyBridge && config.kubernetes === null;
    const found = ipv6Mapping
      .withoutDerived(bridge.addresses)
      .filter((cidr) => !isLinkLocal(cidr))
      .map((cidr) => ({ cidr: formatCidr(cidr), masquerade: true, automatic: false, open }));
    for (const { cidr, ...rest } of (stored ?? found).slice(0, MAX_EXPOSURES)) {
      this.#exposures.set(cidr, { cidr: parseCidr(cidr), ...rest });
      env.log.info('Re-exposing', {
        cidr,
        bridge: bridge.name,
        masquerade: rest.masquerade,
        open: rest.open,
      });
    }
    if (isLegacyBridge || (stored === null && found.length > 0))
      store.update({ exposures: this.list() });
    const { stale } = ipv6Mapping.diffDerived(bridge.addresses, this.cidrs());
    this.#delete(bridge, stale);
  }

  /**
   * Puts the saved addresses on the bridge at startup. Call this only once the firewall rules are
   * in place, because the route of an address lets other machines into the overlay.
   */
  restoreAddresses(): void {
    this.#restoreMissing(this.#bridge.requireLink().bridge);
  }

  /**
   * Adds an address to the bridge, or updates its options. Returns whether either was necessary.
   * @param applyFirewall Called once `list` includes the address, and before the bridge has it.
   */
  async expose(
    text: string,
    options: Omit<ExposedAddressRecord, 'cidr'>,
    applyFirewall: () => Promise<void>,
  ): Promise<boolean> {
    const { netns, store, env } = this.#context;
    const cidr = parseInterfaceCidr(text);
    const key = formatCidr(cidr);
    const { bridge } = this.#bridge.requireLink();
    const before = this.#exposures.get(key);
    if (before === undefined && this.#exposures.size >= MAX_EXPOSURES) {
      throw new RequestError(
        'too-many-addresses',
        `a host can have at most ${MAX_EXPOSURES} exposed addresses`,
      );
    }
    const missing = this.#missingAddresses(bridge, cidr);
    const changed = missing.length > 0 || !isDeepStrictEqual(before, { cidr, ...options });
    this.#exposures.set(key, { cidr, ...options });
    if (before === undefined) this.#pendingCidr.value = key;
    try {
      // The rules come first, because the address's route lets other machines into the overlay.
      await applyFirewall();
      this.#addAllOrNone(bridge, missing);
    } catch (error) {
      if (before === undefined) this.#exposures.delete(key);
      else this.#exposures.set(key, before);
      throw error;
    } finally {
      this.#pendingCidr.value = null;
    }
    store.update({ exposures: this.list() });
    try {
      await netns.announceAddresses(netns.host, bridge.name);
    } catch (error) {
      env.log.warn("failed to send a gratuitous ARP for this host's overlay address", {
        address: key,
        error: errorText(error),
      });
    }
    return changed;
  }

  /** Removes an exposed address. Returns false if it was neither exposed nor on the bridge. */
  hide(text: string): boolean {
    const { netns, sysctl, ipv6Mapping, store } = this.#context;
    const cidr = parseInterfaceCidr(text);
    const { bridge } = this.#bridge.requireLink();
    const others = this.cidrs().filter((other) => formatCidr(other) !== formatCidr(cidr));
    const isShared = cidrListIncludesAddress(others, cidr);
    const leaving = isShared ? [cidr] : ipv6Mapping.withDerived([cidr]);
    const present = bridge.addresses.filter((assigned) =>
      isIpv6(assigned.address)
        ? cidrListIncludesAddress(leaving, assigned)
        : cidrListIncludesCidr(leaving, assigned),
    );
    if (present.length > 0) {
      // Set promote_secondaries first, or the kernel would also delete the other addresses in the
      // subnet.
      sysctl.writeAll(netns.host, buildNeighbourSysctls(bridge.name));
      this.#delete(bridge, present);
    }
    const wasExposed = this.#exposures.delete(formatCidr(cidr));
    store.update({ exposures: this.list() });
    return wasExposed || present.length > 0;
  }

  /**
   * Restores exposed addresses that another program removed from the bridge, and returns how many
   * were restored.
   */
  repairAddresses(bridge: LinkState): number {
    const restored = this.#restoreMissing(bridge);
    const text =
      'an overlay address of this host was removed from the bridge; restoring it (use "weave hide" to remove it)';
    for (const cidr of restored) this.#context.env.log.warn(text, { cidr, bridge: bridge.name });
    return restored.length;
  }

  /**
   * Adds the host's overlay addresses that are missing from the bridge, unless they conflict with
   * a route. Returns the addresses that were added.
   */
  #restoreMissing(bridge: LinkState): string[] {
    const restored: string[] = [];
    const withheld = new Map<string, string>();
    let check: AddressConflictChecker | undefined;
    for (const [text, { cidr }] of this.#exposures) {
      const missing = this.#missingAddresses(bridge, cidr);
      if (missing.length === 0) continue;
      check ??= this.#createCheck();
      const problem = check(cidr);
      if (problem === null) {
        this.#add(bridge, missing);
        restored.push(text);
      } else withheld.set(text, problem);
    }
    this.#withheldReasons = withheld;
    return restored;
  }

  /**
   * Checks whether the bridge has the address `exposed` and the IPv6 address derived from it.
   * Returns whichever of the two are missing. IPv6 addresses are compared without their prefix
   * length, because Linux does not allow the same IPv6 address twice on an interface. They are
   * omitted if the bridge's MTU is too low for IPv6.
   */
  #missingAddresses({ addresses, mtu }: LinkState, exposed: Cidr): readonly Cidr[] {
    return this.#context.ipv6Mapping
      .withDerived([exposed])
      .filter(({ address }) => mtu >= IPV6_MIN_MTU || !isIpv6(address))
      .filter(
        (cidr) =>
          !(isIpv6(cidr.address) ? cidrListIncludesAddress : cidrListIncludesCidr)(addresses, cidr),
      );
  }

  #add({ name }: LinkState, addresses: readonly Cidr[]): void {
    const { ip, netns, sysctl } = this.#context;
    sysctl.writeAll(netns.host, buildNeighbourSysctls(name, addresses));
    ip.change(
      netns.host,
      addresses.map((cidr) => ({ addAddress: cidr, dev: name })),
    );
  }

  #delete({ name }: LinkState, addresses: readonly Cidr[]): void {
    const { ip, netns } = this.#context;
    ip.change(
      netns.host,
      addresses.map((cidr) => ({ deleteAddress: cidr, dev: name })),
    );
  }

  #addAllOrNone(bridge: LinkState, addresses: readonly Cidr[]): void {
    const { ip, netns } = this.#context;
    try {
      this.#add(bridge, addresses);
    } catch (error) {
      const present = ip.link(netns.host, bridge.name)?.addresses ?? [];
      const added = addresses.filter((cidr) => cidrListIncludesCidr(present, cidr));
      this.#delete(bridge, added);
      throw error;
    }
  }

  /** Clears the in-memory list of exposed addresses. */
  forget(): void {
    this.#exposures.clear();
  }
}
