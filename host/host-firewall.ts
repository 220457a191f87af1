/**
 * Plans the host's own firewall. Each step starts from what the kernel has accepted in the one
 * before, so nothing is opened before its filter exists:
 *
 *   facts ─▶ inet weave ─▶ IPv4 forwarding, bridge weave, the rules in other programs' chains
 *
 * Source: spec/weave-net-2/host-network.md 6, 7.
 */

import { isDeepStrictEqual } from 'node:util';
import { formatUniqueSubnets } from '../lib/core/cidr-validation.ts';
import { errorCode, errorText, isResourceExhaustion } from '../lib/core/errors.ts';
import { derive, type Fact, OwnedFact, untracked } from '../lib/core/facts.ts';
import { noteChange } from '../lib/core/io/commit-barrier.ts';
import { hasPassed } from '../lib/core/io/deadlines.ts';
import type { Pace } from '../lib/core/io/follower.ts';
import { cidrContains, isIpv6, parseCidr } from '../lib/core/ip.ts';
import { formatPeerName } from '../lib/core/peer-name.ts';
import type { Problem } from '../lib/core/problem.ts';
import { LISTENER_FAILED } from '../lib/core/problems.ts';
import type { Scope } from '../lib/core/scope.ts';
import { RULES_NOT_ENFORCED } from '../lib/health/problems.ts';
import { Conntrack } from '../lib/sys/netlink/conntrack.ts';
import type { HostFacts } from './facts.ts';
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
import type { RoutedNodes } from './firewall/node-traffic-rules.ts';
import { buildArpTable } from './firewall/port-input-rules.ts';
import {
  type DnsRedirect,
  DOCKER_BRIDGES,
  type ExposedHostAddress,
  type HostRulesetInput,
} from './firewall/ruleset-input.ts';
import { ThirdPartyChainManager } from './firewall/third-party-chain-manager.ts';
import {
  type AcceptRuleConfig,
  listDnsClientInterfaces,
} from './firewall/third-party-chain-rules.ts';
import { type ForwardingPlan, Ipv4Forwarding } from './forwarding/ipv4-forwarding.ts';
import type { HostNetworkContext } from './linux/host-deps.ts';
import { VXLAN_DEVICE_NAME } from './linux/interface-names.ts';
import type { LinkState } from './linux/link-state.ts';
import { type KernelPlan, lastAppliedPlan } from './reconciler/kernel-plan.ts';
import type { ReconciledPlan } from './reconciler/reconciled-plan.ts';
import { type Reconciler, UNTIL_STOPPED } from './reconciler/reconciler.ts';
import type { ExposedAddressManager } from './routes/exposed-address-manager.ts';

const [INET_TABLE, BRIDGE_TABLE, ARP_TABLE] = TABLES.host;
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
  readonly scope: Pick<Scope, 'isStopping'>;
  readonly reconciler: Reconciler;
  readonly repairPace: Pace;
  readonly facts: HostFacts;
  /** The host's interfaces, without workloads' ports. */
  readonly links: Fact<readonly LinkState[]>;
  readonly exposures: ExposedAddressManager;
  readonly routedNodes: Fact<RoutedNodes> | null;
  readonly counters: { ruleRepairs: number };
}

interface InetPlan extends KernelPlan {
  readonly input: HostRulesetInput;
  readonly forwarding: ForwardingPlan | null;
}

interface ThirdPartyPlan extends KernelPlan {
  readonly wanted: AcceptRuleConfig;
}

interface RejectedDnsRedirect {
  readonly redirect: DnsRedirect;
  readonly reason: string;
  readonly retryAtMs: number;
}

