/**
 * Lists the Docker networks of all hosts, with their containers' addresses and names. The records
 * are persistent, so a dead host's subnets stay reserved until that host is removed. This file also
 * finds conflicts between the networks, and defines the records' wire format.
 */

import type { DockerNetworkReport } from '../../lib/api/status-report.js';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  decodeUtf8,
  encodeUtf8,
  equalBytes,
} from '../../lib/core/bytes.js';
import { DecodeError } from '../../lib/core/errors.js';
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
  networkOf,
} from '../../lib/core/ip.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import type { Problem } from '../../lib/core/problem.js';
import { sh } from '../../lib/core/shell.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';
import type { RecordStore } from '../../mesh/records/record-store.js';
import { HOST_RECORD_TYPE, MAX_RECORD_CONTENT_BYTES } from '../../mesh/records/signed-record.js';
import { DOCKER_NETWORK_CONFLICT } from './problems.js';

const NETWORK_KINDS = ['open', 'explicit', 'automatic'] as const;
const MAX_TEXT_CHARS = 255;
/** Maximum number of names per container. With more, its entry might not fit in a record. */
const MAX_NAMES = 120;
/** Maximum number of records per host. They hold 2,000 bytes for each port of a Linux bridge. */
const MAX_NETWORK_RECORDS = 64;
const NO_ADDRESS = new Uint8Array(4);

interface ListedNetworkEntry extends NetworkEntry {
  readonly origin: PeerName;
}

/** A network's subnet on one host. */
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
  readonly records: Pick<RecordStore, 'subscribe' | 'publish' | 'recordsFrom'>;
  /** Called when another host's entries have changed. */
  readonly onRemoteChange: () => void;
}

interface Index {
  readonly claims: readonly SubnetClaim[];
  /** The key is the network and the name, separated by a space. */
  readonly byName: ReadonlyMap<string, readonly ListedNetworkEntry[]>;
  readonly byAddress: ReadonlyMap<Ip, ListedNetworkEntry>;
}

export class NetworkDirectory {
  readonly #deps: NetworkDirectoryDeps;
  /** The record store limits the number of hosts. */
  readonly #entriesByHost = new Map<PeerName, readonly ListedNetworkEntry[]>();
  /** The last complete entries of each host that has an unreadable record. */
  readonly #keptByHost = new Map<PeerName, readonly NetworkEntry[]>();
  /** The contents of this host's records, by record number. */
  #localRecords: readonly Uint8Array[] = [];
  #cachedIndex: Index | null = null;

  constructor(deps: NetworkDirectoryDeps) {
    this.#deps = deps;
  }

