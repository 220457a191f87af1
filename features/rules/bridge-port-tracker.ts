/**
 * Identifies the workload or VM behind each bridge port, using only facts that a workload cannot
 * change.
 */

import { isWeaveBridgePort, isWorkloadBridgePort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.js';
import type { WorkloadAttachmentInfo } from '../../lib/api/workload-endpoints.js';
import { isContainerId } from '../../lib/core/container-types.js';
import { type Ip, parseCidr } from '../../lib/core/ip.js';
import type { AllowRuleCompilerInput, BridgePort } from './compile-nft-tables.js';
import { isDnsNameChosenByVm, type RuleEvaluator } from './rule-evaluator.js';

/**
 * How long to wait for a new workload's DNS names to be registered. Allow rules refer to workloads
 * by name, so the workload's bridge port is blocked in the meantime. After this timeout, the
 * workload is assumed to have no names and is unblocked.
 */
const NAME_TIMEOUT_MS = 30_000;

export interface BridgePortIdentitySources {
  /** The interfaces that are attached to the bridge. */
  readonly links: readonly LinkState[];
  /**
   * Maps the interface name of each bridge port to the ID of the workload that is attached to it.
   */
  readonly workloadIds: ReadonlyMap<string, string>;
  readonly addressesOf: (id: string, port: string) => readonly Ip[];
  readonly hasLostNames: (id: string, port: string) => boolean;
  /** The interface indexes of the ports of VMs whose names were lost. */
  readonly lostVmPorts: readonly number[];
  readonly vms: readonly WorkloadAttachmentInfo[];
  readonly portOf: (mac: string) => number | null;
  readonly isLocal: (origin: number) => boolean;
  /** Returns the former names that still protect the workload on a bridge port. */
  readonly workloadLabelsOf: (port: WorkloadPort) => readonly string[];
  /** Returns the names by which rules select the VM with the given MAC address. */
  readonly vmLabelsOf: (mac: string) => readonly string[];
}

export interface WorkloadPort {
  /** The workload's ID, or an empty string if it is unknown. */
  readonly id: string;
  readonly index: number;
}

export class BridgePortTracker {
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

  /**
   * Creates the tracker. `present` lists the bridge ports that already exist. Unlike ports that
   * appear later, they are not blocked while their workloads' DNS names are being registered.
   */
  constructor(present: readonly LinkState[]) {
    this.#firstSeenAtMs = new Map(present.map(({ index }) => [index, -Infinity]));
  }

  /**
   * Records that a workload's DNS names have been registered, so that its bridge ports can be
   * unblocked.
   */
  handleWorkloadNamed(
    id: string,
    { links, workloadIds: idsByPort }: Pick<BridgePortIdentitySources, 'links' | 'workloadIds'>,
  ): void {
    const workloadLinks = links.filter((link) => workloadId(link, idsByPort) === id);
    for (const { index } of workloadLinks) this.#firstSeenAtMs.set(index, -Infinity);
  }

  identifyPorts(
    sources: BridgePortIdentitySources,
    evaluator: RuleEvaluator,
    nowMs: number,
  ): Pick<AllowRuleCompilerInput, 'ports' | 'vms'> {
    const { links, workloadIds: idsByPort, addressesOf } = sources;
    this.#firstSeenAtMs = new Map(
      links.map(({ index }) => [index, this.#firstSeenAtMs.get(index) ?? nowMs]),
    );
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
        const labels = sources.workloadLabelsOf({ id, index });
        return {
          index,
          kind: isNamed ? 'workload' : 'new',
          addresses: addressesOf(id, name),
          labels,
          hasLostNames: sources.hasLostNames(id, name),
        };
      });
    const foreign = links.filter(({ name }) => !isWeaveBridgePort(name));
    const vms = this.#identifyVms(sources, foreign, evaluator);
    const others = foreign.map(({ index }): BridgePort => {
      const portVms = vms.filter(({ port }) => port === index);
      const addresses = portVms.flatMap((vm) => vm.addresses);
      const labels = portVms.flatMap((vm) => vm.labels);
      const isShared = portVms.length > 1;
      const hasLostNames = sources.lostVmPorts.includes(index);
      return { index, kind: 'foreign', addresses, labels, isVm: true, isShared, hasLostNames };
    });
    return { ports: [...workloads, ...others], vms };
  }

  #identifyVms(
    sources: BridgePortIdentitySources,
    foreign: readonly LinkState[],
    evaluator: RuleEvaluator,
  ) {
    const { vms, vmLabelsOf, isLocal } = sources;
    if (vms.length === 0) return [];
    const portOf = (nicMac: string): number | undefined =>
      [this.#nicPorts.get(nicMac), sources.portOf(nicMac) ?? undefined].find((at) =>
        foreign.some(({ index }) => index === at),
      );
    this.#nicPorts = new Map(vms.map(({ mac }) => [mac, portOf(mac)]));
    // Collect the addresses of remote workloads that appear as the source of an allow rule. These
    // addresses are never attributed to a local VM. Otherwise a VM could take a workload's address
    // and get the access that the rules grant to that workload.
    const remoteSources = evaluator.rules
      .flatMap(({ from }) => evaluator.entriesOf(from))
      .filter((entry) => !isDnsNameChosenByVm(entry) && !isLocal(entry.origin));
    const taken = new Set(evaluator.addressesOf(remoteSources));
    return vms.map(({ mac, cidrs }) => ({
      port: this.#nicPorts.get(mac),
      labels: vmLabelsOf(mac),
      isVm: true,
      addresses: cidrs
        .map((cidr) => parseCidr(cidr).address)
        .filter((address) => !taken.has(address)),
    }));
  }
}

/**
 * Returns the ID of the workload that is attached to a bridge port, or an empty string if it is
 * unknown. The workload registry knows only one port per container. For a container's other ports,
 * the ID is read from the interface alias.
 */
export const workloadId = (
  { name, alias }: LinkState,
  idsByPort: BridgePortIdentitySources['workloadIds'],
): string => idsByPort.get(name) ?? (isContainerId(alias) ? alias : '');
