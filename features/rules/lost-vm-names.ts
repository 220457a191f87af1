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
  readonly store: StoredState<AllowRulesState>;
  readonly hostDeps: Pick<HostDeps, 'ip' | 'netns'>;
}

/** Records that the names of all VMs that are now on the bridge have been lost. */
export function recordLostVmNames(bridge: string, { store, hostDeps }: LostVmNamesDeps): void {
  const ports = hostDeps.ip
    .links(hostDeps.netns.host)
    .filter((link) => link.master === bridge && !isWeaveBridgePort(link.name))
    .filter(isVmBridgePort);
  store.update({ lostVmPorts: ports.map(({ index }) => index) });
}

/** Forgets the ports whose VMs have stopped or renewed their leases, and returns the others. */
export function updateLostVmNames(
  vms: Pick<VmService, 'hasLeasesOn'> | null,
  { store, hostDeps }: LostVmNamesDeps,
): LinkState[] {
  const { lostVmPorts } = store.state;
  const ports = (lostVmPorts.length === 0 ? [] : hostDeps.ip.links(hostDeps.netns.host)).filter(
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
