/**
 * Makes one run of the router of all its components, starts them in order and stops them in
 * reverse. The only file that knows every component.
 *
 *   workloads — bridge — TAP ┐                       ┌ UDP — peers
 *                            └ data plane (worker) ──┘
 *                                   ▲ Overlay
 *   control API ─── commands ──── mesh (main thread) ── TCP — peers
 *                      ├ addresses (allocator) ┐
 *                      └ names (DNS) ──────────┴ book of workloads
 *
 * `RouterRun.start` is the table of contents: the functions below it follow in the order of its
 * calls.
 */

import { resolve } from 'node:path';
import type { Feature } from '../api/feature.js';
import { removeStoredFiles } from '../api/io/stored-files.js';
import { type Cni, createCni } from '../cni/index.js';
import { cniSection } from '../cni/state.js';
import { parseNetworkPassword } from '../core/crypto/network-password.js';
import type { Env } from '../core/env.js';
import { offer } from '../core/io/optional-listeners.js';
import { singleFlight } from '../core/io/single-flight.js';
import { type Cidr, FAMILIES } from '../core/ip.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import type { Shutdown } from '../core/shutdown.js';
import {
  createDashboard,
  type Dashboard,
  type RoundTrips,
  subscribeToRoundTrips,
} from '../dashboard/index.js';
import {
  createDocker,
  type Docker,
  type ManagedPluginSocket,
  openManagedPluginSocket,
  preloadDocker,
} from '../docker/index.js';
import { dockerSection } from '../docker/state.js';
import type { Lane } from '../fastdp/io/lanes/lane.js';
import type { SleeveOverlay } from '../fastdp/io/sleeve-overlay.js';
import { KERNEL_PORT_NAME } from '../host/index.js';
import { createLanGateway, type LanGateway } from '../host/lan-gateway/index.js';
import { watchCluster } from '../kubernetes/index.js';
import type { MeshRunner } from '../mesh/io/runner.js';
import { callOnTrial, type TrialOptions } from '../mesh/io/trial-call.js';
import type { Members } from '../mesh/members/members.js';
import type { NameHolder } from '../mesh/peer/duplicate-peer-name.js';
import { createMulticast, type Multicast } from '../multicast/index.js';
import { type AllowRules, createAllowRules } from '../policy/allow/index.js';
import {
  createNetworkPolicies,
  type FindEndpoint,
  type NetworkPolicies,
} from '../policy/network-policy/index.js';
import {
  preloadWorkloads,
  resolveRange,
  startWorkloads,
  type Workloads,
} from '../workloads/index.js';
import type { FlowSampler } from './data-plane/flow-sampler.js';
import { makeFlowSampler, startDataPlane, startKernelForwarding } from './data-plane/index.js';
import type { KernelForwarding } from './data-plane/kernel-forwarding.js';
import { findHost, type Host } from './find-host.js';
import { callerOf } from './http/caller-uid.js';
import type { Control } from './http/control-interface.js';
import { ApiCounters } from './http/counters.js';
import type { ApiServer } from './http/server.js';
import type { RouterConfig } from './options/router-config.js';
import { continuesLastRun } from './peers/choose-start-targets.js';
import { firstConnections } from './peers/first-connections.js';
import { HostFacts } from './peers/host-facts.js';
import { JoinService } from './peers/join-service.js';
import { MemberService } from './peers/member-service.js';
import type { MembersStore } from './peers/members-store.js';
import { expectOwnName } from './peers/name-taken.js';
import { networkSecrets } from './peers/network-secrets.js';
import { ownHostKey } from './peers/own-host-key.js';
import { PeerCommands } from './peers/peer-commands.js';
import { Peering, sharedFeatures } from './peers/peering.js';
import { ServiceManager } from './process/service-manager.js';
import { TakeOver } from './process/take-over.js';
import { Reporter, type ReporterModules } from './reporter.js';
import type { RouterModules, RunContext } from './run-context.js';
import { importOriginal } from './state/legacy/import-database.js';
import type { StateStore } from './state/state-store.js';

