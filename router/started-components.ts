/** The results of the startup steps in router-instance.ts. Each is passed to the next step. */

import type { Dashboard, RttExchange } from '../features/dashboard/index.js';
import type { DockerFeature } from '../features/docker/index.js';
import type { ExitNodeFeature } from '../features/gateway/exit-node/index.js';
import type { LanGateway } from '../features/gateway/lan/index.js';
import type { NetworkPolicyFeature } from '../features/kubernetes/network-policy/index.js';
import type { MembershipFeature } from '../features/membership/index.js';
import type { MulticastFeature } from '../features/multicast/index.js';
import type { RuleEnforcement } from '../features/rules/index.js';
import type { HostFeature } from '../host/index.js';
import type { CniFeature } from '../workloads/cni/index.js';
import type { WorkloadsFeature } from '../workloads/index.js';
import type { DataPlaneFeature } from './data-plane/index.js';
import type { RouterHttpApi } from './http/index.js';
import type { PeerApi, PeerManagementFeature } from './peers/index.js';
import type { SystemdNotifier } from './process/systemd-notifier.js';
import type { StatusReportingFeature } from './report/index.js';
import type { LingeringRouter } from './upgrade/lingering-router.js';

/**
 * The components of a running router that are needed after startup, to handle signals and
 * configuration reloads.
 */
export interface RunningComponents {
  readonly systemdNotifier: SystemdNotifier;
  readonly connectionService: PeerManagementFeature['connectionService'];
  readonly flowSampler: DataPlaneFeature['flowSampler'];
}

/**
 * The components that exist once the router has taken control of the host's networking (startup
 * step 2 in router-instance.ts). Each later step extends this interface with the components that it
 * creates.
 */
export interface HostNetworkingComponents {
  readonly hostFeature: HostFeature;
  readonly rules: RuleEnforcement;
  readonly dataPlane: DataPlaneFeature;
  /**
   * Whether the nftables rules of the previous router process are still installed. If they are,
   * installing the new rules can wait until traffic is flowing again.
   */
  readonly hasOldRules: boolean;
  /**
   * The previous router process if it is still forwarding, or null otherwise. This router does not
   * open its own data plane until the previous router has stopped.
   */
  readonly oldRouter: LingeringRouter | null;
}

/** The components that exist once the mesh has been created (startup step 3). */
export interface HostAndMeshComponents extends HostNetworkingComponents {
  readonly peers: PeerManagementFeature;
  readonly multicast: MulticastFeature;
  readonly rttExchange: RttExchange;
  readonly lanGateway: LanGateway;
  readonly exitNode: ExitNodeFeature;
  readonly docker: DockerFeature | null;
  readonly workloads: WorkloadsFeature;
  readonly membership: MembershipFeature | null;
}

/** The components that exist once all services have been created (startup step 4). */
export interface AllRouterComponents extends HostAndMeshComponents {
  readonly policies: NetworkPolicyFeature | null;
  readonly cni: CniFeature;
  readonly api: RouterHttpApi;
  readonly reporting: StatusReportingFeature;
  readonly dashboard: Dashboard;
  readonly peerApi: PeerApi;
}
