/**
 * Lists the Docker networks of all hosts, with their containers' addresses and names. The records
 * are persistent, so a dead host's subnets stay reserved until that host is removed.
 */

import type { DockerNetworkReport } from '../../lib/api/status-report.ts';
import { equalBytes } from '../../lib/core/bytes.ts';
import { createFactMap, derive } from '../../lib/core/facts.ts';
import { EVERY_SUBJECT, networkSubject } from '../../lib/core/grant.ts';
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
} from '../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { RecordStore } from '../../mesh/records/record-store.ts';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.ts';
import type { ClosedNetwork, UngrantedContainer } from '../facts.ts';
import { getMacRange } from './container-macs.ts';
import {
  decodeIpv6Record,
  decodeNetworkRecord,
  encodeIpv6Record,
  encodeNetworkEntries,
  IPV6_RECORD_NUMBER,
  joinNetworkRecords,
  MAX_NETWORK_RECORDS,
  type NetworkEntry,
  type NetworkKind,
  withoutNames,
} from './network-entry.ts';

interface ListedNetworkEntry extends NetworkEntry {
  readonly origin: PeerName;
}

/** A network's IPv4 subnet on one host, or an IPv6 subnet that the user has given it. */
export interface SubnetClaim {
  readonly origin: PeerName;
  readonly network: string;
  readonly kind: NetworkKind;
  readonly subnet: Cidr;
  /** Whether a container on that host has an address in the subnet. */
  readonly isInUse: boolean;
}

interface NetworkDirectoryDeps {
  readonly localPeer: PeerName;
  /** The overlay's IPv6 prefix. A subnet in it follows its IPv4 subnet, and cannot be claimed. */
  readonly derivedRange?: Cidr | null;
  readonly records: Pick<RecordStore, 'subscribe' | 'publish' | 'recordsFrom'>;
  readonly listOwnEntries: () => readonly NetworkEntry[];
  /** Returns whether a host may run a subject (lib/core/grant.ts). An admin may run any. */
  readonly isGranted: (host: PeerName, subject: string) => boolean;
  /** Returns whether a name on the open network needs a grant, even if no admin uses it. */
  readonly isProtectedName: (host: PeerName, name: string) => boolean;
  /** Returns the DNS names, without the domain, that a host has given to one of its addresses. */
  readonly listDnsNames: (host: PeerName, address: Ip) => readonly string[];
}

interface Index {
  /** The key is the network and the name, separated by a space. */
  readonly byName: ReadonlyMap<string, readonly ListedNetworkEntry[]>;
  /** The admins' part of `byName`. */
  readonly adminsByName: ReadonlyMap<string, readonly ListedNetworkEntry[]>;
  readonly byAddress: ReadonlyMap<Ip, ListedNetworkEntry>;
}

