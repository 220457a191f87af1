/**
 * Names of pods for hosts and virtual machines on the network, in its own name service:
 * `POD.NAMESPACE.weave.local`.
 */
import { parseAddress } from '../../dns/record-data.js';
import type { NamesControl } from '../../workloads/names/names-control.js';
import type { ConnectedNodePod } from './pod-tasks.js';

/** Of identifiers in the table of names, where others have ids of containers. */
const PREFIX = 'pod:';

export class PodNames {
  readonly #names: Pick<NamesControl, 'domain' | 'add' | 'remove' | 'list'>;
  /** By uid, name and addresses. BOUNDED by the pods of a node. */
  readonly #given = new Map<string, string>();

  /** @param names may have those of an earlier run. */
  constructor(names: Pick<NamesControl, 'domain' | 'add' | 'remove' | 'list'>) {
    this.#names = names;
    for (const { containerId } of names.list()) {
      if (containerId.startsWith(PREFIX)) this.#given.set(containerId.slice(PREFIX.length), '');
    }
  }

  async update(pods: readonly ConnectedNodePod[]): Promise<void> {
    const wanted = new Map(pods.map((one) => [one.pod.uid, one]));
    for (const uid of this.#given.keys()) {
      if (wanted.has(uid)) continue;
      await this.#names.remove({ containerId: PREFIX + uid });
      this.#given.delete(uid);
    }
    for (const [uid, { pod, interfaces }] of wanted) {
      const ips = interfaces.flatMap((one) => one.ips);
      const text = ips.join();
      if (this.#given.get(uid) === text) continue;
      await this.#names.remove({ containerId: PREFIX + uid });
      const hostname = `${pod.name}.${pod.namespace}.${this.#names.domain}`;
      for (const data of ips) {
        const record = parseAddress(data);
        await this.#names.add(PREFIX + uid, record, hostname, { checkAlive: false });
      }
      this.#given.set(uid, text);
    }
  }
}
