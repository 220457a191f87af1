/**
 * The entry point of the host network feature, which manages the bridge, the firewall and the
 * host's overlay addresses.
 */

import type { BaseContext } from '../lib/api/router-context.ts';
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import type { ContainerEngines } from '../lib/core/containers.ts';
import type { Mac } from '../lib/core/mac.ts';
import type { ReportMetrics } from '../lib/core/metrics.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { readBridgeMac } from './bridge/bridge.ts';
import type { HostContext } from './context.ts';
import { installStoppedGuard, removeStoppedGuard } from './firewall/stopped-guard.ts';
import { HostNetwork } from './host-network.ts';
import { createFirewallProbeRoutes } from './http-routes.ts';
import { createHostDeps } from './linux/host-deps.ts';
import type { HostConfig } from './options.ts';
import type { StoredHostState } from './state.ts';

export { loadBootRules } from './boot/load-boot-rules.ts';
export { readBridgeMac } from './bridge/bridge.ts';
export { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from './firewall/port-security-rules.ts';
export { createHostDeps } from './linux/host-deps.ts';
export {
  DEFAULT_TAP_NAME,
  isWorkloadInterface,
  VXLAN_DEVICE_NAME,
} from './linux/interface-names.ts';
export { readLink } from './linux/ip-configurator.ts';
export {
  describeLeftoverResources,
  listRemovableHostResources,
  removeLeftoverResources,
  removeStaleTables,
} from './removable-resources.ts';
export { StateLock } from './state-lock.ts';

/** The sweep only guards against a missing event, and it computes every plan. */
const SWEEP_INTERVAL_MS = 300_000;

/**
 * Returns the context with the host network added. The host is not modified until
 * `host.setUpBridge` is called.
 * @param choosePeerName Receives the existing bridge's MAC address, or null if there is no bridge.
 */
export function addHostNetwork<Context extends BaseContext<HostConfig, StoredHostState>>(
  context: Context,
  engines: ContainerEngines,
  choosePeerName: (bridgeMac: Mac | null) => PeerName,
) {
  const { config, store, env } = context;
  const ipv6Range = config.ipam?.ipv6Range ?? null;
  const hostDeps = createHostDeps({ ...config, engines, ipv6Range }, env);
  const localPeer = choosePeerName(readBridgeMac(config.bridge, hostDeps));
  const host = new HostNetwork({ ...hostDeps, config, store, localPeer }, context.scope);
  context.scope.add('offload guard', () => hostDeps.offloadGuard.close());
  context.scope.add('host network', () => host.stop());
  context.register({
    routes: createFirewallProbeRoutes(host),
    report: () => ({
      ports: host.portSecurity.report(),
      openAddresses: host.exposures().flatMap(({ cidr, open }) => (open ? [cidr] : [])),
      diagnostics: { Host: { ...host.counters(), sweepFindings: host.reconciler.sweepFindings } },
    }),
    registerMetrics: registerHostMetrics,
  });
  return { ...context, localPeer, host, hostDeps };
}

/** Starts the periodic checks of the state whose changes the kernel does not announce. */
export function startHostRepairs({ env: { scheduler }, host }: HostContext): void {
  scheduler.every(SWEEP_INTERVAL_MS, 'the sweep', () => host.reconciler.sweep());
  scheduler.every(5000, 'unannounced host state', () => host.checkUnannouncedState());
  if (host.needsBridgeNetfilter)
    scheduler.every(1000, 'bridge netfilter check', () => host.ensureBridgeNetfilter());
}

/**
 * Removes the previous run's guard for a stopped router as soon as this run's tables are in force,
 * and installs it again as the first step of a stop. Call this once every feature has its tables.
 * @param leavesHostAlone Returns whether no router takes over, and the host is not being reset.
 */
export function guardWhileStopped(
  { config, env, scope, host, hostDeps }: HostContext,
  leavesHostAlone: () => boolean,
): void {
  const { flushGuard } = host.reconciler;
  let isRemoved = false;
  const remove = (): void => {
    if (isRemoved) stopTrying();
    if (isRemoved || !flushGuard.isInEffect) return;
    removeStoppedGuard(hostDeps);
    isRemoved = true;
  };
  const stopTrying = env.scheduler.every(500, "the stopped router's flush guard", remove, true);
  scope.add('stopped guard', () => {
    stopTrying();
    if (leavesHostAlone()) installStoppedGuard(config.bridge, flushGuard, hostDeps);
  });
}

/** @public scripts/reference/metrics.ts finds this function by its name. */
export function registerHostMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addCounter({
    name: 'weave_port_frames_dropped_total',
    help: 'Workload frames dropped on ingress to the bridge, by port and reason.',
    labelNames: ['port', 'reason'],
    read: (report) =>
      (report.ports?.dropped ?? []).map(({ port, reason, frames }) => [{ port, reason }, frames]),
  });
  metrics.addGauge({
    name: 'weave_pods_closed',
    help: 'Pods isolated until their network policies are applied.',
    read: (report) => report.ports?.isolated ?? 0,
  });
}
