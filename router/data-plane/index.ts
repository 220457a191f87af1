/**
 * The entry point of the data plane, which forwards frames between this host and its peers. It
 * starts the worker threads and opens the TAP device. It also sets up kernel forwarding for
 * unencrypted connections.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { LaneTransport } from '../../fastdp/io/lanes/lane-transport.ts';
import { type Lanes, startLanes } from '../../fastdp/io/lanes/start-lanes.ts';
import { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import { TapQueueSteering } from '../../fastdp/io/tap-queue-steering.ts';
import type { DataPlaneDeviceEvent, SleeveStatus } from '../../fastdp/io/thread-messages.ts';
import type { HostContext } from '../../host/context.ts';
import { DEFAULT_TAP_NAME, VXLAN_DEVICE_NAME } from '../../host/index.ts';
import type { DropCounts, DropReasonAt } from '../../lib/core/drop-causes.ts';
import type { Env } from '../../lib/core/env.ts';
import { errorFields, errorText } from '../../lib/core/errors.ts';
import { singleFlight } from '../../lib/core/io/waiting.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { TrafficTotals } from '../../lib/health/drop-monitor.ts';
import { sendGratuitousArp } from '../../lib/sys/ethernet/arp.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import type { RouterContext } from '../context.ts';
import { DATA_PLANE_DEGRADED } from '../problems.ts';
import { FlowSampler } from './flow-sampler.ts';
import { findDataPlaneProblems } from './health-warnings.ts';
import {
  addKernelTrafficCounters,
  explainDisabledByConfig,
  type KernelForwarding,
  openKernelForwarding,
} from './kernel-forwarding.ts';
import { KernelOverflows } from './kernel-overflows.ts';
import { registerDataPlaneMetrics } from './metrics.ts';

const TAP_PROBE = { attempts: 50, pollMs: 20 };
const NO_ADDRESS = 0;

type DataPlaneContext = RouterContext & HostContext;

/**
 * Starts the data plane threads and waits until they have loaded. The host is not modified until
 * `open` is called, so an old router can keep forwarding in the meantime.
 */
export async function loadDataPlane(context: DataPlaneContext): Promise<DataPlaneFeature> {
  const dataPlane = new DataPlaneFeature(context);
  await dataPlane.sleeve.waitUntilLoaded();
  // A lane that has failed to load is reported when it is opened.
  await Promise.allSettled(dataPlane.sleeve.lanes.map((lane) => lane.waitUntilLoaded()));
  context.register({
    registerMetrics: registerDataPlaneMetrics,
    report: () => ({ flows: dataPlane.flowSampler.flows }),
  });
  return dataPlane;
}

export class DataPlaneFeature {
  readonly sleeve: SleeveTransport;
  /** The state of kernel forwarding, which is disabled until `open` has been called. */
  kernelForwarding: KernelForwarding = { transport: null, reason: 'the router is starting' };
  flowSampler: FlowSampler;
  /**
   * Returns the status of the forwarding threads, or null if they do not respond. Concurrent calls
   * share a single request to the threads.
   */
  readonly status = singleFlight(() => this.sleeve.status().catch(() => null));
  readonly #context: DataPlaneContext;
  readonly #lanes: Lanes | null;
  readonly #overflows = new KernelOverflows();
  #problems: Problem[] = [];

