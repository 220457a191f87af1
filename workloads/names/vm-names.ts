/** Registers each VM's self-reported hostname in the overlay's DNS domain. */
import type { Ip } from '../../core/ip.js';
import type { DnsNameRegistry } from '../../dns/names.js';
import { parseAddressRecord } from '../../dns/record-data.js';
import { VM_OWNER_ID_PREFIX } from '../../ipam/interfaces.js';
import { chooseUniqueDnsName, toDnsLabel } from './host-names.js';

export class VmDnsNameRegistrar {
  readonly #names: DnsNameRegistry;

  constructor(names: DnsNameRegistry) {
    this.#names = names;
  }

  /**
   * Returns the first label of the VM's DNS name as registered by any host, or null if the VM has
   * no name.
   */
  labelOf(id: string): string | null {
    for (const { containerId, hostname } of this.#names.table.all()) {
      if (containerId === id) return toDnsLabel(hostname);
    }
    return null;
  }

  /** Sets the VM's DNS records to the given addresses. A null `label` removes its name. */
  set(id: string, label: string | null, addresses: readonly Ip[]): void {
    const names = this.#names;
    const present = [...names.table.entriesOfContainer(id)];
    const wanted = label === null || addresses.length === 0 ? null : this.#choose(id, label);
    for (const { hostname, data } of present) {
      if (hostname === wanted && addresses.includes(data as Ip)) continue;
      names.remove({ hostname, containerId: id, record: parseAddressRecord(data) });
    }
    if (wanted === null) return;
    const isKnown = (address: Ip): boolean =>
      present.some(({ hostname, data }) => hostname === wanted && data === address);
    for (const address of addresses.filter((one) => !isKnown(one))) {
      names.register(wanted, id, parseAddressRecord(address));
    }
  }

  /**
   * Chooses a unique name for a VM. VMs cloned from the same image often report the same hostname.
   */
  #choose(id: string, label: string): string {
    const present = [...this.#names.table.entriesOfContainer(id)][0]?.hostname ?? null;
    return chooseUniqueDnsName(this.#names, {
      label,
      present,
      suffix: id.replaceAll(':', '').slice(-4),
      isOther: ({ containerId }) => containerId !== id,
      hasPriority: ({ containerId }) =>
        !containerId.startsWith(VM_OWNER_ID_PREFIX) || containerId < id,
    });
  }
}
