/**
 * Identifies the workload or VM behind each bridge port, using only facts that a workload cannot
 * change.
 */

import { isDetachedWorkloadPort } from '../../../host/bridge/bridge-plan.ts';
import {
  isVmBridgePort,
  isWeaveBridgePort,
  isWorkloadBridgePort,
} from '../../../host/linux/interface-names.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../../lib/api/cni-endpoint.ts';
import { isContainerId } from '../../../lib/core/containers.ts';
import { dependOn } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import { type Ip, parseCidr } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { WORKLOAD_SETTINGS_LOST } from '../../../workloads/problems.ts';
import { vmIdForMac } from '../../../workloads/vms/vm-registry.ts';
import type { AccessContext, EnforcementContext, WithDns } from '../context.ts';
import type { LocalNameHolders } from './local-names.ts';
import { listAddresses } from './name-meaning.ts';

/**
 * How long to wait for a new workload's DNS names to be registered. Allow rules refer to workloads
 * by name, so the workload's bridge port is blocked in the meantime. After this timeout, the
 * workload is assumed to have no names and is unblocked.
 */
const NAME_TIMEOUT_MS = 30_000;

export interface BridgePorts {
  readonly workloads: readonly (LocalNameHolders['workloads'][number] & {
    /** When the port opens at the latest, or minus infinity if it is open. */
    readonly opensAtMs: number;
    readonly isOpen: boolean;
    /** Whether the workload's names were lost or refused, so that it may be any rule's target. */
    readonly hasLostNames: boolean;
  })[];
  /** The interface indexes of the ports that Weave Net did not create, such as a VM's TAP device. */
  readonly foreign: readonly number[];
  /**
   * The VMs that have an address from this host. A VM keeps its port even if its MAC address
   * appears on another one, because a different VM could be spoofing it.
   */
  readonly vms: readonly (LocalNameHolders['vms'][number] & { readonly port: number | null })[];
  /** The workloads that have registered their DNS names since these ports were identified. */
  readonly namedIds: readonly string[];
}

/**
 * @param previous Null if there were no rules. The ports that exist then are open from the start.
 * @param network The source of all names, or null while the router is starting.
 */
export function nextBridgePorts(
  previous: BridgePorts | null,
  { config, host, hostDeps, env }: EnforcementContext,
  network: WithDns<AccessContext> | null,
): BridgePorts {
  const { ip, netns, ipv6Mapping } = hostDeps;
  // A port that the router is about to reattach must keep its former names, and stay open.
  const links = ip
    .links(netns.host)
    .filter((link) => link.master === config.bridge || isDetachedWorkloadPort(link));
  if (network !== null) dependOn(network.workloadStore);
  const registry = network?.workloads.registry;
  const idsByPort = registry?.ports();
  const pods = new Map(host.portSecurity.ports()?.map((port) => [port.name, port.addresses]));
  const deadlines = new Map(previous?.workloads.map(({ index, opensAtMs }) => [index, opensAtMs]));
  const workloads = links
    .filter(({ name }) => isWorkloadBridgePort(name))
    .map(({ index, name, alias, up }) => {
      // The registry knows only one port per container. The others have its ID as their alias.
      const id = idsByPort?.get(name) ?? (isContainerId(alias) ? alias : '');
      const opensAtMs =
        previous === null || previous.namedIds.includes(id)
          ? -Infinity
          : (deadlines.get(index) ?? env.clock.nowMs() + NAME_TIMEOUT_MS);
      // A pod that is attached through CNI registers no names.
      const isOpen =
        (alias.startsWith(CNI_ATTACHMENT_ID_PREFIX) && up) || hasPassed(env.clock, opensAtMs);
      const addresses = new Set([
        ...toAddresses(ipv6Mapping.withDerivedStrings(registry?.getSpec(id)?.cidrs ?? [])),
        ...listAddresses([...(network?.names.table.entriesOfContainer(id) ?? [])], ipv6Mapping),
        ...(pods.get(name) ?? []),
      ]);
      const hasLostNames =
        network !== null &&
        (network.hasUnknownNames(id) ||
          (isContainerId(id) && network.facts.portsWithLostLeases.value.has(name)));
      const isRunning = isOpen && !registry?.isResting(id);
      return { id, index, addresses: [...addresses], opensAtMs, isOpen, isRunning, hasLostNames };
    });
  const foreign = links.flatMap(({ name, index }) => (isWeaveBridgePort(name) ? [] : index));
  const vmPorts = new Map(previous?.vms.map(({ id, port }) => [id, port]));
  const vms = (network?.vms?.list() ?? []).map(({ mac, target, cidrs }) => {
    const id = vmIdForMac(parseMac(mac));
    const seenAt = [vmPorts.get(id), network?.vms?.portOf(parseMac(mac))];
    const port = seenAt.find((index) => foreign.includes(index as number)) ?? null;
    return { id, label: target === mac ? null : target, addresses: toAddresses(cidrs), port };
  });
  return { workloads, foreign, vms, namedIds: [] };
}

/** Returns the addresses in a workload's CIDRs, and skips its requests for a subnet. */
const toAddresses = (cidrs: readonly string[]): Ip[] =>
  cidrs.flatMap((cidr) => (cidr.startsWith('net:') ? [] : parseCidr(cidr).address));

const listVmPorts = ({ config: { bridge }, hostDeps: { ip, netns } }: EnforcementContext) =>
  ip
    .links(netns.host)
    .filter((link) => link.master === bridge && !isWeaveBridgePort(link.name))
    .filter(isVmBridgePort);

/**
 * Records the ports of the VMs that were running when this host lost its saved rules. The names
 * that made them targets were saved in the same file, and only a VM's next DHCP request restores
 * its name. Until then, or until the VM stops, its port is closed unless a rule still selects it.
 */
export function recordLostVmNames(context: EnforcementContext): void {
  context.store.update({ lostVmPorts: listVmPorts(context).map(({ index }) => index) });
}

/** Lists the recorded ports whose VMs have neither stopped nor renewed their leases. */
export function listLostVmPorts(context: AccessContext): LinkState[] {
  const { lostVmPorts } = context.store.state;
  if (lostVmPorts.length === 0) return [];
  dependOn(context.workloadStore);
  // After a reboot, a saved index can belong to any interface.
  return listVmPorts(context).filter(
    ({ index, carrier }) =>
      lostVmPorts.includes(index) && carrier && !context.vms?.hasLeasesOn(index),
  );
}

export function forgetRecoveredVmPorts(context: AccessContext): void {
  const lostVmPorts = listLostVmPorts(context).map(({ index }) => index);
  if (lostVmPorts.length < context.store.state.lostVmPorts.length)
    context.store.update({ lostVmPorts });
}

export const describeLostVmName = ({ name }: LinkState): Problem =>
  WORKLOAD_SETTINGS_LOST.create(
    `VM port ${name}`,
    `the name of the VM on port ${name} is missing from the router's saved state, so access rules may block it`,
    "repeat any 'weave dns-add' command for the VM; then renew its DHCP lease, or shut it down and start it again",
  );