export class HostFirewall {
  readonly thirdPartyChains: ThirdPartyChainManager;
  readonly #context: FirewallContext;
  readonly #forwarding: Ipv4Forwarding;
  readonly #inetPlan: ReconciledPlan<InetPlan>;
  /** The bridge table has its own transactions, because it changes with every container. */
  readonly #bridgePlan: ReconciledPlan<KernelPlan>;
  /** The ARP table has its own transactions, because a kernel may lack the `arp` family. */
  readonly #arpPlan: ReconciledPlan<KernelPlan>;
  readonly #thirdPartyPlan: ReconciledPlan<ThirdPartyPlan>;
  readonly #hasConntrackLabels = new OwnedFact(true);
  readonly #hasArpFamily = new OwnedFact(true);
  readonly #rejectedDnsRedirect = new OwnedFact<RejectedDnsRedirect | null>(null);
  readonly #isDnsRedirectRemoved = new OwnedFact(false);
  /** Even an equal plan counts as new, because another program may have undone the last one. */
  readonly #forwardingPlan = derive(() => {
    const { links, facts } = this.#context;
    return this.#forwarding.plan(links.value, facts.forwardingDevices.value);
  }, Object.is);
  readonly #input = derive(() => this.#readInput());
  readonly #inetTable = derive(() => buildHostTable(this.#input.value), Object.is);
  /** The input of the kernel's `inet weave`, or null if that table is not from this run. */
  readonly #appliedInput: Fact<HostRulesetInput | null> = derive(
    () => lastAppliedPlan(this.#inetPlan.state)?.input ?? null,
    Object.is,
  );

  /** Starts to replace the previous run's rules. The overlay addresses must be loaded first. */
  constructor(context: FirewallContext) {
    this.#context = context;
    this.#forwarding = new Ipv4Forwarding(context);
    this.thirdPartyChains = new ThirdPartyChainManager(context);
    this.#inetPlan = this.#addInetPlan();
    this.#bridgePlan = this.#addBridgePlan();
    this.#arpPlan = this.#addArpPlan();
    this.#thirdPartyPlan = this.#addThirdPartyPlan();
    context.env.health.watch(() => this.#findDnsRedirectProblem());
    context.env.health.watch(() => this.#findConntrackLabelProblem());
  }

  /** Whether the kernel has accepted the last plan for `inet weave`. It is a fact. */
  get isInForce(): boolean {
    return this.#inetPlan.state.kind === 'applied';
  }

  /** Whether the kernel has the DNS redirect that the facts ask for. It is a fact. */
  get redirectsDns(): boolean {
    const input = this.#appliedInput.value;
    return input !== null && isDeepStrictEqual(input.dnsRedirect, this.#wantedDnsRedirect);
  }

  /**
   * Resolves once the rules and forwarding match the current facts. A failure of the bridge table
   * or the ARP table is left to the commit barrier, and is reported as a fault.
   * @throws {WeaveError} If the kernel rejects `inet weave`.
   */
  async settle(): Promise<void> {
    await this.#inetPlan.commit();
    await this.#thirdPartyPlan.commit();
    // The table depends on what that step has found, and on whether the bridge forwards by now.
    await this.#inetPlan.commit();
    await Promise.all([this.settleBridgeTable(), this.#arpPlan.commit().catch(() => {})]);
  }

  /** The request fails at the barrier, which cannot tell that it has caused a kernel event. */
  settleBridgeTable(): Promise<void> {
    return this.#bridgePlan.commit().catch(() => {
      if (this.#bridgePlan.holdsRequests) noteChange(this.#bridgePlan);
    });
  }

  /** Leaves port 53 to other DNS servers, including the flows that were being redirected. */
  async removeDnsRedirect(): Promise<void> {
    const server = this.#context.facts.dnsRedirect.value;
    const addresses = listRedirectedAddresses(server);
    if (server === null || addresses.length === 0) return;
    this.#isDnsRedirectRemoved.value = true;
    await this.#inetPlan.commit();
    await this.settleBridgeTable();
    Conntrack.deleteFlows(
      ({ port, to, replyPort }) =>
        port === server.clientPort && replyPort() === server.port && addresses.includes(to()),
    );
  }

  #addInetPlan(): ReconciledPlan<InetPlan> {
    const { reconciler, scope, links, counters } = this.#context;
    return reconciler.add<InetPlan>(UNTIL_STOPPED, {
      name: 'firewall/host',
      what: "the host's firewall rules",
      tables: [INET_TABLE],
      plan: () => ({
        input: this.#input.value,
        tables: [this.#inetTable.value],
        afterFlush: buildHostGuardRules(this.#input.value, links.value),
        forwarding: scope.isStopping ? null : this.#forwardingPlan.value,
      }),
      adaptToError: (error) => this.#disableDnsRedirect(error) || this.#disableLabels(error),
      onApplied: ({ forwarding }, _previous, { isRepair }) => {
        if (isRepair) {
          counters.ruleRepairs += 1;
          // A reloaded firewall has lost the accept rules too.
          this.#thirdPartyPlan.settle().catch(() => {});
        }
        return forwarding && this.#forwarding.enable(forwarding);
      },
    });
  }

  #addBridgePlan(): ReconciledPlan<KernelPlan> {
    const { reconciler, config, ip, netns } = this.#context;
    const unattached = derive(() => listUnattachedPorts(ip.links(netns.host), config.bridge));
    return reconciler.add<KernelPlan>(UNTIL_STOPPED, {
      name: 'firewall/transit',
      what: 'the bridge rules that stop other hosts from routing through this host',
      tables: [BRIDGE_TABLE],
      isOptional: true,
      plan: () => {
        const input = this.#appliedInput.value;
        return input && { tables: [buildBridgeTable(input, unattached.value)] };
      },
    });
  }

  #addArpPlan(): ReconciledPlan<KernelPlan> {
    const { reconciler, config, exposures, env } = this.#context;
    return reconciler.add<KernelPlan>(UNTIL_STOPPED, {
      name: 'firewall/arp',
      what: 'the rules that filter ARP on bridge ports',
      tables: [ARP_TABLE],
      isOptional: true,
      plan: () => {
        const closed = exposures
          .list()
          .flatMap(({ cidr, open }) => (open ? [] : parseCidr(cidr).address))
          .filter((address) => !isIpv6(address));
        return this.#hasArpFamily.value ? { tables: [buildArpTable(config.bridge, closed)] } : null;
      },
      adaptToError: (cause) => {
        const error = errorText(cause);
        const isMissing = !isTransient(cause) && /not supported|No such file/i.test(error);
        if (!isMissing || lastAppliedPlan(this.#arpPlan.state) !== null) return false;
        env.log.warn('failed to filter ARP on bridge ports', { error });
        this.#hasArpFamily.value = false;
        return true;
      },
    });
  }

  #addThirdPartyPlan(): ReconciledPlan<ThirdPartyPlan> {
    const { reconciler, repairPace, config, facts, links, counters } = this.#context;
    const wanted = derive((): AcceptRuleConfig | null => {
      const input = this.#appliedInput.value;
      if (input === null) return null;
      const { offeredLans, unmasqueraded = [] } = input.lans;
      return {
        bridge: input.bridge,
        bridgeMac: input.bridgeMac,
        dnsPort: facts.dnsRedirect.value?.port ?? input.dnsPort,
        networks: formatUniqueSubnets(input.exposures.map(({ cidr }) => cidr)),
        lans: { offeredLans, unmasqueraded },
        dnsInterfaces: listDnsClientInterfaces(links.value, config),
        hasNodeVeth: input.nodes !== null,
      };
    });
    return reconciler.add<ThirdPartyPlan>(UNTIL_STOPPED, {
      name: 'firewall/other chains',
      what: "the accept rules in other programs' chains",
      pace: repairPace,
      plan: () => {
        this.thirdPartyChains.dependOnChains();
        return wanted.value && { wanted: wanted.value };
      },
      onApplied: async (plan, previous) => {
        const hasChanged = await this.thirdPartyChains.apply(plan.wanted);
        if (hasChanged && plan.wanted === previous?.wanted) counters.ruleRepairs += 1;
      },
    });
  }

  #readInput(): HostRulesetInput {
    const { config, scope, facts, ip, netns, localPeer } = this.#context;
    const dnsRedirect = this.#usableDnsRedirect;
    // A stopping router loses its peers, and with them their LANs. Its rules must stay as they are.
    const last = scope.isStopping ? untracked(() => this.#appliedInput.value) : null;
    if (last !== null) return { ...last, dnsRedirect };
    const { bridge, http, status } = config;
    const links = this.#context.links.value;
    const bridgeLink = links.find(({ name }) => name === bridge);
    const lans = facts.lans.value;
    const existingBridges = listContainerBridges(links, config).filter((name) => name !== bridge);
    const lanBridgeIndexes = listLanBridges(links, config);
    const exposures = this.#withDerivedIpv6();
    const usesNat =
      this.thirdPartyChains.hasNat ||
      // Assume that other software uses NAT if any Docker network exists.
      existingBridges.length > 0 ||
      listRedirectedAddresses(dnsRedirect).length > 0 ||
      lans.offeredLans.length > 0 ||
      lans.isExitNode === true ||
      exposures.some(({ masquerade }) => masquerade);
    const localBridges = links
      .filter(
        ({ name, kind, index, addresses }) =>
          kind === 'bridge' &&
          name !== bridge &&
          addresses.length > 0 &&
          !lanBridgeIndexes.includes(index),
      )
      .map(({ name, addresses }) => ({ name, addresses }));
    return {
      bridge,
      // A deleted bridge is about to be recreated with this address.
      bridgeMac: bridgeLink?.mac ?? formatPeerName(localPeer),
      bridgeAddresses: bridgeLink?.addresses ?? [],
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
      enabledForwarding: this.#forwardingPlan.value.filtered,
      unmasqueradedRanges: facts.unmasqueradedRanges.value,
      hasNetworkPolicies: config.expectNpc,
      isKubernetesNode: config.kubernetes !== null || config.expectNpc,
      nodes: this.#context.routedNodes?.value ?? null,
      neighbours: facts.neighbours.value,
      dnsRedirect,
      usesNat,
      // Even without NAT, only conntrack can recognise the replies to containers on other bridges,
      // and to the external clients that `weave expose --without-masquerade` admits.
      usesConntrack:
        usesNat ||
        this.#context.exposures
          .list()
          .some(({ automatic }) => !automatic || localBridges.length > 0),
      hasConntrackLabels: this.#hasConntrackLabels.value,
      canUntrackVxlan:
        this.thirdPartyChains.isInputOpen && links.some(({ name }) => name === VXLAN_DEVICE_NAME),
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

  get #wantedDnsRedirect(): DnsRedirect | null {
    const redirect = this.#context.facts.dnsRedirect.value;
    return this.#isDnsRedirectRemoved.value || redirect?.addresses.length === 0 ? null : redirect;
  }

  get #usableDnsRedirect(): DnsRedirect | null {
    return this.#dnsRedirectError === null ? this.#wantedDnsRedirect : null;
  }

  /** Why the rules leave out the wanted DNS redirect for now, or null if they include it. */
  get #dnsRedirectError(): string | null {
    const rejected = this.#rejectedDnsRedirect.value;
    if (rejected === null || rejected.redirect !== this.#wantedDnsRedirect) return null;
    return hasPassed(this.#context.env.clock, rejected.retryAtMs) ? null : rejected.reason;
  }

  /**
   * Takes the DNS redirect out of rejected rules, because it needs NAT, which some kernels lack. If
   * they fail without it too, it was not the cause, so the next attempt includes it again.
   */
  #disableDnsRedirect(error: unknown): boolean {
    if (isTransient(error)) return false;
    const redirect = this.#usableDnsRedirect;
    const hadRedirect = redirect !== null && listRedirectedAddresses(redirect).length > 0;
    const retryAtMs = this.#context.env.clock.nowMs() + DNS_REDIRECT_RETRY_MS;
    this.#rejectedDnsRedirect.value = hadRedirect
      ? { redirect, reason: errorText(error), retryAtMs }
      : null;
    return hadRedirect;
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
   * Falls back to the conntrack mark if the kernel lacks CONFIG_NF_CONNTRACK_LABELS. If that fails
   * too, labels may not have been the cause, so the next attempt uses them again.
   */
  #disableLabels(error: unknown): boolean {
    const shouldFallBack =
      this.#hasConntrackLabels.value && /not supported/i.test(errorText(error));
    this.#hasConntrackLabels.value = !shouldFallBack;
    return shouldFallBack;
  }

  #findConntrackLabelProblem(): Problem | null {
    if (this.#hasConntrackLabels.value) return null;
    return RULES_NOT_ENFORCED.create(
      'firewall/conntrack-labels',
      "the kernel lacks conntrack labels, so a firewall rule that overwrites the conntrack mark would let forged replies reach this host's LAN",
      'boot a kernel that has CONFIG_NF_CONNTRACK_LABELS',
    );
  }
}