export interface RunModules extends RouterModules {
  /** Another host keeps our peer name. The mesh has stopped. */
  readonly onNameLost: (holder: NameHolder) => void;
  /** @throws {WeaveError} `name-taken`, after `onNameLost` */
  readonly expectName: () => void;
}

/** What users and the system can change while the router runs, apart from the control API. */
export interface Running {
  readonly service: ServiceManager;
  readonly peering: Peering;
  readonly flows: FlowSampler;
}

/** What carries frames between this host and others. */
interface Frames {
  readonly overlay: SleeveOverlay;
  readonly dataPlaneStatus: ReporterModules['dataPlaneStatus'];
  readonly lanes: readonly Lane[];
  readonly kernel: KernelForwarding;
  /** Rules of the last run hold until the first connections exist. */
  readonly hasRules: boolean;
  /** Those of `weave allow`. */
  readonly rules: AllowRules;
}

/** What knows the other hosts. */
interface Peers {
  readonly peering: Peering;
  /** null: the network has no password. */
  readonly members: Members | null;
  readonly multicast: Multicast;
  readonly facts: HostFacts;
  readonly roundTrips: RoundTrips;
  readonly join: JoinService;
  readonly lans: LanGateway;
}

/** What others ask for workloads. */
interface Services {
  /** null: the network has no password. */
  readonly members: MemberService | null;
  readonly policies: NetworkPolicies | null;
  readonly cni: Cni;
  readonly docker: Docker | null;
  readonly flows: FlowSampler;
}

/** What the control API gets, with the parts that the start goes on with. */
interface Commands extends Control {
  readonly reporter: Reporter;
  readonly dashboard: Dashboard;
}

export class RouterRun {
  /** null: not known yet. */
  host: Host | null = null;
  #context: RunContext;
  #config: RouterConfig;
  readonly #modules: RunModules;
  readonly #store: StateStore;
  readonly #members: MembersStore;
  readonly #env: Env;
  readonly #shutdown: Shutdown;
  /** The features that were created so far, in start order. */
  readonly #features: Feature[] = [];
  readonly #apiCounters = new ApiCounters();
  /** Looks up a host or workload by name. It is set before the API serves its first request. */
  #findEndpoint: FindEndpoint = () => Promise.reject(new Error('the router is starting'));
  #isReady = false;
  #isReset = false;
  #server: ApiServer | null = null;
  #attachments: Workloads['attachments'] | null = null;
  #pluginSocket: ManagedPluginSocket | null = null;
  /** The allocation range of the previous run, or null if there was none. */
  #previousRange: Cidr | null = null;

  constructor(context: RunContext, modules: RunModules) {
    this.#context = context;
    this.#config = context.config;
    this.#modules = modules;
    this.#store = context.store;
    this.#members = context.members;
    this.#env = context.env;
    this.#shutdown = context.shutdown;
  }