  /** Subscribes to the records. Call this after the first `publish`, and before the mesh starts. */
  start(): void {
    const { localPeer, records, onRemoteChange } = this.#deps;
    records.subscribe(HOST_RECORD_TYPE.dockerNetworks, {
      decode: (content, { number }) =>
        decodeNetworkRecord(number < MAX_NETWORK_RECORDS ? content : new Uint8Array(0)),
      isPartial: ({ hasUnknownKind, hasUnreadableEnd }) => hasUnknownKind || hasUnreadableEnd,
      onRecords: (host, decoded) => {
        // Peers send back the records of this router's previous run, which may need withdrawing.
        if (host === localPeer) return this.#publishChangedRecords();
        const isComplete = !decoded.some(({ hasUnreadableEnd }) => hasUnreadableEnd);
        const kept = isComplete
          ? []
          : (this.#keptByHost.get(host) ?? this.#entriesByHost.get(host) ?? []);
        if (isComplete) this.#keptByHost.delete(host);
        else this.#keptByHost.set(host, kept);
        this.#store(host, [
          ...kept.map(withoutNames),
          ...decoded.flatMap(({ entries }) => entries),
        ]);
        onRemoteChange();
      },
    });
  }

  /** The subnets of every host's networks, once for each host. */
  get claims(): readonly SubnetClaim[] {
    return this.#index.claims;
  }

  /** @param name A container's name or alias in lower case, without a final dot. */
  findByName(network: string, name: string): readonly ListedNetworkEntry[] {
    return this.#index.byName.get(`${network} ${name}`) ?? [];
  }

  findByAddress(address: Ip): ListedNetworkEntry | null {
    return this.#index.byAddress.get(address) ?? null;
  }

  report(): DockerNetworkReport[] {
    const networks = new Map<string, DockerNetworkReport>();
    for (const entry of [...this.#entriesByHost.values()].flat()) {
      const { origin, network: name, kind, address, containerId: id, names } = entry;
      const subnet = formatCidr(entry.subnet);
      const isClosed = kind !== 'open';
      const key = `${name} ${subnet} ${isClosed}`;
      const network = networks.get(key) ?? { name, subnet, isClosed, containers: [] };
      networks.set(key, network);
      if (address !== null)
        network.containers.push({ peer: formatPeerName(origin), id, name: names[0] ?? address });
    }
    return [...networks.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Replaces this host's entries. Only the records that change are sent. */
  publish(entries: readonly NetworkEntry[]): void {
    const records = encodeNetworkEntries(entries);
    if (equalBytes(Buffer.concat(records), Buffer.concat(this.#localRecords))) return;
    this.#localRecords = records;
    // Decoding gives this host the same sanitised text as its peers.
    this.#store(
      this.#deps.localPeer,
      records.flatMap((content) => decodeNetworkRecord(content).entries),
    );
    this.#publishChangedRecords();
  }

  #publishChangedRecords(): void {
    const { localPeer, records } = this.#deps;
    const published = records.recordsFrom(localPeer, HOST_RECORD_TYPE.dockerNetworks);
    const empty = new Uint8Array(0);
    for (let number = 0; number < MAX_NETWORK_RECORDS; number++) {
      const content = this.#localRecords[number] ?? empty;
      const before = published.find((record) => record.number === number)?.content ?? empty;
      if (!equalBytes(content, before))
        records.publish(HOST_RECORD_TYPE.dockerNetworks, number, content);
    }
  }

  #store(origin: PeerName, entries: readonly NetworkEntry[]): void {
    const listed = entries.map((entry) => ({ ...entry, origin }));
    if (listed.length === 0) this.#entriesByHost.delete(origin);
    else this.#entriesByHost.set(origin, listed);
    this.#cachedIndex = null;
  }

  get #index(): Index {
    // Sorting makes the result independent of the order in which the records arrived.
    this.#cachedIndex ??= buildIndex(
      [...this.#entriesByHost].sort(([a], [b]) => a - b).flatMap(([, entries]) => entries),
    );
    return this.#cachedIndex;
  }
}

function buildIndex(entries: readonly ListedNetworkEntry[]): Index {
  const claims = new Map<string, SubnetClaim>();
  const byName = new Map<string, ListedNetworkEntry[]>();
  const byAddress = new Map<Ip, ListedNetworkEntry>();
  for (const entry of entries) {
    const { origin, network, kind, subnet, address, names } = entry;
    const claim = `${origin} ${network} ${formatCidr(subnet)}`;
    const isInUse = address !== null || claims.get(claim)?.isInUse === true;
    claims.set(claim, { origin, network, kind, subnet, isInUse });
    if (address === null) continue;
    byAddress.set(address, entry);
    for (const key of names.map((name) => `${network} ${name}`)) {
      if (byName.get(key)?.push(entry) === undefined) byName.set(key, [entry]);
    }
  }
  return { claims: [...claims.values()], byName, byAddress };
}

/** A network whose name and subnet do not match one to one across hosts. */
interface NetworkConflict {
  /**
   * `split`: one name has two subnets. `overlap`: two names share addresses, so the isolation rules
   * cannot tell the networks apart. The one that yields is `blocked`.
   */
  readonly kind: 'split' | 'overlap' | 'blocked';
  readonly local: SubnetClaim;
  readonly other: SubnetClaim;
}

/** Returns the other closed networks whose containers use addresses of a closed network. */
export const findOverlapping = (
  { network, kind, subnet }: Pick<SubnetClaim, 'network' | 'kind' | 'subnet'>,
  claims: readonly SubnetClaim[],
): SubnetClaim[] =>
  claims.filter(
    (other) =>
      other.isInUse &&
      other.network !== network &&
      ![kind, other.kind].includes('open') &&
      cidrsOverlap(other.subnet, subnet),
  );

/** An automatic subnet yields to an explicit one, because it can move. The names break a tie. */
const yieldsTo = (claim: SubnetClaim, other: SubnetClaim): boolean =>
  claim.kind === other.kind ? claim.network > other.network : claim.kind === 'automatic';

/** Returns the worst conflict of each network that has containers on this host. */
export function findConflicts(
  claims: readonly SubnetClaim[],
  localPeer: PeerName,
  isReachable: (host: PeerName) => boolean,
): NetworkConflict[] {
  const used = claims.filter(({ isInUse }) => isInUse);
  return used
    .filter(({ origin }) => origin === localPeer)
    .flatMap((local): NetworkConflict[] => {
      const overlapping = findOverlapping(local, used);
      const winner = overlapping.find((other) => yieldsTo(local, other));
      if (winner !== undefined) return [{ kind: 'blocked', local, other: winner }];
      if (overlapping[0] !== undefined) return [{ kind: 'overlap', local, other: overlapping[0] }];
      const other = used.find(
        ({ origin, network, subnet }) =>
          network === local.network &&
          formatCidr(subnet) !== formatCidr(local.subnet) &&
          isReachable(origin),
      );
      return other === undefined ? [] : [{ kind: 'split', local, other }];
    });
}

/**
 * @param host The display name of the other claim's host.
 * @param containers The names of the local containers on the network.
 */
export function explainConflict(
  { kind, local, other }: NetworkConflict,
  host: string,
  containers: readonly string[],
): Problem {
  const here = `the Docker network ${local.network} has the subnet ${formatCidr(local.subnet)} on this host`;
  const there = `${formatCidr(other.subnet)} on ${host}`;
  const blocked = kind === 'blocked' ? local : other;
  const text =
    kind === 'split'
      ? `${here}, but ${there}, so its containers cannot reach each other`
      : `${here}, but ${other.network} has ${there}, so the containers on ${blocked.network} are blocked`;
  const isMovable =
    local.kind === 'automatic' &&
    (kind === 'split' ? other.kind === 'automatic' : kind === 'blocked');
  const fix = isMovable
    ? sh`on only one of the hosts, stop all containers of that network and then start them; here, run 'docker stop ${containers} && docker start ${containers}'`
    : undefined;
  return DOCKER_NETWORK_CONFLICT.create(`Docker/${local.network}`, text, fix);
}

// A host publishes its Docker networks and their containers in records. A record is a sequence of
// entries:
//
//   kind u8 ‖ subnet 4 ‖ prefix length u8 ‖ network ‖ address 4 ‖ container ID ‖
//   count u8 ‖ count × name
//
// Each string has an 8-bit length prefix. Source: docs/protocol.md 8.2.

/**
 * Where a network's subnet comes from. An `open` network has the default subnet, as `weave` does.
 * The user chose an `explicit` subnet, and a router chose an `automatic` one.
 */
export type NetworkKind = (typeof NETWORK_KINDS)[number];

export interface NetworkEntry {
  /** The network's name in Docker, which identifies it on all hosts. */
  readonly network: string;
  readonly kind: NetworkKind;
  readonly subnet: Cidr;
  /** The container's address, or null if the entry only reserves the subnet. */
  readonly address: Ip | null;
  /** Empty until the engine has identified the container. */
  readonly containerId: string;
  /** The names by which the network's containers resolve it, in lower case. Its own comes first. */
  readonly names: readonly string[];
}

/** Returns a name in the form in which every host sees it. */
export const toPublishedName = (name: string): string => toSafeWord(name, MAX_TEXT_CHARS);

/** Returns the contents of the records that hold the entries. */
export function encodeNetworkEntries(entries: readonly NetworkEntry[]): Uint8Array[] {
  const records: Uint8Array[][] = [];
  let freeBytes = 0;
  for (const bytes of entries.map(encodeEntry)) {
    if (bytes.length > freeBytes) {
      records.push([]);
      freeBytes = MAX_RECORD_CONTENT_BYTES;
    }
    records.at(-1)?.push(bytes);
    freeBytes -= bytes.length;
  }
  return records.slice(0, MAX_NETWORK_RECORDS).map((parts) => concatBytes(...parts));
}

function encodeEntry(entry: NetworkEntry): Uint8Array {
  const { kind, subnet, address } = entry;
  const writer = new ByteWriter();
  const writeText = (text: string): void => {
    const bytes = encodeUtf8(toPublishedName(text));
    writer.u8(bytes.length).bytes(bytes);
  };
  writer.u8(NETWORK_KINDS.indexOf(kind)).bytes(ipBytes(subnet.address)).u8(subnet.prefixLength);
  writeText(entry.network);
  writer.bytes(address === null ? NO_ADDRESS : ipBytes(address));
  writeText(entry.containerId);
  const names = entry.names.slice(0, MAX_NAMES);
  writer.u8(names.length);
  for (const name of names) writeText(name);
  return writer.finish();
}

interface NetworkRecord {
  readonly entries: readonly NetworkEntry[];
  /** Whether an entry has an unknown kind. Its subnet is closed, and its names are left out. */
  readonly hasUnknownKind: boolean;
  /** Whether the bytes after the last entry are unreadable. */
  readonly hasUnreadableEnd: boolean;
}

/** Decodes as much as possible, because ignoring an entry would leave its subnet unprotected. */
export function decodeNetworkRecord(content: Uint8Array): NetworkRecord {
  const reader = new ByteReader(content);
  const entries: NetworkEntry[] = [];
  let hasUnknownKind = false;
  try {
    while (reader.remainingBytes > 0) {
      const kind = NETWORK_KINDS[reader.u8()];
      const entry = readEntry(reader, kind ?? 'explicit');
      entries.push(kind === undefined ? withoutNames(entry) : entry);
      hasUnknownKind ||= kind === undefined;
    }
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    return { entries, hasUnknownKind, hasUnreadableEnd: true };
  }
  return { entries, hasUnknownKind, hasUnreadableEnd: false };
}

/** Returns an entry that still closes its subnet, but that no name resolves to. */
const withoutNames = (entry: NetworkEntry): NetworkEntry => ({
  ...entry,
  containerId: '',
  names: [],
});

function readEntry(reader: ByteReader, kind: NetworkKind): NetworkEntry {
  const readText = (): string => toPublishedName(decodeUtf8(reader.bytes(reader.u8())));
  const subnet = { address: ipFromBytes(reader.bytes(4)), prefixLength: reader.u8() };
  if (subnet.prefixLength > 32)
    throw new DecodeError('record-invalid', 'prefix length is above 32');
  const network = readText();
  const address = ipFromBytes(reader.bytes(4));
  return {
    network,
    kind,
    subnet: networkOf(subnet),
    address: address === '0.0.0.0' ? null : address,
    containerId: readText(),
    names: Array.from({ length: reader.u8() }, readText),
  };
}
