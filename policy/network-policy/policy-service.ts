/**
 * Enforces the network policies of Kubernetes for the pods of this node:
 *
 *   API server ─▶ intake ─▶ cluster ─compile─▶ ruleset ─▶ filter ─▶ kernel
 *                              ▲                            │ laid
 *                        ports of pods ◀──────open──────────┘
 *
 * The rules are made from the full state each time, so events that are repeated, late or out of
 * order do no harm. Rules of an earlier run stay until the full state is known; those of this run
 * stay when the process ends.
 */

import { METRICS_VALID_MS } from '../../api/limits.js';
import type { Env } from '../../core/env.js';
import { type Ip, ipFromBytes } from '../../core/ip.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import { reused } from '../../core/reuse-result.js';
import type { KeptRules } from '../../host/firewall/filter-writer.js';
import { linkLocalAddress, type PodPort } from '../../host/firewall/port-elements.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import type { FollowedKind } from '../../kubernetes/client/follower.js';
import { Cluster, type Kind } from '../compiler/cluster.js';
import { Compiler } from '../compiler/compiler.js';
import { DELETE_FRAME_TABLE } from '../compiler/frame-rules.js';
import type { PodPort as PolicyPort } from '../compiler/objects.js';
import {
  LOG_GROUP,
  OWN_ADDRESSES_TEST,
  renderAll,
  renderChange,
  TABLES,
} from '../compiler/render.js';
import { type OwnPackets, type Ruleset, startRuleset } from '../compiler/ruleset.js';
import { DropWatch } from '../drop-watch.js';
import { InheritedConnections } from '../flush-conntrack.js';
import { PACKET_COPY_BYTES } from '../parse-flow.js';
import { CLUSTER_NETWORK, SECOND_NETWORK } from './cluster-sources.js';
import { NpcCounters } from './counters.js';
import { DropLog } from './drop-log.js';
import { Intake } from './intake.js';
import { policyMetrics } from './metrics.js';
import { faultOf, formatNpcReport, type NpcReport } from './report.js';
import { dropReasons, explainByNames } from './verdicts.js';

/** Exists while the kernel can translate services by IPVS, as some modes of kube-proxy do. */
const IPVS_SYSCTL = 'net/ipv4/vs/amemthresh';

export interface PolicyOptions {
  readonly version: string;
  /** As the API server calls this host. */
  readonly nodeName: string;
  readonly bridge: string;
  readonly allowMulticast: boolean;
  readonly twins: Ipv6Twins;
  /** The cluster has another network, which enforces its own policies. */
  readonly isSecond: boolean;
}

/** What enforces policies on this host. */
export interface PolicyHost {
  readonly network: Pick<HostNetwork, 'filter' | 'portSecurity' | 'policyFault'>;
  readonly hostModules: Pick<HostModules, 'sysctl' | 'netns'>;
}

/** Where the objects come from. */
export interface PolicySource {
  readonly server: string;
  /** All kinds have been listed once. */
  readonly isSynced: () => boolean;
}

export class PolicyService {
  /** To be followed from the start of the process on. */
  readonly kinds: readonly FollowedKind[];
  /** Prometheus text format 0.0.4, a second old at most. */
  readonly metrics: () => Promise<string>;
  readonly #options: PolicyOptions;
  readonly #env: Env;
  readonly #cluster = new Cluster();
  readonly #counters = new NpcCounters();
  readonly #intake: Intake;
  readonly #drops: DropLog;
  readonly #dropWatch: DropWatch;
  readonly #inherited: InheritedConnections;
  /** null: not started. */
  #host: PolicyHost | null = null;
  #source: PolicySource | null = null;
  #kept: KeptRules<Ruleset> | null = null;
  /** Ports as the router knows them, and as the compiler does. */
  #ports: ReadonlyMap<PodPort, PolicyPort> = new Map();
  #ownPackets: OwnPackets | null = null;
  /** The policies of the cluster have been laid once. */
  #isEnforcing = false;
  #lastError: string | null = null;

