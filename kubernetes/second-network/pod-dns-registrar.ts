/**
 * Registers pods in Weave Net's DNS as `POD.NAMESPACE.weave.local`, so that hosts and VMs on the
 * network can resolve them.
 */
import { parseAddressRecord } from '../../dns/record-data.js';
import type { DnsNameOperations } from '../../workloads/names/names-control.js';
import type { LocalPodWithInterfaces } from './pod-reconciler.js';

/**
 * The prefix that is added to a pod's UID to form the owner ID of its DNS records. It distinguishes
 * the records of pods from those of containers.
 */
const PREFIX = 'pod:';

export class PodDnsRegistrar {
  readonly #names: Pick<DnsNameOperations, 'domain' | 'add' | 'remove' | 'list'>;
  /** The IP addresses that are registered in DNS for each local pod, keyed by the pod's UID. */
  readonly #registered = new Map<string, string>();

  /**
   * Creates the registrar. It takes over any pod DNS records that were registered before the router
   * restarted, so that `update` can remove the obsolete ones.
   */
  constructor(names: Pick<DnsNameOperations, 'domain' | 'add' | 'remove' | 'list'>) {
    this.#names = names;
    for (const { containerId } of names.list()) {
      if (containerId.startsWith(PREFIX))
        this.#registered.set(containerId.slice(PREFIX.length), '');
    }
  }

  async update(pods: readonly LocalPodWithInterfaces[]): Promise<void> {
    const wanted = new Map(pods.map((one) => [one.pod.uid, one]));
    for (const uid of this.#registered.keys()) {
      if (wanted.has(uid)) continue;
      await this.#names.remove({ containerId: PREFIX + uid });
      this.#registered.delete(uid);
    }
    for (const [uid, { pod, interfaces }] of wanted) {
      const ips = interfaces.flatMap((one) => one.ips);
      const text = ips.join();
      if (this.#registered.get(uid) === text) continue;
      await this.#names.remove({ containerId: PREFIX + uid });
      const hostname = `${pod.name}.${pod.namespace}.${this.#names.domain}`;
      for (const data of ips) {
        const record = parseAddressRecord(data);
        await this.#names.add(PREFIX + uid, record, hostname, { checkAlive: false });
      }
      this.#registered.set(uid, text);
    }
  }
}
