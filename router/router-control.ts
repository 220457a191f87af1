/** Everything that the control API can do with the running router. compose.ts makes it. */

import { attachmentOf } from '../api/cni.js';
import type { JoinTokenReply, JoinTokenRequest } from '../api/join.js';
import { METRICS_VALID_MS } from '../api/limits.js';
import type { PacketQuestion, PacketVerdict } from '../api/packet-filter.js';
import type { PingReply, PingTarget } from '../api/ping.js';
import type { Report, ReportPodNetwork } from '../api/report.js';
import type { AddressesReply, AttachmentView, ExposureView } from '../api/workloads.js';
import type { Clock } from '../core/clock.js';
import type { Complaints } from '../core/complaints.js';
import type { ContainerEngines } from '../core/containers.js';
import { isContainerId } from '../core/containers.js';
import { errorCode, errorText, RequestError } from '../core/errors.js';
import type { Checks } from '../core/io/checks.js';
import { type Resolver, setResolver, writableRoot } from '../core/io/netns-resolver.js';
import { shared } from '../core/io/shared.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  ipOf,
  isIpv6,
  networkOf,
  parseCidr,
} from '../core/ip.js';
import type { Ipv6Twins } from '../core/ipv6-twins.js';
import type { Logger } from '../core/log.js';
import { formatMac } from '../core/mac.js';
import type { Random } from '../core/random.js';
import { reused } from '../core/reused.js';
import { targetKey } from '../core/target-address.js';
import type { SleeveOverlay } from '../fastdp/io/sleeve-overlay.js';
import type { DataPlaneStatus } from '../fastdp/status.js';
import { EXPOSE_IDENT, type RemovalOptions } from '../ipam/interfaces.js';
import { resolveTarget } from '../mesh/io/resolve-target.js';
import type { MeshRunner } from '../mesh/io/runner.js';
import type { ConnectItem } from '../mesh/peer/direct-peers.js';
import type { MeshStatus } from '../mesh/status.js';
import type { AddressService } from './addresses/address-service.js';
import { Addressing } from './addresses/addressing.js';
import { HostAddress } from './addresses/host-address.js';
import type { AddressProbes } from './addresses/io/address-probes.js';
import { correspondents } from './addresses/io/correspondents.js';
import { Renumbering } from './addresses/renumber.js';
import type {
  AttachOptions,
  CallOptions,
  CniControl,
  Control,
  ExposeOptions,
  IpamControl,
  MembersControl,
  NamesControl,
  PolicyControl,
  RemovedPeer,
} from './api/control-interface.js';
import type { ApiCounters } from './api/counters.js';
import type { CniService } from './cni/cni-service.js';
import type { DockerService } from './docker/docker-service.js';
import type { HostNetwork } from './host/host-network.js';
import type { HostModules } from './linux/host-modules.js';
import { DhcpService } from './machines/io/dhcp-service.js';
import { watchLoops } from './machines/io/loop-watch.js';
import type { MachineService } from './machines/io/machine-service.js';
import type { MulticastService } from './multicast/io/multicast-service.js';
import type { NameService } from './names/name-service.js';
import type { RouterConfig } from './options/router-config.js';
import type { JoinService } from './peers/io/join-service.js';
import type { MemberService } from './peers/io/member-service.js';
import type { UnresolvedTargets } from './peers/io/unresolved-targets.js';
import { lostNameText } from './peers/lost-name.js';
import { removePeer } from './peers/remove-peer.js';
import type { PolicyService } from './policies/policy-service.js';
import type { KernelForwarding } from './process/io/kernel-forwarding.js';
import type { HostFacts } from './report/host-facts.js';
import type { FlowSampler } from './report/io/flow-sampler.js';
import { probeDevice } from './report/io/probe-device.js';
import { type ProcessFigures, routerMetrics } from './report/metrics.js';
import { NetworkWatch } from './report/network-watch.js';
import { Readiness } from './report/readiness.js';
import { buildReport, type ReportInput } from './report/report.js';
import { withKernelTraffic } from './report/report-kernel.js';
import {
  expectNotLeftOut,
  reviewAddresses,
  reviewDataPlane,
  reviewIpv6,
  reviewLoops,
  reviewNames,
} from './report/review-state.js';
import type { RoundTrips } from './report/round-trips.js';
import type { RouteService } from './routes/route-service.js';
import type { RuleService } from './rules/io/rule-service.js';
import type { StateStore } from './state/io/state-store.js';
import type { Wish } from './workloads/book.js';
import type { BookRunner } from './workloads/book-runner.js';
import { ROUTES_OUT } from './workloads/configuration.js';
import type { Connector } from './workloads/connect.js';
import { restoreHosts } from './workloads/io/restore-hosts.js';
import type { WorkloadStore } from './workloads/io/workload-store.js';
import { missingGateway, Reconciler } from './workloads/reconciler.js';
import type { WeaveAttach } from './workloads/weave-attach.js';

