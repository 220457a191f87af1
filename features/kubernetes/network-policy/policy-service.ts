/**
 * Enforces Kubernetes network policies for the pods on this node:
 *
 *   API server ─▶ validation ─▶ cluster state ─▶ compiler ─▶ nftables rules ─▶ kernel
 *                                 ▲      ▲                                       │
 *             other nodes' pod ports    pod bridge ports ◀─ unblocked afterwards ─┘
 *
 * The rules are always compiled from the complete cluster state, so repeated, late or reordered
 * events are harmless. The rules stay in the kernel after the process exits. After a restart, they
 * remain in force until the cluster state has been loaded again.
 */

import { Registry } from 'prom-client';
import { ConntrackFlusher } from '../../../host/filter/conntrack-flusher.ts';
import { DroppedPacketReader } from '../../../host/filter/dropped-packet-reader.ts';
import { DROP_NFLOG_GROUP } from '../../../host/filter/filter-rule.ts';
import { NFLOG_CAPTURE_BYTES } from '../../../host/filter/parse-flow.ts';
import { TABLES } from '../../../host/firewall/layout.ts';
import {
  deriveLinkLocalAddress,
  type PodBridgePort,
} from '../../../host/firewall/port-security-set-elements.ts';
import type { KernelPlan, TableWrite } from '../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../host/reconciler/reconciled-plan.ts';
import { writeTablesOnce } from '../../../host/reconciler/table-writer.ts';
import type { PolicyExplanationReply } from '../../../lib/api/network-policy-endpoints.ts';
import { METRICS_CACHE_TTL_MS } from '../../../lib/api/transport.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { errorCode } from '../../../lib/core/errors.ts';
import { OwnedFact, untracked } from '../../../lib/core/facts.ts';
import type { Follower } from '../../../lib/core/io/follower.ts';
import { type Ip, ipFromBytes } from '../../../lib/core/ip.ts';
import { ReportMetrics } from '../../../lib/core/metrics.ts';
import { formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { cacheResult } from '../../../lib/core/promises.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import type { KubernetesApiRequest } from '../client/client.ts';
import type { ResourceWatcher, WatchedResource } from '../client/resource-watcher.ts';
import { PODS_BLOCKED, WATCH_FAILED } from '../problems.ts';
import {
  ClusterObjectLoader,
  PRIMARY_NETWORK_RESOURCES,
  SECONDARY_NETWORK_RESOURCES,
} from './cluster-object-loader.ts';
import type { PodPort as PolicyPort } from './compiler/cluster-objects.ts';
import { type ClusterObjectKind, ClusterState } from './compiler/cluster-state.ts';
import { PolicyCompiler } from './compiler/compiler.ts';
import {
  buildPolicyTables,
  DELETE_BRIDGE_TABLE_SCRIPT,
  NFT_FIB_SUPPORT_TEST_SCRIPT,
} from './compiler/render-ruleset.ts';
import { buildStartupRuleset, type LocalTrafficMatchMethod } from './compiler/ruleset.ts';
import { DropLog } from './drop-log.ts';
import { DuplicateAddressFinder } from './duplicate-addresses.ts';
import { explainRequest } from './explain-request.ts';
import { assertNotFinished, explainDrop, qualifyVerdict } from './explain-verdicts.ts';
import { createEnforcementDelayHistogram, registerPolicyMetrics } from './metrics.ts';
import type { buildNetworkPolicyConfig } from './options.ts';
import { PodAddressExchange } from './pod-address-exchange.ts';
import {
  describePolicyWarnings,
  findUnenforcedPolicies,
  type PolicyWarning,
  PolicyWarningReporter,
} from './policy-warning-reporter.ts';
import { formatNetworkPolicyReport, type NetworkPolicyReport } from './status-report.ts';

/** A sysctl that exists only while IPVS is loaded. kube-proxy uses IPVS in some modes. */
const IPVS_SYSCTL = 'net/ipv4/vs/amemthresh';

/**
 * Maximum number of distinct error codes that get their own failure counter. Failures with any
 * further code are counted under `other`. A limit is needed because the codes come from external
 * programs.
 */
const MAX_CODES = 64;

/** How often to look for duplicate addresses, and for policy kinds that are not enforced. */
const SCAN_INTERVAL_MS = 15_000;
/** Timeout for each request of a scan. It is short because `weave npc explain` waits for a scan. */
const SCAN_TIMEOUT_MS = 2000;

/**
 * How long a CNI ADD waits for the pod's policies. It covers the hold-down of a reused address, and
 * is short because the kubelet shows no reason, and cannot delete the pod, until the ADD has ended.
 */
const ADMISSION_TIMEOUT_MS = 15_000;
/** How long a refused pod is remembered. The kubelet tries again well within this time. */
const REFUSAL_MEMORY_MS = 60_000;
const POD_UNKNOWN =
  'the API server has not reported a new pod, or its namespace, to the router on this node';
const POD_UNKNOWN_ADVICE =
  "check that this node reaches the API server, and that 'kubectl get pods -A' lists the pod; a static pod needs its mirror pod";

export type PolicyContext = FeatureContext<
  ReturnType<typeof buildNetworkPolicyConfig> & { readonly noMasqLocal: boolean }
>;

interface PolicyPlan extends KernelPlan {
  /** The blocked ports that may open once the kernel has the tables. */
  readonly portsToOpen: readonly PolicyPort[];
}

export class PolicyService {
  /** The resource kinds to watch for the lifetime of the process. */
  readonly watchedResources: readonly WatchedResource[];
  /**
   * Returns only the policy metrics, for the port that Weave Net 2's policy controller used. The
   * result is cached for up to a second.
   */
  readonly metrics: () => Promise<string>;
  readonly #context: PolicyContext;
  /** This host's node name in the API server. */
  readonly #nodeName: string;
  /**
   * Whether Weave Net runs as a secondary pod network. If so, it enforces MultiNetworkPolicy
   * objects instead of NetworkPolicy objects.
   */
  readonly #isSecondNetwork: boolean;
  readonly #cluster: ClusterState;
  readonly #counters = { fullApplies: 0, changeApplies: 0, repairs: 0 };
  /** The number of nftables failures for each of at most MAX_CODES error codes, and `other`. */
  readonly #failures = new Map<string, number>();
  /** The numbers of NFLOG queue overflows and malformed NFLOG messages. */
  readonly #lost = { packets: 0, malformed: 0 };
  readonly #enforcementDelays = createEnforcementDelayHistogram();
  readonly #loader: ClusterObjectLoader;
  readonly #warnings: PolicyWarningReporter;
  /** The policies of unsupported kinds that the last successful scan found. */
  readonly #unenforcedPolicies = new OwnedFact<readonly PolicyWarning[]>([]);
  readonly #dropLog: DropLog;
  readonly #dropReader: DroppedPacketReader;
  readonly #conntrackFlusher: ConntrackFlusher;
  readonly #podAddresses: PodAddressExchange;
  #clusterWatch: ResourceWatcher | null = null;
  #plan: ReconciledPlan<PolicyPlan> | null = null;
  /** Copies the pods' bridge ports into the cluster state. */
  #portFollower: Follower | null = null;
  readonly #localTrafficMatch = new OwnedFact<LocalTrafficMatchMethod | null>(null);
  /** Whether the cluster state has been complete at least once. */
  readonly #hasSynced = new OwnedFact(false);
  /** Whether the cluster's policies have been applied at least once since `start`. */
  #isEnforcing = false;
  /** When the current series of refused pods began and was last extended. */
  #refusals: { readonly firstMs: number; readonly lastMs: number } | null = null;

  constructor(context: PolicyContext) {
    const { config, env, processEnv } = context;
    const { log, clock } = env;
    const nodeName = processEnv['HOSTNAME'] || config.nickname;
    this.#context = context;
    this.#nodeName = nodeName;
    this.#isSecondNetwork = config.kubernetes?.isSecondNetwork ?? false;
    this.#cluster = new ClusterState(nodeName);
    const sources = this.#isSecondNetwork ? SECONDARY_NETWORK_RESOURCES : PRIMARY_NETWORK_RESOURCES;
    this.#loader = new ClusterObjectLoader(context, sources, this.#cluster);
    this.watchedResources = (Object.keys(sources) as ClusterObjectKind[]).flatMap((kind) => {
      const { path, isOptional = false } = sources[kind];
      return path === null ? [] : { path, isOptional, sink: this.#loader.sink(kind) };
    });
    this.#warnings = new PolicyWarningReporter(nodeName, env);
    const explain = explainDrop.bind(null, this.#cluster);
    this.#dropLog = new DropLog({ log, explain }, clock.nowMs());
    this.#dropReader = new DroppedPacketReader(DROP_NFLOG_GROUP, NFLOG_CAPTURE_BYTES, {
      env,
      onPacket: ({ payload, prefix }) => this.#dropLog.handlePacket(payload, prefix, clock.nowMs()),
      onLost: (what) => {
        this.#lost[what] += 1;
      },
    });
    this.#conntrackFlusher = new ConntrackFlusher(env);
    this.#podAddresses = new PodAddressExchange(context, {
      nodeName,
      cluster: this.#cluster,
      onRemoteReuse: (addresses) => this.#flushRemoteAddresses(addresses),
    });
    env.health.watch(() => describePolicyWarnings(this.#policyWarnings()));
    env.health.watch(() => this.#findBlockedPods());
    const registry = new Registry();
    this.#registerMetrics(registry);
    context.register({ registerMetrics: (metrics) => this.#registerMetrics(metrics.registry) });
    this.metrics = cacheResult(() => registry.metrics(), METRICS_CACHE_TTL_MS, clock);
  }

  #registerMetrics(registry: Registry): void {
    registerPolicyMetrics(
      new ReportMetrics(registry, async () => this.report(), this.#context.env.log),
    );
    registry.registerMetric(this.#enforcementDelays);
  }

  /**
   * Starts enforcement. Call this after the host's network is set up, and before pods can be added.
   * @param watch A running watch that includes `watchedResources`.
   */
  async start(watch: ResourceWatcher): Promise<void> {
    const { config, host, hostDeps, ipam, scope, env } = this.#context;
    const { health, scheduler } = env;
    const compiler = new PolicyCompiler(this.#cluster, this.#nodeName, {
      allowMulticast: config.allowMulticast,
      podSubnet: ipam?.defaultSubnet,
    });
    scope.add('network policies', () => this.stop());
    this.#clusterWatch = watch;
    await this.#checkIpvs();
    this.#podAddresses.start();
    scheduler.follow("the other nodes' pod addresses", () => {
      this.#podAddresses.check();
      // The first rules must have the pod ranges, which depend on the nodes.
      if (watch.isSynced) this.#hasSynced.value = true;
    });
    this.#portFollower = scheduler.follow("this node's pod addresses", () => {
      const ports = host.portSecurity.ports();
      // Publish first, while the cluster state still shows each address with its former pod.
      untracked(() => this.#podAddresses.publish(ports));
      this.#cluster.setPorts(ports?.map(policyPort) ?? null);
    });
    this.#portFollower.catchUp();
    if (this.#cluster.ports === null) {
      // The router isn't tracking pod bridge ports, so delete any nftables bridge table that an
      // earlier router process left. The port names in that table may now belong to other pods.
      // Ignore errors, because some kernels don't support bridge tables.
      await writeTablesOnce(hostDeps, DELETE_BRIDGE_TABLE_SCRIPT).catch(() => {});
    }
    this.#plan = host.reconciler.add<PolicyPlan>(scope, {
      name: 'policies',
      what: 'the network policy rules',
      tables: TABLES.networkPolicies,
      // No request may wait for the first plan, because the API server can be down for hours.
      isOptional: true,
      plan: () => this.#planRules(compiler),
      onApplied: (plan, _previous, write) => this.#handleApplied(plan, write),
    });
    this.#countFailures(this.#plan);
    // A failure is retried, and reported as a problem.
    await this.#plan.settle().catch(() => {});
    scheduler.every(1000, 'dropped connections', () => this.#dropReader.poll());
    scheduler.every(1000, 'the IPVS module', () => this.#checkIpvs());
    scheduler.everyWhile(
      () => this.#policyWarnings().length > 0,
      1000,
      'network policy warnings',
      () => this.reportWarnings(),
    );
    const duplicates = new DuplicateAddressFinder();
    health.watch(() => duplicates.problems);
    scheduler.every(SCAN_INTERVAL_MS, 'pod addresses', () => duplicates.scan(this.#cluster));
    scheduler.every(
      SCAN_INTERVAL_MS,
      'unenforced policy kinds',
      () => this.scanUnenforcedPolicies(),
      true,
    );
  }

  #planRules(compiler: PolicyCompiler): PolicyPlan {
    const { bridge, allowMulticast } = this.#context.config;
    const isProvisional = !this.#hasSynced.value;
    const ruleset = isProvisional
      ? buildStartupRuleset({ bridge, allowMulticast })
      : compiler.compile();
    return {
      tables: buildPolicyTables({ ...ruleset, localTrafficMatch: this.#localTrafficMatch.value }),
      isProvisional,
      portsToOpen: this.#listOpenable(ruleset.portsToOpen),
    };
  }

  /** New pods stay blocked while some policies are unknown, or their address is held down. */
  #listOpenable(ports: readonly PolicyPort[]): PolicyPort[] {
    return this.#isSynced ? ports.filter((port) => !this.#podAddresses.isHeldDown(port)) : [];
  }

  #handleApplied({ isProvisional, portsToOpen }: PolicyPlan, write: TableWrite): void {
    const { host, env } = this.#context;
    if (write.extent !== 'none') {
      this.#counters[write.extent === 'full' ? 'fullApplies' : 'changeApplies'] += 1;
      this.#enforcementDelays.observe(write.waitedMs / 1000);
    }
    if (write.isRepair) this.#counters.repairs += 1;
    if (isProvisional || !this.#isSynced) return;
    if (!this.#isEnforcing) env.log.info('cluster state synced; enforcing network policies');
    this.#isEnforcing = true;
    // A hold-down may have begun during the transaction.
    const openable = new Set(this.#listOpenable(portsToOpen));
    const ports = host.portSecurity.ports()?.filter((port) => openable.has(policyPort(port)));
    if (!ports?.length) return;
    this.#conntrackFlusher.flush(new Set(ports.flatMap(({ addresses }) => addresses)));
    host.portSecurity.openPorts(ports);
  }

  #countFailures(plan: ReconciledPlan<PolicyPlan>): void {
    let counted: unknown;
    plan.guard(() => {
      const { state } = plan;
      if (state.kind !== 'failed' || state === counted) return;
      counted = state;
      const code = errorCode(state.error);
      const key = this.#failures.has(code) || this.#failures.size < MAX_CODES ? code : 'other';
      this.#failures.set(key, (this.#failures.get(key) ?? 0) + 1);
    });
  }

  /**
   * Looks for policies of kinds that Weave Net does not enforce. Call this periodically.
   * @throws If a request fails. The result of the last scan is then kept.
   */
  async scanUnenforcedPolicies(): Promise<void> {
    const client = this.#clusterWatch?.client;
    // Those kinds apply to the primary network, so they are not a secondary network's concern.
    if (client === undefined || this.#isSecondNetwork) return;
    const requestJson = (call: KubernetesApiRequest) =>
      client.requestJson({ ...call, timeoutMs: SCAN_TIMEOUT_MS });
    this.#unenforcedPolicies.value = await findUnenforcedPolicies({ requestJson });
  }

  /** Creates events for the policies that are not enforced as written. Call this every second. */
  async reportWarnings(): Promise<void> {
    if (this.#clusterWatch !== null)
      await this.#warnings.report(this.#policyWarnings(), this.#clusterWatch.client);
  }

  /** Stops updating the rules, but leaves them in force. */
  async stop(): Promise<void> {
    await Promise.all([this.#plan?.stop(), this.#portFollower?.stop()]);
    this.#plan = null;
    this.#isEnforcing = false;
    this.#dropReader.close();
    this.#conntrackFlusher.close();
  }

  /**
   * Checks whether network policies are being enforced. Returns null if they are, or otherwise a
   * message that explains why not.
   */
  fault(): string | null {
    const { phase, error } = this.#state();
    if (error !== null || phase === 'enforcing') return error;
    const [failure] = this.#clusterWatch?.failures ?? [];
    return `the cluster state has not been synced yet${failure ? `: ${failure.reason}` : ''}`;
  }

  /**
   * Waits until a new pod's policies are applied and its bridge port is open. Returns null if they
   * are, or otherwise the reason why the pod would stay isolated.
   * @throws {WeaveError} If the kernel rejects the update, or the router is stopping.
   */
  async admitPod(portName: string): Promise<string | null> {
    // Skip the pauses. A failure is retried, and is the reason if the port stays closed.
    this.#portFollower?.catchUp();
    this.#plan?.settleAnnounced().catch(() => {});
    if (await this.#context.host.portSecurity.waitUntilOpen(portName, ADMISSION_TIMEOUT_MS)) {
      this.#refusals = null;
      return null;
    }
    const lastMs = this.#context.env.clock.nowMs();
    this.#refusals = { firstMs: this.#recentRefusals?.firstMs ?? lastMs, lastMs };
    const problem = this.#findBlockedPods();
    return problem === null ? (this.fault() ?? POD_UNKNOWN) : formatProblem(problem);
  }

  get #recentRefusals() {
    const ageMs = this.#context.env.clock.nowMs() - (this.#refusals?.lastMs ?? 0);
    return ageMs < REFUSAL_MEMORY_MS ? this.#refusals : null;
  }

  #findBlockedPods(): Problem | null {
    const create = (cause: string, advice: string): Problem =>
      PODS_BLOCKED.create('pods/policies', `new pods are refused because ${cause}`, advice);
    const failure = this.#clusterWatch?.failures.find(({ kind }) => kind === 'pods');
    if (failure !== undefined) {
      const advice = this.#clusterWatch?.client.tokenAdvice ?? WATCH_FAILED.advice;
      return create(`the router cannot watch pods: ${failure.reason}`, advice);
    }
    // A single refusal is normal for a pod that is deleted during its ADD, so wait for a retry.
    const { firstMs = 0, lastMs = 0 } = this.#recentRefusals ?? {};
    const isRepeated = lastMs - firstMs >= ADMISSION_TIMEOUT_MS;
    return isRepeated && this.fault() === null ? create(POD_UNKNOWN, POD_UNKNOWN_ADVICE) : null;
  }

  /** Returns the output of `weave status npc`. */
  statusText(): string {
    return formatNetworkPolicyReport(this.report());
  }

  /** @throws {RequestError} If the pod has finished. */
  podAddresses(name: string): readonly Ip[] {
    const pod = this.#cluster.pods.get(name);
    if (pod !== undefined) assertNotFinished(pod);
    return pod?.addresses ?? [];
  }

  /**
   * Explains whether the policies allow a connection. `ExplainRequest` describes the parameters.
   * @throws {RequestError} If a pod is unknown or the port is invalid.
   */
  async explain(from: string, to: string, port: string): Promise<PolicyExplanationReply> {
    const { config, hostDeps, ipam } = this.#context;
    const context = {
      cluster: this.#cluster,
      podSubnet: ipam?.defaultSubnet,
      ipv6Mapping: hostDeps.ipv6Mapping,
      isSecondNetwork: this.#isSecondNetwork,
      meshPort: config.port,
      dnsPort: config.dns?.listen.port ?? null,
      // The host firewall cannot prevent the source NAT of packets that IPVS forwards.
      keepsPodSources: config.noMasqLocal && this.#localTrafficMatch.value === null,
    };
    const [reply] = await Promise.all([
      explainRequest(context, this.#clusterWatch?.client, { from, to, port }),
      // The periodic scan reports failures.
      this.scanUnenforcedPolicies().catch(() => {}),
    ]);
    const gaps = this.#policyWarnings().flatMap(({ isIgnored, message }) =>
      isIgnored ? message : [],
    );
    if (!this.#isSynced) gaps.unshift('this node has not read all policies from the API server');
    else if (this.#clusterWatch?.failures.length)
      gaps.unshift('this node cannot watch the API server, so its policies may be out of date');
    const { error } = this.#state();
    if (error !== null) gaps.unshift(error);
    return qualifyVerdict(reply, gaps);
  }

  #policyWarnings(): PolicyWarning[] {
    return [...this.#unenforcedPolicies.value, ...this.#loader.policyWarnings()];
  }

  /**
   * Whether all policies are known. This becomes false again if a policy CRD is installed that the
   * router is not allowed to list.
   */
  get #isSynced(): boolean {
    return this.#clusterWatch?.isSynced === true;
  }

  /** Keeps a new pod on another node from inheriting connections to this node's pods. */
  #flushRemoteAddresses(addresses: ReadonlySet<Ip>): void {
    const { policies, clusterPolicies } = this.#cluster;
    if (this.#isEnforcing && policies.size + clusterPolicies.size > 0)
      this.#conntrackFlusher.flush(addresses);
  }

  /** Polling is necessary, because the module can be loaded at any time without notification. */
  async #checkIpvs(): Promise<void> {
    const { env, hostDeps } = this.#context;
    const match = this.#localTrafficMatch;
    if (hostDeps.sysctl.read(hostDeps.netns.host, IPVS_SYSCTL) === null) match.value = null;
    else if (match.value === null) {
      match.value = await writeTablesOnce(hostDeps, NFT_FIB_SUPPORT_TEST_SCRIPT).then(
        () => 'addresses',
        () => 'sockets',
      );
      env.log.info('detected IPVS; also enforcing network policies on IPVS Service traffic');
    }
  }

  #state(): Pick<NetworkPolicyReport, 'phase' | 'settled' | 'error'> {
    return {
      phase:
        this.#isEnforcing && this.#isSynced
          ? 'enforcing'
          : this.#plan === null
            ? 'starting'
            : 'waiting',
      settled: this.#hasSynced.value && this.#plan?.isSettled === true,
      error: this.#context.host.policyProblem ?? this.#plan?.problem?.message ?? null,
    };
  }

  report(): NetworkPolicyReport {
    const { pods, namespaces, policies } = this.#cluster;
    return {
      version: this.#context.version,
      node: this.#nodeName,
      ...this.#state(),
      closedPorts: (this.#cluster.ports ?? []).filter(({ isClosed }) => isClosed).length,
      objects: {
        pods: pods.size,
        localPods: [...pods.values()].filter(({ nodeName }) => nodeName === this.#nodeName).length,
        namespaces: namespaces.size,
        policies: policies.size,
      },
      api: {
        server: this.#clusterWatch?.client.server ?? '',
        failing: this.#clusterWatch?.failures ?? [],
        failures: this.#clusterWatch?.failureCount ?? 0,
      },
      rules: { ...this.#counters, failures: Object.fromEntries(this.#failures) },
      problems: this.#loader.problems(),
      unenforced: this.#unenforcedPolicies.value.map(({ message }) => message),
      problemsSinceStart: this.#loader.problemsSinceStart,
      blocked: this.#dropLog.blockedCounts(),
      linesSuppressed: this.#dropLog.suppressedLineCount,
      lost: {
        packets: this.#lost.packets,
        malformed: this.#lost.malformed + this.#dropLog.malformedPacketCount,
      },
    };
  }
}

/** An unchanged port keeps its object, so that the compiler can skip it. */
const policyPort = memoise(
  (port: PodBridgePort): PolicyPort => ({
    ...port,
    linkLocal: ipFromBytes(deriveLinkLocalAddress(port.mac)),
  }),
);
