/**
 * Registers this host's nickname as a DNS name for its overlay address, for example
 * `p1.weave.local`. If two hosts have the same nickname, one of them gets a suffix so that each
 * name resolves to a single host.
 *
 * In a network with a password, the nickname is the certified host name, which is already unique.
 */

import { isHostAddressEntry } from '../../dns/host-name-guard.ts';
import type { DnsNameEntry } from '../../dns/name-entry.ts';
import type { DnsNameRegistry } from '../../dns/name-registry.ts';
import { parseAddressRecord } from '../../dns/record-data.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/containers.ts';
import {
  canonicalizeDomainName,
  isValidHostnameLabel,
  nameSuffixOf,
  toDnsLabel,
} from '../../lib/core/domain-name.ts';
import { derive } from '../../lib/core/facts.ts';
import type { Logger } from '../../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { HostDnsNameEntry } from './dns-report.ts';

export interface HostDnsNameRegistrarDeps {
  readonly names: DnsNameRegistry;
  /** Returns this host's current nickname. */
  readonly nickname: () => string;
  /** Returns this host's overlay addresses, at most one per address family. */
  readonly addresses: () => readonly string[];
  /**
   * Returns whether this router has received the other hosts' DNS names, or has no other hosts to
   * wait for. Until then, the router cannot tell whether its own DNS name is already taken.
   */
  readonly isSynced: () => boolean;
  readonly log: Logger;
}

export class HostDnsNameRegistrar {
  readonly #localPeer: PeerName;
  readonly #deps: HostDnsNameRegistrarDeps;
  /** The DNS name that this host had before the router restarted, or null if it had none. */
  #previousName: string | null = null;
  readonly #hosts = derive(() => this.#listHosts());

  constructor(localPeer: PeerName, deps: HostDnsNameRegistrarDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /** Records the DNS name that this host had before the router restarted. */
  restore(hostname: string): void {
    this.#previousName = hostname;
  }

  /** Updates the host's DNS records to match its current addresses. */
  check(): void {
    const { names, addresses: find, isSynced: knowsOthers, log } = this.#deps;
    const addresses = find();
    const present = [...names.table.entriesOfContainer(HOST_DNS_PSEUDO_CONTAINER_ID)];
    const hostname = addresses.length === 0 ? null : this.#chooseName(present[0]?.hostname ?? null);
    const isCertified =
      hostname !== null && names.table.guard?.ownerOf(hostname) === this.#localPeer;
    if (present.length === 0 && !isCertified && !knowsOthers()) return;
    const isRight = ({ hostname: registered, data }: DnsNameEntry): boolean =>
      canonicalizeDomainName(registered) === hostname && addresses.includes(data);
    for (const { hostname: former, data } of present.filter((entry) => !isRight(entry))) {
      const record = parseAddressRecord(data);
      names.remove({ hostname: former, containerId: HOST_DNS_PSEUDO_CONTAINER_ID, record });
    }
    const known = present.filter(isRight).map(({ data }) => data);
    const missing = addresses.filter((address) => !known.includes(address));
    if (hostname === null || missing.length === 0) return;
    for (const address of missing)
      names.register(hostname, HOST_DNS_PSEUDO_CONTAINER_ID, parseAddressRecord(address));
    log.info('registered DNS name for this host', { hostname, addresses: missing.join(' ') });
  }

  /**
   * Returns the hosts in the mesh that have registered a DNS name for themselves, sorted by name.
   */
  list(): readonly HostDnsNameEntry[] {
    return this.#hosts.value;
  }

  #listHosts(): HostDnsNameEntry[] {
    const { names } = this.#deps;
    const hosts = new Map<PeerName, HostDnsNameEntry>();
    for (const { hostname, data, origin } of names.table.listHostEntries()) {
      // Validate the hostname, because a malicious peer could otherwise inject lines into
      // /etc/hosts.
      const label = hostname.slice(0, -names.domain.length - 1);
      if (!names.isInLocalDomain(hostname) || !isValidHostnameLabel(label)) continue;
      hosts.set(origin, { peer: origin, hostname, address: data });
    }
    return [...hosts.values()].sort((a, b) => (a.hostname < b.hostname ? -1 : 1));
  }

  /**
   * Chooses this host's DNS name. If another host already has the name, a suffix from this host's
   * peer name is appended. The host then keeps that suffix, even after a restart.
   * @param present This host's current DNS name, or null if it has none.
   */
  #chooseName(present: string | null): string | null {
    const localPeer = this.#localPeer;
    const { names, nickname } = this.#deps;
    const label = toDnsLabel(nickname());
    if (label === null) return null;
    const plain = `${label}.${names.domain}`;
    const { guard } = names.table;
    if (guard !== null) {
      // A provisional name must not be added to the addresses of a workload that has that name.
      const isUsable =
        guard.ownerOf(plain) === localPeer ||
        [...names.table.lookUp(plain)].every(isHostAddressEntry);
      return isUsable ? plain : null;
    }
    const end = nameSuffixOf(formatPeerName(localPeer));
    // If this host's DNS name had a uniqueness suffix before the restart, keep that name. A name
    // without a suffix must be checked again, because another host may have taken it in the
    // meantime.
    const former = this.#previousName === plain ? null : this.#previousName;
    return chooseUniqueDnsName(names, {
      label,
      currentName: present ?? former,
      suffix: end,
      isOtherOwner: ({ origin, containerId }) =>
        origin !== localPeer || containerId !== HOST_DNS_PSEUDO_CONTAINER_ID,
      hasPriority: ({ origin, containerId }) =>
        containerId !== HOST_DNS_PSEUDO_CONTAINER_ID || origin < localPeer,
    });
  }
}

/** Returns whether a fully qualified name is in the certificate of any host. */
export const isReservedForHost = ({ table }: DnsNameRegistry, hostname: string): boolean =>
  (table.guard?.ownerOf(hostname) ?? null) !== null;

export interface UniqueDnsNameRequest {
  /** The desired name without the domain, for example `web` for `web.weave.local`. */
  readonly label: string;
  /** The DNS name that the requesting host or VM already has, or null if it has none. */
  readonly currentName: string | null;
  /** The suffix to append if the name is already taken. */
  readonly suffix: string;
  readonly isOtherOwner: (entry: DnsNameEntry) => boolean;
  /**
   * Breaks the tie when the requester and another owner have both registered the same name, for
   * example after two networks merge. Returns true if the other owner's `entry` keeps the name.
   */
  readonly hasPriority: (entry: DnsNameEntry) => boolean;
}

/**
 * Returns the requested DNS name if it is available, and otherwise the name with a unique suffix.
 */
export function chooseUniqueDnsName(
  names: DnsNameRegistry,
  { label, currentName, suffix: end, isOtherOwner, hasPriority }: UniqueDnsNameRequest,
): string {
  const plain = `${label}.${names.domain}`;
  const unique = `${label}-${end}.${names.domain}`;
  if (currentName === unique || isReservedForHost(names, plain)) return unique;
  const others = [...names.table.lookUp(canonicalizeDomainName(plain))].filter(isOtherOwner);
  return others.some((entry) => currentName !== plain || hasPriority(entry)) ? unique : plain;
}
