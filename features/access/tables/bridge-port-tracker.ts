/**
 * Identifies the workload or VM behind each bridge port, using only facts that a workload cannot
 * change.
 */

import {
  isVmBridgePort,
  isWeaveBridgePort,
  isWorkloadBridgePort,
} from '../../../host/linux/interface-names.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../../lib/api/cni-endpoint.ts';
import { isContainerId } from '../../../lib/core/containers.ts';
import { type Ip, parseCidr } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { WORKLOAD_SETTINGS_LOST } from '../../../workloads/problems.ts';
import { vmIdForMac } from '../../../workloads/vms/vm-registry.ts';
import type { AccessContext, EnforcementContext, WithDns } from '../context.ts';
import type { LocalNameTracker } from '../names/local-name-tracker.ts';
import { isDnsNameChosenByVm, type RuleEvaluator } from '../names/rule-evaluator.ts';
import type { AllowRuleCompilerInput, BridgePort } from './compile-nft-tables.ts';

/**
 * How long to wait for a new workload's DNS names to be registered. Allow rules refer to workloads
 * by name, so the workload's bridge port is blocked in the meantime. After this timeout, the
 * workload is assumed to have no names and is unblocked.
 */
const NAME_TIMEOUT_MS = 30_000;

export class BridgePortTracker {
  readonly #context: EnforcementContext;
  readonly #localNames: LocalNameTracker;
  /**
   * The time at which each bridge port was first seen, keyed by ifindex. A new port is blocked for
   * up to NAME_TIMEOUT_MS after this time. Once the workload's DNS names are known, the time is set
   * to -Infinity, which unblocks the port.
   */
  #firstSeenAtMs: Map<number, number>;
  /**
   * Maps the MAC address of each VM to the ifindex of its bridge port. The mapping does not change
   * if the address later appears on another port, because a different VM could be spoofing it.
   */
  #nicPorts = new Map<string, number | undefined>();
  /** The workloads' ports as they were last identified. */
  #workloadPorts: readonly { name: string; id: string; index: number; isNamed: boolean }[] = [];

  /**
   * Creates the tracker. `present` lists the bridge ports that already exist. Unlike ports that
   * appear later, they are not blocked while their workloads' DNS names are being registered.
   */
  constructor(
    context: EnforcementContext,
    localNames: LocalNameTracker,
    present: readonly LinkState[],
  ) {
    this.#context = context;
    this.#localNames = localNames;
    this.#firstSeenAtMs = new Map(present.map(({ index }) => [index, -Infinity]));
  }

  /**
   * Records that a workload's DNS names have been registered, so that its bridge ports can be
   * unblocked.
   */
  handleWorkloadNamed(
    id: string,
    links: readonly LinkState[],
    network: AccessContext | null,
  ): void {
    const idsByPort = network?.workloads.registry.ports();
    const workloadLinks = links.filter((link) => workloadId(link, idsByPort) === id);
    for (const { index } of workloadLinks) this.#firstSeenAtMs.set(index, -Infinity);
  }