  constructor(options: PolicyOptions, { env }: { readonly env: Env }) {
    const { log, clock } = env;
    this.#options = options;
    this.#env = env;
    const sources = options.isSecond ? SECOND_NETWORK : CLUSTER_NETWORK;
    this.#intake = new Intake({
      sources,
      cluster: this.#cluster,
      twins: options.twins,
      counters: this.#counters,
      env,
      onChange: () => this.#noteChange(),
    });
    this.kinds = (Object.keys(sources) as Kind[]).map((kind) => {
      const { path, isOptional = false } = sources[kind];
      return { path, isOptional, sink: this.#intake.sink(kind) };
    });
    const explain = dropReasons.bind(null, this.#cluster);
    this.#drops = new DropLog({ log, explain }, clock.nowMs());
    this.#dropWatch = new DropWatch(LOG_GROUP, PACKET_COPY_BYTES, {
      env,
      onPacket: ({ payload, prefix }) => this.#drops.handlePacket(payload, prefix, clock.nowMs()),
      onLost: (what) => this.#counters.addLost(what),
    });
    this.#inherited = new InheritedConnections(env);
    this.metrics = reused(async () => policyMetrics(this.report()), METRICS_VALID_MS, clock);
  }

  /** Once the host's network is set up, and before pods can be added. */
  async start(host: PolicyHost, source: PolicySource): Promise<void> {
    const { nodeName, bridge, allowMulticast } = this.#options;
    const { log } = this.#env;
    const compiler = new Compiler(this.#cluster, nodeName, { allowMulticast });
    this.#host = host;
    this.#source = source;
    await this.#checkIpvs();
    this.#kept = host.network.filter.keep<Ruleset>({
      tables: TABLES,
      rules: {
        start: () => startRuleset({ bridge, allowMulticast, ownPackets: this.#ownPackets }),
        compile: () => ({ ...compiler.compile(), ownPackets: this.#ownPackets }),
        renderAll,
        renderChange: (before, after) => renderChange(before, after) || null,
      },
      observer: {
        applied: ({ state, full, waitedMs }) => {
          if (full !== null) this.#counters.addApply(full, waitedMs);
          this.#noteFault(null);
          this.#noteLaid(state);
        },
        failed: ({ code, error }) => {
          this.#counters.addFailure(code);
          this.#noteFault(error);
        },
        repaired: ({ sinceMs }) => {
          this.#counters.repairs += 1;
          log.warn('The rules were changed by another program and are repaired', { sinceMs });
        },
      },
    });
    host.network.portSecurity.onPorts = () => this.#takePorts();
    this.#takePorts();
    if (this.#cluster.ports === null) {
      // An earlier run may have filed ports, whose names other pods have by now. Some kernels have
      // no tables of this family.
      await host.network.filter.apply(DELETE_FRAME_TABLE).catch(() => {});
    }
    this.#kept.start();
    this.#noteChange();
  }

  /** To be called every second. */
  async check(): Promise<void> {
    this.#dropWatch.take();
    if (await this.#checkIpvs()) this.#kept?.handleChange();
  }

  /** The rules stay, and the cluster is followed further. May be started again. */
  async stop(): Promise<void> {
    await this.#kept?.stop();
    this.#kept = null;
    this.#isEnforcing = false;
    if (this.#host !== null) this.#host.network.portSecurity.onPorts = () => {};
    this.#dropWatch.close();
    this.#inherited.close();
  }

  /** Why policies are not in force, in a sentence; null: they are. */
  fault(): string | null {
    return faultOf({ ...this.#state(), lastError: this.#lastError });
  }

  /** For the terminal. */
  page(): string {
    return formatNpcReport(this.report());
  }

  podAddresses(pod: string): readonly Ip[] {
    return this.#cluster.pods.get(pod)?.addresses ?? [];
  }

  /**
   * The verdict and where it comes from, for people.
   * @param from `namespace/pod` or an address, like `to`. @param port e.g. `80/tcp`, or empty.
   * @throws {RequestError} for an unknown pod or a wrong port.
   */
  explain(from: string, to: string, port: string): ReturnType<typeof explainByNames> {
    return explainByNames(this.#cluster, from, to, port);
  }

  /** After a list has come, or an object has changed. */
  #noteChange(): void {
    if (this.#source?.isSynced() === true) this.#kept?.handleSynced();
    this.#kept?.handleChange();
  }

  #noteLaid({ closedBridge, toOpen }: Ruleset): void {
    // Until the full state is known, only the start rules hold.
    if (closedBridge !== null) return;
    if (!this.#isEnforcing) {
      this.#env.log.info('the full state of the cluster is known; network policies are enforced');
    }
    this.#isEnforcing = true;
    this.#open(toOpen);
  }

  #takePorts(): void {
    const ports = this.#host?.network.portSecurity.ports() ?? null;
    // One that has not changed stays the same object, so that the compiler need not look into it.
    this.#ports = new Map(ports?.map((port) => [port, this.#ports.get(port) ?? policyPort(port)]));
    this.#cluster.setPorts(ports === null ? null : [...this.#ports.values()]);
    this.#kept?.handleChange();
  }

  #open(known: readonly PolicyPort[]): void {
    const ports = [...this.#ports].flatMap(([port, one]) => (known.includes(one) ? [port] : []));
    if (ports.length === 0) return;
    this.#inherited.end(new Set(ports.flatMap(({ addresses }) => addresses)));
    this.#host?.network.portSecurity.open(ports);
  }

  /**
   * The module may be loaded at any time, and the kernel does not tell.
   * @returns whether something has changed.
   */
  async #checkIpvs(): Promise<boolean> {
    if (this.#host === null) return false;
    const { network, hostModules } = this.#host;
    const hasIpvs = hostModules.sysctl.read(hostModules.netns.host, IPVS_SYSCTL) !== null;
    if (hasIpvs === (this.#ownPackets !== null)) return false;
    if (!hasIpvs) this.#ownPackets = null;
    else {
      const test = network.filter.apply(OWN_ADDRESSES_TEST);
      this.#ownPackets = await test.then(
        () => 'addresses',
        () => 'sockets',
      );
      this.#env.log.info(
        'this kernel has IPVS; policies also hold for services that it translates',
      );
    }
    return true;
  }

  #noteFault(error: string | null): void {
    this.#lastError = error;
    const text = `network policies are not up to date, as their rules are refused: ${error}`;
    this.#env.health.set('rules of network policies', error === null ? null : text);
  }

  #state(): Pick<NpcReport, 'phase' | 'settled' | 'fault'> {
    return {
      phase: this.#isEnforcing ? 'enforcing' : this.#kept === null ? 'starting' : 'waiting',
      settled: this.#kept?.isSettled ?? false,
      fault: this.#host?.network.policyFault ?? null,
    };
  }

  report(): NpcReport {
    const { pods, namespaces, policies } = this.#cluster;
    const { version, nodeName } = this.#options;
    const counters = this.#counters;
    return {
      version,
      node: nodeName,
      ...this.#state(),
      closedPorts: (this.#cluster.ports ?? []).filter(({ isClosed }) => isClosed).length,
      objects: {
        pods: pods.size,
        localPods: [...pods.values()].filter(({ node }) => node === nodeName).length,
        namespaces: namespaces.size,
        policies: policies.size,
      },
      api: {
        server: this.#source?.server ?? '',
        failing: this.#intake.failing(),
        failures: counters.apiFailures,
      },
      rules: {
        fullApplies: counters.fullApplies,
        changeApplies: counters.changeApplies,
        repairs: counters.repairs,
        failures: Object.fromEntries(counters.failures()),
        lastError: this.#lastError,
        delays: counters.delays(),
      },
      problems: this.#intake.problems(),
      problemsSinceStart: counters.objectProblems,
      blocked: this.#drops.blocked(),
      linesSuppressed: this.#drops.suppressed,
      lost: {
        packets: counters.lostPackets,
        malformed: counters.malformedMessages + this.#drops.malformed,
      },
    };
  }
}

const policyPort = ({ name, pod, mac, addresses, isClosed }: PodPort): PolicyPort => ({
  name,
  pod,
  isClosed,
  addresses,
  linkLocal: ipFromBytes(linkLocalAddress(mac)),
});
