/**
 * Maintains the host's own firewall: the tables `inet weave`, `bridge weave` and `arp weave`, and
 * the rules in other programs' chains. The methods are not reentrant, so `HostNetwork`
 * calls them through its queue.
 * Source: spec/weave-net-2/host-network.md 6, 7.
 */

import { isDeepStrictEqual } from 'node:util';
import { NFT_TABLE } from '../lib/api/host-resource-names.ts';
import { formatUniqueSubnets } from '../lib/core/cidr-validation.ts';
import { errorCode, errorText, isResourceExhaustion } from '../lib/core/errors.ts';
import { cidrContains, isIpv6, parseCidr } from '../lib/core/ip.ts';
import type { Problem } from '../lib/core/problem.ts';
import { LISTENER_FAILED } from '../lib/core/problems.ts';
import { RULES_NOT_ENFORCED } from '../lib/health/problems.ts';
import { Conntrack } from '../lib/sys/netlink/conntrack.ts';
import type { Bridge } from './bridge/bridge.ts';
import { buildBridgeTable } from './firewall/bridge-rules.ts';
import { listRedirectedAddresses } from './firewall/dns-redirect-rules.ts';
import { buildHostGuardRules } from './firewall/host-guard-rules.ts';
import { buildHostTable } from './firewall/host-ruleset.ts';
import { TABLES } from './firewall/layout.ts';
import {
  listContainerBridges,
  listLanBridges,
  listUnattachedPorts,
} from './firewall/link-roles.ts';
import type { ManagedNftTables, NftTableManager } from './firewall/nft-table-manager.ts';
import { NFT_TABLE_RENDERER, type NftTableSpec } from './firewall/nft-table-spec.ts';
import { buildArpTable } from './firewall/port-input-rules.ts';
import {
  type DnsRedirect,
  DOCKER_BRIDGES,
  type EnabledForwarding,
  type ExposedHostAddress,
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
  type RoutedLanSubnets,
} from './firewall/ruleset-input.ts';
import { ThirdPartyChainManager } from './firewall/third-party-chain-manager.ts';
import type { HostNetworkContext } from './linux/host-deps.ts';
import { VXLAN_DEVICE_NAME } from './linux/interface-names.ts';
import type { LinkState } from './linux/link-state.ts';
import type { ExposedAddressManager } from './routes/exposed-address-manager.ts';
import type { HostRouteManager } from './routes/host-route-manager.ts';
import type { NodeRouteManager } from './routes/node-route-manager.ts';

/**
 * The global unicast IPv6 range. Overlay addresses in this range are publicly routable, so their
 * traffic is not masqueraded.
 */
const GLOBAL_IPV6 = parseCidr('2000::/3');

/** How long to go without the DNS redirect after the kernel has rejected it. */
const DNS_REDIRECT_RETRY_MS = 60_000;

/** Returns whether `nft` failed to run or ran out of memory, which says nothing about the rules. */
const isTransient = (error: unknown): boolean =>
  errorCode(error).startsWith('tool-') ||
  isResourceExhaustion(error) ||
  /memory|No buffer space/i.test(errorText(error));

interface FirewallContext extends HostNetworkContext {
  readonly nftTables: NftTableManager;
  readonly bridge: Bridge;
  /** This host's overlay addresses. Call `HostFirewall.apply` when they change. */
  readonly exposures: ExposedAddressManager;
  readonly routes: HostRouteManager;
  readonly nodeRoutes: NodeRouteManager | null;
  readonly forwarding: { describe(links: readonly LinkState[]): EnabledForwarding };
}

export class HostFirewall {
  readonly #context: FirewallContext;
  readonly #managedTables: ManagedNftTables<readonly NftTableSpec[]>;
  /** The ARP table has its own transactions, because a kernel may lack the `arp` family. */
  readonly #arpTable: ManagedNftTables<readonly NftTableSpec[]>;
  #lans = NO_ROUTED_LAN_SUBNETS;
  #dnsRedirect: DnsRedirect | null = null;
  /**
   * The kernel's error message if it rejected the DNS redirect rules, otherwise null. The redirect
   * rules are omitted while this is set.
   */
  #dnsRedirectError: string | null = null;
  #dnsRedirectRetryAtMs = 0;
  /**
   * The address ranges that are exempt from masquerading, or null if all traffic is masqueraded.
   */
  #unmasqueradedRanges: readonly string[] | null = null;
  readonly #thirdPartyChains: ThirdPartyChainManager;
  /** The bridge table has its own transactions too, because it changes with every container. */
  readonly #bridgeTable: ManagedNftTables<readonly NftTableSpec[]>;
  #hasConntrackLabels = true;
  /** The input from which the host's tables were last compiled. */
  #rulesetInput: HostRulesetInput | null = null;

