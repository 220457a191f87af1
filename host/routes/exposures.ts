/**
 * Manages this host's overlay addresses (`weave expose`) and its nftables tables. The tables are
 * always replaced as a whole, which also repairs changes made by other programs. The methods are
 * not reentrant, so `HostNetwork` calls them through its queue.
 * Source: docs/reference/host-network.md 6, 7.
 */

import { NFT_TABLE } from '../../api/host-resources.js';
import { errorText, RequestError } from '../../core/errors.js';
import {
  cidrListIncludesAddress,
  cidrListIncludesCidr,
  formatUniqueSubnets,
  parseInterfaceCidr,
} from '../../core/host-cidr.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  isLinkLocal,
  parseCidr,
} from '../../core/ip.js';
import { IPV6_MIN_MTU } from '../../core/limits.js';
import { createWarning } from '../../core/problem.js';
import type { Bridge } from '../bridge/bridge.js';
import { buildNeighbourSysctls } from '../bridge/sysctls.js';
import type { ManagedNftTables, NftTableManager } from '../firewall/firewall-writer.js';
import { ThirdPartyFirewallManager } from '../firewall/foreign-chains.js';
import {
  type DnsRedirect,
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
  type RoutedLanSubnets,
  renderHostRuleset,
  usesConntrack,
} from '../firewall/host-ruleset.js';
import {
  type ExposedHostAddress,
  listContainerBridges,
  listLanBridges,
} from '../firewall/isolation-rules.js';
import { TransitFilter } from '../firewall/transit-filter.js';
import type { HostDeps } from '../linux/host-deps.js';
import { VXLAN_DEVICE_NAME } from '../linux/interface-names.js';
import type { LinkState } from '../linux/link-state.js';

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
   * workloads/addresses/host-address.ts.
   */
  readonly automatic: boolean;
  /** Whether the operator has opened the address's subnet to the underlay with `weave expose`. */
  readonly open: boolean;
}

/**
 * Persistent storage for the host's overlay addresses. The router keeps the bridge's addresses in
 * sync with the stored list.
 */
export interface ExposedAddressStore {
  /**
   * Returns the stored addresses, or null if this host has never been assigned an overlay address.
   */
  read(): readonly ExposedAddressRecord[] | null;
  /** Replaces the stored addresses. The caller flushes them to disk before it reports success. */
  write(exposures: readonly ExposedAddressRecord[]): void;
}

/**
 * A function that checks whether an address can be assigned to the bridge. It returns null if the
 * address can be assigned, or otherwise a message that explains the conflict.
 */
export type AddressConflictChecker = (cidr: Cidr) => string | null;

/**
 * The global unicast IPv6 range. Overlay addresses in this range are publicly routable, so their
 * traffic is not masqueraded.
 */
const GLOBAL_IPV6 = parseCidr('2000::/3');

export interface ExposedAddressManagerOptions {
  readonly bridge: string;
  /** The names of Docker's bridges (`--docker-bridge`). */
  readonly dockerBridges: readonly string[];
  readonly apiPorts: readonly number[];
  readonly meshPort: number;
  /** The port of the local DNS server, or null if DNS is disabled. */
  readonly dnsPort: number | null;
  readonly store: ExposedAddressStore;
  /** Whether network policies are enabled. */
  readonly expectNpc: boolean;
  readonly isKubernetesNode: boolean;
  /** Subnets within which data traffic is sent unencrypted (`--trusted-subnets`). */
  readonly trustedSubnets: readonly Cidr[];
}

export class ExposedAddressManager {
  readonly #options: ExposedAddressManagerOptions;
  readonly #bridge: Bridge;
  readonly #deps: HostDeps;
  /** This host's overlay addresses, keyed by CIDR. Holds at most MAX_EXPOSURES entries. */
  readonly #exposures = new Map<string, ExposedHostAddress & { readonly automatic: boolean }>();
  /**
   * The host's overlay addresses that could not be restored on the bridge because of a routing
   * conflict. Each value describes the conflict.
   */
  #withheld: ReadonlyMap<string, string> = new Map();
  /**
   * The host's nftables tables. The desired state is represented by the `nft` script that creates
   * the tables.
   */
  readonly #rules: ManagedNftTables<string>;
  #neighbours: readonly Ip[] = [];
  #lans = NO_ROUTED_LAN_SUBNETS;
  #nameServer: DnsRedirect | null = null;
  /**
   * The kernel's error message if it rejected the DNS redirect rules, otherwise null. The redirect
   * rules are omitted while this is set.
   */
  #dnsRedirectError: string | null = null;
  /**
   * The address ranges that are exempt from masquerading, or null if all traffic is masqueraded.
   */
  #keepSourcesTo: readonly string[] | null = null;
  readonly #foreign: ThirdPartyFirewallManager;
  readonly #transit: TransitFilter;
  /** The input from which the host's tables were last compiled. */
  #input: HostRulesetInput | null = null;