/** Everything that it returns is a fact, provided that its dependencies read only facts. */
export class NetworkDirectory {
  readonly #deps: NetworkDirectoryDeps;
  /** The other hosts' entries. The record store limits the number of hosts. */
  readonly #entriesByHost = createFactMap<PeerName, readonly ListedNetworkEntry[]>();
  /** The last complete entries of each host that has an unreadable record. */
  readonly #keptByHost = new Map<PeerName, readonly NetworkEntry[]>();
  readonly #ownRecords = derive(() => {
    const entries = this.#deps.listOwnEntries();
    return { numbered: encodeNetworkEntries(entries), ipv6: encodeIpv6Record(entries) };
  });
  /** Decoding gives this host the same sanitised text as its peers. */
  readonly #ownEntries = derive(() => {
    const { numbered, ipv6 } = this.#ownRecords.value;
    const decoded = [...numbered.map(decodeNetworkRecord), decodeIpv6Record(ipv6)];
    return withOrigin(this.#deps.localPeer, joinNetworkRecords(decoded));
  }, Object.is);
  readonly #counted = derive(() => this.#listCounted(), Object.is);
  readonly #claims = derive(() => listClaims(this.#counted.value, this.#deps.derivedRange));
  readonly #index = derive(
    () => buildIndex(this.#counted.value, (host) => this.#deps.isGranted(host, EVERY_SUBJECT)),
    Object.is,
  );

  /** Publishes this host's entries, and subscribes to the others. Do so before the mesh starts. */
  constructor(deps: NetworkDirectoryDeps) {
    const { localPeer, records } = deps;
    this.#deps = deps;
    this.publish();
    records.subscribe(HOST_RECORD_TYPE.dockerNetworks, {
      decode: (content, { number }) =>
        number === IPV6_RECORD_NUMBER
          ? decodeIpv6Record(content)
          : decodeNetworkRecord(number < MAX_NETWORK_RECORDS ? content : new Uint8Array(0)),
      isPartial: ({ hasUnknownKind, hasUnreadableEnd }) => hasUnknownKind || hasUnreadableEnd,
      onRecords: (host, decoded) => {
        // Peers send back the records of this router's previous run, which may need withdrawing.
        if (host === localPeer) return this.publish();
        const isComplete = !decoded.some(({ hasUnreadableEnd }) => hasUnreadableEnd);
        const kept = isComplete
          ? []
          : (this.#keptByHost.get(host) ?? this.#entriesByHost.get(host) ?? []);
        if (isComplete) this.#keptByHost.delete(host);
        else this.#keptByHost.set(host, kept);
        const entries = [...kept.map(withoutNames), ...joinNetworkRecords(decoded)];
        if (entries.length === 0) this.#entriesByHost.delete(host);
        else this.#entriesByHost.set(host, withOrigin(host, entries));
      },
    });
  }

  /** @param allocationRange Any workload may get an address there. */
  mapClosedNetworks(allocationRange: Cidr | undefined): Map<PeerName, ClosedNetwork[]> {
    const byHost = new Map<PeerName, ClosedNetwork[]>();
    for (const { origin, network: name, kind, subnet } of this.claims) {
      if (kind === 'open') continue;
      const isShared = allocationRange !== undefined && cidrsOverlap(subnet, allocationRange);
      const addresses = isShared
        ? this.#listEntriesOf(origin)
            .filter(({ network }) => network === name)
            .flatMap(listAddresses)
        : null;
      const hasMacs = kind === 'automatic' && !isIpv6(subnet.address);
      const macs = hasMacs ? getMacRange({ kind, network: name }, subnet) : null;
      byHost.getOrInsert(origin, []).push({ name, subnet, addresses, macs });
    }
    return byHost;
  }

  /** The subnets of every host's networks, once for each host. */
  get claims(): readonly SubnetClaim[] {
    return this.#claims.value;
  }

  /** @param name A container's name or alias in lower case, without a final dot. */
  findByName(network: string, name: string): readonly ListedNetworkEntry[] {
    return (this.#index.value.byName.get(`${network} ${name}`) ?? []).filter(
      (entry) => entry.origin === this.#deps.localPeer || !this.#lacksNameGrant(entry, name),
    );
  }

  /** Returns whether a host may put names on a closed network. */
  mayJoin(host: PeerName, network: string): boolean {
    return host === this.#deps.localPeer || this.#deps.isGranted(host, networkSubject(network));
  }

  /**
   * Returns whether a name exists on a network, where another host may not share it. That host must
   * then not answer for the name from another network either.
   */
  isNameWithheld(host: PeerName, network: string, name: string): boolean {
    const kind = this.#index.value.byName.get(`${network} ${name}`)?.[0]?.kind;
    if (kind === undefined || host === this.#deps.localPeer) return false;
    if (kind !== 'open' && !this.mayJoin(host, network)) return true;
    return this.#isAdminsName(host, network, name);
  }

  /**
   * Lists the containers whose hosts lack the grant for their network, or for one of their names.
   */
  listUngranted(): UngrantedContainer[] {
    return this.#listAll().flatMap((entry) => {
      const { origin: host, network, address, names } = entry;
      if (address === null) return [];
      const subjects = this.#lacksNetworkGrant(entry)
        ? [networkSubject(network)]
        : names.filter((name) => this.#lacksNameGrant(entry, name));
      return subjects.map((subject) => ({ host, subject, address }));
    });
  }

  /** Lists the grants that this host's networks and containers would need if it were a worker. */
  listOwnSubjects(): string[] {
    const { localPeer, isProtectedName } = this.#deps;
    return this.#ownEntries.value.flatMap(({ kind, network, names }) =>
      kind === 'open'
        ? names.filter((name) => isProtectedName(localPeer, name))
        : networkSubject(network),
    );
  }

  findByAddress(address: Ip): ListedNetworkEntry | null {
    return this.#index.value.byAddress.get(address) ?? null;
  }

  /** Lists the containers on all hosts that have IPv6. */
  listDualStack(): readonly ListedNetworkEntry[] {
    return this.#counted.value.filter(({ ipv6 }) => ipv6 !== undefined);
  }

  report(): DockerNetworkReport[] {
    const networks = new Map<string, DockerNetworkReport>();
    for (const entry of this.#listAll()) {
      const { origin, network: name, kind, address, containerId: id, names } = entry;
      const subnet = formatCidr(entry.subnet);
      const isClosed = kind !== 'open';
      const key = `${name} ${subnet} ${isClosed}`;
      const network = networks.getOrInsertComputed(key, () => ({
        name,
        subnet,
        isClosed,
        containers: [],
      }));
      if (address !== null)
        network.containers.push({ peer: formatPeerName(origin), id, name: names[0] ?? address });
    }
    return [...networks.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Sends those of this host's records that have changed. */
  publish(): void {
    const { localPeer, records } = this.#deps;
    const { numbered, ipv6 } = this.#ownRecords.value;
    const published = records.recordsFrom(localPeer, HOST_RECORD_TYPE.dockerNetworks);
    const empty = new Uint8Array(0);
    for (let number = 0; number <= IPV6_RECORD_NUMBER; number++) {
      const content = number === IPV6_RECORD_NUMBER ? ipv6 : (numbered[number] ?? empty);
      const before = published.find((record) => record.number === number)?.content ?? empty;
      if (!equalBytes(content, before))
        records.publish(HOST_RECORD_TYPE.dockerNetworks, number, content);
    }
  }

  #listEntriesOf(host: PeerName): readonly ListedNetworkEntry[] {
    if (host === this.#deps.localPeer) return this.#ownEntries.value;
    return this.#entriesByHost.get(host) ?? [];
  }

  /** Sorting makes the result independent of the order in which the records arrived. */
  #listAll(): ListedNetworkEntry[] {
    const hosts = [this.#deps.localPeer, ...this.#entriesByHost.keys()];
    return hosts.sort((a, b) => a - b).flatMap((host) => this.#listEntriesOf(host));
  }

  /** Leaves out what other hosts have published without a grant. */
  #listCounted(): ListedNetworkEntry[] {
    const { localPeer } = this.#deps;
    const all = this.#listAll().filter(
      (entry) => entry.origin === localPeer || !this.#lacksNetworkGrant(entry),
    );
    // A worker could also add names to a closed network by calling it open.
    const closed = new Set(all.flatMap(({ kind, network }) => (kind === 'open' ? [] : network)));
    return all.filter(
      ({ origin, network }) => !closed.has(network) || this.mayJoin(origin, network),
    );
  }

  #lacksNetworkGrant({ origin, network, kind }: ListedNetworkEntry): boolean {
    return kind !== 'open' && !this.#deps.isGranted(origin, networkSubject(network));
  }

  #lacksNameGrant({ origin, network, kind }: ListedNetworkEntry, name: string): boolean {
    const { isGranted, isProtectedName } = this.#deps;
    if (this.#isAdminsName(origin, network, name)) return true;
    return kind === 'open' && !isGranted(origin, name) && isProtectedName(origin, name);
  }

  /**
   * Returns whether an admin's container has a name that a host may not share. On a closed network,
   * a grant for that container's DNS name, such as `app.shop`, allows a replica with all its names.
   */
  #isAdminsName(host: PeerName, network: string, name: string): boolean {
    const { isGranted, listDnsNames } = this.#deps;
    const owners = this.#index.value.adminsByName.get(`${network} ${name}`) ?? [];
    const mayReplicate = ({ kind, origin, address }: ListedNetworkEntry): boolean =>
      kind !== 'open' && listDnsNames(origin, address as Ip).some((each) => isGranted(host, each));
    return owners.length > 0 && !isGranted(host, name) && !owners.some(mayReplicate);
  }
}