/** How long an address for this host may take; the workload has its own by then. */
const GATEWAY_TIMEOUT_MS = 5_000;

/** Names of workloads in the report. To list them takes a while. */
const NAMES_VALID_MS = 10_000;

export interface RouterControlOptions {
  readonly config: RouterConfig;
  readonly version: string;
  readonly pid: number;
}

export interface RouterControlModules {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly complaints: Complaints;
  readonly checks: Checks;
  readonly mesh: MeshRunner;
  /** null: the network has no password. */
  readonly members: MemberService | null;
  readonly overlay: SleeveOverlay;
  readonly kernel: KernelForwarding;
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly connector: Connector;
  readonly weaveAttach: WeaveAttach;
  readonly engines: ContainerEngines;
  readonly twins: Ipv6Twins;
  readonly workloads: BookRunner;
  readonly workloadStore: WorkloadStore;
  /** null: the name service is off. */
  readonly names: NameService | null;
  readonly probes: AddressProbes;
  /** null: off. */
  readonly ipam: AddressService | null;
  /** null: the allocator is off. */
  readonly machines: MachineService | null;
  readonly cni: CniService;
  /** null: this host is no node of a cluster. */
  readonly podNetwork: () => ReportPodNetwork | null;
  /** null: no network policies are enforced. */
  readonly policies: PolicyService | null;
  readonly rules: RuleService;
  readonly lans: RouteService;
  readonly join: JoinService;
  readonly flows: FlowSampler;
  readonly multicast: MulticastService;
  readonly facts: HostFacts;
  readonly roundTrips: RoundTrips;
  /** null: no container engine is followed. */
  readonly docker: DockerService | null;
  readonly store: StateStore;
  readonly unresolved: UnresolvedTargets;
  readonly measureProcess: () => ProcessFigures;
  readonly apiCounters: ApiCounters;
  /** See `Readiness`. */
  readonly socketFault: () => string | null;
  /**
   * What is stored has to go when the router stops.
   * @returns how the paths of its files begin
   */
  readonly onReset: () => string;
  /** The user asked the router to stop. */
  readonly onStop: () => void;
  /** Another router takes over this host. */
  readonly onHandOver: () => void;
}

