/**
 * Names of hosts: each router registers the nickname of its host for the address that the host has
 * on the overlay, e.g. `p1.weave.local`. Two hosts may have the same nickname: one of them gets
 * another name, since one name for both would lead to either by chance.
 */
import { HOST_IDENT } from '../../api/workloads.js';
import { canonical, isHostLabel } from '../../core/domain-name.js';
import type { Logger } from '../../core/log.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { NameEntry } from '../../dns/name-entry.js';
import type { Names } from '../../dns/names.js';
import { parseAddress } from '../../dns/record-data.js';
import type { NamedHost } from './report.js';

const MAX_LABEL_CHARS = 58;

export interface HostNamesDeps {
  readonly names: Names;
  /** Of this host now. */
  readonly nickname: () => string;
  /** Of this host on the overlay, at most one of each family. */
  readonly addresses: () => readonly string[];
  /** Names of other hosts have arrived, or none are expected. */
  readonly knowsOthers: () => boolean;
  readonly log: Logger;
}

export class HostNames {
  readonly #localPeer: PeerName;
  readonly #deps: HostNamesDeps;
  /** Of the last run. */
  #former: string | null = null;
  /** `list()` of a revision of the table, which may have very many names. */
  #listed: { readonly revision: number; readonly hosts: readonly NamedHost[] } | null = null;

  constructor(localPeer: PeerName, deps: HostNamesDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /** @param hostname that of the last run. */
  restore(hostname: string): void {
    this.#former = hostname;
  }

  /** Makes the registered name that of the present addresses. */
  check(): void {
    const { names, addresses: find, knowsOthers, log } = this.#deps;
    const addresses = find();
    const present = [...names.table.entriesOfContainer(HOST_IDENT)];
    if (addresses.length > 0 && present.length === 0 && !knowsOthers()) return;
    const hostname = addresses.length === 0 ? null : this.#choose(present[0]?.hostname ?? null);
    const isRight = ({ hostname: one, data }: NameEntry): boolean =>
      one === hostname && addresses.includes(data);
    for (const { hostname: former, data } of present.filter((entry) => !isRight(entry))) {
      const record = parseAddress(data);
      names.remove({ hostname: former, containerId: HOST_IDENT, record });
    }
    const known = present.filter(isRight).map(({ data }) => data);
    const missing = addresses.filter((address) => !known.includes(address));
    if (hostname === null || missing.length === 0) return;
    for (const address of missing) names.register(hostname, HOST_IDENT, parseAddress(address));
    log.info('registered the name of this host', { hostname, addresses: missing.join(' ') });
  }

  /** At most one of each peer, in the order of their names. */
  list(): readonly NamedHost[] {
    const { names } = this.#deps;
    const { revision } = names.table;
    if (this.#listed?.revision === revision) return this.#listed.hosts;
    const hosts = new Map<PeerName, NamedHost>();
    for (const { hostname, containerId, type, data, origin, tombstone } of names.table.all()) {
      if (containerId !== HOST_IDENT || type !== 'A' || tombstone !== 0) continue;
      // Another host could otherwise write lines of its own into /etc/hosts.
      const label = hostname.slice(0, -names.domain.length - 1);
      if (!names.isLocal(hostname) || !isHostLabel(label)) continue;
      hosts.set(origin, { peer: origin, hostname, address: data });
    }
    const sorted = [...hosts.values()].sort((a, b) => (a.hostname < b.hostname ? -1 : 1));
    this.#listed = { revision, hosts: sorted };
    return sorted;
  }

  /**
   * Who comes later gets the other name, also after a restart.
   * @param present the name that this host has.
   */
  #choose(present: string | null): string | null {
    const localPeer = this.#localPeer;
    const { names, nickname } = this.#deps;
    const label = hostLabel(nickname());
    if (label === null) return null;
    const end = formatPeerName(localPeer).replaceAll(':', '').slice(-4);
    // Somebody else may have got the plain one meanwhile.
    const former = this.#former === `${label}.${names.domain}` ? null : this.#former;
    return chooseName(names, {
      label,
      present: present ?? former,
      end,
      isOther: ({ origin, containerId }) => origin !== localPeer || containerId !== HOST_IDENT,
      isAhead: ({ origin, containerId }) => containerId !== HOST_IDENT || origin < localPeer,
    });
  }
}

export interface NameWish {
  /** First part of the name. */
  readonly label: string;
  /** The name that it has. */
  readonly present: string | null;
  /** Makes another name of it. */
  readonly end: string;
  readonly isOther: (entry: NameEntry) => boolean;
  /** Of two that have met only now and both have the name, the other one keeps it. */
  readonly isAhead: (entry: NameEntry) => boolean;
}

/** @returns a name that leads to one machine alone: who comes later gets another. */
export function chooseName(
  names: Names,
  { label, present, end, isOther, isAhead }: NameWish,
): string {
  const plain = `${label}.${names.domain}`;
  const unique = `${label}-${end}.${names.domain}`;
  if (present === unique) return unique;
  const others = [...names.table.lookUp(canonical(plain))].filter(isOther);
  return others.some((entry) => present !== plain || isAhead(entry)) ? unique : plain;
}

/** @returns the first part of a host name as DNS allows it; null: nothing is left of it. */
export function hostLabel(nickname: string): string | null {
  const [first = ''] = nickname.toLowerCase().split('.');
  const label = first.replace(/[^a-z0-9]+/g, '-').slice(0, MAX_LABEL_CHARS);
  return label.replace(/^-+|-+$/g, '') || null;
}
