/**
 * Tracks the ports of the VMs that were running when this host lost its saved rules. The names that
 * made these VMs targets were saved in the same file, and only a VM's next DHCP request restores
 * its name. Until then, or until the VM stops, its port is closed unless a rule still selects it.
 */

import type { HostDeps } from '../../host/linux/host-deps.js';
import { isVmBridgePort, isWeaveBridgePort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import type { Problem } from '../../lib/core/problem.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { WORKLOAD_SETTINGS_LOST } from '../../workloads/problems.js';
import type { VmService } from '../../workloads/vms/vm-service.js';
import type { AllowRulesState } from './state.js';

interface LostVmNamesDeps {
  readonly store: Pick<StoredState<AllowRulesState>, 'state' | 'update'>;
  readonly hostDeps: {
    readonly ip: Pick<HostDeps['ip'], 'links'>;
    readonly netns: Pick<HostDeps['netns'], 'host'>;
  };
}

const listVmPorts = (bridge: string, { ip, netns }: LostVmNamesDeps['hostDeps']): LinkState[] =>
  ip
    .links(netns.host)
    .filter((link) => link.master === bridge && !isWeaveBridgePort(link.name))
    .filter(isVmBridgePort);

/** Records that the names of all VMs that are now on the bridge have been lost. */
export function recordLostVmNames(bridge: string, { store, hostDeps }: LostVmNamesDeps): void {
  store.update({ lostVmPorts: listVmPorts(bridge, hostDeps).map(({ index }) => index) });
}

/** Forgets the ports whose VMs have stopped or renewed their leases, and returns the others. */
export function updateLostVmNames(
  bridge: string,
  vms: Pick<VmService, 'hasLeasesOn'> | null,
  { store, hostDeps }: LostVmNamesDeps,
): LinkState[] {
  const { lostVmPorts } = store.state;
  // After a reboot, a saved index can belong to any interface.
  const ports = (lostVmPorts.length === 0 ? [] : listVmPorts(bridge, hostDeps)).filter(
    ({ index, carrier }) => lostVmPorts.includes(index) && carrier && !vms?.hasLeasesOn(index),
  );
  if (ports.length < lostVmPorts.length)
    store.update({ lostVmPorts: ports.map(({ index }) => index) });
  return ports;
}

export const describeLostVmName = ({ name }: LinkState): Problem =>
  WORKLOAD_SETTINGS_LOST.create(
    `VM port ${name}`,
    `the name of the VM on port ${name} is missing from the router's saved state, so access rules may block it`,
    "repeat any 'weave dns-add' command for the VM; then renew its DHCP lease, or shut it down and start it again",
  );