export class RouterControl implements Control {
  readonly #options: RouterControlOptions;
  readonly #modules: RouterControlModules;
  readonly #addressing: Addressing;
  readonly #reconciler: Reconciler;
  readonly health: Readiness;
  /** null: the host gets none by itself. */
  readonly hostAddress: HostAddress | null;
  /** Any user of this host may ask as often as they like. */
  readonly report = shared(() => this.#makeReport());
  readonly metrics = shared(() => this.#makeMetrics());
  readonly attachments = shared(() => this.#listAttachments());
  readonly publicMetrics: () => Promise<string>;
  readonly #workloadNames: () => Promise<NonNullable<ReportInput['multicast']>['workloads']>;
  readonly members: MembersControl | null;
  readonly watch: NetworkWatch;
  #isReady = false;
  #dhcp: DhcpService | null = null;

  constructor(options: RouterControlOptions, modules: RouterControlModules) {
    this.#options = options;
    this.#modules = modules;
    this.#addressing = new Addressing(modules);
    this.#reconciler = this.#makeReconciler();
    this.watch = new NetworkWatch(modules);
    watchLoops(options.config.bridge, modules);
    // So that the log has what nobody asks for.
    modules.checks.every(30_000, 'the state of this router', () => this.#review());
    this.publicMetrics = reused(() => this.metrics(), METRICS_VALID_MS, modules.clock);
    const nameWorkloads = async () =>
      (await this.#listWorkloads()).map(({ container, target, mac, portName }) => ({
        name: container?.name ?? target,
        mac,
        portName,
      }));
    this.#workloadNames = reused(nameWorkloads, NAMES_VALID_MS, modules.clock);
    const { mesh, overlay, ipam } = modules;
    this.hostAddress =
      ipam === null || !options.config.exposesItself ? null : this.#makeHostAddress(ipam);
    this.members = modules.members;
    this.health = new Readiness({
      started: () => this.#isReady,
      mesh: () => mesh.status(),
      loopAgeMs: () => overlay.loopAgeMs(),
      policyFault: () => modules.policies?.fault() ?? null,
      socketFault: modules.socketFault,
      addressFault: () => modules.ipam?.runner.status().conflict ?? null,
      probeDevice: () => probeDevice(overlay),
    });
  }

  #makeReconciler(): Reconciler {
    const { names, checks } = this.#modules;
    const reconciler = new Reconciler({
      ...this.#modules,
      range: this.#options.config.ipam?.universe ?? null,
      resolverBeside: (gateway) => names?.resolverBeside(gateway) ?? null,
      setResolver: (name, resolver) => this.#setResolver(name, resolver),
    });
    checks.every(5000, 'gateways of workloads', () => reconciler.check());
    return reconciler;
  }

  #setResolver(name: string, resolver: Resolver | null): string | null {
    return setResolver(name, resolver, this.#options.config.hostRoot || writableRoot());
  }

  #makeHostAddress({ runner }: AddressService): HostAddress {
    const { mesh, store, complaints, checks, unresolved } = this.#modules;
    return new HostAddress({
      exposures: () => store.state.exposures,
      ipam: () => runner.status(),
      mesh: () => {
        const { targets, peers, connections } = mesh.status();
        return {
          targets: targets.length + unresolved.texts.length,
          hosts: peers.length,
          hasOriginals: connections.some(({ isOriginal }) => isOriginal),
        };
      },
      expose: (addresses, call) => this.expose(addresses, call),
      correspondents,
      renounce: () => store.update({ exposures: [] }),
      complaints,
      checks,
    });
  }

  /** To be used once container engines are served, too. */
  makeRenumbering(): Renumbering | null {
    const { ipam, host, engines, docker, names, cni, twins, clock, log } = this.#modules;
    if (ipam === null) return null;
    return new Renumbering({
      control: this,
      host,
      engines,
      docker,
      names,
      cni,
      twins,
      log,
      runner: ipam.runner,
      book: this.#modules.workloads.book,
      nowMs: () => clock.nowMs(),
    });
  }

