/**
 * The router's side of `weave allow`. It runs the enforcer while any rule exists, and explains the
 * effect of the rules. A host that cannot enforce them publishes the reason in the mesh's record
 * store.
 */

import type { PolicyExplanationReply } from '../../api/policies.js';
import { parsePort } from '../../api/policies.js';
import type {
  AllowRuleChangeEffect,
  AllowRuleChangeReply,
  AllowRuleChangeRequest,
  AllowRulesReport,
  RuleFileReply,
  RuleFileRequest,
  RuleTargetProbeResult,
} from '../../api/rules.js';
import { encodeUtf8 } from '../../core/bytes.js';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../core/containers.js';
import { toDnsLabel } from '../../core/domain-name.js';
import { RequestError } from '../../core/errors.js';
import {
  type Cidr,
  getAddressBitLength,
  type Ip,
  parseCidr,
  parseIpOrNull,
} from '../../core/ip.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { createWarning } from '../../core/problem.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { StoredState } from '../../core/stored-state.js';
import { truncateText } from '../../core/text.js';
import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import { renderDeleteTablesScript } from '../../host/firewall/table-change.js';
import type { RoutedNetwork } from '../../host/lan-gateway/gateway-selector.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/record.js';
import {
  type AllowRule,
  formatAllowRule,
  formatCanonicalRule,
  isNamedEndpoint,
  MAX_RULES,
  parseAndSortRules,
  parseRule,
} from './rule.js';
import {
  AllowRuleEnforcer,
  type EnforcerDeps,
  type EnforcerOptions,
  getLocalHostIdentityForRules,
  type LocalIdentitySources,
} from './rule-enforcer.js';
import type { AllowRuleIdentity, RuleEvaluator } from './rule-evaluator.js';
import { createRuleFault, decodeRuleFault, type RuleFault } from './rule-faults.js';
import { formatRuleFile, formatRuleFileLine, parseRuleFile } from './rule-file.js';
import { RuleNames } from './rule-names.js';
import {
  createRuleSource,
  listSavedRules,
  type RuleChange,
  type RuleSource,
} from './rule-source.js';
import { ALLOW_RULE_NFT_TABLE_REFS } from './rule-tables.js';
import type { AllowRulesState } from './state.js';
import { createPublisherCheck } from './target-names.js';
import {
  chooseProbeSources,
  listLanTargets,
  planTargetProbes,
  runTargetProbes,
} from './target-probe.js';
import { listIncomingTcpConnections } from './tcp-connections.js';
import {
  assertTargetInOverlay,
  findUnmatchedRules,
  isTargetMatched,
  type KnownTargets,
} from './unmatched-rules.js';

const MAX_TEXT_CHARS = 300;

export interface RuleServiceOptions extends EnforcerOptions {
  /**
   * The reason why this host is exempt from enforcing allow rules, such as `Kubernetes node`. Null
   * if the host is not exempt.
   */
  readonly exemption: RuleFault | null;
}

export interface RuleServiceDeps extends EnforcerDeps {
  readonly store: StoredState<AllowRulesState>;
}

export interface RuleNetworkDeps {
  readonly mesh: Mesh;
  readonly authority: PolicyAuthority;
  /** Returns whether a host is an approved gateway for the LAN that contains an address. */
  readonly isGatewayFor: (host: PeerName, address: Ip) => boolean;
  /** Returns the routed networks and their gateways. */
  readonly listRouted: () => readonly RoutedNetwork[];
  /** Returns the LANs that each gateway offers, in CIDR notation. */
  readonly listOffers: () => ReadonlyMap<PeerName, readonly string[]>;
  /** The IPAM range, or null if IPAM is disabled. */
  readonly range: Cidr | null;
  /**
   * Reports whether the DNS name table is complete enough to evaluate rules. That is the case once
   * the DNS records of other hosts have arrived, or if there are no such records to wait for.
   */
  readonly hasRemoteNames: () => boolean;
}

interface Network extends RuleNetworkDeps {
  readonly source: RuleSource;
}