  /** @param network The source of all names, or null while the router is starting. */
  identifyPorts(
    links: readonly LinkState[],
    network: WithDns<AccessContext> | null,
    evaluator: RuleEvaluator,
  ): Pick<AllowRuleCompilerInput, 'ports' | 'vms'> {
    const { host, hostDeps, store, env } = this.#context;
    const nowMs = env.clock.nowMs();
    const registry = network?.workloads.registry;
    const idsByPort = registry?.ports();
    const pods = new Map(host.portSecurity.ports()?.map((port) => [port.name, port.addresses]));
    this.#firstSeenAtMs = new Map(
      links.map(({ index }) => [index, this.#firstSeenAtMs.get(index) ?? nowMs]),
    );
    const identified: { name: string; id: string; index: number; isNamed: boolean }[] = [];
    this.#workloadPorts = identified;
    const workloads = links
      .filter(({ name }) => isWorkloadBridgePort(name))
      .map((link): BridgePort => {
        const { index, name, alias } = link;
        // A new port normally stays blocked until its workload's DNS names are registered. Pods
        // that are attached through CNI register no names, so their ports are unblocked as soon as
        // they are up.
        const isNamed =
          (alias.startsWith(CNI_ATTACHMENT_ID_PREFIX) && link.up) ||
          nowMs - (this.#firstSeenAtMs.get(index) ?? nowMs) > NAME_TIMEOUT_MS;
        const id = workloadId(link, idsByPort);
        identified.push({ name, id, index, isNamed });
        const addresses = new Set([
          ...evaluator.addressesOf([...(network?.names.table.entriesOfContainer(id) ?? [])]),
          ...toAddresses(
            hostDeps.ipv6Mapping.withDerivedStrings(registry?.getSpec(id)?.cidrs ?? []),
          ),
          ...(pods.get(name) ?? []),
        ]);
        return {
          index,
          kind: isNamed ? 'workload' : 'new',
          addresses: [...addresses],
          labels: this.#localNames.formerNamesOf({ id, index }),
          hasLostNames: network !== null && hasLostNames(network, name, id),
        };
      });
    const foreign = links.filter(({ name }) => !isWeaveBridgePort(name));
    const vms = network === null ? [] : this.#identifyVms(network, foreign, evaluator);
    const others = foreign.map(({ index }): BridgePort => {
      const portVms = vms.filter(({ port }) => port === index);
      const addresses = portVms.flatMap((vm) => vm.addresses);
      const labels = portVms.flatMap((vm) => vm.labels);
      const isShared = portVms.length > 1;
      const isLost = store.state.lostVmPorts.includes(index);
      return {
        index,
        kind: 'foreign',
        addresses,
        labels,
        isVm: true,
        isShared,
        hasLostNames: isLost,
      };
    });
    return { ports: [...workloads, ...others], vms };
  }

  /** Returns the facts about the ports that change without an event. Most ports have none. */
  watch(network: AccessContext): unknown {
    const nowMs = this.#context.env.clock.nowMs();
    const { registry } = network.workloads;
    const workloads = this.#workloadPorts.flatMap(({ name, id, index, isNamed }) => {
      const isOverdue =
        !isNamed && nowMs - (this.#firstSeenAtMs.get(index) ?? nowMs) > NAME_TIMEOUT_MS;
      const facts = [isOverdue, registry.isResting(id), hasLostNames(network, name, id)];
      return facts.includes(true) ? `${index} ${facts}` : [];
    });
    const vms = (network.vms?.list() ?? []).map((vm) => [
      vm,
      network.vms?.portOf(parseMac(vm.mac)),
    ]);
    return [
      workloads,
      vms,
      this.#context.host.portSecurity.ports(),
      network.store.state.lostVmPorts,
    ];
  }

  #identifyVms(network: AccessContext, foreign: readonly LinkState[], evaluator: RuleEvaluator) {
    const vms = network.vms?.list() ?? [];
    if (vms.length === 0) return [];
    const portOf = (nicMac: string): number | undefined =>
      [this.#nicPorts.get(nicMac), network.vms?.portOf(parseMac(nicMac)) ?? undefined].find((at) =>
        foreign.some(({ index }) => index === at),
      );
    this.#nicPorts = new Map(vms.map(({ mac }) => [mac, portOf(mac)]));
    // Collect the addresses of remote workloads that appear as the source of an allow rule. These
    // addresses are never attributed to a local VM. Otherwise a VM could take a workload's address
    // and get the access that the rules grant to that workload.
    const remoteSources = evaluator.rules
      .flatMap(({ from }) => evaluator.entriesOf(from))
      .filter((entry) => !isDnsNameChosenByVm(entry) && entry.origin !== network.localPeer);
    const taken = new Set(evaluator.addressesOf(remoteSources));
    return vms.map(({ mac, cidrs }) => ({
      port: this.#nicPorts.get(mac),
      labels: this.#localNames.vmLabelsOf(vmIdForMac(parseMac(mac))),
      isVm: true,
      addresses: toAddresses(cidrs).filter((address) => !taken.has(address)),
    }));
  }
}

const hasLostNames = (network: AccessContext, port: string, id: string): boolean =>
  network.hasUnknownNames(id) || network.docker?.hasLostLease(port, id) === true;

/**
 * Returns the ID of the workload that is attached to a bridge port, or an empty string if it is
 * unknown. The workload registry knows only one port per container. For a container's other ports,
 * the ID is read from the interface alias.
 */
export const workloadId = (
  { name, alias }: LinkState,
  idsByPort: ReadonlyMap<string, string> | undefined,
): string => idsByPort?.get(name) ?? (isContainerId(alias) ? alias : '');

/** Returns the addresses in a workload's CIDRs, and skips its requests for a subnet. */
export const toAddresses = (cidrs: readonly string[]): Ip[] =>
  cidrs.flatMap((cidr) => (cidr.startsWith('net:') ? [] : parseCidr(cidr).address));

const listVmPorts = ({
  config: { bridge },
  hostDeps: { ip, netns },
}: EnforcementContext): LinkState[] =>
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

/** Forgets the ports whose VMs have stopped or renewed their leases, and returns the others. */
export function updateLostVmNames(
  context: EnforcementContext,
  vms: AccessContext['vms'],
): LinkState[] {
  const { store } = context;
  const { lostVmPorts } = store.state;
  // After a reboot, a saved index can belong to any interface.
  const ports = (lostVmPorts.length === 0 ? [] : listVmPorts(context)).filter(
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
