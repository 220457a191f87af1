/**
 * The entry point of the host network feature, which manages the bridge, the firewall and the
 * host's overlay addresses.
 */
import type { RouterFeature } from '../lib/api/router-feature.js';
import type { ContainerEngines } from '../lib/core/container-types.js';
import type { Env } from '../lib/core/env.js';
import type { Cidr } from '../lib/core/ip.js';
import type { ListenAddress } from '../lib/core/listen-address.js';
import type { Mac } from '../lib/core/mac.js';
import type { PeerName } from '../lib/core/peer-name.js';
import type { StoredState } from '../lib/core/stored-state.js';
import { HostChangeMonitor } from '../lib/sys/netlink/route-change-monitor.js';
import { readBridgeMac } from './bridge/bridge.js';
import { createHostDeps } from './create-host-deps.js';
import { HostNetwork, type HostNetworkOptions } from './host-network.js';
import { createFirewallProbeRoutes } from './http-routes.js';
import type { HostDeps } from './linux/host-deps.js';
import { DEFAULT_TAP_NAME } from './linux/interface-names.js';
import { runInsideNetns } from './linux/run-inside-netns.js';
import { registerHostMetrics } from './metrics.js';
import type { HostNetworkSettings } from './options.js';
import type { StoredHostState } from './state.js';

export { handleDeviceEvent } from './bridge/tap-event-handler.js';
export { createHostDeps } from './create-host-deps.js';
export { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from './firewall/traffic-limit-monitor.js';
export type { HostNetwork } from './host-network.js';
export {
  DEFAULT_TAP_NAME,
  isWorkloadInterface,
  VXLAN_DEVICE_NAME,
} from './linux/interface-names.js';
export {
  describeLeftoverResources,
  listRemovableHostResources,
  removeLeftoverResources,
  removeStaleTables,
} from './removable-resources.js';
export { StateLock } from './state-lock.js';

/** The host network's options, plus the settings of other features that affect the firewall. */
export interface HostConfig extends HostNetworkSettings {
  /** The port for connections between routers (`--port`). */
  readonly port: number;
  readonly http: ListenAddress | null;
  readonly status: ListenAddress | null;
  readonly dockerBridges: readonly string[];
  readonly trustedSubnets: readonly Cidr[];
  readonly expectNpc: boolean;
  readonly ipam: { readonly ipv6Range: Cidr | null } | null;
  readonly dns: { readonly listen: { readonly port: number } } | null;
  readonly kubernetes: { readonly isSecondNetwork: boolean } | null;
}

export interface HostFeatureDeps {
  readonly env: Env;
  readonly store: StoredState<StoredHostState>;
  readonly engines: ContainerEngines;
  /**
   * Chooses the local peer name. `bridgeMac` is the existing bridge's MAC address, or null if there
   * is no bridge yet.
   */
  readonly choosePeerName: (bridgeMac: Mac | null) => PeerName;
}

export interface HostFeature extends RouterFeature {
  /** The peer name, which is also the MAC address of a newly created bridge. */
  readonly peerName: PeerName;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  /** Returns whether the bridge exists in the network namespace of this process. */
  hasBridge(): boolean;
  /**
   * Starts the periodic checks that repair the bridge and the firewall.
   * @param onChecked Called after each check.
   */
  startPeriodicChecks(onChecked: (hasLegacyContainers: boolean) => void): void;
}

/**
 * Creates the host network feature. The host is not modified until `host.setUpBridge` is called.
 */
export function createHostNetworkFeature(config: HostConfig, deps: HostFeatureDeps): HostFeature {
  const { bridge, mtu, procPath } = config;
  const { env, engines } = deps;
  const ipv6Range = config.ipam?.ipv6Range ?? null;
  const hostDeps = createHostDeps({ procPath, engines, ipv6Range, bridge, mtu }, env);
  const peerName = deps.choosePeerName(readBridgeMac(bridge, hostDeps));
  const host = new HostNetwork(networkOptions(config, peerName, deps.store), hostDeps);
  let changes: HostChangeMonitor | null = null;
  return {
    peerName,
    host,
    hostDeps,
    routes: createFirewallProbeRoutes(host),
    report: () => ({
      ports: host.portSecurity.report(),
      openAddresses: host.exposures().flatMap(({ cidr, open }) => (open ? [cidr] : [])),
      diagnostics: { Host: host.counters() },
    }),
    registerMetrics: registerHostMetrics,
    hasBridge: () => readBridgeMac(bridge, hostDeps) !== null,
    startPeriodicChecks: (onChecked) => {
      changes = runInsideNetns(hostDeps.netns.host, () => new HostChangeMonitor());
      env.scheduler.watchHost(() => changes?.pollHasChanged() ?? false);
      const reconcile = async (): Promise<void> => {
        await host.reconcile();
        onChecked(host.hasLegacyContainers);
      };
      env.scheduler.afterHostChanges(5000, 'host network reconciliation', reconcile, () =>
        host.checkUnannouncedState(),
      );
      env.scheduler.every(1000, 'bridge netfilter check', () => host.ensureBridgeNetfilter());
    },
    stop: () => {
      changes?.close();
      changes = null;
      return host.nftTables.stop();
    },
  };
}

function networkOptions(
  config: HostConfig,
  name: PeerName,
  store: StoredState<StoredHostState>,
): HostNetworkOptions {
  const { http, status, expectNpc } = config;
  return {
    bridge: config.bridge,
    dockerBridges: config.dockerBridges,
    tapName: DEFAULT_TAP_NAME,
    mtu: config.mtu,
    peerMac: name as number as Mac,
    apiPorts: [http, status].flatMap((address) => (address?.kind === 'tcp' ? [address.port] : [])),
    meshPort: config.port,
    dnsPort: config.dns?.listen.port ?? null,
    portSecurity: {
      checksPods: config.portSecurity,
      expectNpc,
      allowsIpv6Routers: config.allowsIpv6Routers,
    },
    // Pass bridged packets through netfilter if network policies are enabled, or if Weave Net is
    // the primary pod network. In the second case, kube-proxy must be able to apply NAT to Service
    // replies between pods on the same node.
    needsBridgeNetfilter: expectNpc || config.kubernetes?.isSecondNetwork === false,
    isKubernetesNode: config.kubernetes !== null,
    trustedSubnets: config.trustedSubnets,
    store,
  };
}