  /** @throws {WeaveError} with a sentence for the user; `stop` must follow. */
  async start(): Promise<Running> {
    this.#pluginSocket = this.#use(
      'Docker plugin socket',
      await openManagedPluginSocket(this.#config),
    );
    const takeOver = await this.#openState();
    const found = await this.#findHost();
    const frames = await this.#startFrames(found, takeOver);
    const peers = this.#makePeers(found, frames);
    const workloads = await this.#startWorkloads(found, peers);
    const members = this.#followMembers(peers, workloads);
    this.#shareRules(frames, peers, workloads);
    await this.#connect(found, frames, peers, workloads);
    const services = await this.#startServices(found, frames, workloads, members);
    const control = this.#makeControl(found, frames, peers, workloads, services);
    await this.#startApi(control, services);
    this.#storeRun(found, frames, peers);
    this.#watchHost(found, peers);
    this.#isReady = true;
    control.dashboard.start();
    await workloads.serve(this.#previousRange);
    await services.docker?.start();
    workloads.finishStart({ ...services, rules: frames.rules });
    const service = this.#notifyServiceManager(found.name, frames.overlay);
    await peers.peering.connected;
    this.#modules.expectName();
    const nodeDeps = { cni: services.cni, name: found.name, env: this.#env };
    this.#use('set-up of the node', this.#modules.kubernetes?.start(control, nodeDeps) ?? null);
    return { service, peering: peers.peering, flows: services.flows };
  }

  /** The bridge, the workloads and their addresses stay. */
  stop(): Promise<void> {
    this.#env.scheduler.stop();
    return this.#shutdown.run();
  }

  /** Registers a feature, unless it is disabled (null), and returns it. */
  #use<F extends Feature | null>(name: string, feature: F): F {
    if (feature === null) return feature;
    this.#features.push(feature);
    this.#shutdown.add(name, () => feature.stop?.());
    return feature;
  }

  /** Locks and reads what earlier runs stored; at the first start, what the original stored. */
  async #openState(): Promise<TakeOver> {
    const { dbPrefix, name, ipam } = this.#config;
    const takeOver = new TakeOver(this.#config, {
      clock: this.#env.clock,
      log: this.#env.log,
      rehearse: () => this.#rehearse(),
      newPeers: () => {
        const { peers: given, resume } = this.#config;
        const { givenTargets, targets } = this.#store.state;
        const stored = { given: givenTargets, targets };
        return continuesLastRun({ given, resume, stored }) ? [] : given;
      },
      call: (address) => callOnTrial(address, this.#trialOptions(), { random: this.#env.random }),
    });
    // Stopped last: whoever gets the lock next finds everything written.
    this.#shutdown.add('state lock', () => takeOver.release());
    this.#shutdown.add('files of a router that was reset', () => {
      // `weave reset` looks whether some stay.
      if (this.#isReset) removeStoredFiles(dbPrefix);
    });
    this.#shutdown.add('stored state', () => this.#store.flush());
    this.#shutdown.add('stored members', () => this.#members.flush());
    await takeOver.begin();
    await importOriginal(
      { dbPrefix, name, universe: ipam?.universe ?? null },
      { store: this.#store, random: this.#env.random, log: this.#env.log },
    );
    // With --take-over the other router may still change it, so it is read again after its end.
    this.#store.load();
    expectOwnName(name, this.#store.state.lostName);
    this.#keepRange();
    return takeOver;
  }

  async #rehearse(): Promise<string | null> {
    const { bridge } = this.#config;
    if (this.host === null || !this.host.hasBridge()) {
      return `its bridge ${bridge} is not on the network of this process, which has to be the host's`;
    }
    const { rehearse } = await import('./process/rehearsal.js');
    const { dbPrefix, socketPath } = this.#config;
    const { words } = this.#context;
    const { processEnv } = this.#modules;
    const { password } = this.#members;
    return await rehearse({
      dbPrefix,
      socketPath: socketPath ?? '',
      words,
      password,
      env: processEnv,
    });
  }

  #keepRange(): void {
    const { ipam, previousRange } = resolveRange(this.#config, this.#context);
    this.#previousRange = previousRange;
    this.#config = { ...this.#config, ipam };
    this.#context = { ...this.#context, config: this.#config };
  }

  #trialOptions(): TrialOptions {
    const {
      host: addresses,
      minProtocolVersion: minVersion,
      maxProtocolVersion: maxVersion,
    } = this.#config;
    const { ciphers, trustedSubnets } = this.#config;
    const { password: newest } = this.#members;
    const password = newest && parseNetworkPassword(newest);
    return {
      minVersion,
      maxVersion,
      addresses,
      password,
      extraFeatures: sharedFeatures(this.#config),
      // Between trusted subnets nothing is encrypted.
      ciphers: password !== null && trustedSubnets.length === 0 ? ciphers : null,
    };
  }