  /** Virtual machines get their addresses from now on. */
  startDhcp(): DhcpService | null {
    const { ipam, machines } = this.#modules;
    const { bridge, answersDhcp } = this.#options.config;
    if (ipam === null || machines === null || !answersDhcp) return null;
    const { universe: range, runner } = ipam;
    const configurationOf = (cidr: Cidr) => this.#reconciler.configurationOf(cidr);
    const protect = (id: string) => this.rules.admit(id);
    const modules = { ...this.#modules, machines, runner, configurationOf, protect };
    this.#dhcp = new DhcpService({ bridge, range }, modules);
    return this.#dhcp;
  }

  get ipam(): IpamControl | null {
    return this.#modules.ipam;
  }

  get cni(): CniControl {
    return this.#modules.cni;
  }

  get policies(): PolicyControl | null {
    return this.#modules.policies;
  }

  get rules(): RuleService {
    return this.#modules.rules;
  }

  get lans(): RouteService {
    return this.#modules.lans;
  }

  get names(): NamesControl | null {
    return this.#modules.names;
  }

  setReady(isReady: boolean): void {
    this.#isReady = isReady;
  }

  ready(): boolean {
    return this.#isReady;
  }

  async #makeReport(): Promise<Report> {
    const { overlay, kernel, host, cni, docker, unresolved, apiCounters, clock, complaints } =
      this.#modules;
    const { dataPlane, meshStatus, dns, ipam } = await this.#review();
    const kernelStatus = kernel.overlay?.status() ?? null;
    return buildReport({
      ready: this.#isReady,
      version: this.#options.version,
      port: this.#options.config.port,
      pid: this.#options.pid,
      wallMs: clock.wallMs(),
      tapName: overlay.tapName,
      mesh: {
        ...meshStatus,
        targets: [...meshStatus.targets, ...unresolved.texts],
        connections: [...meshStatus.connections, ...unresolved.connections()],
      },
      dataPlane: dataPlane && withKernelTraffic(dataPlane, kernelStatus),
      offloads: dataPlane?.offloads ?? [],
      kernel: { reason: kernel.reason, status: kernelStatus },
      overlays: {
        sleeve: {
          CryptoLibrary: overlay.cryptoLibrary,
          Offloads: dataPlane?.offloads ?? null,
          Io: dataPlane?.io ?? null,
          Host: host.counters(),
          Cni: cni.counters(),
        },
      },
      members: this.#modules.members?.report() ?? null,
      facts: this.#modules.facts.all,
      flows: this.#modules.flows.flows,
      ports: host.portSecurity.report(),
      podNetwork: this.#modules.podNetwork(),
      dhcp: this.#dhcp?.state ?? null,
      rules: this.rules.report(),
      multicast: await this.#multicast(dataPlane),
      apiRejections: apiCounters.rejections(),
      complaints: complaints.all,
      docker: docker?.report() ?? null,
      dns,
      ipam,
      hosts: this.#modules.names?.hosts ?? [],
      ownAddress: this.#ownAddress(),
    });
  }

  /** Puts on the board what is wrong. @returns the states that show it. */
  async #review() {
    const { mesh, overlay, store, clock, complaints: board } = this.#modules;
    const dataPlane = await overlay.status().catch(() => null);
    const meshStatus = mesh.status();
    const dns = this.#modules.names?.report() ?? null;
    const ipam = this.#modules.ipam?.report() ?? null;
    board.set('name of this host', lostNameText(store.state, clock.wallMs()));
    board.set('routes to hosts', this.#misledText(meshStatus));
    board.set('mesh', meshStatus.warnings);
    reviewIpv6(board, this.#modules.twins.range, meshStatus);
    reviewLoops(board, this.#modules.facts.all, meshStatus);
    reviewDataPlane(board, dataPlane, meshStatus);
    if (dns !== null) reviewNames(board, dns);
    if (ipam !== null) reviewAddresses(board, ipam);
    return { dataPlane, meshStatus, dns, ipam };
  }

  async #multicast(
    dataPlane: DataPlaneStatus | null,
  ): Promise<NonNullable<ReportInput['multicast']>> {
    const status = this.#modules.multicast.status();
    const isUsed =
      (dataPlane?.streams.length ?? 0) > 0 ||
      status.groups.some(({ listeners }) => listeners.some((one) => one.workloads.length > 0));
    return { status, workloads: isUsed ? await this.#workloadNames() : [] };
  }

  #ownAddress(): NonNullable<ReportInput['ownAddress']> {
    const [first = null] = this.#modules.host.exposures();
    const address = first === null ? null : parseCidr(first.cidr).address;
    const { isComing = false, fault = null } = this.hostAddress ?? {};
    return { address, isComing, fault };
  }

  /** Hosts of the mesh that have an address within the overlay, where this host looks for them. */
  #misledText({ connections }: MeshStatus): string | null {
    const failing = connections.filter(
      ({ outbound, state }) => outbound && state !== 'established',
    );
    const addresses = new Set(failing.map(({ address }) => ipOf(address)));
    for (const address of addresses) {
      if (address === null || isIpv6(address)) continue;
      const network = this.#modules.host.routes.overlayNetworkOf(address);
      if (network === null) continue;
      const shown = formatCidr(network);
      return (
        `this host looks for the host ${address} on the overlay, whose network ${shown} contains that ` +
        'address, so they cannot connect; give all hosts an --ipalloc-range without their own addresses'
      );
    }
    return null;
  }