  constructor(context: DataPlaneContext) {
    const { sleeve, lanes } = startThreads(context);
    this.#context = context;
    this.sleeve = sleeve;
    this.#lanes = lanes;
    this.flowSampler = new FlowSampler([], context.env);
    context.env.health.watch(() => this.#problems);
  }

  get lanes(): readonly LaneTransport[] {
    return this.#lanes?.transports ?? [];
  }

  /** Whether the configuration allows `open` to enable kernel forwarding. */
  get mayUseKernelForwarding(): boolean {
    return explainDisabledByConfig(this.#context) === null;
  }

  /** Opens the TAP device and the UDP sockets, and attaches to the bridge, which must exist. */
  async open(): Promise<void> {
    const { host, env } = this.#context;
    await this.sleeve.open();
    await this.#lanes?.open();
    this.sleeve.setWorkloadMtu((await host.bridgeState()).mtu);
    this.kernelForwarding = await startKernelForwarding(this.#context, this.sleeve);
    const { transport } = this.kernelForwarding;
    await host.attachTap(
      transport && {
        repair: () => transport.repair(),
        abandon: () => {
          this.sleeve.stopMirroringMacs();
          transport.abandon('the VXLAN device was deleted');
        },
      },
    );
    this.flowSampler = createFlowSampler(this.kernelForwarding, env);
  }

  /**
   * Starts flow sampling if `--sample-flows` is set. Call this late in startup, so that it does not
   * delay the forwarding of traffic.
   */
  startFlowSampling(): void {
    if (this.#context.config.sampleFlows) this.flowSampler.start();
    this.#context.scope.add('flow sampler', () => this.flowSampler.stop());
  }

  /** Updates the health warnings from a result of `status`. `mesh` supplies the nicknames. */
  updateWarnings(status: SleeveStatus | null, mesh: MeshStatus): void {
    this.#problems = findDataPlaneProblems(status, mesh);
  }

  /** Returns the data plane's drop counters, given a result of `status` and the mesh's events. */
  countDrops(
    { drops, io, traffic, framesCaptured, lostToMtu, tapName }: SleeveStatus,
    meshEvents: MeshStatus['counters'],
  ): { counts: DropCounts; traffic: TrafficTotals } {
    const overflows = this.#overflows;
    const ports = [this.sleeve, ...this.sleeve.lanes].map(({ port }) => port);
    overflows.update(io.datagramsReceived + framesCaptured, tapName, ports);
    const total = (counter: 'framesReceived' | 'datagramsReceived'): number =>
      traffic.reduce((sum, peer) => sum + peer[counter], 0);
    const ioDrops: Record<DropReasonAt<'io'>, number> = {
      'lost-to-mtu': lostToMtu,
      'socket-overflow': overflows.socket,
      'tap-overflow': overflows.tap,
      'tap-malformed': io.tapMalformed,
      'tcp-backlog': drops['tcp-backlog'] ?? 0,
      'tcp-datagrams-dropped': meshEvents['tcp-datagrams-dropped'] ?? 0,
    };
    const kernel = this.kernelForwarding.transport?.status().refused ?? {};
    const notFromPeers = io.datagramsReceived - total('datagramsReceived');
    return {
      counts: { 'data-plane': drops, io: ioDrops, kernel },
      traffic: {
        frames: framesCaptured + total('framesReceived'),
        junkDatagrams: notFromPeers + overflows.corruptDatagrams,
      },
    };
  }

  /** Combines a result of `status` with the kernel's forwarding counters. */
  reportInput(status: SleeveStatus | null) {
    const { transport, reason } = this.kernelForwarding;
    const kernel = transport?.status() ?? null;
    return {
      tapName: this.sleeve.tapName,
      dataPlane: status && addKernelTrafficCounters(status, kernel),
      fastdp: { enabled: kernel !== null, reason, refused: kernel?.refused ?? {} },
      diagnostics: { CryptoLibrary: this.sleeve.cryptoLibrary },
    };
  }

  /**
   * Sends a harmless gratuitous ARP for 0.0.0.0 directly on the TAP device, so that no workload
   * sees it. Returns true if the data plane receives any frame from the device within a second.
   */
  async probeTapDevice(): Promise<boolean> {
    try {
      const before = (await this.sleeve.status()).framesCaptured;
      sendGratuitousArp(this.sleeve.tapName, NO_ADDRESS);
      for (let attempt = 0; attempt < TAP_PROBE.attempts; attempt++) {
        if ((await this.sleeve.status()).framesCaptured > before) return true;
        await sleep(TAP_PROBE.pollMs);
      }
    } catch {
      // The device is down or missing, or the data plane is hung. In each case the probe fails.
    }
    return false;
  }
}

function startThreads(context: DataPlaneContext) {
  const { localPeer, config, hasPassword, scope, linger, env } = context;
  const { host, port, disabled } = config;
  const { log, health } = env;
  const count = hasPassword ? config.lanes : 0;
  const steering = count === 0 ? null : openSteering(context);
  const options = {
    localPeer,
    udpPort: port,
    ...(host.length === 0 ? {} : { bindAddresses: host }),
    tapName: DEFAULT_TAP_NAME,
    // A persistent TAP device stays attached to the bridge while the router is stopped.
    persistTap: true,
    disabledFeatures: disabled,
    ...(steering && { steering: steering.handles }),
  };
  const sleeve = new SleeveTransport(options, log);
  const close = async (): Promise<void> => {
    await sleeve.close();
    steering?.close();
  };
  scope.add('data plane', () => (linger.isEnabled ? linger.postpone(close) : close()));
  // Lanes are not restarted, so their failure lasts as long as the data plane.
  let failure: string | null = null;
  health.watch(() => (failure === null ? null : DATA_PLANE_DEGRADED.create('lanes', failure)));
  const onError = (running: number, reason: string): void => {
    failure = `only ${running} of ${count} lanes are running, so throughput may be lower: ${reason}`;
  };
  const lanes = steering && startLanes(count, options, { primary: sleeve, steering, log, onError });
  return { sleeve, lanes };
}

function openSteering({ env }: DataPlaneContext): TapQueueSteering | null {
  try {
    return new TapQueueSteering();
  } catch (error) {
    env.log.info('cannot start lanes; using a single thread', {
      reason: errorText(error),
    });
    return null;
  }
}

/**
 * Sets up kernel forwarding. The TAP device must already be open. Frames that the kernel does not
 * forward are still handled in userspace.
 */
async function startKernelForwarding(
  context: DataPlaneContext,
  dataPlane: SleeveTransport,
): Promise<KernelForwarding> {
  const { host, scope } = context;
  const kernel = openKernelForwarding(context, (await host.bridgeState()).mtu);
  const { transport } = kernel;
  dataPlane.onDeviceEvent = (event) => handleDeviceEvent(event, context, kernel);
  if (transport === null) return kernel;
  scope.add('kernel forwarding', () => transport.close());
  dataPlane.mirrorMacsToKernel(transport.macMapFd);
  return kernel;
}

/**
 * Creates the sampler that finds the busiest traffic flows. With kernel forwarding, it samples both
 * the VXLAN device and the TAP device. In that case it samples only the bridge-to-router direction
 * on the TAP device, so that no frame is counted twice.
 */
function createFlowSampler({ transport }: KernelForwarding, env: Env): FlowSampler {
  const tap = { interfaceName: DEFAULT_TAP_NAME, sentOnly: transport !== null };
  const port = { interfaceName: VXLAN_DEVICE_NAME, sentOnly: false };
  return new FlowSampler(transport === null ? [tap] : [tap, port], env);
}

/** Handles events from the TAP device and the data plane that reads it. */
function handleDeviceEvent(
  event: DataPlaneDeviceEvent,
  { host, exit, env: { log } }: DataPlaneContext,
  { transport }: KernelForwarding,
): void {
  const attachTap = async (): Promise<void> => {
    transport?.bindTap();
    await host.attachTap();
  };
  switch (event.type) {
    case 'tap-opened':
      attachTap().catch((error: unknown) => {
        log.error('failed to attach the new TAP device to the bridge', errorFields(error));
      });
      return;
    case 'loop-ended':
      exit(`the data plane has stopped: ${event.text}`);
      return;
    case 'tap-lost':
      log.warn('TAP device has disappeared; recreating it', { code: event.code });
      return;
    case 'tap-down':
      log.warn('TAP device is down: no traffic passes between workloads and the overlay');
      return;
    case 'tap-up':
      log.info('TAP device is up again');
  }
}
