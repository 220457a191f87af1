/** Registers each VM's self-reported hostname in the overlay's DNS domain. */

import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.ts';
import type { DnsNameRegistry } from '../../dns/name-registry.ts';
import { parseAddressRecord } from '../../dns/record-data.ts';
import { VM_OWNER_ID_PREFIX } from '../../ipam/allocator-types.ts';
import { canonicalizeDomainName, nameSuffixOf, toDnsLabel } from '../../lib/core/domain-name.ts';
import type { Ip } from '../../lib/core/ip.ts';
import { chooseUniqueDnsName, isReservedForHost } from './host-name-registrar.ts';

/**
 * The maximum length of a VM's hostname before a hyphen and its MAC address are appended. The
 * result must fit in a DNS label of 63 characters.
 */
const MAX_PREFIX_CHARS = 50;

/**
 * Returns the VM's full MAC address as a DNS name suffix. It is used if the name with the usual
 * short suffix is also taken.
 */
export const longSuffixOf = (id: string): string =>
  id.slice(VM_OWNER_ID_PREFIX.length).replaceAll(':', '');

const isGivenName = (entry: DnsNameEntry, hostname: string): boolean =>
  entry.hostname.toLowerCase() === hostname && !entry.containerId.startsWith(VM_OWNER_ID_PREFIX);

export type VmNameState =
  /** The VM has reported no hostname, or has been released. It has no records. */
  | { readonly kind: 'nameless' }
  /**
   * The VM is shut down or has no address. It keeps its records only if access rules protect it, so
   * that no other VM can take its name.
   */
  | { readonly kind: 'offline'; readonly registered: RegisteredLabel }
  | OnlineVm;

/** The label that `set` last returned, perhaps before a router restart, or null if it had none. */
type RegisteredLabel = string | null;

interface OnlineVm {
  readonly kind: 'online';
  /** The hostname that the VM has reported. */
  readonly requested: string;
  /** At least one address. */
  readonly addresses: readonly Ip[];
  readonly registered: RegisteredLabel;
  /** Whether a VM with a suffix takes the requested name if that is now free. */
  readonly mayDropSuffix: boolean;
}

export class VmDnsNameRegistrar {
  readonly #names: DnsNameRegistry;
  /** Returns the name under which allow rules protect a VM, or null if they do not. */
  readonly pinnedLabelOf: (id: string) => string | null;

  constructor(names: DnsNameRegistry, pinnedLabelOf: (id: string) => string | null = () => null) {
    this.pinnedLabelOf = pinnedLabelOf;
    this.#names = names;
  }

  /**
   * Looks up the hostname under which any host last registered the VM in DNS. The result excludes
   * the domain and any suffix that was added for uniqueness. Returns null if the VM has no name.
   */
  labelOf(id: string): string | null {
    const entries = [...this.#names.table.all()].filter(({ containerId }) => containerId === id);
    const entry =
      entries.find(isLiveNameEntry) ?? entries.sort((a, b) => b.tombstone - a.tombstone)[0];
    const label = entry?.hostname.split('.')[0] ?? '';
    const suffix = [nameSuffixOf(id), longSuffixOf(id)].find((candidate) =>
      label.endsWith(`-${candidate}`),
    );
    return toDnsLabel(suffix === undefined ? label : label.slice(0, -suffix.length));
  }

  /** Returns whether allow rules protect the VM, so that it must keep its name. */
  isPinned(id: string): boolean {
    return this.pinnedLabelOf(id) !== null;
  }

  /** Updates the VM's DNS records. The result has a suffix if the requested name was taken. */
  set(id: string, state: VmNameState): RegisteredLabel {
    if (state.kind === 'offline' && this.isPinned(id) && !this.#hasMoved(id))
      return state.registered;
    if (state.kind === 'online') {
      const hostname = this.#choose(id, state);
      if (hostname !== null) return this.#register(id, hostname, state.addresses);
    }
    this.#names.remove({ containerId: id });
    return null;
  }

  /** Returns whether another host has registered the VM under one of its names on this host. */
  #hasMoved(id: string): boolean {
    const { table, localPeer } = this.#names;
    return [...table.entriesOfContainer(id)]
      .flatMap(({ hostname }) => [...table.lookUp(hostname)])
      .some(({ containerId, origin }) => containerId === id && origin !== localPeer);
  }

  /** Replaces the VM's records, and returns the label of `wanted`. */
  #register(id: string, wanted: string, addresses: readonly Ip[]): string {
    const names = this.#names;
    const missing = new Set<string>(addresses);
    for (const { hostname, data } of [...names.table.entriesOfContainer(id)]) {
      if (hostname === wanted && missing.delete(data)) continue;
      names.remove({ hostname, containerId: id, record: parseAddressRecord(data) });
    }
    for (const address of missing) names.register(wanted, id, parseAddressRecord(address));
    return wanted.slice(0, wanted.indexOf('.'));
  }

  /** Returns whether any host currently has a DNS record for the VM. */
  isRegistered(id: string): boolean {
    return [...this.#names.table.all()].some(
      (other) => other.containerId === id && isLiveNameEntry(other),
    );
  }

  /**
   * Chooses a name that no other host, workload or VM has, or returns null if there is none. VMs
   * cloned from the same image often report the same hostname.
   */
  #choose(id: string, vm: OnlineVm): string | null {
    const { addresses, registered: previous, mayDropSuffix } = vm;
    const label = this.pinnedLabelOf(id) ?? vm.requested;
    const { table, domain } = this.#names;
    const present = [...table.entriesOfContainer(id)][0]?.hostname ?? null;
    const entriesOf = (name: string) => [...table.lookUp(canonicalizeDomainName(name))];
    // Another host's entry for the same MAC address is normally left over from a migration. If the
    // addresses differ too, the entry belongs to a different VM that has the same MAC address.
    const isOwn = ({ containerId, hostname }: DnsNameEntry): boolean =>
      containerId === id &&
      (hostname === present ||
        entriesOf(hostname).some(
          (other) => other.containerId === id && addresses.includes(other.data as Ip),
        ));
    const longName = `${label.slice(0, MAX_PREFIX_CHARS)}-${longSuffixOf(id)}.${domain}`;
    // If the VM's DNS name had a suffix before the router restarted, keep the suffix. Otherwise,
    // the VM could take the unsuffixed name before its real owner has registered it again.
    const former =
      present ?? (previous === label || previous === null ? null : `${previous}.${domain}`);
    const name =
      former === longName
        ? longName
        : chooseUniqueDnsName(this.#names, {
            label,
            currentName: former,
            suffix: nameSuffixOf(id),
            isOtherOwner: (entry) => !isOwn(entry),
            hasPriority: ({ containerId }) =>
              !containerId.startsWith(VM_OWNER_ID_PREFIX) || containerId < id,
          });
    // A name that a host has deleted stays taken while its tombstone lasts, because the workload
    // that had it may only be restarting.
    const wasGiven = (hostname: string): boolean =>
      hostname !== `${previous}.${domain}` &&
      [...table.all()].some((entry) => isGivenName(entry, hostname));
    // Check the suffixed names for conflicts too. A VM controls both its hostname and its MAC
    // address, so it could make them collide with an existing name.
    const isFree = (hostname: string): boolean =>
      !isReservedForHost(this.#names, hostname) &&
      (hostname === present || (entriesOf(hostname).every(isOwn) && !wasGiven(hostname)));
    const plain = `${label}.${domain}`;
    if (mayDropSuffix && name !== plain && isFree(plain)) return plain;
    return [name, longName].find(isFree) ?? null;
  }
}
