/**
 * Registers pods in Weave Net's DNS as `POD.NAMESPACE.weave.local`, so that hosts and VMs on the
 * network can resolve them.
 */

import { parseAddressRecord } from '../../../dns/record-data.ts';
import { parseHostName } from '../../../lib/core/domain-name.ts';
import { createValidatorFromParser } from '../../../lib/core/untrusted-text.ts';
import type { NameService } from '../../../workloads/names/name-service.ts';
import { runWithConcurrencyLimit } from './pod-api.ts';
import type { LocalPodWithInterfaces } from './pod-reconciler.ts';

/**
 * The prefix that is added to a pod's UID to form the owner ID of its DNS records. It distinguishes
 * the records of pods from those of containers.
 */
const PREFIX = 'pod:';

export class PodDnsRegistrar {
  readonly #names: Pick<NameService, 'domain' | 'add' | 'remove' | 'list'>;
  /** The IP addresses that are registered in DNS for each local pod, keyed by the pod's UID. */
  readonly #registeredPods = new Map<string, string>();

  /**
   * Creates the registrar. It takes over any pod DNS records that were registered before the router
   * restarted, so that `update` can remove the obsolete ones.
   */
  constructor(names: Pick<NameService, 'domain' | 'add' | 'remove' | 'list'>) {
    this.#names = names;
    for (const { containerId } of names.list()) {
      if (containerId.startsWith(PREFIX))
        this.#registeredPods.set(containerId.slice(PREFIX.length), '');
    }
  }

  async update(pods: readonly LocalPodWithInterfaces[]): Promise<void> {
    const wanted = new Set(pods.map(({ pod }) => pod.uid));
    for (const uid of this.#registeredPods.keys()) {
      if (wanted.has(uid)) continue;
      await this.#names.remove({ containerId: PREFIX + uid });
      this.#registeredPods.delete(uid);
    }
    await runWithConcurrencyLimit(pods, 1, (local) => this.#register(local));
  }

  async #register({ pod, interfaces }: LocalPodWithInterfaces): Promise<void> {
    const ips = interfaces.flatMap((podInterface) => podInterface.ips);
    const hostname = `${pod.name}.${pod.namespace}.${this.#names.domain}`;
    if (this.#registeredPods.get(pod.uid) === ips.join()) return;
    // Kubernetes allows longer names than DNS does.
    if (!createValidatorFromParser(parseHostName)(hostname)) return;
    // Track the pod first, because a call that fails may still have added a record.
    this.#registeredPods.set(pod.uid, '');
    await this.#names.remove({ containerId: PREFIX + pod.uid });
    for (const data of ips) {
      const record = parseAddressRecord(data);
      await this.#names.add(PREFIX + pod.uid, record, hostname, { checkAlive: false });
    }
    this.#registeredPods.set(pod.uid, ips.join());
  }
}