  async #findHost(): Promise<Host> {
    this.host = this.#use('packet filter', await findHost(this.#context));
    return this.host;
  }

  async #startFrames(found: Host, takeOver: TakeOver): Promise<Frames> {
    const { name, host } = found;
    let hasRules = false;
    const rules = this.#makeRules(found);
    const { overlay, lanes } = await startDataPlane(this.#context, found, async () => {
      if (takeOver.isPending) {
        // For the trial, which needs the newest password.
        this.#members.open(name);
        await this.#preload();
      }
      await takeOver.finish();
      this.#store.load();
      hasRules = await host.setUpBridge();
      await rules.start();
      // On a new host nobody waits yet.
      if (!hasRules) await Promise.all([host.setUpRules(), this.#preload()]);
    });
    const kernel = await startKernelForwarding(this.#context, found, overlay, this.#modules.onEnd);
    await host.attachTap(kernel.overlay === null ? null : KERNEL_PORT_NAME);
    const dataPlaneStatus = singleFlight(() => overlay.status().catch(() => null));
    return { overlay, dataPlaneStatus, lanes, kernel, hasRules, rules };
  }

  #makeRules({ host, hostModules }: Host): AllowRules {
    const { bridge, dns, expectNpc, kubernetes } = this.#config;
    const rules = createAllowRules(
      {
        bridge,
        dnsPort: dns?.listen.clientPort ?? null,
        isKubernetesNode: expectNpc || kubernetes !== null,
      },
      { env: this.#env, host, hostModules, store: this.#store },
    );
    return this.#use('allow rules', rules);
  }

  /** What is loaded only when it is needed, so that nobody waits for it after the take-over. */
  async #preload(): Promise<void> {
    await preloadWorkloads(this.#config);
    await preloadDocker(this.#config);
  }

  /** Nothing is sent yet. */
  #makePeers(found: Host, { overlay, dataPlaneStatus, lanes, kernel }: Frames): Peers {
    const { name } = found;
    const { onNameLost } = this.#modules;
    const members = this.#members.open(name);
    const peering = new Peering(this.#context, {
      found,
      members,
      sleeve: overlay,
      lanes,
      fastdp: kernel.overlay,
      onNameLost,
    });
    const { mesh, runner } = peering;
    const { clock } = this.#env;
    const multicast = this.#use(
      'multicast groups',
      createMulticast(name, {
        env: this.#env,
        mesh,
        dataPlane: overlay,
        dataPlaneStatus,
        listWorkloads: async () => (await this.#attachments?.listWorkloads()) ?? [],
        ports: () => found.host.portSecurity.report(),
      }),
    );
    const facts = new HostFacts(name, this.#modules.version, mesh.book, clock);
    const roundTrips = subscribeToRoundTrips(mesh, this.#env);
    const join = this.#makeJoinService(name, members, runner);
    const knowsOthers = (): boolean => peering.hasHeardOthers();
    const lans = this.#use(
      'LAN gateway',
      createLanGateway(this.#config, {
        ...found,
        env: this.#env,
        mesh,
        store: this.#store,
        knowsOthers,
      }),
    );
    return { peering, members, multicast, facts, roundTrips, join, lans };
  }

  async #startWorkloads(found: Host, { peering, members }: Peers): Promise<Workloads> {
    const sections = [cniSection, dockerSection];
    const deps = { ...this.#context, ...found, peering, members, sections };
    return this.#use('workloads', await startWorkloads(this.#config, deps));
  }

  #makeJoinService(name: PeerName, members: Members | null, runner: MeshRunner): JoinService {
    const { dbPrefix } = this.#config;
    const secrets = networkSecrets(this.#config, this.#members.password);
    const hostKey = members?.hostKey ?? ownHostKey(dbPrefix, this.#env);
    const identity = { name, hostKey };
    const modules = { ...this.#env, members };
    const service = new JoinService({ dbPrefix, identity, secrets }, modules);
    runner.acceptGuests(service.protocol);
    runner.addCounters(() => service.counters);
    return service;
  }

  /** Before the first connection, so that no message of theirs is missed. */
  #followMembers(
    { members, peering: { runner } }: Peers,
    { ipam }: Workloads,
  ): MemberService | null {
    if (members === null) return null;
    const service = new MemberService({
      members,
      mesh: runner,
      ipam,
      store: this.#store,
      clock: this.#env.clock,
      passwordFile: this.#members.passwordFile,
      nodeOf: (peer) => this.#modules.kubernetes?.nodeOf(peer) ?? null,
    });
    this.#env.scheduler.every(30_000, 'members of the network', () => service.check());
    return service;
  }

  #shareRules(
    { rules }: Frames,
    { peering }: Peers,
    { names, workloads, machines }: Workloads,
  ): void {
    const { mesh } = peering;
    const nickname = (): string => mesh.topology.self.nickname;
    const residents = names && { names, workloads: workloads.book, machines, nickname };
    rules.connect(mesh, residents, () => peering.hasHeardOthers());
  }

  /** Workloads wait for the other hosts, so what takes long follows afterwards. */
  async #connect(
    { host }: Host,
    { hasRules }: Frames,
    { peering }: Peers,
    { serving }: Workloads,
  ): Promise<void> {
    await peering.start();
    peering.connect();
    await firstConnections(peering.connected, peering.runner);
    this.#modules.expectName();
    await serving;
    if (hasRules) await host.setUpRules();
    peering.watchNetwork();
  }

  async #startServices(
    found: Host,
    { kernel }: Frames,
    { workloads, workloadStore, connector, ipam, names }: Workloads,
    members: MemberService | null,
  ): Promise<Services> {
    const { host, hostModules } = found;
    const policies = await this.#startPolicies(found);
    const modules = {
      ...this.#env,
      host,
      hostModules,
      connector,
      workloads,
      workloadStore,
      ipam,
      names,
    };
    const families = () => this.#modules.kubernetes?.podFamilies ?? FAMILIES;
    const env = this.#env;
    const cni = this.#use('CNI service', createCni(this.#config, { ...modules, env, families }));
    const opened = this.#pluginSocket?.socket ?? null;
    const docker = this.#use(
      'Docker',
      await createDocker(this.#config, { ...modules, env, opened }),
    );
    this.#use('pod network report', this.#modules.kubernetes?.podNetwork(cni) ?? null);
    return { members, policies, cni, docker, flows: makeFlowSampler(this.#context, kernel) };
  }

  /** Starts the watch of the cluster and the network policies, before any pod can be added. */
  async #startPolicies(found: Host): Promise<NetworkPolicies | null> {
    const findEndpoint = (name: string) => this.#findEndpoint(name);
    const deps = { ...this.#modules, ...found, env: this.#env, findEndpoint };
    const policies = await createNetworkPolicies(this.#config, deps);
    const watch = this.#use(
      'watch of the cluster',
      await watchCluster(policies?.kinds ?? [], deps),
    );
    if (watch !== null) await this.#use('network policies', policies)?.start(watch);
    return policies;
  }

  /** What the commands of `weave` call. */
  #makeControl(
    found: Host,
    frames: Frames,
    peers: Peers,
    workloads: Workloads,
    services: Services,
  ): Commands {
    const { host, hostModules } = found;
    const { overlay, kernel } = frames;
    const { peering, facts, roundTrips, join } = peers;
    const { runner: mesh, unresolved } = peering;
    const { attachments, probes, ipam, names } = workloads;
    const { members, policies, flows } = services;
    const { version, onEnd, onHandOver } = this.#modules;
    const { port } = this.#config;
    const shared = { ...this.#env, store: this.#store, host, ipam };
    this.#attachments = attachments;
    workloads.watch(facts);
    const reporter = new Reporter(
      { version, port },
      {
        ...shared,
        mesh,
        unresolved,
        members,
        facts,
        overlay,
        kernel,
        flows,
        dataPlaneStatus: frames.dataPlaneStatus,
        twins: hostModules.twins,
        policies,
        features: this.#features,
        apiCounters: this.#apiCounters,
        socketFault: () => this.#server?.fault ?? null,
        isReady: () => this.#isReady,
      },
    );
    const dashboard = createDashboard({
      env: this.#env,
      store: this.#store,
      mesh: peering.mesh,
      roundTrips,
      report: reporter.report,
      readiness: () => reporter.health.ready(),
      attachments: () => attachments.list(),
      passwordId: () => peers.members?.passwordId ?? '',
    });
    const localMacs = async () => (await attachments.list()).map(({ mac }) => mac);
    const ofPeers = { ...shared, mesh, unresolved, join, overlay, probes, localMacs };
    return {
      reporter,
      dashboard: this.#use('dashboard', dashboard),
      peers: new PeerCommands(port, ofPeers),
      members,
      attachments,
      names,
      ipam,
      policies,
      reset: () => {
        workloads.stopExposing();
        return this.#reset(found, frames, peers, workloads, services);
      },
      stop: () => {
        names?.forgetHosts();
        onEnd(null);
      },
      handOver: onHandOver,
    };
  }

  /** `weave reset`. @returns how the paths of the files begin that go when the router stops. */
  async #reset(
    { host }: Host,
    { overlay, rules }: Frames,
    { peering, lans }: Peers,
    workloads: Workloads,
    { docker, policies }: Services,
  ): Promise<string> {
    this.#isReady = false;
    peering.runner.leave();
    // While containers can still be disconnected in good order.
    await docker?.discard();
    await workloads.discard();
    // First the data plane, which would replace a missing TAP device by a new one that stays.
    await overlay.close();
    await policies?.stop();
    await rules.stop();
    await lans.stopChecks();
    await host.tearDown();
    await workloads.ipam?.stop();
    this.#isReset = true;
    return resolve(this.#config.dbPrefix);
  }

  async #startApi(control: Control, { cni }: Services): Promise<void> {
    const { ApiServer } = await import('./http/server.js');
    const { http, httpChanges, status, metrics, policyMetrics, socketPath } = this.#config;
    const { log } = this.#env;
    await cni.start({
      expose: (addresses, options) => control.attachments.expose(addresses, options),
      ready: () => this.#isReady,
    });
    const { controlRoutes, endpointCalled } = await import('./http/routes.js');
    this.#findEndpoint = (name) => endpointCalled(name, control);
    const routes = [
      ...controlRoutes(control),
      ...this.#features.flatMap(({ routes = [] }) => routes),
    ];
    const mayChange = httpChanges === 'root' ? callerOf : null;
    const server = new ApiServer(
      { http, status, metrics, policyMetrics, socketPath },
      { routes, counters: this.#apiCounters, callerOf: mayChange, log },
    );
    this.#server = server;
    await server.start((option, open) => offer(option, open, this.#env));
    this.#shutdown.add('control API', () => server.close());
    log.info('control API is listening', { addresses: server.addresses.join(' ') });
  }

  #storeRun({ name }: Host, { overlay, kernel }: Frames, { peering }: Peers): void {
    this.#store.update({
      peerName: formatPeerName(name),
      givenTargets: [...this.#config.peers],
      targets: [...peering.targets],
      passedTests: this.#context.kernelTests.records({
        offloads: overlay.hasPassedTest,
        forwarding: kernel.overlay !== null,
      }),
    });
  }

  #watchHost(found: Host, { peering, multicast }: Peers): void {
    found.watch((groupsFault) => multicast.needEverything('workloads', groupsFault));
    // Reading the hardware clock takes some milliseconds.
    peering.watchCopies();
    peering.watchName();
    peering.mapPorts();
  }

  #notifyServiceManager(name: PeerName, overlay: SleeveOverlay): ServiceManager {
    const { processEnv } = this.#modules;
    const service = new ServiceManager(
      { socketPath: processEnv['NOTIFY_SOCKET'], watchdogMicros: processEnv['WATCHDOG_USEC'] },
      { log: this.#env.log, loopAgeMs: () => overlay.loopAgeMs() },
    );
    service.ready(`peer ${formatPeerName(name)}`);
    this.#shutdown.add('service manager', () => service.stopping());
    return service;
  }
}