  constructor(
    options: ExposedAddressManagerOptions,
    bridge: Bridge,
    deps: HostDeps,
    filter: NftTableManager,
    onRepaired: () => void,
  ) {
    this.#options = options;
    this.#bridge = bridge;
    this.#deps = deps;
    this.#foreign = new ThirdPartyFirewallManager(options, deps);
    this.#transit = new TransitFilter(filter, deps.env);
    const compile = (): string => {
      this.#input = this.#inputFor(bridge.require().links);
      return renderHostRuleset(this.#input);
    };
    this.#rules = filter.keep({
      tables: [
        { family: 'ip', name: NFT_TABLE },
        { family: 'ip6', name: NFT_TABLE },
      ],
      gatherMs: 0,
      rules: {
        start: compile,
        compile,
        renderAll: (script) => script,
        renderChange: (before, after) => (before === after ? null : after),
        adapt: (error) => this.#disableDnsRedirect(error),
      },
      observer: {
        repaired: ({ sinceMs }) => {
          onRepaired();
          const text = 'nftables rules were modified by another program; restored them';
          deps.env.log.warn(text, { table: NFT_TABLE, sinceMs });
        },
      },
    });
    this.#rules.handleSynced();
  }

  list(): ExposedAddressRecord[] {
    return [...this.#exposures].map(([cidr, { masquerade, automatic, open }]) => ({
      cidr,
      masquerade,
      automatic,
      open,
    }));
  }

  /**
   * Loads the host's saved overlay addresses at startup. Addresses that were added by keepalived or
   * other programs are left alone. If no addresses have been saved yet, the bridge's current
   * addresses are saved.
   * @param isLegacyBridge Whether Weave Net 2 last used the bridge. If so, the bridge's current
   *   addresses replace the saved ones.
   */
  adopt(isLegacyBridge: boolean): void {
    const { log } = this.#deps.env;
    const { bridge } = this.#bridge.require();
    const stored = isLegacyBridge ? null : this.#options.store.read();
    // Weave Net 2 gives a Kubernetes node an address automatically. On other hosts, assume that the
    // operator ran `weave expose`, and may rely on routing through this host.
    const open = isLegacyBridge && !this.#options.isKubernetesNode;
    const found = this.#deps.ipv6Mapping
      .withoutDerived(bridge.addresses)
      .filter((cidr) => !isLinkLocal(cidr))
      .map((cidr) => ({ cidr: formatCidr(cidr), masquerade: true, automatic: false, open }));
    for (const { cidr, ...rest } of (stored ?? found).slice(0, MAX_EXPOSURES)) {
      this.#exposures.set(cidr, { cidr: parseCidr(cidr), ...rest });
      log.info('Re-exposing', {
        cidr,
        bridge: bridge.name,
        masquerade: rest.masquerade,
        open: rest.open,
      });
    }
    if (isLegacyBridge || (stored === null && found.length > 0))
      this.#options.store.write(this.list());
    const { ip, netns, ipv6Mapping } = this.#deps;
    const { stale } = ipv6Mapping.diff(
      bridge.addresses,
      this.list().map(({ cidr }) => parseCidr(cidr)),
    );
    ip.change(
      netns.host,
      stale.map((one) => ({ deleteAddress: one, dev: bridge.name })),
    );
  }

  /**
   * Puts the saved addresses on the bridge at startup. Call this only once the firewall rules are
   * in place, because the route of an address lets other machines into the overlay.
   */
  restoreAddresses(check: AddressConflictChecker): void {
    this.#restoreMissing(this.#bridge.require().bridge, check);
    this.#updateHealth();
  }

  /** Starts maintaining the host's nftables tables. Call this after `adopt`. */
  async installRules(): Promise<void> {
    this.#rules.start();
    await this.#applyRules();
  }

  async expose(text: string, options: Omit<ExposedAddressRecord, 'cidr'>): Promise<void> {
    const { netns } = this.#deps;
    const { log } = this.#deps.env;
    const cidr = parseInterfaceCidr(text);
    const key = formatCidr(cidr);
    const { bridge } = this.#bridge.require();
    const before = this.#exposures.get(key);
    if (before === undefined && this.#exposures.size >= MAX_EXPOSURES) {
      throw new RequestError(
        'too-many-addresses',
        `a host can have at most ${MAX_EXPOSURES} exposed addresses`,
      );
    }
    this.#exposures.set(key, { cidr, ...options });
    try {
      // The rules come first, because the address's route lets other machines into the overlay.
      await this.#applyRules();
      this.#add(bridge, this.#missing(bridge, cidr));
    } catch (error) {
      if (before === undefined) this.#exposures.delete(key);
      else this.#exposures.set(key, before);
      throw error;
    }
    this.#options.store.write(this.list());
    try {
      await netns.announce(netns.host, bridge.name);
    } catch (error) {
      log.warn("failed to send a gratuitous ARP for this host's overlay address", {
        address: key,
        error: errorText(error),
      });
    }
  }

  /** Removes an exposed address. This succeeds even if the address is not exposed. */
  async hide(text: string): Promise<void> {
    const { ip, netns, sysctl, ipv6Mapping } = this.#deps;
    const cidr = parseInterfaceCidr(text);
    const { bridge } = this.#bridge.require();
    const others = this.list().filter((one) => one.cidr !== formatCidr(cidr));
    const isShared = cidrListIncludesAddress(
      others.map((one) => parseCidr(one.cidr)),
      cidr,
    );
    const leaving = isShared ? [cidr] : ipv6Mapping.withDerived([cidr]);
    const present = bridge.addresses.filter((one) =>
      isIpv6(one.address)
        ? cidrListIncludesAddress(leaving, one)
        : cidrListIncludesCidr(leaving, one),
    );
    if (present.length > 0) {
      // Set promote_secondaries first, or the kernel would also delete the other addresses in the
      // subnet.
      sysctl.writeAll(netns.host, buildNeighbourSysctls(bridge.name));
      ip.change(
        netns.host,
        present.map((one) => ({ deleteAddress: one, dev: bridge.name })),
      );
    }
    this.#exposures.delete(formatCidr(cidr));
    this.#options.store.write(this.list());
    await this.#applyRules();
  }

  /**
   * Reconciles the host's firewall rules. Returns whether any rules in other programs' chains had
   * to be changed.
   */
  async repairRules(links: readonly LinkState[]): Promise<boolean> {
    await this.#rules.settle();
    await this.#applyTransitRules();
    this.#updateHealth();
    return this.#foreign.apply(this.#networks(), links, this.#lans);
  }

  /** Returns whether any exposed address is missing from the bridge. */
  isIncomplete(bridge: LinkState): boolean {
    return [...this.#exposures.values()].some(({ cidr }) => this.#missing(bridge, cidr).length > 0);
  }

  /**
   * Restores exposed addresses that another program removed from the bridge, and returns how many
   * were restored.
   */
  repairAddresses(bridge: LinkState, check: AddressConflictChecker): number {
    const restored = this.#restoreMissing(bridge, check);
    const text =
      'an overlay address of this host was removed from the bridge; restoring it (use "weave hide" to remove it)';
    for (const cidr of restored) this.#deps.env.log.warn(text, { cidr, bridge: bridge.name });
    return restored.length;
  }

  /**
   * Adds the host's overlay addresses that are missing from the bridge, unless `check` reports a
   * conflict. Returns the addresses that were added.
   */
  #restoreMissing(bridge: LinkState, check: AddressConflictChecker): string[] {
    const lost = [...this.#exposures].flatMap(([text, { cidr }]) => {
      const missing = this.#missing(bridge, cidr);
      return missing.length === 0 ? [] : [{ text, cidr, missing }];
    });
    const withheld = new Map<string, string>();
    for (const { text, cidr, missing } of lost) {
      const problem = check(cidr);
      if (problem === null) this.#add(bridge, missing);
      else withheld.set(text, problem);
    }
    this.#withheld = withheld;
    return lost.map(({ text }) => text).filter((text) => !withheld.has(text));
  }

  /**
   * Checks whether the bridge has the address `exposed` and the IPv6 address derived from it.
   * Returns whichever of the two are missing. IPv6 addresses are compared without their prefix
   * length, because Linux does not allow the same IPv6 address twice on an interface. They are
   * omitted if the bridge's MTU is too low for IPv6.
   */
  #missing({ addresses, mtu }: LinkState, exposed: Cidr): readonly Cidr[] {
    return this.#deps.ipv6Mapping
      .withDerived([exposed])
      .filter(({ address }) => mtu >= IPV6_MIN_MTU || !isIpv6(address))
      .filter(
        (cidr) =>
          !(isIpv6(cidr.address) ? cidrListIncludesAddress : cidrListIncludesCidr)(addresses, cidr),
      );
  }

  #add({ name }: LinkState, addresses: readonly Cidr[]): void {
    const { ip, netns, sysctl } = this.#deps;
    sysctl.writeAll(netns.host, buildNeighbourSysctls(name, addresses));
    ip.change(
      netns.host,
      addresses.map((cidr) => ({ addAddress: cidr, dev: name })),
    );
  }

  /**
   * Exempts traffic to local workloads from masquerading. Each range has the form
   * `a.b.c.d-e.f.g.h`.
   */
  async keepSourcesTo(ranges: readonly string[]): Promise<void> {
    if (this.#keepSourcesTo?.join() === ranges.join()) return;
    this.#keepSourcesTo = ranges;
    await this.#applyRules();
  }

  async setLans(lans: RoutedLanSubnets): Promise<void> {
    if (JSON.stringify(lans) === JSON.stringify(this.#lans)) return;
    this.#lans = lans;
    await this.#applyRules();
  }

  async setNameServer(server: DnsRedirect): Promise<void> {
    if (JSON.stringify(server) === JSON.stringify(this.#nameServer)) return;
    this.#nameServer = server;
    this.#foreign.dnsPort = server.port;
    this.#dnsRedirectError = null;
    await this.#applyRules();
  }

  /**
   * Sets the underlay addresses of the other hosts. The next `repairRules` call applies them to the
   * firewall.
   */
  setNeighbours(addresses: readonly Ip[]): void {
    this.#neighbours = [...new Set(addresses)].sort();
  }

  get neighbours(): readonly Ip[] {
    return this.#neighbours;
  }

  #updateHealth(): void {
    const { health } = this.#deps.env;
    const withheld = [...this.#withheld].map(([cidr, why]) =>
      createWarning(
        'exposure-withheld',
        `addresses/${cidr}`,
        `cannot restore an exposed address on this host: ${why}`,
      ),
    );
    health.set('exposed addresses', withheld);
    const names = createWarning(
      'dns-redirect-failed',
      'names',
      `workloads cannot resolve DNS names because the kernel rejected the rule that redirects port 53 (${this.#dnsRedirectError})`,
      'set dns-listen-address to an address with port 53',
    );
    health.set('DNS redirect', this.#dnsRedirectError === null ? null : names);
  }

  /** Clears the in-memory list of exposed addresses. */
  forget(): void {
    this.#exposures.clear();
  }

  async #applyRules(): Promise<void> {
    // Do nothing until `installRules` has been called. Until then, the rules of the previous router
    // process stay in place.
    if (!this.#rules.isRunning) return;
    await this.#rules.settle();
    const knewNat = this.#foreign.hasNat;
    await this.#foreign.apply(this.#networks(), this.#bridge.require().links, this.#lans);
    // The router's own rules depend on whether other programs use NAT. If that has just changed,
    // apply the router's rules again.
    if (this.#foreign.hasNat !== knewNat) await this.#rules.settle();
    await this.#applyTransitRules();
    this.#updateHealth();
  }

  /**
   * Handles the kernel's rejection of the nftables rules by removing the DNS redirect from them.
   * The redirect needs NAT, which some kernels lack. Returns true if the redirect was removed, in
   * which case the caller should retry.
   */
  #disableDnsRedirect(error: unknown): boolean {
    const hadRedirect = this.#hasDnsRedirect;
    this.#dnsRedirectError = hadRedirect ? errorText(error) : null;
    return hadRedirect;
  }

  async #applyTransitRules(): Promise<void> {
    if (this.#input === null) return;
    const { bridge, bridgeMac, exposures } = this.#input;
    // After `weave expose --without-masquerade`, external clients can connect to workloads on other
    // hosts. Only conntrack can recognise the replies.
    const { isWorkloadGateway = false } = this.#input;
    await this.#transit.apply({
      bridge,
      bridgeMac,
      hasIpv6: this.#deps.hasIpv6,
      overlay: exposures.map(({ cidr }) => cidr),
      lans: this.#lans,
      usesConntrack: isWorkloadGateway || usesConntrack(this.#input),
    });
  }

  #inputFor(links: readonly LinkState[]): HostRulesetInput {
    const { bridge, dockerBridges, apiPorts, meshPort, expectNpc } = this.#options;
    const { trustedSubnets, dnsPort } = this.#options;
    const hasKernelPort = links.some(({ name }) => name === VXLAN_DEVICE_NAME);
    const containerBridges = listContainerBridges(links, dockerBridges).filter(
      (name) => name !== bridge,
    );
    const others = links.filter(
      ({ name }) => name !== 'lo' && name !== bridge && !containerBridges.includes(name),
    );
    const lanBridges = listLanBridges(links, dockerBridges);
    return {
      bridge,
      apiPorts,
      meshPort,
      dnsPort,
      trustedSubnets,
      routerUid: process.geteuid?.() ?? 0,
      containerBridges,
      lanBridges,
      hasLocalBridge: others.some(
        ({ kind, index, addresses }) =>
          kind === 'bridge' && addresses.length > 0 && !lanBridges.includes(index),
      ),
      bridgeMac: links.find(({ name }) => name === bridge)?.mac ?? '',
      exposures: this.#withDerivedIpv6(),
      otherAddresses: links.flatMap(({ name, addresses }) => (name === bridge ? [] : addresses)),
      isWorkloadGateway: this.list().some(({ automatic }) => !automatic),
      lans: this.#lans,
      keepSourcesTo: this.#keepSourcesTo,
      hasPolicies: expectNpc,
      neighbours: this.#neighbours,
      hasIpv6: this.#deps.hasIpv6,
      nameServer: this.#hasDnsRedirect ? this.#nameServer : null,
      hasForeignNat: this.#foreign.hasNat,
      canUntrackVxlan: this.#foreign.isInputOpen && hasKernelPort,
      underlay: hasKernelPort ? this.#underlayAmong(others) : null,
    };
  }

  /**
   * Returns the underlay interface through which this host reaches its peers. Most hosts have only
   * one such interface.
   */
  #underlayAmong(links: readonly LinkState[]): LinkState | null {
    const { ip, netns } = this.#deps;
    const [neighbour] = this.#neighbours;
    const device = neighbour === undefined ? null : ip.egressDevice(netns.host, neighbour);
    // Peer addresses are unknown for the first 30 s after startup. Until then, use the first
    // interface that has an address.
    const isUnderlay = ({ name, addresses }: LinkState): boolean =>
      device === null ? addresses.length > 0 : name === device;
    return links.find(isUnderlay) ?? null;
  }

  /**
   * Returns the exposed addresses together with their derived IPv6 addresses. Global IPv6 addresses
   * are never masqueraded.
   */
  #withDerivedIpv6(): readonly ExposedHostAddress[] {
    const { ipv6Mapping } = this.#deps;
    return [...this.#exposures.values()].flatMap(({ cidr, masquerade, open }) =>
      ipv6Mapping.withDerived([cidr]).map((one) => {
        return {
          cidr: one,
          open,
          masquerade: masquerade && !cidrContains(GLOBAL_IPV6, one.address),
        };
      }),
    );
  }

  get #hasDnsRedirect(): boolean {
    return this.#dnsRedirectError === null && (this.#nameServer?.addresses ?? []).length > 0;
  }

  #networks(): string[] {
    return formatUniqueSubnets(this.#withDerivedIpv6().map(({ cidr }) => cidr));
  }
}