export class RuleService {
  readonly #options: RuleServiceOptions;
  readonly #deps: RuleServiceDeps;
  /**
   * For each remote host that cannot enforce the allow rules, the reason that it has published.
   * Holds at most one entry for each host in the mesh.
   */
  readonly #remoteProblems = new Map<PeerName, RuleFault>();
  readonly #ruleNames: RuleNames;
  #publishedProblem: RuleFault | null = null;
  #rules: readonly AllowRule[] = [];
  #network: Network | null = null;
  /**
   * The services that provide the names and addresses of this host and its workloads. Null until
   * `connect` is called, and always null if DNS is disabled.
   */
  #identities: LocalIdentitySources | null = null;
  #enforcer: AllowRuleEnforcer | null = null;
  /** Serialises the starting and stopping of the enforcer. */
  #enforcerSync: Promise<void> = Promise.resolve();
  readonly #probeQueue = new SerialQueue();
  #hasTables = false;
  #isUnencrypted = false;
  #isStopped = false;
  #endWatch: (() => Promise<void>) | null = null;

  constructor(options: RuleServiceOptions, deps: RuleServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#ruleNames = new RuleNames({
      store: deps.store,
      health: deps.env.health,
      ipv6Mapping: () => deps.hostDeps.ipv6Mapping,
    });
  }

  /**
   * Starts enforcing the allow rules that were saved on disk. Call this after the bridge has been
   * created and before any frame is forwarded. If rules exist and the host has rebooted, traffic to
   * all workloads is blocked until `connect` is called.
   */
  async start(): Promise<void> {
    const { store, hostDeps } = this.#deps;
    const { nft, netns } = hostDeps;
    const isRuleTable = ({ table }: { table: string }): boolean =>
      table === ALLOW_RULE_NFT_TABLE_REFS[0].name;
    // Without rules there is no enforcer, but `nft -f` can still restore the tables of old rules.
    // The periodic check then deletes them.
    this.#endWatch = nft.watch(netns.host, ALLOW_RULE_NFT_TABLE_REFS, () => {
      if (this.#enforcer === null) this.#hasTables = true;
    });
    this.#hasTables = nft.listChains(netns.host).some(isRuleTable);
    const isFresh = !this.#hasTables;
    this.#rules = parseAndSortRules(listSavedRules(store.state));
    await this.#syncEnforcer();
    if (isFresh) await this.#enforcer?.settle();
  }

  /**
   * Subscribes to allow rules from other hosts and to changes in the DNS name table. Call this
   * before the mesh starts.
   * @param network Null if the network has no password, and therefore no rules.
   */
  connect(network: RuleNetworkDeps | null, identities: LocalIdentitySources | null): void {
    const { store, env } = this.#deps;
    const { scheduler } = env;
    if (network === null) {
      this.#isUnencrypted = true;
      scheduler.every(500, 'rules', () => this.#syncEnforcer());
      return;
    }
    const { mesh, authority } = network;
    const { records: recordStore } = mesh;
    const onChange = (): void => this.#applySavedRules();
    const source = createRuleSource({ authority, store, env, onChange });
    recordStore.subscribe(HOST_RECORD_TYPE.ruleFault, {
      decode: decodeRuleFault,
      onRecords: (host, [code]) =>
        code
          ? this.#remoteProblems.set(host, createRuleFault(code))
          : this.#remoteProblems.delete(host),
    });
    this.#network = { ...network, source };
    this.#identities = identities;
    const update = (): void => this.#enforcer?.update(this.#rules, identities);
    if (identities !== null) {
      identities.names.table.onChange = (added) => this.#enforcer?.handleNameChange(added);
      identities.names.onNamed = (id) => this.admit(id);
      identities.names.onRemove = (filter) => this.#ruleNames.handleRemove(filter);
      identities.names.pinnedVmLabel = (id) => this.#ruleNames.local.pinnedVmLabel(id);
      this.#ruleNames.connect({
        names: identities.names,
        publishers: createPublisherCheck(network),
        records: recordStore,
        nicknameOf: authority.nicknameOf,
        onChange: update,
      });
    }
    authority.members.subscribe(update);
    source.check();
    update();
    scheduler.every(500, 'rules', () => this.#check());
  }

  /** Stops the service. The nftables tables stay in the kernel and keep filtering. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#endWatch?.();
    await this.#enforcerSync.catch(() => {});
    await this.#enforcer?.stop();
    this.#enforcer = null;
  }

  /**
   * Unblocks a new workload's bridge port after the workload's DNS names have been registered. The
   * port then accepts the traffic that the allow rules permit.
   */
  async admit(id: string): Promise<void> {
    await this.#enforcer?.admit(id);
  }

  #applySavedRules(): void {
    const { store } = this.#deps;
    const { log } = this.#deps.env;
    const before = new Set(this.#rules.map(formatAllowRule));
    this.#rules = parseAndSortRules(listSavedRules(store.state));
    const added = this.#rules.map(formatAllowRule).filter((text) => !before.delete(text));
    const [addedText, removedText] = [added, [...before]].map((all) =>
      truncateText(all.join(', '), MAX_TEXT_CHARS),
    );
    if (addedText || removedText)
      log.info('allow rules changed', { added: addedText, removed: removedText });
    // An error can be ignored here, because the periodic `#check` tries again.
    this.#syncEnforcer().catch(() => {});
  }

  /** Whether the network has any rules, including rules that this version cannot parse. */
  get #hasRules(): boolean {
    return this.#rules.length > 0 || this.#versionProblem !== null;
  }

  /** A fault if the network has rules that this version cannot parse, or else null. */
  get #versionProblem(): RuleFault | null {
    return this.#network?.source.hasUnparsableRules ? createRuleFault('version') : null;
  }

  async #check(): Promise<void> {
    const { mesh, source, hasRemoteNames } = this.#network as Network;
    source.check();
    if (this.#enforcer === null) await this.#syncEnforcer();
    if (hasRemoteNames()) this.#enforcer?.enforce();
    this.#enforcer?.check();
    const localResult = this.#enforcer?.fault ?? this.#versionProblem;
    this.#deps.env.health.set(
      'rules',
      localResult &&
        createWarning(
          'rules-not-enforced',
          'rules',
          `allow rules are not fully enforced on this host: ${localResult.text}`,
        ),
    );
    const fault = this.#hasRules ? (this.#options.exemption ?? localResult) : null;
    const isPublished = fault?.code === this.#publishedProblem?.code;
    this.#publishedProblem = fault;
    if (isPublished) return;
    mesh.records.publish(HOST_RECORD_TYPE.ruleFault, 0, encodeUtf8(fault?.code ?? ''));
  }

  /**
   * Whether tables without saved rules are known to be obsolete. If `state.json` was lost, the
   * previous router's tables must keep filtering until the rules have returned from the network.
   */
  get #mayDeleteTables(): boolean {
    if (this.#enforcer !== null || this.#options.exemption !== null) return true;
    return this.#isUnencrypted || this.#network?.hasRemoteNames() === true;
  }

  #syncEnforcer(): Promise<void> {
    const { host, hostDeps } = this.#deps;
    const { exemption, bridge } = this.#options;
    const work = async (): Promise<void> => {
      if (this.#isStopped) return;
      if (this.#rules.length > 0 && exemption === null) {
        this.#enforcer ??= new AllowRuleEnforcer(
          this.#options,
          { ...this.#deps, listRouted: () => this.#network?.listRouted() ?? [] },
          this.#rules,
          this.#ruleNames,
        );
        this.#enforcer.update(this.#rules, this.#identities);
        if (!this.#hasTables) this.#enforcer.enforce();
        this.#hasTables = true;
      } else if (this.#hasTables && this.#mayDeleteTables) {
        const last = this.#enforcer;
        this.#enforcer = null;
        await last?.stop();
        this.#ruleNames.clear();
        await host.filter.apply(renderDeleteTablesScript(ALLOW_RULE_NFT_TABLE_REFS));
        const filter = { setBridge: bridge, filtersPackets: false };
        if (exemption === null) hostDeps.ip.change(hostDeps.netns.host, [filter]);
        this.#hasTables = false;
      }
    };
    this.#enforcerSync = this.#enforcerSync.then(work, work);
    return this.#enforcerSync;
  }

  /**
   * Adds or removes a rule, and reports the effect. A dry run only reports the effect.
   * @throws {RequestError} If the rule is invalid, this host is a worker, DNS is disabled, or the
   *   change cannot be saved.
   */
  async change({
    from,
    to,
    action,
    isDryRun = false,
  }: AllowRuleChangeRequest): Promise<AllowRuleChangeReply> {
    const identities = this.#requireIdentities();
    const { source } = this.#network as Network;
    source.check();
    const rule =
      action === 'add'
        ? this.#createRuleParser(identities)(from, to)
        : parseRule(from, to, identities.names.domain);
    const change = { text: formatCanonicalRule(rule), isActive: action === 'add' };
    source.assertAllowed(change);
    const others = this.#rules.filter((one) => formatAllowRule(one) !== formatAllowRule(rule));
    if (change.isActive && others.length >= MAX_RULES) {
      const text = `the limit of ${MAX_RULES} rules has been reached; give several workloads the same DNS name, and write one rule for that name`;
      throw new RequestError('too-many-rules', text, 409);
    }
    const effect = await this.#effect(change.isActive ? [...others, rule] : others, identities);
    if (!isDryRun) await this.#commit([change]);
    const evaluator = this.#createEvaluator();
    const isMatched = isTargetMatched(rule.to, evaluator, this.#knownTargets(identities));
    const unknown = [
      ...(evaluator.trustedAddresses(rule.from).size > 0 ? [] : [rule.from]),
      ...(isMatched ? [] : [rule.to]),
    ];
    return {
      ...effect,
      target: rule.to,
      rules: this.#rules.filter((one) => one.to === rule.to).map(formatAllowRule),
      unknown: [...new Set(unknown)].filter(isNamedEndpoint),
      isExternal: !isMatched && !isNamedEndpoint(rule.to),
    };
  }

  /**
   * Compares the rules with a rule file. In `apply` mode, makes them equal to it in one change.
   * @throws {RequestError} If the file is invalid, or for the same reasons as `change`.
   */
  async applyFile({ text, mode }: RuleFileRequest): Promise<RuleFileReply> {
    const identities = this.#requireIdentities();
    const { source, authority } = this.#network as Network;
    source.check();
    this.#assertAllRulesParsed();
    const rules = parseRuleFile(text, this.#createRuleParser(identities));
    if (mode !== 'check') authority.assertAdmin();
    const effect = await this.#effect(rules, identities);
    const changes = source.diff(new Set(rules.map(formatCanonicalRule)));
    const targets = new Set(rules.map(({ to }) => to));
    const opened = new Set(this.#rules.flatMap(({ to }) => (targets.has(to) ? [] : to)));
    if (mode === 'apply' && changes.length > 0) await this.#commit(changes);
    const linesOf = (isActive: boolean): string[] =>
      parseAndSortRules(changes.flatMap((one) => (one.isActive === isActive ? one.text : []))).map(
        (rule) => formatRuleFileLine(rule, identities.names.domain),
      );
    return {
      ...effect,
      added: linesOf(true),
      removed: linesOf(false),
      opened: [...opened],
      count: rules.length,
      unmatched: this.#findUnmatched(rules),
    };
  }

  /**
   * Returns the rules as a rule file.
   * @throws {RequestError} If DNS is disabled, or the file would be incomplete.
   */
  exportFile(): string {
    this.#assertAllRulesParsed();
    return formatRuleFile(this.#rules, this.#requireIdentities().names.domain);
  }

  #assertAllRulesParsed(): void {
    const problem = this.#versionProblem;
    if (problem !== null) throw new RequestError('rules-too-new', problem.text, 409);
  }

  #requireIdentities(): LocalIdentitySources {
    if (this.#identities !== null) return this.#identities;
    if (this.#isUnencrypted) {
      const text =
        'access rules need a network password, because without one any machine that can connect could remove them; set the same password on all hosts, and restart their routers';
      throw new RequestError('no-password', text, 409);
    }
    const text = 'allow rules require DNS, which is disabled on this host';
    throw new RequestError('names-off', text, 409);
  }

  /** Returns a function that parses the rules to be added, and refuses external targets. */
  #createRuleParser(identities: LocalIdentitySources): (from: string, to: string) => AllowRule {
    const { domain } = identities.names;
    const [evaluator, known] = [this.#createEvaluator(), this.#knownTargets(identities)];
    const isKnown = (to: string): boolean =>
      evaluator.targets.includes(to) || isTargetMatched(to, evaluator, known);
    return (from, to) => {
      const rule = parseRule(from, to, domain);
      assertTargetInOverlay(rule, to, domain, isKnown);
      return rule;
    };
  }

  /** Applies changes, and waits until they are saved and in the kernel. */
  async #commit(changes: readonly RuleChange[]): Promise<void> {
    const { store } = this.#deps;
    const { source, authority } = this.#network as Network;
    source.set(changes);
    await Promise.all([this.#enforcerSync, store.flush(), authority.flush()]);
    await this.#enforcer?.settle();
    await this.#check();
    if (store.saveError === null) return;
    const text = `the rule change is in effect, but could not be saved (${store.saveError}); it may be lost when this router restarts`;
    throw new RequestError('rules-unsaved', text, 503);
  }

  #findUnmatched(rules: readonly AllowRule[]): AllowRulesReport['Unmatched'] {
    if (rules.length === 0) return [];
    const identities = this.#requireIdentities();
    const evaluator = this.#createEvaluator(rules);
    return findUnmatchedRules(evaluator, this.#knownTargets(identities));
  }

  #knownTargets(identities: LocalIdentitySources): KnownTargets {
    let names: ReadonlySet<string> | undefined;
    let networks: readonly Cidr[] | undefined;
    return {
      names: () => (names ??= this.#listKnownNames(identities)),
      networks: () => (networks ??= this.#listKnownNetworks(identities)),
    };
  }

  #listKnownNames(identities: LocalIdentitySources): Set<string> {
    const { mesh } = this.#network as Network;
    const hosts = [...mesh.topology.peers.values()].map(({ nickname }) => toDnsLabel(nickname));
    const local = this.#enforcer?.describePorts();
    const self = getLocalHostIdentityForRules(this.#deps, identities);
    const selected = [self, ...(local?.ports ?? [])].flatMap(
      (one) => local?.evaluator.targetsOf(one) ?? [],
    );
    return new Set([...hosts.filter((name) => name !== null), ...selected]);
  }

  #listKnownNetworks(identities: LocalIdentitySources): Cidr[] {
    const { range, listOffers } = this.#network as Network;
    const { host, hostDeps } = this.#deps;
    const named = [...identities.names.table.all()]
      .filter(isLiveNameEntry)
      .flatMap(({ data }) => parseIpOrNull(data) ?? [])
      .map((address) => ({ address, prefixLength: getAddressBitLength(address) }));
    const subnets = [
      ...host.exposures().map(({ cidr }) => cidr),
      ...[...listOffers().values()].flat(),
    ];
    const networks = [range ?? [], subnets.map(parseCidr)].flat();
    return [...networks.flatMap((one) => hostDeps.ipv6Mapping.withDerived([one])), ...named];
  }

  /**
   * Tests in the kernel that each local target drops a packet that no rule allows.
   * @throws {RequestError} If the kernel cannot trace packets.
   */
  probeTargets(): Promise<RuleTargetProbeResult[]> {
    return this.#probeQueue.run('', async () => {
      const [enforcer, identities] = [this.#enforcer, this.#identities];
      if (enforcer === null || identities === null) return [];
      const { mesh, listOffers } = this.#network as Network;
      const { host, hostDeps, env } = this.#deps;
      const { bridge, dnsPort } = this.#options;
      const { ports, evaluator } = enforcer.describePorts();
      // A port without carrier, such as that of a stopped VM, receives no frames at all.
      const links = hostDeps.ip.links(hostDeps.netns.host);
      const running = new Set(links.flatMap(({ index, carrier }) => (carrier ? index : [])));
      const self = getLocalHostIdentityForRules(this.#deps, identities);
      const lans = (listOffers().get(mesh.topology.self.name) ?? []).map(parseCidr);
      const targets = [
        { ...self, portIndex: null },
        ...listLanTargets(lans, evaluator),
        ...ports.flatMap((port) =>
          running.has(port.index) ? { ...port, portIndex: port.index } : [],
        ),
      ];
      const exposed = host.exposures().map(({ cidr }) => parseCidr(cidr));
      const sources = chooseProbeSources(exposed, hostDeps.ipv6Mapping);
      const probes = planTargetProbes(targets, evaluator, sources, [dnsPort]);
      return await runTargetProbes(probes, bridge, hostDeps, () => env.clock.nowMs());
    });
  }

  /** Returns a warning for each target name that would end if the given hosts were removed. */
  describeRemoval(hosts: ReadonlySet<PeerName>): string[] {
    if (hosts.size === 0) return [];
    const { exemption } = this.#options;
    const usesNames = this.#rules.some(({ from, to }) => [from, to].some(isNamedEndpoint));
    if (exemption !== null && usesNames) {
      return [
        `this host does not enforce access rules (${exemption.text}), so it cannot list the names that end with this removal, which may leave their addresses open; run this command on an admin that enforces rules, or first check 'weave allow' and 'weave status dns' on a worker that does`,
      ];
    }
    return this.#ruleNames.describeRemoval(hosts, this.#rules);
  }

  /** Returns the number of neighbours that have confirmed the last change signed on this host. */
  countConfirmations(): number {
    return this.#network?.mesh.membershipConfirmations().length ?? 0;
  }

  /**
   * Predicts the impact of a rule change, so that the user can be warned. `deniedConnections` lists
   * the open TCP connections to this host and its workloads that the change would block.
   * `restrictedHosts` lists the hosts that would accept less traffic than before.
   */
  async #effect(
    rules: readonly AllowRule[],
    identities: LocalIdentitySources,
  ): Promise<AllowRuleChangeEffect> {
    const { host, hostDeps } = this.#deps;
    const before = this.#createEvaluator();
    const after = this.#createEvaluator(rules);
    const kept = new Set(rules.map(formatCanonicalRule));
    const removed = before.rules.filter((rule) => !kept.has(formatCanonicalRule(rule)));
    // Returns whether the change restricts access to a workload or host. Adding the first rule for
    // a target restricts it, because a target without rules accepts all traffic. Removing a rule
    // also restricts the target, unless no rule remains.
    const isNarrowed = (identity: AllowRuleIdentity): boolean => {
      const targets = before.targetsOf(identity);
      const isStricter = targets.length === 0 || removed.some(({ to }) => targets.includes(to));
      return isStricter && after.targetsOf(identity).length > 0;
    };
    const { table } = identities.names;
    const self = getLocalHostIdentityForRules(this.#deps, identities);
    const blockedConnections = (path: string | null, identity: AllowRuleIdentity): string[] =>
      (isNarrowed(identity) ? listIncomingTcpConnections(path, hostDeps.netns) : [])
        .filter(({ from, to }) => from !== to)
        // Skip connections that don't use the overlay, because the rules don't apply to them.
        .filter(({ from, to }) =>
          path === null
            ? host.routes.overlayNetworkOf(from) !== null
            : identity.addresses.includes(to),
        )
        .filter((one) => !after.evaluate(identity, { ...one, protocol: 'TCP' }).isAllowed)
        .map(({ from, port }) => `${after.displayName(from)} (port ${port})`);
    const blockedWorkloadConnections = (await host.attachments()).flatMap(({ netnsPath, cidrs }) =>
      blockedConnections(netnsPath, {
        addresses: cidrs.map((cidr) => parseCidr(cidr).address),
        labels: [],
      }),
    );
    const others = hostEntries(identities)
      .filter(({ origin }) => origin !== table.localPeer)
      .filter(({ data }) => isNarrowed({ addresses: [data as Ip], labels: [] }))
      .map(({ data }) => ({ name: after.displayName(data as Ip), isThisHost: false }));
    const localResult = isNarrowed(self) ? [{ name: identities.nickname(), isThisHost: true }] : [];
    return {
      isSigned: this.#network?.authority.members.isAdmin === true,
      deniedConnections: [
        ...new Set([...blockedConnections(null, self), ...blockedWorkloadConnections]),
      ],
      restrictedHosts: [...localResult, ...others],
    };
  }

  /**
   * Explains whether the rules allow a connection. Returns null if there are no rules.
   * @param from The source, as an IP address or a host's peer name. `to` has the same form.
   * @param port The destination port, in the syntax of `parsePort`.
   * @throws {RequestError} If an endpoint or the port is invalid.
   */
  explain(from: string, to: string, port: string): PolicyExplanationReply | null {
    const identities = this.#identities;
    if (identities === null || !this.#hasRules) return null;
    // Report the result as unknown if a newer version of Weave Net has published a rule that this
    // version cannot parse. That rule might allow or block the connection.
    const fault = this.#versionProblem;
    if (fault !== null) return { allowed: null, lines: [`unknown: ${fault.text}`] };
    const evaluator = this.#createEvaluator();
    const [source, target] = [from, to].map((end) => this.#addressOf(end, identities)) as [Ip, Ip];
    const { number, protocol } = parsePort(port);
    const attempt = { from: source, protocol, port: number ?? 0 };
    const { rules, allowing, isAllowed } = evaluator.evaluate(evaluator.subjectAt(target), attempt);
    const name = evaluator.displayName(target);
    const service = `${protocol.toLowerCase()}/${number}`;
    const lines =
      allowing !== undefined
        ? [`allowed by the rule ${formatAllowRule(allowing)}`]
        : isAllowed
          ? [`${name} has no rules, so it accepts all traffic`]
          : [`${service} is refused: ${name} accepts only`, ...rules.map(formatAllowRule)];
    const unenforced = this.report()?.Unenforced ?? [];
    if (!isAllowed && unenforced.length > 0)
      lines.push(`not enforced on: ${unenforced.join(', ')}`);
    return { allowed: isAllowed, lines };
  }

  #addressOf(end: string, identities: LocalIdentitySources): Ip {
    const host = hostEntries(identities).find(({ origin }) => formatPeerName(origin) === end);
    const address = parseIpOrNull(host?.data ?? end);
    if (address !== null) return address;
    throw new RequestError(
      'endpoint-invalid',
      `cannot find an overlay address for ${truncateText(end, 100)}`,
    );
  }

  /** Builds the rules section of the status report. Returns null if there are no rules. */
  report(): AllowRulesReport | null {
    if (this.#network === null || !this.#hasRules) return null;
    const { mesh, source } = this.#network;
    const { records: recordStore, topology } = mesh;
    const isComplete = this.#identities !== null && this.#network.hasRemoteNames();
    const unenforced = [...topology.peers].flatMap(([name, { nickname }]) => {
      const published =
        name === topology.self.name ? this.#publishedProblem : this.#remoteProblems.get(name);
      const fault = recordStore.isOrigin(name) ? published?.text : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return {
      Rules: this.#rules.map(formatAllowRule),
      Origins: source.describeOrigins(),
      Unmatched: isComplete ? this.#findUnmatched(this.#rules) : [],
      Unenforced: unenforced.sort(),
      NameWarnings: this.#ruleNames.listWarnings(),
      Denied: this.#enforcer?.refusals.list(this.#deps.env.clock.nowMs()) ?? [],
    };
  }

  /** Creates an evaluator that predicts how each target's own host applies the rules. */
  #createEvaluator(rules = this.#rules): RuleEvaluator {
    return this.#ruleNames.createEvaluator(rules, 'predict');
  }
}

const hostEntries = ({ names }: LocalIdentitySources): DnsNameEntry[] =>
  [...names.table.all()].filter(
    (entry) =>
      entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID &&
      entry.type === 'A' &&
      isLiveNameEntry(entry),
  );
