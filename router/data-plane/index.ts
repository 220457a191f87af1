/**
 * Starts what forwards frames between this host and its peers: the data plane with its TAP device,
 * and the kernel for the connections that it can serve.
 */
import { errorText } from '../../core/errors.js';
import type { Lane } from '../../fastdp/io/lanes/lane.js';
import { startLanes, usualLanes } from '../../fastdp/io/lanes/start-lanes.js';
import { SleeveOverlay } from '../../fastdp/io/sleeve-overlay.js';
import { Steering } from '../../fastdp/io/steering.js';
import { DEFAULT_TAP_NAME, handleDeviceEvent, KERNEL_PORT_NAME } from '../../host/index.js';
import type { Host } from '../find-host.js';
import type { RunContext } from '../run-context.js';
import { FlowSampler } from './flow-sampler.js';
import { type KernelForwarding, openKernelForwarding } from './kernel-forwarding.js';

/**
 * Refuses if another router has the bridge, before anything is changed.
 * @param prepareHost makes the bridge; the data plane opens the TAP device after it.
 */
export async function startDataPlane(
  context: RunContext,
  { name }: Host,
  prepareHost: () => Promise<void>,
): Promise<{ readonly overlay: SleeveOverlay; readonly lanes: readonly Lane[] }> {
  const { config, hasPassword, kernelTests, shutdown, env } = context;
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

function openSteering({ shutdown, env }: RunContext): Steering | null {
  try {
    const steering = new Steering();
    shutdown.add('steering of lanes', () => steering.close());
    return steering;
  } catch (error) {
    env.log.info('no lanes: one thread carries all frames', { reason: errorText(error) });
    return null;
  }
}

/**
 * The TAP device must be open. What the kernel does not forward stays with the data plane.
 * @param onEnd the data plane has failed, without which nothing works
 */
export async function startKernelForwarding(
  { config, hasPassword, kernelTests, shutdown, env }: RunContext,
  { name, host: network }: Host,
  dataPlane: SleeveOverlay,
  onEnd: (fault: string) => void,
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
export function makeFlowSampler(
  { config, shutdown, env }: RunContext,
  { overlay }: KernelForwarding,
): FlowSampler {
  const tap = { interfaceName: DEFAULT_TAP_NAME, sentOnly: overlay !== null };
  const port = { interfaceName: KERNEL_PORT_NAME, sentOnly: false };
  const flows = new FlowSampler(overlay === null ? [tap] : [tap, port], env);
  if (config.sampleFlows) flows.start();
  shutdown.add('samples of flows', () => flows.stop());
  return flows;
}