  async #makeMetrics(): Promise<string> {
    const [report, { ok }] = await Promise.all([this.report(), this.health.ready()]);
    return routerMetrics({ ...report, Ready: ok }, this.#modules.measureProcess());
  }

  async connect(peers: readonly string[], replace: boolean): Promise<readonly string[]> {
    const { mesh, unresolved } = this.#modules;
    const items: ConnectItem[] = [];
    const faults: string[] = [];
    const results = await Promise.allSettled(peers.map((text) => this.#resolve(text)));
    for (const result of results) {
      if (result.status === 'fulfilled') items.push(result.value);
      else faults.push(errorText(result.reason));
    }
    // If no entry of the new list is valid, the old targets are kept.
    const replaces = replace && (items.length > 0 || peers.length === 0);
    if (replaces) unresolved.forget(null);
    unresolved.follow(items);
    if (items.length > 0 || replaces) mesh.connect(items, replaces);
    await this.#modules.store.flush();
    return faults;
  }

  /** The mesh never runs through itself. @throws {RequestError} */
  async #resolve(text: string): Promise<ConnectItem> {
    const item = await resolveTarget(text);
    const networks = item.ips.map((ip) => this.#modules.host.routes.overlayNetworkOf(ip));
    const [network] = networks;
    if (!network || networks.includes(null)) return item;
    throw new RequestError(
      'target-invalid',
      `${text} is in the overlay's network ${formatCidr(network)}; give that host's address on the ` +
        'underlay. If this is the one, all hosts need another --ipalloc-range',
    );
  }

  async forget(peers: readonly string[]): Promise<readonly string[]> {
    const { unresolved, mesh, store } = this.#modules;
    const { targets: named, connections } = mesh.status();
    const called = connections.flatMap(({ address }) => [address, ipOf(address) ?? '']);
    const targets = new Set([...named, ...unresolved.texts, ...called]);
    mesh.forget(peers);
    // Names may have been forgotten by their address.
    const left = new Set(mesh.status().targets);
    unresolved.forget([...peers, ...named.filter((text) => !left.has(text))]);
    await store.flush();
    return peers.filter((peer) => !targets.has(targetKey(peer)));
  }

  removePeer(peer: string, options: RemovalOptions): Promise<RemovedPeer> {
    return removePeer(peer, options, this.#modules);
  }

  async leave(): Promise<void> {
    const { ipam, mesh } = this.#modules;
    mesh.leave();
    await ipam?.runner.leave();
  }

  joinToken({ seconds, uses }: JoinTokenRequest): JoinTokenReply {
    expectNotLeftOut(this.#modules.mesh.status());
    const { token, expiresMs } = this.#modules.join.issue({ validMs: seconds * 1000, uses });
    const { port } = this.#options.config;
    return { token, expires: new Date(expiresMs).toISOString(), port };
  }

  askPacketFilter(packets: readonly PacketQuestion[]): Promise<readonly PacketVerdict[]> {
    return this.#modules.host.askPacketFilter(packets);
  }

  async ping(target: PingTarget): Promise<PingReply> {
    const { ping } = await import('./peers/ping.js');
    const { overlay, probes, mesh } = this.#modules;
    const localMacs = async () => (await this.attachments()).map(({ mac }) => mac);
    return await ping(target, { overlay, probes, localPeer: mesh.status().name, localMacs });
  }

  async attach(
    target: string,
    addresses: readonly string[],
    options: AttachOptions & CallOptions,
  ): Promise<readonly string[]> {
    const { workloads, workloadStore, names: dns, twins } = this.#modules;
    const { id, cidrs } = await this.#addressing.attach(target, addresses, options);
    const { names = [], hosts = null, multicastRoute, anycast = false } = options;
    workloads.wish(id, {
      cidrs,
      multicastRoute,
      anycast,
      hosts,
      names: names ?? [],
      isExact: addresses.length > 0 && !addresses.some((address) => address.startsWith('net:')),
      nameless: names === null ? cidrs : [],
    });
    await dns?.workloadAttached(id, twins.completeTexts(cidrs), names ?? []);
    // A router that is killed now attaches it again at its next start.
    await workloadStore.flush();
    return cidrs;
  }

  /** For the book: a container has started without what it had. */
  async attachAgain(
    container: string,
    addresses: readonly string[],
    wish: Wish,
  ): Promise<readonly string[]> {
    const { id, cidrs } = await this.#addressing.attach(container, addresses, wish);
    const { names, twins } = this.#modules;
    await names?.workloadAttached(id, twins.completeTexts(cidrs), wish.names);
    const { engineSockets } = this.#options.config;
    const surroundings = { engineSockets, log: this.#modules.log };
    if (wish.hosts !== null) await restoreHosts(container, cidrs, wish.hosts, surroundings);
    return cidrs;
  }

  /** Containers have a route and a resolver of their engine, or none on purpose. */
  async leadOut(target: string, { signal }: CallOptions): Promise<string | null> {
    const { workloads, host, twins } = this.#modules;
    const { id, addresses } = await workloads.identify(target);
    if (isContainerId(id)) return null;
    const range = this.#options.config.ipam?.universe;
    const inRange = addresses
      .flatMap((cidr) => twins.ipv4CidrOf(cidr) ?? [])
      .find((cidr) => range && cidrContains(range, cidr.address));
    try {
      if (this.#reconciler.gatewayOf(id) === null && inRange !== undefined) {
        const limit = AbortSignal.timeout(GATEWAY_TIMEOUT_MS);
        const options = { signal: signal ? AbortSignal.any([signal, limit]) : limit };
        await this.expose([`net:${formatCidr(networkOf(inRange))}`], {
          masquerade: true,
          ...options,
        });
      }
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      return `${target}: no default route and no name server: ${error.message}`;
    } finally {
      // Without one now, it gets it as soon as this host has an address there.
      if (!workloads.book.isLed(id)) workloads.lead(id, ROUTES_OUT);
    }
    await this.#reconciler.check();
    await Promise.all([this.#modules.workloadStore.flush(), this.#modules.store.flush()]);
    const gateway = this.#reconciler.gatewayOf(id);
    if (gateway !== null) return gateway.includes(':') ? host.ipv6Forwarding.fault : null;
    return missingGateway(target, addresses.map(formatCidr));
  }

  async detach(target: string, addresses: readonly string[]): Promise<readonly string[]> {
    try {
      return await this.#detach(target, addresses);
    } catch (error) {
      const isOther = errorCode(error) === 'target-not-found';
      const released = isOther ? await this.#modules.machines?.release(target) : null;
      if (released == null) throw error;
      return released;
    }
  }

  async #detach(target: string, addresses: readonly string[]): Promise<readonly string[]> {
    const { id, cidrs, isLast } = await this.#addressing.detach(target, addresses);
    const { workloads, workloadStore, names } = this.#modules;
    if (isLast && workloads.book.isLed(id)) this.#setResolver(id, null);
    workloads.detach(id, cidrs, isLast);
    names?.workloadDetached(id, cidrs);
    await this.#reconciler.check();
    await workloadStore.flush();
    return cidrs;
  }

  async #listAttachments(): Promise<readonly AttachmentView[]> {
    const { host } = this.#modules;
    const bridge = await host.bridgeState();
    const mac = formatMac(bridge.mac);
    const own = { target: EXPOSE_IDENT, container: null, mac, cidrs: bridge.cidrs };
    const machines = this.#modules.machines?.list() ?? [];
    // A container of others is seen in both ways.
    const known = new Set(machines.map((machine) => machine.mac));
    const workloads = (await this.#listWorkloads()).filter((one) => !known.has(one.mac));
    return [
      own,
      ...workloads.map(({ target, container, mac, cidrs }) => ({ target, container, mac, cidrs })),
      ...machines,
    ];
  }

  async #listWorkloads() {
    const { host, engines } = this.#modules;
    const workloads = await host.attachments();
    const ports = this.#modules.workloads.book.ports();
    const idOf = ({ ident, target, portName }: (typeof workloads)[number]): string | undefined =>
      [ports.get(portName) ?? '', ident, attachmentOf(target)?.containerId ?? ''].find(
        isContainerId,
      );
    const names = workloads.some((workload) => idOf(workload) !== undefined)
      ? await engines.names()
      : new Map<string, string>();
    return workloads.map((workload) => {
      const id = idOf(workload);
      const container = id === undefined ? null : { id, name: names.get(id) ?? null };
      // Other programs change the texts of interfaces; the book knows whose they are.
      return { ...workload, target: ports.get(workload.portName) ?? workload.target, container };
    });
  }

  async expose(
    addresses: readonly string[],
    options: ExposeOptions & CallOptions,
  ): Promise<readonly string[]> {
    const exposed = await this.#addressing.expose(addresses, options);
    await this.#modules.names?.exposureChanged([]);
    await this.#reconciler.check();
    await this.#modules.store.flush();
    return exposed;
  }

  /**
   * After a start. An address that this host got by itself goes with `--no-expose`; one of a range
   * that is no longer in force is replaced.
   */
  async reviewExposures(formerRange: Cidr | null): Promise<void> {
    const { exposesItself, ipam } = this.#options.config;
    const isIn = (range: Cidr | null, cidr: string): boolean =>
      range !== null && cidrContains(range, parseCidr(cidr).address);
    const isLeft = (cidr: string): boolean =>
      ipam !== null && isIn(formerRange, cidr) && !isIn(ipam.universe, cidr);
    const exposures = this.#modules.host.exposures();
    const wrong = exposures.filter(
      ({ cidr, automatic }) => (automatic && !exposesItself) || isLeft(cidr),
    );
    if (wrong.length === 0) return;
    await this.hide(wrong.map(({ cidr }) => cidr));
    if (exposesItself && wrong.length === exposures.length) {
      this.#modules.store.update({ exposures: null });
    }
  }

  async hide(addresses: readonly string[]): Promise<AddressesReply> {
    const hidden = await this.#addressing.hide(addresses);
    await this.#modules.names?.exposureChanged(hidden);
    await this.#reconciler.check();
    await this.#modules.store.flush();
    const [fault] = this.#modules.complaints.of('gateway of workloads');
    return { addresses: hidden, ...(fault === undefined ? {} : { fault }) };
  }

  async exposures(): Promise<readonly ExposureView[]> {
    return this.#modules.host.exposures().map(({ cidr, masquerade }) => ({ cidr, masquerade }));
  }

  async reset(): Promise<string> {
    this.#isReady = false;
    this.hostAddress?.stop();
    const { names, docker, host, ipam, mesh, overlay, policies, workloads } = this.#modules;
    mesh.leave();
    // While containers can still be disconnected in good order.
    await docker?.discard();
    // Interfaces disappear now although no workload has ended.
    workloads.stop();
    names?.forgetHosts();
    await names?.stop();
    // First the data plane, which would replace a missing TAP device by a new one that stays.
    await overlay.close();
    await policies?.stop();
    await this.rules.stop();
    await this.lans.stop();
    await host.tearDown();
    await ipam?.stop();
    return this.#modules.onReset();
  }

  stop(): void {
    this.#modules.names?.forgetHosts();
    this.#modules.onStop();
  }

  handOver(): void {
    this.#modules.onHandOver();
  }
}
