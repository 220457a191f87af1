/**
 * Addresses of this host on the overlay, and the host's packet-filter table. The table is always
 * replaced as a whole, so damage by other software is repaired by applying it again. HostNetwork's
 * queue calls the methods one at a time.
 * Source: docs/reference/host-network.md 6, 7.
 */

import { NFT_TABLE } from '../../api/host-resources.js';
import { errorText, RequestError } from '../../core/errors.js';
import { hasAddress, hasCidr, networkTexts, parseHostCidr } from '../../core/host-cidr.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  isLinkLocal,
  parseCidr,
} from '../../core/ip.js';
import type { Bridge } from '../bridge/bridge.js';
import { neighbourSettings } from '../bridge/sysctls.js';
import type { FilterWriter, KeptRules } from '../firewall/filter-writer.js';
import { askersAmong } from '../firewall/foreign-chain-scripts.js';
import { ForeignChains } from '../firewall/foreign-chains.js';
import {
  type Exposure,
  hostRuleset,
  type Lans,
  type NameServerPlace,
  NO_LANS,
} from '../firewall/host-ruleset.js';
import type { HostModules } from '../linux/host-modules.js';
import { KERNEL_PORT_NAME } from '../linux/interface-names.js';
import type { LinkState } from '../linux/link-state.js';

/** Every forwarded packet passes the rules of all exposures. */
const MAX_EXPOSURES = 256;

/** An exposed address as it is stored. */
export interface ExposureRecord {
  /** An IPv4 address brings its IPv6 twin. */
  readonly cidr: string;
  readonly masquerade: boolean;
  /** Nobody has asked for it, and no workload depends on it: see addresses/host-address.ts. */
  readonly automatic: boolean;
}

/** What this host has on the overlay, also after a reboot. The kernel is made to follow it. */
export interface ExposureStore {
  /** @returns null if nothing was decided for this host yet. */
  read(): readonly ExposureRecord[] | null;
  /** Written to disk by the time that the caller reports success. */
  write(exposures: readonly ExposureRecord[]): void;
}

/** @returns why the host must not have the address now; null: it may. */
export type AddressCheck = (cidr: Cidr) => string | null;

/** Others know where they lead. */
const GLOBAL_IPV6 = parseCidr('2000::/3');

export interface ExposureOptions {
  readonly bridge: string;
  /** `--docker-bridge` */
  readonly dockerBridges: readonly string[];
  readonly apiPorts: readonly number[];
  readonly meshPort: number;
  /** Where the name service listens on this host; null: it is off. */
  readonly dnsPort: number | null;
  readonly store: ExposureStore;
  /** Network policies are enforced, or will be. */
  readonly expectNpc: boolean;
  /** See `HostRulesetInput`. */
  readonly trustedSubnets: readonly Cidr[];
}

export class Exposures {
  readonly #options: ExposureOptions;
  readonly #bridge: Bridge;
  readonly #deps: HostModules;
  /** By CIDR text. BOUNDED by MAX_EXPOSURES. */
  readonly #exposures = new Map<string, Exposure & { readonly automatic: boolean }>();
  /** Exposed addresses that the host can't have now, with the reason. BOUNDED likewise. */
  #withheld: ReadonlyMap<string, string> = new Map();
  /** The table of the host, as the script that makes it. */
  readonly #rules: KeptRules<string>;
  #neighbours: readonly Ip[] = [];
  #lans = NO_LANS;
  #nameServer: NameServerPlace | null = null;
  /** Why the kernel refuses the rules for `#nameServer`, which are left out then; null: it doesn't. */
  #nameServerFault: string | null = null;
  /** null: the option is off. */
  #keepSourcesTo: readonly string[] | null = null;
  readonly #foreign: ForeignChains;

