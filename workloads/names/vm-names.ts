/** Registers each VM's self-reported hostname in the overlay's DNS domain. */
import type { Ip } from '../../core/ip.js';
import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import type { DnsNameRegistry } from '../../dns/names.js';
import { parseAddressRecord } from '../../dns/record-data.js';
import { VM_OWNER_ID_PREFIX } from '../../ipam/interfaces.js';
import { chooseUniqueDnsName, nameSuffixOf, toDnsLabel } from './host-names.js';

export class VmDnsNameRegistrar {
  readonly #names: DnsNameRegistry;
  readonly #pinnedLabelOf: (id: string) => string | null;

  /** @param pinnedLabelOf Returns the name that a VM must keep, or null if it is free to choose. */
  constructor(names: DnsNameRegistry, pinnedLabelOf: (id: string) => string | null = () => null) {
    this.#pinnedLabelOf = pinnedLabelOf;
    this.#names = names;
  }

  /**
   * Returns the first label of the VM's latest DNS name on any host, without the suffix that made
   * it unique. Returns null if the VM has no name.
   */
  labelOf(id: string): string | null {
    const entries = [...this.#names.table.all()].filter(({ containerId }) => containerId === id);
    const entry =
      entries.find(isLiveNameEntry) ?? entries.sort((a, b) => b.tombstone - a.tombstone)[0];
    return toDnsLabel(entry?.hostname.replace(`-${nameSuffixOf(id)}.`, '.') ?? '');
  }

  /**
   * Sets the VM's DNS records to the given addresses. A null `requested` name removes them. A VM with
   * a pinned name keeps its records while it is shut down, so that no other VM can take the name.
   */
  set(id: string, requested: string | null, addresses: readonly Ip[]): void {
    const names = this.#names;
    const present = [...names.table.entriesOfContainer(id)];
    const pinned = requested === null ? null : this.#pinnedLabelOf(id);
    const hasMoved = ({ hostname }: DnsNameEntry): boolean =>
      [...names.table.lookUp(hostname)].some(
        ({ containerId, origin }) => containerId === id && origin !== names.localPeer,
      );
    if (pinned !== null && addresses.length === 0 && !present.some(hasMoved)) return;
    const label = pinned ?? requested;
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
      suffix: nameSuffixOf(id),
      isOther: ({ containerId }) => containerId !== id,
      hasPriority: ({ containerId }) =>
        !containerId.startsWith(VM_OWNER_ID_PREFIX) || containerId < id,
    });
  }
}
