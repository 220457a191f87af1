/**
 * The entry point of the data plane, which forwards frames between this host and its peers. It
 * starts the worker threads and opens the TAP device. It also sets up kernel forwarding for
 * unencrypted connections.
 */

import type { LaneTransport } from '../../fastdp/io/lanes/lane-transport.js';
import { getDefaultLaneCount, type Lanes, startLanes } from '../../fastdp/io/lanes/start-lanes.js';
import { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import { TapQueueSteering } from '../../fastdp/io/tap-queue-steering.js';
import {
  DEFAULT_TAP_NAME,
  type HostNetwork,
  handleDeviceEvent,
  VXLAN_DEVICE_NAME,
} from '../../host/index.js';
import type { RouterFeature } from '../../lib/api/router-feature.js';
import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import { singleFlight } from '../../lib/core/io/single-flight.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { Problem } from '../../lib/core/problem.js';
import type { Scope } from '../../lib/core/scope.js';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';
import type { RouterConfig } from '../options/router-config.js';
import { DATA_PLANE_DEGRADED } from '../problems.js';
import type { Linger } from '../upgrade/lingering-router.js';
import { FlowSampler } from './flow-sampler.js';
import { findDataPlaneProblems, MtuLossMonitor } from './health-warnings.js';
import { type KernelForwarding, openKernelForwarding } from './kernel-forwarding.js';
import { registerDataPlaneMetrics } from './metrics.js';
import { probeTapDevice } from './probe-tap-device.js';
import {
  collectDataPlaneReportInput,
  type DataPlaneReportInput,
  type UserspaceDataPlaneStatus,
} from './status-report.js';

/** The parts of the router's configuration and shared services that the data plane uses. */
export interface DataPlaneContext {
  readonly config: RouterConfig;
  readonly hasPassword: boolean;
  readonly env: Env;
  /**
   * Collects the cleanup functions to run on shutdown. Each component registers its function as
   * soon as it has started, so it is cleaned up even if a later component fails to start.
   */
  readonly scope: Scope;
  readonly linger: Linger;
}

export interface DataPlaneFeatureDeps {
  readonly localPeer: PeerName;
  readonly host: HostNetwork;
  /** Called if the data plane fails permanently. The router must then exit. */
  readonly onFatalError: (fault: string) => void;
}

export interface DataPlaneFeature extends RouterFeature {
  readonly sleeve: SleeveTransport;
  readonly lanes: readonly LaneTransport[];
  /** The state of kernel forwarding, which is disabled until `open` has been called. */
  readonly kernelForwarding: KernelForwarding;
  readonly flowSampler: FlowSampler;
  /** Whether the configuration allows `open` to enable kernel forwarding. */
  readonly mayUseKernelForwarding: boolean;
  /** Opens the TAP device and the UDP sockets, and attaches to the bridge, which must exist. */
  open(): Promise<void>;
  /**
   * Returns the status of the forwarding threads, or null if they do not respond. Concurrent calls
   * share a single request to the threads.
   */
  readonly status: () => Promise<UserspaceDataPlaneStatus | null>;
  /**
   * Updates the data plane's health warnings from the value returned by `status()`. `mesh` is used
   * to look up peer nicknames.
   */
  updateWarnings(status: UserspaceDataPlaneStatus | null, mesh: MeshStatus): void;
  /**
   * Gathers the data for the data plane's section of the status report. It combines `status`, which
   * must come from `status()`, with the kernel's forwarding counters.
   */
  reportInput(status: UserspaceDataPlaneStatus | null): DataPlaneReportInput;
  /**
   * Tests the TAP device by sending a frame through it. Returns true if the data plane received a
   * frame.
   */
  probeTapDevice(): Promise<boolean>;
  /**
   * Starts flow sampling if `--sample-flows` is set. Call this late in startup, so that it does not
   * delay the forwarding of traffic.
   */
  startFlowSampling(): void;
}

/**
 * Starts the data plane threads and waits until they have loaded. The host is not modified until
 * `open` is called, so an old router can keep forwarding in the meantime.
 */
export async function loadDataPlane(
  context: DataPlaneContext,
  deps: DataPlaneFeatureDeps,
): Promise<DataPlaneFeature> {
  const { config, env, scope, hasPassword } = context;
  const { sleeve, lanes } = startThreads(context, deps);
  await sleeve.waitUntilLoaded();
  // A lane that has failed to load is reported when it is opened.
  await Promise.allSettled(sleeve.lanes.map((lane) => lane.waitUntilLoaded()));
  let kernel: KernelForwarding = { transport: null, reason: 'the router is starting' };
  let sampler = createFlowSampler(kernel, env);
  const mtuLoss = new MtuLossMonitor();
  let surveyed: Problem[] = [];
  env.health.watch(() => surveyed);
  return {
    sleeve,
    lanes: lanes?.transports ?? [],
    get kernelForwarding() {
      return kernel;
    },
    get flowSampler() {
      return sampler;
    },
    mayUseKernelForwarding: config.fastdp && (!hasPassword || config.trustedSubnets.length > 0),
    open: async () => {
      await sleeve.open();
      await lanes?.open();
      sleeve.setWorkloadMtu((await deps.host.bridgeState()).mtu);
      kernel = await startKernelForwarding(context, deps, sleeve);
      await deps.host.attachTap(kernel.transport === null ? null : VXLAN_DEVICE_NAME);
      sampler = createFlowSampler(kernel, env);
    },
    registerMetrics: registerDataPlaneMetrics,
    report: () => ({ flows: sampler.flows }),
    status: singleFlight(() => sleeve.status().catch(() => null)),
    updateWarnings: (status, mesh) => {
      surveyed = findDataPlaneProblems(status, mesh);
      if (status !== null) surveyed.push(...mtuLoss.check(status.lostToMtu, env.clock.nowMs()));
    },
    reportInput: (status) => collectDataPlaneReportInput(status, sleeve, kernel),
    probeTapDevice: () => probeTapDevice(sleeve),
    startFlowSampling: () => {
      if (config.sampleFlows) sampler.start();
      scope.add('flow sampler', () => sampler.stop());
    },
  };
}

function startThreads(
  context: DataPlaneContext,
  { localPeer }: DataPlaneFeatureDeps,
): { readonly sleeve: SleeveTransport; readonly lanes: Lanes | null } {
  const { config, hasPassword, scope, linger, env } = context;
  const { host, port, disabled } = config;
  const { log, health } = env;
  const wanted = hasPassword ? (config.lanes ?? getDefaultLaneCount()) : 0;
  const count = Math.min(wanted, config.maxLanes);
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
  { config, hasPassword, scope, env }: DataPlaneContext,
  { localPeer, host: network, onFatalError }: DataPlaneFeatureDeps,
  dataPlane: SleeveTransport,
): Promise<KernelForwarding> {
  const { log } = env;
  const kernel = openKernelForwarding(
    {
      localPeer,
      port: config.port,
      deviceName: VXLAN_DEVICE_NAME,
      tapName: DEFAULT_TAP_NAME,
      workloadMtu: (await network.bridgeState()).mtu,
      enabled: config.fastdp,
      hasPassword,
      hasTrustedSubnets: config.trustedSubnets.length > 0,
    },
    log,
  );
  const { transport } = kernel;
  const attachTap = async (): Promise<void> => {
    transport?.bindTap();
    await network.attachTap();
  };
  dataPlane.onDeviceEvent = (event) =>
    handleDeviceEvent(event, { attachTap, onEnd: onFatalError, log });
  if (transport === null) return kernel;
  scope.add('kernel forwarding', () => transport.close());
  dataPlane.mirrorMacsToKernel(transport.macMapFd);
  network.repairKernelPort = () => transport.repair();
  network.onKernelPortLost = () => {
    dataPlane.stopMirroringMacs();
    transport.abandon('the VXLAN device was deleted');
  };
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