  constructor(
    options: ExposureOptions,
    bridge: Bridge,
    deps: HostModules,
    filter: FilterWriter,
    onRepaired: () => void,
  ) {
    this.#options = options;
    this.#bridge = bridge;
    this.#deps = deps;
    this.#foreign = new ForeignChains(options, deps);
    const compile = (): string => this.#scriptFor(bridge.require().links);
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
        adapt: (error) => this.#goWithoutNames(error),
      },
      observer: {
        repaired: ({ sinceMs }) => {
          onRepaired();
          const text = 'packet-filter rules were changed by other software; applied them again';
          deps.env.log.warn(text, { table: NFT_TABLE, sinceMs });
        },
      },
    });
    this.#rules.handleSynced();
  }

  list(): ExposureRecord[] {
    return [...this.#exposures].map(([cidr, { masquerade, automatic }]) => ({
      cidr,
      masquerade,
      automatic,
    }));
  }

  /**
   * Gives the bridge the addresses that this host had. Others on it are for whoever set them, as
   * keepalived does, unless this is the first start beside them.
   * @param isOriginal Weave Net 2 had the bridge last, and has perhaps exposed others.
   */
  adopt(isOriginal: boolean, check: AddressCheck): void {
    const { log } = this.#deps.env;
    const { bridge } = this.#bridge.require();
    const stored = isOriginal ? null : this.#options.store.read();
    const found = this.#deps.twins
      .reduce(bridge.addresses)
      .filter((cidr) => !isLinkLocal(cidr))
      .map((cidr) => ({ cidr: formatCidr(cidr), masquerade: true, automatic: false }));
    for (const { cidr, ...rest } of (stored ?? found).slice(0, MAX_EXPOSURES)) {
      this.#exposures.set(cidr, { cidr: parseCidr(cidr), ...rest });
      log.info('Re-exposing', { cidr, bridge: bridge.name, masquerade: rest.masquerade });
    }
    if (isOriginal || (stored === null && found.length > 0)) this.#options.store.write(this.list());
    const { ip, netns, twins } = this.#deps;
    const { stale } = twins.review(
      bridge.addresses,
      this.list().map(({ cidr }) => parseCidr(cidr)),
    );
    ip.change(
      netns.host,
      stale.map((one) => ({ deleteAddress: one, dev: bridge.name })),
    );
    this.#place(bridge, check);
  }

  /** After `adopt`. */
  async layRules(): Promise<void> {
    this.#rules.start();
    await this.#applyRules();
  }

  async expose(text: string, options: Omit<ExposureRecord, 'cidr'>): Promise<void> {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const cidr = parseHostCidr(text);
    const key = formatCidr(cidr);
    const { bridge } = this.#bridge.require();
    const before = this.#exposures.get(key);
    if (before === undefined && this.#exposures.size >= MAX_EXPOSURES) {
      throw new RequestError('too-many-addresses', `at most ${MAX_EXPOSURES} exposed addresses`);
    }
    const added = this.#missing(bridge, cidr);
    this.#add(bridge, added);
    this.#exposures.set(key, { cidr, ...options });
    try {
      await this.#applyRules();
    } catch (error) {
      if (before === undefined) this.#exposures.delete(key);
      else this.#exposures.set(key, before);
      ip.change(
        netns.host,
        added.map((one) => ({ deleteAddress: one, dev: bridge.name })),
      );
      throw error;
    }
    this.#options.store.write(this.list());
    try {
      await netns.announce(netns.host, bridge.name);
    } catch (error) {
      log.warn('exposed address could not be announced', { address: key, error: errorText(error) });
    }
  }

  /** Succeeds also if the address is not exposed. */
  async hide(text: string): Promise<void> {
    const { ip, netns, sysctl, twins } = this.#deps;
    const cidr = parseHostCidr(text);
    const { bridge } = this.#bridge.require();
    const others = this.list().filter((one) => one.cidr !== formatCidr(cidr));
    const isShared = hasAddress(
      others.map((one) => parseCidr(one.cidr)),
      cidr,
    );
    const leaving = isShared ? [cidr] : twins.complete([cidr]);
    const present = bridge.addresses.filter((one) =>
      isIpv6(one.address) ? hasAddress(leaving, one) : hasCidr(leaving, one),
    );
    if (present.length > 0) {
      // Sets promote_secondaries, without which the kernel also removes other addresses of the
      // network.
      sysctl.writeAll(netns.host, neighbourSettings(bridge.name));
      ip.change(
        netns.host,
        present.map((one) => ({ deleteAddress: one, dev: bridge.name })),
      );
    }
    this.#exposures.delete(formatCidr(cidr));
    this.#options.store.write(this.list());
    await this.#applyRules();
  }

  /** @returns whether rules of ours were missing in chains of other programs. */
  async repairRules(links: readonly LinkState[]): Promise<boolean> {
    await this.#rules.settle();
    this.#complain();
    return this.#foreign.apply(this.#networks(), links);
  }

  /** Whether the bridge lacks an exposed address. */
  isIncomplete(bridge: LinkState): boolean {
    return [...this.#exposures.values()].some(({ cidr }) => this.#missing(bridge, cidr).length > 0);
  }

  /** Restores exposed addresses that other software removed from the bridge. @returns how many. */
  repairAddresses(bridge: LinkState, check: AddressCheck): number {
    const placed = this.#place(bridge, check);
    const text =
      'exposed address was removed from the bridge; adding it again (to remove it, use weave hide)';
    for (const cidr of placed) this.#deps.env.log.warn(text, { cidr, bridge: bridge.name });
    return placed.length;
  }

  /** @returns the addresses that were missing on the bridge. */
  #place(bridge: LinkState, check: AddressCheck): string[] {
    const lost = [...this.#exposures].flatMap(([text, { cidr }]) => {
      const missing = this.#missing(bridge, cidr);
      return missing.length === 0 ? [] : [{ text, cidr, missing }];
    });
    const withheld = new Map<string, string>();
    for (const { text, cidr, missing } of lost) {
      const fault = check(cidr);
      if (fault === null) this.#add(bridge, missing);
      else withheld.set(text, fault);
    }
    this.#withheld = withheld;
    return lost.map(({ text }) => text).filter((text) => !withheld.has(text));
  }

  /**
   * @returns what the bridge lacks of an exposed address. Linux takes an IPv6 address only once,
   *   whatever its prefix.
   */
  #missing({ addresses }: LinkState, exposed: Cidr): readonly Cidr[] {
    return this.#deps.twins
      .complete([exposed])
      .filter((cidr) => !(isIpv6(cidr.address) ? hasAddress : hasCidr)(addresses, cidr));
  }

  #add({ name }: LinkState, addresses: readonly Cidr[]): void {
    const { ip, netns, sysctl } = this.#deps;
    sysctl.writeAll(netns.host, neighbourSettings(name, addresses));
    ip.change(
      netns.host,
      addresses.map((cidr) => ({ addAddress: cidr, dev: name })),
    );
  }

  /** @param ranges `a.b.c.d-e.f.g.h`, of workloads on this host. */
  async keepSourcesTo(ranges: readonly string[]): Promise<void> {
    if (this.#keepSourcesTo?.join() === ranges.join()) return;
    this.#keepSourcesTo = ranges;
    await this.#applyRules();
  }

  async setLans(lans: Lans): Promise<void> {
    if (JSON.stringify(lans) === JSON.stringify(this.#lans)) return;
    this.#lans = lans;
    await this.#applyRules();
  }

  async setNameServer(server: NameServerPlace): Promise<void> {
    if (JSON.stringify(server) === JSON.stringify(this.#nameServer)) return;
    this.#nameServer = server;
    this.#nameServerFault = null;
    await this.#applyRules();
  }

  /** Other hosts of the mesh; `repairRules` makes them known to the packet filter. */
  setNeighbours(addresses: readonly Ip[]): void {
    this.#neighbours = [...new Set(addresses)].sort();
  }

  get neighbours(): readonly Ip[] {
    return this.#neighbours;
  }

  #complain(): void {
    const { health } = this.#deps.env;
    const withheld = [...this.#withheld.values()].map(
      (why) => `this host can't have an address that was exposed: ${why}`,
    );
    health.set('exposed addresses', withheld);
    const names =
      `workloads can't ask for names: the packet filter refuses to redirect port 53 ` +
      `(${this.#nameServerFault}). Set dns-listen-address to an address and port 53`;
    health.set('redirect of port 53', this.#nameServerFault === null ? null : names);
  }

  /** None is left on this host. */
  forget(): void {
    this.#exposures.clear();
  }

  async #applyRules(): Promise<void> {
    // `layRules` comes later, and those of an earlier run are in force.
    if (!this.#rules.isRunning) return;
    await this.#rules.settle();
    const knewNat = this.#foreign.hasNat;
    await this.#foreign.apply(this.#networks(), this.#bridge.require().links);
    // Our rules depend on it, and at the start nobody has looked yet.
    if (this.#foreign.hasNat !== knewNat) await this.#rules.settle();
    this.#complain();
  }

  /** Some kernels have no NAT, and all other rules matter more. */
  #goWithoutNames(error: unknown): boolean {
    const hadNames = this.#leadsToNames;
    this.#nameServerFault = hadNames ? errorText(error) : null;
    return hadNames;
  }

  #scriptFor(links: readonly LinkState[]): string {
    const { bridge, dockerBridges, apiPorts, meshPort, expectNpc } = this.#options;
    const { trustedSubnets } = this.#options;
    const hasKernelPort = links.some(({ name }) => name === KERNEL_PORT_NAME);
    const containerBridges = askersAmong(links, bridge, dockerBridges).slice(1);
    const others = links.filter(
      ({ name }) => name !== 'lo' && name !== bridge && !containerBridges.includes(name),
    );
    return hostRuleset({
      bridge,
      apiPorts,
      meshPort,
      trustedSubnets,
      containerBridges,
      bridgeMac: links.find(({ name }) => name === bridge)?.mac ?? '',
      exposures: this.#completed(),
      lans: this.#lans,
      keepSourcesTo: this.#keepSourcesTo,
      hasPolicies: expectNpc,
      neighbours: this.#neighbours,
      hasIpv6: this.#deps.hasIpv6,
      nameServer: this.#leadsToNames ? this.#nameServer : null,
      hasForeignNat: this.#foreign.hasNat,
      hasFreeVxlan: this.#foreign.isInputOpen && hasKernelPort,
      underlay: hasKernelPort ? this.#underlayAmong(others) : null,
    });
  }

  /** The interface that leads to other hosts, which are rarely behind several. */
  #underlayAmong(links: readonly LinkState[]): LinkState | null {
    const { ip, netns } = this.#deps;
    const [neighbour] = this.#neighbours;
    const device = neighbour === undefined ? null : ip.deviceTo(netns.host, neighbour);
    // Neighbours are known after half a minute. Most hosts have one such interface.
    const isUnderlay = ({ name, addresses }: LinkState): boolean =>
      device === null ? addresses.length > 0 : name === device;
    return links.find(isUnderlay) ?? null;
  }

  /** With their twins. Those that others have a route to need no masquerading. */
  #completed(): readonly Exposure[] {
    const { twins } = this.#deps;
    return [...this.#exposures.values()].flatMap(({ cidr, masquerade }) =>
      twins.complete([cidr]).map((one) => {
        return { cidr: one, masquerade: masquerade && !cidrContains(GLOBAL_IPV6, one.address) };
      }),
    );
  }

  get #leadsToNames(): boolean {
    return this.#nameServerFault === null && (this.#nameServer?.addresses ?? []).length > 0;
  }

  #networks(): string[] {
    return networkTexts(this.#completed().map(({ cidr }) => cidr));
  }
}
