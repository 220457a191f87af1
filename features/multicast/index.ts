/**
 * Entry point of the multicast feature, which sends a group's traffic only to the hosts that have
 * listeners for that group.
 */

import type { RouterFeature } from '../../lib/api/router-feature.js';
import type { PortSecurityReport } from '../../lib/api/status-report.js';
import { cacheResult } from '../../lib/core/cache-result.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { DataPlaneStatus } from '../../lib/core/protocol-status.js';
import { buildMulticastReport } from './build-multicast-report.js';
import { registerMulticastMetrics } from './metrics.js';
import { MulticastService, type MulticastServiceDeps } from './multicast-service.js';

/** How long the status report caches workload names. Listing the workloads is slow. */
const NAMES_VALID_MS = 10_000;

interface LocalWorkload {
  readonly container: { readonly name: string | null } | null;
  readonly target: string;
  readonly mac: string;
  readonly portName: string;
}

/**
 * Dependencies of the multicast feature. The functions declared here are called only to build a
 * status report, so they may rely on components that are created after this feature.
 */
export interface MulticastDeps extends MulticastServiceDeps {
  /** Returns the status of the data plane, or null if it does not respond. */
  readonly dataPlaneStatus: () => Promise<Pick<DataPlaneStatus, 'streams'> | null>;
  readonly listWorkloads: () => Promise<readonly LocalWorkload[]>;
  /** Returns the drop counters of the bridge ports. */
  readonly portSecurityReport: () => PortSecurityReport;
}

export interface MulticastFeature
  extends RouterFeature,
    Pick<MulticastService, 'setReceiveAllGroups'> {}

/**
 * Creates the multicast feature. Call this before the mesh starts, so that no host's group
 * subscriptions are missed.
 */
export function createMulticastFeature(localPeer: PeerName, deps: MulticastDeps): MulticastFeature {
  const service = new MulticastService(localPeer, deps);
  const nameWorkloads = async () =>
    (await deps.listWorkloads()).map(({ container, target, mac, portName }) => ({
      name: container?.name ?? target,
      mac,
      portName,
    }));
  const workloadNames = cacheResult(nameWorkloads, NAMES_VALID_MS, deps.env.clock);
  const nicknameOf = (peer: PeerName): string => deps.mesh.topology.peers.get(peer)?.nickname ?? '';
  return {
    report: async () => {
      const streams = (await deps.dataPlaneStatus())?.streams ?? [];
      const status = service.status();
      const hasSenders = streams.length > 0;
      const hasListeners = status.groups.some(({ listeners }) =>
        listeners.some((listener) => listener.workloads.length > 0),
      );
      const workloads = hasSenders || hasListeners ? await workloadNames() : [];
      const ports = hasSenders ? deps.portSecurityReport() : null;
      const section = buildMulticastReport({ status, workloads }, streams, ports, nicknameOf);
      return { multicast: section };
    },
    registerMetrics: registerMulticastMetrics,
    setReceiveAllGroups: (component, reason) => service.setReceiveAllGroups(component, reason),
    stop: () => service.stop(),
  };
}
