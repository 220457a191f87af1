/**
 * The entry point of the data plane, which forwards frames between this host and its peers. It
 * consists of the worker threads with their TAP device and, for unencrypted connections, the
 * kernel.
 */

import type { Feature } from '../../api/feature.js';
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { singleFlight } from '../../core/io/single-flight.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Shutdown } from '../../core/shutdown.js';
import type { StoredState } from '../../core/stored-state.js';
import type { Lane } from '../../fastdp/io/lanes/lane.js';
import { startLanes, usualLanes } from '../../fastdp/io/lanes/start-lanes.js';
import { SleeveOverlay } from '../../fastdp/io/sleeve-overlay.js';
import { Steering } from '../../fastdp/io/steering.js';
import {
  DEFAULT_TAP_NAME,
  type HostNetwork,
  handleDeviceEvent,
  KERNEL_PORT_NAME,
} from '../../host/index.js';
import type { MeshStatus } from '../../mesh/status.js';
import type { RouterConfig } from '../options/router-config.js';
import { FlowSampler } from './flow-sampler.js';
import { type KernelForwarding, openKernelForwarding } from './kernel-forwarding.js';
import { KernelTests } from './kernel-tests.js';
import { dataPlaneMetrics } from './metrics.js';
import { probeDevice } from './probe-device.js';
import {
  type DataPlaneReportInput,
  type OverlayStatus,
  reportFlows,
  reportInput,
} from './report.js';
import type { DataPlaneState } from './state.js';
import { reviewDataPlane } from './warnings.js';

/** The part of the run context that the data plane uses. */
export interface DataPlaneContext {
  readonly config: RouterConfig;
  readonly hasPassword: boolean;
  readonly version: string;
  readonly env: Env;
  readonly store: StoredState<DataPlaneState>;
  /** Each part registers itself here as it starts, so that a failed start stops it too. */
  readonly shutdown: Shutdown;
}

export interface DataPlaneDeps {
  readonly name: PeerName;
  readonly host: HostNetwork;
  /** Creates the bridge. It runs while the threads start, and they open the TAP device after it. */
  readonly prepareHost: () => Promise<void>;
  /** Called if the data plane fails, since the router cannot work without it. */
  readonly onEnd: (fault: string) => void;
}

export interface DataPlane extends Feature {
  readonly overlay: SleeveOverlay;
  readonly lanes: readonly Lane[];
  readonly kernel: KernelForwarding;
  readonly flows: FlowSampler;
  /**
   * Returns the status of the worker threads, or null if they do not respond. Calls that are made
   * in the same tick share one request.
   */
  readonly status: () => Promise<OverlayStatus | null>;
  /** Updates the warnings from a result of `status`. The mesh supplies the names of peers. */
  review(status: OverlayStatus | null, mesh: MeshStatus): void;
  /** Combines a result of `status` with the kernel's counters. */
  reportInput(status: OverlayStatus | null): DataPlaneReportInput;
  /** Returns whether a probe frame passes through the TAP device. */
  probeDevice(): Promise<boolean>;
  /** Starts flow sampling if it is configured. This can wait until traffic flows again. */
  startSampling(): void;
  /** Stores which kernel self-tests have passed, so that the next start can skip them. */
  storePassedTests(): void;
}

/** Starts the data plane and attaches it to the bridge. */
export async function startDataPlane(
  context: DataPlaneContext,
  deps: DataPlaneDeps,
): Promise<DataPlane> {
  const { config, env, shutdown, store } = context;
  const kernelTests = new KernelTests(store, context.version);
  const { overlay, lanes } = await startOverlay(context, deps, kernelTests);
  const kernel = await startKernelForwarding(context, deps, overlay, kernelTests);
  await deps.host.attachTap(kernel.overlay === null ? null : KERNEL_PORT_NAME);
  const sampler = createFlowSampler(kernel, env);
  return {
    overlay,
    lanes,
    kernel,
    flows: sampler,
    metrics: dataPlaneMetrics,
    report: () => {
      const { flows } = sampler;
      return { extras: { Flows: flows && reportFlows(flows) } };
    },
    status: singleFlight(() => overlay.status().catch(() => null)),
    review: (status, mesh) => reviewDataPlane(env.health, status, mesh),
    reportInput: (status) => reportInput(status, overlay, kernel),
    probeDevice: () => probeDevice(overlay),
    startSampling: () => {
      if (config.sampleFlows) sampler.start();
      shutdown.add('samples of flows', () => sampler.stop());
    },
    storePassedTests: () => {
      const passed = { offloads: overlay.hasPassedTest, forwarding: kernel.overlay !== null };
      store.update({ passedTests: kernelTests.records(passed) });
    },
  };
}

