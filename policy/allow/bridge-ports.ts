/**
 * Identifies the workload or VM behind each bridge port, using only facts that a workload cannot
 * change.
 */
import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import type { AttachmentView } from '../../api/workloads.js';
import { isContainerId } from '../../core/containers.js';
import { type Ip, parseCidr } from '../../core/ip.js';
import { isWeavePort, isWorkloadPort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { isSelfAssignedName, type RuleEvaluator } from './rule-evaluator.js';
import type { AllowBridgeState, BridgePort } from './rule-tables.js';

/**
 * How long a new port stays closed while waiting for its workload's names. After that, the workload
 * is assumed to have none.
 */
const NAME_TIMEOUT_MS = 30_000;

export interface BridgePortSources {
  /** The interfaces that are attached to the bridge. */
  readonly links: readonly LinkState[];
  /** Workload IDs by port name. */
  readonly workloadIds: ReadonlyMap<string, string>;
  readonly addressesOf: (id: string, port: string) => readonly Ip[];
  readonly machines: readonly AttachmentView[];
  readonly portOf: (mac: string) => number | null;
  /** Returns the names that the name table has for a VM. */
  readonly namesOf: (mac: string) => readonly string[];
  readonly isLocal: (origin: number) => boolean;
}

export class BridgePorts {
  /**
   * The time at which each port was first seen, by ifindex, or -Infinity once its names are known.
   * BOUNDED by the number of ports.
   */
  #seenMs: Map<number, number>;
  /**
   * The port of each VM NIC, by MAC address. A MAC stays bound to its first port, because another
   * VM could spoof it. BOUNDED by the number of VMs.
   */
  #nicPorts = new Map<string, number | undefined>();

  /**
   * Creates a tracker. The ports in `present` predate the rules, so they don't have to wait for
   * names.
   */
  constructor(present: readonly LinkState[]) {
    this.#seenMs = new Map(present.map(({ index }) => [index, -Infinity]));
  }

  /** Records that a workload's names have been registered, so that its ports can be opened. */
  handleNamed(
    id: string,
    { links, workloadIds: holders }: Pick<BridgePortSources, 'links' | 'workloadIds'>,
  ): void {
    const own = links.filter((link) => workloadId(link, holders) === id);
    for (const { index } of own) this.#seenMs.set(index, -Infinity);
  }

  identifyPorts(
    sources: BridgePortSources,
    groups: RuleEvaluator,
    nowMs: number,
  ): Pick<AllowBridgeState, 'ports' | 'machines'> {
    const { links, workloadIds: holders, addressesOf } = sources;
    this.#seenMs = new Map(links.map(({ index }) => [index, this.#seenMs.get(index) ?? nowMs]));
    const workloads = links
      .filter(({ name }) => isWorkloadPort(name))
      .map((link): BridgePort => {
        const { index, name, alias } = link;
        // A CNI attachment registers no names, and its addresses are known before its port is up,
        // so it need not wait.
        const isNamed =
          (alias.startsWith(ATTACHMENT_PREFIX) && link.up) ||
          nowMs - (this.#seenMs.get(index) ?? nowMs) > NAME_TIMEOUT_MS;
        const addresses = addressesOf(workloadId(link, holders), name);
        return { index, kind: isNamed ? 'workload' : 'new', addresses, labels: [] };
      });
    const foreign = links.filter(({ name }) => !isWeavePort(name));
    const machines = this.#machines(sources, foreign, groups);
    const others = foreign.map(({ index }): BridgePort => {
      const behind = machines.filter(({ port }) => port === index);
      const addresses = behind.flatMap((one) => one.addresses);
      return { index, kind: 'foreign', addresses, labels: behind.flatMap((one) => one.labels) };
    });
    return { ports: [...workloads, ...others], machines };
  }

  #machines(sources: BridgePortSources, foreign: readonly LinkState[], groups: RuleEvaluator) {
    const { machines, namesOf, isLocal } = sources;
    if (machines.length === 0) return [];
    const portOf = (nicMac: string): number | undefined =>
      [this.#nicPorts.get(nicMac), sources.portOf(nicMac) ?? undefined].find((at) =>
        foreign.some(({ index }) => index === at),
      );
    this.#nicPorts = new Map(machines.map(({ mac }) => [mac, portOf(mac)]));
    // A VM can use any address, so ignore those that belong to a rule's source on another host.
    const remoteSources = groups.rules
      .flatMap(({ from }) => groups.entriesOf(from))
      .filter((entry) => !isSelfAssignedName(entry) && !isLocal(entry.origin));
    const taken = new Set(groups.addressesOf(remoteSources));
    return machines.map(({ mac, target, cidrs }) => ({
      port: this.#nicPorts.get(mac),
      labels: [target, ...namesOf(mac)],
      addresses: cidrs.map((cidr) => parseCidr(cidr).address).filter((one) => !taken.has(one)),
    }));
  }
}

/**
 * Returns the ID of the workload behind a port. The registry records only one port per container,
 * so fall back to the link alias for containers on several Docker networks.
 */
const workloadId = (
  { name, alias }: LinkState,
  holders: BridgePortSources['workloadIds'],
): string => holders.get(name) ?? (isContainerId(alias) ? alias : '');