const withOrigin = (origin: PeerName, entries: readonly NetworkEntry[]): ListedNetworkEntry[] =>
  entries.map((entry) => ({ ...entry, origin }));

const listAddresses = ({ address, ipv6 }: NetworkEntry): Ip[] =>
  [address, ipv6?.address].flatMap((each) => each ?? []);

function listClaims(
  entries: readonly ListedNetworkEntry[],
  derivedRange: Cidr | null | undefined,
): SubnetClaim[] {
  const claims = new Map<string, SubnetClaim>();
  for (const entry of entries) {
    const { origin, network, kind, address, ipv6 } = entry;
    const hasOwnIpv6 = ipv6 !== undefined && !(derivedRange && cidrsOverlap(derivedRange, ipv6));
    for (const subnet of hasOwnIpv6 ? [entry.subnet, networkOf(ipv6)] : [entry.subnet]) {
      const claim = `${origin} ${network} ${formatCidr(subnet)}`;
      const isInUse = address !== null || claims.get(claim)?.isInUse === true;
      claims.set(claim, { origin, network, kind, subnet, isInUse });
    }
  }
  // The order must not depend on the containers, or their starts would change the result.
  return [...claims.values()].sort(
    (a, b) => a.origin - b.origin || Number(a.network > b.network) - Number(a.network < b.network),
  );
}

function buildIndex(
  entries: readonly ListedNetworkEntry[],
  isAdmin: (host: PeerName) => boolean,
): Index {
  const adminsByName = new Map<string, ListedNetworkEntry[]>();
  const byName = new Map<string, ListedNetworkEntry[]>();
  const byAddress = new Map<Ip, ListedNetworkEntry>();
  for (const entry of entries) {
    const { origin, network, address, names } = entry;
    if (address === null) continue;
    for (const each of listAddresses(entry)) byAddress.set(each, entry);
    for (const key of names.map((name) => `${network} ${name}`)) {
      byName.getOrInsert(key, []).push(entry);
      if (isAdmin(origin)) adminsByName.getOrInsert(key, []).push(entry);
    }
  }
  return { byName, adminsByName, byAddress };
}