  /** @param onRepaired Called after another program's change to the tables has been reverted. */
  constructor(context: FirewallContext, onRepaired: () => void) {
    const { nftTables } = context;
    const [inetTable, bridgeTable, arpTable] = TABLES.host;
    this.#context = context;
    this.#thirdPartyChains = new ThirdPartyChainManager(context);
    const compile = (): NftTableSpec[] => {
      const { bridge, links } = context.bridge.requireLink();
      this.#rulesetInput = this.#inputFor(bridge, links);
      nftTables.flushGuard.setRules(this, buildHostGuardRules(this.#rulesetInput, links));
      return [buildHostTable(this.#rulesetInput)];
    };
    this.#managedTables = nftTables.manage({
      tables: [inetTable],
      debounceMs: 0,
      rules: {
        compile,
        ...NFT_TABLE_RENDERER,
        adaptToError: (error) => this.#disableDnsRedirect(error) || this.#disableLabels(error),
      },
      observer: {
        onRepaired: ({ sinceMs }) => {
          onRepaired();
          const text = 'nftables rules were modified by another program; restored them';
          context.env.log.warn(text, { table: NFT_TABLE, sinceMs });
        },
      },
    });
    this.#managedTables.handleSynced();
    this.#arpTable = nftTables.manage({
      tables: [arpTable],
      rules: { compile: () => [this.#compileArpTable()], ...NFT_TABLE_RENDERER },
    });
    this.#arpTable.handleSynced();
    this.#bridgeTable = nftTables.manage({
      tables: [bridgeTable],
      debounceMs: 0,
      rules: { compile: () => this.#compileBridgeTable(), ...NFT_TABLE_RENDERER },
    });
    this.#bridgeTable.handleSynced();
    const what = 'the bridge rules that stop other hosts from routing through this host';
    context.env.health.watch(() => this.#bridgeTable.findFailure('firewall/transit', what));
    context.env.health.watch(() => this.#findDnsRedirectProblem());
    context.env.health.watch(() => this.#findConntrackLabelProblem());
  }

  /** Installs the rules and starts maintaining them. The overlay addresses must be loaded first. */
  async start(): Promise<void> {
    this.#managedTables.start();
    this.#arpTable.start();
    await this.apply();
    await this.#arpTable.settle().catch((error: unknown) => {
      this.#context.env.log.warn('failed to filter ARP on bridge ports', {
        error: errorText(error),
      });
    });
    await this.#context.nftTables.flushGuard.start();
  }