/** Refuses if another router has the bridge, before anything is changed. */
async function startOverlay(
  context: DataPlaneContext,
  { name, prepareHost }: DataPlaneDeps,
  kernelTests: KernelTests,
): Promise<{ readonly overlay: SleeveOverlay; readonly lanes: readonly Lane[] }> {
  const { config, hasPassword, shutdown, env } = context;
  const { host, port, disabled } = config;
  const { log, health } = env;
  const wanted = hasPassword ? (config.lanes ?? usualLanes()) : 0;
  const count = Math.min(wanted, config.maxLanes);
  const steering = count === 0 ? null : openSteering(context);
  const options = {
    localPeer: name,
    port,
    ...(host.length === 0 ? {} : { addresses: host }),
    tapName: DEFAULT_TAP_NAME,
    // The device stays a port of the bridge while no router runs.
    persistTap: true,
    disabled,
    offloadsTested: kernelTests.isPassed('offloads'),
    ...(steering && { steering: steering.handles }),
  };
  const starting = SleeveOverlay.start(options, { log, openAfter: prepareHost });
  const onFault = (running: number, reason: string): void => {
    const text = `${running} of ${count} lanes run, which only limits speed: ${reason}`;
    health.set('lanes', `${text}; restart the router when that is resolved, or see --lanes`);
  };
  const lanes =
    steering && (await startLanes(count, options, { starting, steering, log, onFault }));
  const overlay = await starting;
  shutdown.add('data plane', () => overlay.close());
  return { overlay, lanes: lanes ?? [] };
}

function openSteering({ shutdown, env }: DataPlaneContext): Steering | null {
  try {
    const steering = new Steering();
    shutdown.add('steering of lanes', () => steering.close());
    return steering;
  } catch (error) {
    env.log.info('no lanes: one thread carries all frames', { reason: errorText(error) });
    return null;
  }
}

/** The TAP device must be open. What the kernel does not forward stays with the data plane. */
async function startKernelForwarding(
  { config, hasPassword, shutdown, env }: DataPlaneContext,
  { name, host: network, onEnd }: DataPlaneDeps,
  dataPlane: SleeveOverlay,
  kernelTests: KernelTests,
): Promise<KernelForwarding> {
  const { log } = env;
  const kernel = openKernelForwarding(
    {
      localPeer: name,
      port: config.port,
      deviceName: KERNEL_PORT_NAME,
      tapName: DEFAULT_TAP_NAME,
      workloadMtu: (await network.bridgeState()).mtu,
      enabled: config.fastdp,
      hasPassword,
      hasTrustedSubnets: config.trustedSubnets.length > 0,
      isTested: kernelTests.isPassed('forwarding'),
    },
    log,
  );
  const { overlay } = kernel;
  const attachTap = async (): Promise<void> => {
    overlay?.bindTap();
    await network.attachTap();
  };
  dataPlane.onDeviceEvent = (event) => handleDeviceEvent(event, { attachTap, onEnd, log });
  if (overlay === null) return kernel;
  shutdown.add('kernel forwarding', () => overlay.close());
  dataPlane.useKernel(overlay.addressesFd);
  network.repairKernelPort = () => overlay.repair();
  network.onKernelPortLost = () => {
    dataPlane.leaveKernel();
    overlay.abandon('its device was deleted');
  };
  return kernel;
}

/** Where the kernel forwards, only what goes to the router passes the TAP device as well. */
function createFlowSampler({ overlay }: KernelForwarding, env: Env): FlowSampler {
  const tap = { interfaceName: DEFAULT_TAP_NAME, sentOnly: overlay !== null };
  const port = { interfaceName: KERNEL_PORT_NAME, sentOnly: false };
  return new FlowSampler(overlay === null ? [tap] : [tap, port], env);
}
