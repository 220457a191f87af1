/** Asks each part of the router how it is, for the report, the metrics and the health probes. */
import type { Feature } from '../api/feature.js';
import { METRICS_VALID_MS } from '../api/limits.js';
import type { Report } from '../api/report.js';
import type { Clock } from '../core/clock.js';
import type { Health } from '../core/health.js';
import type { Scheduler } from '../core/io/scheduler.js';
import { singleFlight } from '../core/io/single-flight.js';
import { formatCidr, ipOf, isIpv6 } from '../core/ip.js';
import type { Ipv6Twins } from '../core/ipv6-twins.js';
import { reused } from '../core/reuse-result.js';
import type { SleeveStatus } from '../fastdp/io/messages.js';
import type { SleeveOverlay } from '../fastdp/io/sleeve-overlay.js';
import type { HostNetwork } from '../host/index.js';
import type { MeshRunner } from '../mesh/io/runner.js';
import type { MeshStatus } from '../mesh/status.js';
import type { NetworkPolicies } from '../policy/network-policy/index.js';
import type { AddressService } from '../workloads/addresses/address-service.js';
import type { FlowSampler } from './data-plane/flow-sampler.js';
import type { KernelForwarding } from './data-plane/kernel-forwarding.js';
import { probeDevice } from './data-plane/probe-device.js';
import { withKernelTraffic } from './data-plane/report.js';
import type { ReportControl } from './http/control-interface.js';
import type { ApiCounters } from './http/counters.js';
import type { HostFacts } from './peers/host-facts.js';
import type { MemberService } from './peers/member-service.js';
import { lostNameText } from './peers/name-taken.js';
import type { UnresolvedTargets } from './peers/unresolved-targets.js';
import { routerMetrics } from './report/metrics.js';
import { measureProcess } from './report/process-figures.js';
import { Readiness } from './report/readiness.js';
import { buildReport } from './report/report.js';
import { reviewDataPlane, reviewIpv6, reviewLoops } from './report/status-warnings.js';
import type { StateStore } from './state/state-store.js';

/** The parts that the report tells of; null: that part is off. */
export interface ReporterModules {
  readonly mesh: MeshRunner;
  readonly unresolved: UnresolvedTargets;
  readonly members: MemberService | null;
  readonly facts: HostFacts;
  readonly overlay: SleeveOverlay;
  /** Calls made in the same tick share one request to the worker thread. */
  readonly dataPlaneStatus: () => Promise<SleeveStatus | null>;
  readonly kernel: KernelForwarding;
  readonly flows: FlowSampler;
  readonly host: HostNetwork;
  readonly twins: Ipv6Twins;
  readonly ipam: AddressService | null;
  readonly policies: Pick<NetworkPolicies, 'fault'> | null;
  readonly features: readonly Feature[];
  readonly store: StateStore;
  readonly apiCounters: ApiCounters;
  /** See `Readiness`. */
  readonly socketFault: () => string | null;
  /** The router has started, and isn't being reset. */
  readonly isReady: () => boolean;
  readonly clock: Clock;
  readonly health: Health;
  readonly scheduler: Scheduler;
}

export class Reporter implements ReportControl {
  readonly #options: { readonly version: string; readonly port: number };
  readonly #modules: ReporterModules;
  readonly #measureProcess = measureProcess();
  /** Any user of this host may ask as often as they like. */
  readonly report = singleFlight(() => this.#makeReport());
  readonly metrics = singleFlight(() => this.#makeMetrics());
  readonly publicMetrics: () => Promise<string>;
  readonly health: Readiness;
  readonly ready: () => boolean;

  constructor(options: { version: string; port: number }, modules: ReporterModules) {
    const { mesh, overlay } = modules;
    this.#options = options;
    this.#modules = modules;
    this.ready = modules.isReady;
    // So that the log has what nobody asks for.
    modules.scheduler.every(30_000, 'the state of this router', () => this.#review());
    this.publicMetrics = reused(() => this.metrics(), METRICS_VALID_MS, modules.clock);
    this.health = new Readiness({
      started: modules.isReady,
      mesh: () => mesh.status(),
      loopAgeMs: () => overlay.loopAgeMs(),
      policyFault: () => modules.policies?.fault() ?? null,
      socketFault: modules.socketFault,
      addressFault: () => modules.ipam?.runner.status().conflict ?? null,
      probeDevice: () => probeDevice(overlay),
    });
  }

  async #makeReport(): Promise<Report> {
    const { overlay, kernel, unresolved, apiCounters, clock, health } = this.#modules;
    // Both start in the same tick, so that they share one call of `dataPlaneStatus`.
    const [{ dataPlane, meshStatus }, sections] = await Promise.all([
      this.#review(),
      Promise.all(this.#modules.features.map(async (one) => one.report?.() ?? {})),
    ]);
    const kernelStatus = kernel.overlay?.status() ?? null;
    return buildReport({
      sections,
      ready: this.ready(),
      version: this.#options.version,
      port: this.#options.port,
      pid: process.pid,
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
          ...Object.assign({}, ...sections.map(({ diagnostics }) => diagnostics)),
        },
      },
      members: this.#modules.members?.report() ?? null,
      facts: this.#modules.facts.all,
      flows: this.#modules.flows.flows,
      apiRejections: apiCounters.rejections(),
      health: health.all,
    });
  }

  /** Puts on the board what is wrong. @returns the states that show it. */
  async #review() {
    const { mesh, store, clock, health: board } = this.#modules;
    const dataPlane = await this.#modules.dataPlaneStatus();
    const meshStatus = mesh.status();
    board.set('name of this host', lostNameText(store.state, clock.wallMs()));
    board.set('routes to hosts', this.#misledText(meshStatus));
    board.set('mesh', meshStatus.warnings);
    reviewIpv6(board, this.#modules.twins.range, meshStatus);
    reviewLoops(board, this.#modules.facts.all, meshStatus);
    reviewDataPlane(board, dataPlane, meshStatus);
    return { dataPlane, meshStatus };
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
    const families = this.#modules.features.flatMap(({ metrics = [] }) => metrics);
    return routerMetrics({ ...report, Ready: ok }, this.#measureProcess(), families);
  }
}