  /**
   * Reconciles the host's firewall rules. Returns whether any rules in other programs' chains had
   * to be changed.
   */
  async repair(links: readonly LinkState[]): Promise<boolean> {
    if (this.#context.env.clock.nowMs() >= this.#dnsRedirectRetryAtMs)
      this.#dnsRedirectError = null;
    await this.#managedTables.settle();
    await this.applyTransitRules();
    return this.#thirdPartyChains.apply(this.#networks(), links, this.#lans);
  }

  /**
   * Exempts traffic to local workloads from masquerading. Each range has the form
   * `a.b.c.d-e.f.g.h`.
   */
  async setUnmasqueradedRanges(ranges: readonly string[]): Promise<void> {
    if (this.#isApplied(ranges, this.#unmasqueradedRanges)) return;
    this.#unmasqueradedRanges = ranges;
    await this.apply();
  }

  async setLans(lans: RoutedLanSubnets): Promise<void> {
    if (this.#isApplied(lans, this.#lans)) return;
    this.#lans = lans;
    await this.apply();
  }

  /** Returns whether the kernel has the rules, which it lacks before `start` or without NAT. */
  async setDnsRedirect(server: DnsRedirect): Promise<boolean> {
    const isNew = !isDeepStrictEqual(server, this.#dnsRedirect);
    if (isNew) this.#dnsRedirectError = null;
    this.#dnsRedirect = server;
    this.#thirdPartyChains.dnsPort = server.port;
    if (isNew || !this.#managedTables.isSettled) await this.apply();
    return this.#managedTables.isRunning && this.#dnsRedirectError === null;
  }

  get redirectsDns(): boolean {
    return this.#managedTables.isRunning && this.#dnsRedirectError === null;
  }

  /** Leaves port 53 to other DNS servers, including the flows that were being redirected. */
  async removeDnsRedirect(): Promise<void> {
    const server = this.#dnsRedirect;
    const addresses = listRedirectedAddresses(server);
    if (server === null || addresses.length === 0) return;
    if (!(await this.setDnsRedirect({ ...server, addresses: [], yielded: [] }))) return;
    Conntrack.deleteFlows(
      ({ port, to, replyPort }) =>
        port === server.clientPort && replyPort() === server.port && addresses.includes(to()),
    );
  }

  /** Returns whether a setting is unchanged, and the kernel has accepted the rules for it. */
  #isApplied<T>(wanted: T, current: T): boolean {
    return this.#managedTables.isSettled && JSON.stringify(wanted) === JSON.stringify(current);
  }

  /** Resolves once the kernel's rules match the current settings and overlay addresses. */
  async apply(): Promise<void> {
    // Do nothing until `start` has been called. Until then, the rules of the previous router
    // process stay in place.
    if (!this.#managedTables.isRunning) return;
    this.#arpTable.handleChange();
    await this.#managedTables.settle();
    const knewNat = this.#thirdPartyChains.hasNat;
    const { links } = this.#context.bridge.requireLink();
    await this.#thirdPartyChains.apply(this.#networks(), links, this.#lans);
    // The router's own rules depend on whether other programs use NAT. If that has just changed,
    // apply the router's rules again.
    if (this.#thirdPartyChains.hasNat !== knewNat) await this.#managedTables.settle();
    await this.applyTransitRules();
  }

  #findDnsRedirectProblem(): Problem | null {
    if (this.#dnsRedirectError === null) return null;
    return LISTENER_FAILED.create(
      'names/redirect',
      `workloads cannot resolve DNS names because the kernel rejected the rule that redirects port 53 (${this.#dnsRedirectError})`,
      'set dns-listen-address to an address with port 53',
    );
  }

  /**
   * Handles the kernel's rejection of the nftables rules by removing the DNS redirect from them.
   * The redirect needs NAT, which some kernels lack. Returns true if the redirect was removed, in
   * which case the caller should retry.
   */
  #disableDnsRedirect(error: unknown): boolean {
    if (isTransient(error)) return false;
    const hadRedirect = listRedirectedAddresses(this.#usableDnsRedirect).length > 0;
    this.#dnsRedirectError = hadRedirect ? errorText(error) : null;
    this.#dnsRedirectRetryAtMs = this.#context.env.clock.nowMs() + DNS_REDIRECT_RETRY_MS;
    return hadRedirect;
  }

  /**
   * Falls back to the conntrack mark if the kernel lacks CONFIG_NF_CONNTRACK_LABELS. If that fails
   * too, labels may not have been the cause, so the next attempt uses them again.
   */
  #disableLabels(error: unknown): boolean {
    const shouldFallBack = this.#hasConntrackLabels && /not supported/i.test(errorText(error));
    this.#hasConntrackLabels = !shouldFallBack;
    return shouldFallBack;
  }

  #findConntrackLabelProblem(): Problem | null {
    if (this.#hasConntrackLabels) return null;
    return RULES_NOT_ENFORCED.create(
      'firewall/conntrack-labels',
      "the kernel lacks conntrack labels, so a firewall rule that overwrites the conntrack mark would let forged replies reach this host's LAN",
      'boot a kernel that has CONFIG_NF_CONNTRACK_LABELS',
    );
  }

  /** A failure is retried. It is reported as a fault, and by the commit barrier. */
  async applyTransitRules(): Promise<void> {
    // A router that is stopping must not start the tables again.
    if (this.#managedTables.isRunning) this.#bridgeTable.start();
    await this.#bridgeTable.settle().catch(() => {});
  }

  #compileArpTable(): NftTableSpec {
    const { config, exposures } = this.#context;
    const closed = exposures
      .list()
      .flatMap(({ cidr, open }) => (open ? [] : parseCidr(cidr).address));
    return buildArpTable(
      config.bridge,
      closed.filter((address) => !isIpv6(address)),
    );
  }

  #compileBridgeTable(): NftTableSpec[] {
    const host = this.#rulesetInput;
    if (host === null) return [];
    return [buildBridgeTable(host, listUnattachedPorts(this.#context.bridge.links(), host.bridge))];
  }

  #inputFor(bridgeLink: LinkState, links: readonly LinkState[]): HostRulesetInput {
    const { config, routes, ip, netns } = this.#context;
    const { bridge, http, status } = config;
    const lans = this.#lans;
    const existingBridges = listContainerBridges(links, config).filter((name) => name !== bridge);
    const lanBridgeIndexes = listLanBridges(links, config);
    const exposures = this.#withDerivedIpv6();
    const dnsRedirect = this.#usableDnsRedirect;
    const usesNat =
      this.#thirdPartyChains.hasNat ||
      // Assume that other software uses NAT if any Docker network exists.
      existingBridges.length > 0 ||
      listRedirectedAddresses(dnsRedirect).length > 0 ||
      lans.offeredLans.length > 0 ||
      lans.isExitNode === true ||
      exposures.some(({ masquerade }) => masquerade);
    const localBridges = links.filter(
      ({ name, kind, index, addresses }) =>
        kind === 'bridge' &&
        name !== bridge &&
        addresses.length > 0 &&
        !lanBridgeIndexes.includes(index),
    );
    return {
      bridge,
      bridgeMac: bridgeLink.mac,
      bridgeAddresses: bridgeLink.addresses,
      apiPorts: [http, status].flatMap((api) => (api?.kind === 'tcp' ? api.port : [])),
      meshPort: config.port,
      dnsPort: config.dns?.listen.port ?? null,
      trustedSubnets: config.trustedSubnets,
      routerUid: process.geteuid?.() ?? 0,
      containerBridges: [...new Set([...DOCKER_BRIDGES, ...existingBridges])].filter(
        (name) => name !== bridge,
      ),
      localBridges,
      lanBridgeIndexes,
      exposures,
      siteTunnels: exposures.some(({ open }) => open) ? ip.siteTunnels(netns.host) : [],
      otherAddresses: links.flatMap(({ name, addresses }) => (name === bridge ? [] : addresses)),
      lans,
      enabledForwarding: this.#context.forwarding.describe(links),
      unmasqueradedRanges: this.#unmasqueradedRanges,
      hasNetworkPolicies: config.expectNpc,
      isKubernetesNode: config.kubernetes !== null || config.expectNpc,
      nodes: this.#context.nodeRoutes?.addresses ?? null,
      neighbours: routes.neighbours,
      dnsRedirect,
      usesNat,
      // Even without NAT, only conntrack can recognise the replies to containers on other bridges,
      // and to the external clients that `weave expose --without-masquerade` admits.
      usesConntrack:
        usesNat ||
        this.#context.exposures
          .list()
          .some(({ automatic }) => !automatic || localBridges.length > 0),
      hasConntrackLabels: this.#hasConntrackLabels,
      canUntrackVxlan:
        this.#thirdPartyChains.isInputOpen && links.some(({ name }) => name === VXLAN_DEVICE_NAME),
    };
  }

  /**
   * Returns the exposed addresses together with their derived IPv6 addresses. Global IPv6 addresses
   * are never masqueraded.
   */
  #withDerivedIpv6(): readonly ExposedHostAddress[] {
    const { ipv6Mapping, exposures } = this.#context;
    return exposures.list().flatMap(({ cidr: text, masquerade, open }) =>
      ipv6Mapping.withDerived([parseCidr(text)]).map((cidr) => ({
        cidr,
        open,
        masquerade: masquerade && !cidrContains(GLOBAL_IPV6, cidr.address),
      })),
    );
  }

  get #usableDnsRedirect(): DnsRedirect | null {
    const isUsable = this.#dnsRedirectError === null && this.#dnsRedirect?.addresses.length !== 0;
    return isUsable ? this.#dnsRedirect : null;
  }

  #networks(): string[] {
    return formatUniqueSubnets(this.#withDerivedIpv6().map(({ cidr }) => cidr));
  }
}
