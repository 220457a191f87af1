/** Names of virtual machines: what each calls itself, in the domain of the network. */
import type { Ip } from '../../core/ip.js';
import type { Names } from '../../dns/names.js';
import { parseAddress } from '../../dns/record-data.js';
import { MACHINE_PREFIX } from '../../ipam/interfaces.js';
import { chooseName, hostLabel } from './host-names.js';

export class MachineNames {
  readonly #names: Names;

  constructor(names: Names) {
    this.#names = names;
  }

  /** What another host calls the machine, or has called it before it came here; null: nothing. */
  labelOf(id: string): string | null {
    for (const { containerId, hostname } of this.#names.table.all()) {
      if (containerId === id) return hostLabel(hostname);
    }
    return null;
  }

  /**
   * Makes these addresses those of its name.
   * @param label that it gives itself; null: it has no name.
   */
  set(id: string, label: string | null, addresses: readonly Ip[]): void {
    const names = this.#names;
    const present = [...names.table.entriesOfContainer(id)];
    const wanted = label === null || addresses.length === 0 ? null : this.#choose(id, label);
    for (const { hostname, data } of present) {
      if (hostname === wanted && addresses.includes(data as Ip)) continue;
      names.remove({ hostname, containerId: id, record: parseAddress(data) });
    }
    if (wanted === null) return;
    const isKnown = (address: Ip): boolean =>
      present.some(({ hostname, data }) => hostname === wanted && data === address);
    for (const address of addresses.filter((one) => !isKnown(one))) {
      names.register(wanted, id, parseAddress(address));
    }
  }

  /** Machines made of one image have one name, which must not lead to any of them by chance. */
  #choose(id: string, label: string): string {
    const present = [...this.#names.table.entriesOfContainer(id)][0]?.hostname ?? null;
    return chooseName(this.#names, {
      label,
      present,
      end: id.replaceAll(':', '').slice(-4),
      isOther: ({ containerId }) => containerId !== id,
      isAhead: ({ containerId }) => !containerId.startsWith(MACHINE_PREFIX) || containerId < id,
    });
  }
}
