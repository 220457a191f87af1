/**
 * Tracks which pod owns each address on the other nodes. A node knows this from the CNI ADD, long
 * before the kubelet sets `status.podIP`, which a tenant can delay with a `postStart` hook. It also
 * knows first when a pod has lost its address. Its word therefore overrides the API server's.
 */
import type { Ip } from '../../../../lib/core/ip.js';
import { namespacedName, type Pod, type PodPort } from './cluster-objects.js';

/** The owner and the addresses of a bridge port. */
export type PortOwnership = Pick<PodPort, 'pod' | 'addresses'>;

export class RemotePodPorts {
  /** The addresses on each node's ports, by node name and then by `PodPort.pod`. */
  readonly #addressesByNode = new Map<string, ReadonlyMap<string, readonly Ip[]>>();
  /** The number of ports that have each address. It exceeds 1 only if a node's list is outdated. */
  readonly #portCounts = new Map<Ip, number>();

  /**
   * Replaces the ports of a node, and returns the addresses that it had before or has now.
   * @param ports All pod ports on the node, or null if they are unknown.
   */
  set(nodeName: string, ports: readonly PortOwnership[] | null): ReadonlySet<Ip> {
    const before = [...(this.#addressesByNode.get(nodeName)?.values() ?? [])].flat();
    const after = ports?.flatMap(({ addresses }) => addresses) ?? [];
    for (const address of before) this.#count(address, -1);
    for (const address of after) this.#count(address, 1);
    const byPod = new Map<string, Ip[]>();
    for (const { pod, addresses } of ports ?? []) {
      const known = byPod.get(pod);
      if (known === undefined) byPod.set(pod, [...addresses]);
      else known.push(...addresses);
    }
    if (ports === null) this.#addressesByNode.delete(nodeName);
    else this.#addressesByNode.set(nodeName, byPod);
    return new Set([...before, ...after]);
  }

  #count(address: Ip, change: number): void {
    const count = (this.#portCounts.get(address) ?? 0) + change;
    if (count === 0) this.#portCounts.delete(address);
    else this.#portCounts.set(address, count);
  }

  /**
   * Returns the pod with its real addresses, or the same object if the API server is right.
   * @param isInPodRange Whether Weave Net allocates the address. Other addresses may belong to
   *   another CNI plugin, so their absence from the node's ports proves nothing.
   */
  correct(pod: Pod, isInPodRange: (address: Ip) => boolean): Pod {
    const byPod = this.#addressesByNode.get(pod.nodeName);
    const own = byPod?.get(pod.runtimeUid) ?? byPod?.get(namespacedName(pod)) ?? [];
    if (pod.hostNetwork || (pod.isFinished && own.length === 0)) return pod;
    const retained = pod.addresses.filter(
      (address) =>
        own.includes(address) ||
        byPod?.get('')?.includes(address) ||
        (!this.#portCounts.has(address) && (byPod === undefined || !isInPodRange(address))),
    );
    const addresses = [...new Set([...retained, ...own])];
    const isRight = !pod.isFinished && addresses.join() === pod.addresses.join();
    return isRight ? pod : { ...pod, addresses, isFinished: false };
  }
}
