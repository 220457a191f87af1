/**
 * Lists the attached containers of all hosts. Each host publishes its own in the record store. The
 * records are persistent, so a dead host's containers stay listed until that host is removed. A
 * stopped container stays listed until it is removed.
 */

import type { DnsNameEntry } from '../../dns/name-entry.ts';
import type { MeshContext } from '../../host/context.ts';
import {
  ByteReader,
  ByteWriter,
  decodeUtf8,
  encodeUtf8,
  equalBytes,
} from '../../lib/core/bytes.ts';
import type { ComposeReplica } from '../../lib/core/compose-labels.ts';
import {
  CONTAINER_HEALTH_STATES,
  type ContainerHealth,
  EXTERNAL_ADDRESS_ID,
} from '../../lib/core/containers.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { formatCidr, ipBytes, ipFromBytes, parseCidr } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.ts';

/** Maximum number of summaries per record. At their largest, they take 30 KiB of its 32 KiB. */
const MAX_SUMMARIES_PER_RECORD = 64;
/** Maximum number of records per host. They cover all 1,023 ports that a Linux bridge can have. */
const MAX_SUMMARY_RECORDS = 16;
const MAX_TEXT_CHARS = 128;
const MAX_REPLICA_NUMBER = 0xffff_ffff;
/** A container with more addresses lists none, because a partial list would look complete. */
const MAX_ADDRESSES = 8;
const ID_BYTES = 32;

/**
 * How long a host counts as reachable after its router has stopped or started, or this router has.
 * The time covers an upgrade, during which the links are briefly down.
 */
const RESTART_GRACE_MS = 5_000;

/** What a host publishes about each of its containers. */
export interface ContainerSummary {
  /** The full container ID. */
  readonly id: string;
  readonly name: string;
  /** The container's place in its project, or null if Compose did not create it. */
  readonly replica: ComposeReplica | null;
  readonly health: ContainerHealth;
  /** The IPv4 overlay addresses with their prefix lengths. Empty if they are unknown. */
  readonly cidrs: readonly string[];
}

export interface ListedContainer extends ContainerSummary {
  readonly origin: PeerName;
  /** Whether the container's host is unreachable. The summary is then the last one received. */
  readonly isDown: boolean;
}

export class ContainerDirectory {
  readonly #context: MeshContext;
  /** The summaries by host and container ID. The record store limits the number of hosts. */
  readonly #summariesByHost = new Map<PeerName, ReadonlyMap<string, ContainerSummary>>();
  /** The contents of this host's records, by record number. */
  #localRecords: readonly Uint8Array[] = [];

  /** Subscribes to the records, so the mesh must not have started yet. */
  constructor(context: MeshContext) {
    this.#context = context;
    context.mesh.records.subscribe(HOST_RECORD_TYPE.containers, {
      decode: (content, { number }) =>
        number < MAX_SUMMARY_RECORDS ? decodeContainerSummaries(content) : [],
      onRecords: (host, lists) => {
        // Peers send back the records of this router's previous run, which may need withdrawing.
        if (host === context.localPeer) this.#publishChangedRecords();
        else this.#store(host, lists.flat());
      },
    });
  }

  /** Returns null for a workload that is not a container, and for any on a Weave Net 2 host. */
  find(origin: PeerName, containerId: string): ContainerSummary | null {
    return this.#summariesByHost.get(origin)?.get(containerId) ?? null;
  }

  list(): ListedContainer[] {
    return [...this.#summariesByHost]
      .sort(([a], [b]) => a - b)
      .flatMap(([origin, summaries]) => {
        const isDown = !this.#hasRoute(origin);
        if (isDown && ['left', 'removed'].includes(this.#context.mesh.peerState(origin))) return [];
        return [...summaries.values()].map((summary) => ({ ...summary, origin, isDown }));
      });
  }

  /** Returns whether another reachable host runs a replica of a Compose service. */
  runsElsewhere({ project, service }: ComposeReplica): boolean {
    for (const [host, summaries] of this.#summariesByHost) {
      if (host === this.#context.localPeer || !this.#hasRoute(host)) continue;
      for (const { replica, health } of summaries.values()) {
        if (health === 'stopped') continue;
        if (replica?.project === project && replica.service === service && replica.number !== null)
          return true;
      }
    }
    return false;
  }

  /**
   * Returns whether a host's workloads can be reached. Idle links are probed rarely, so this also
   * starts watching the host, which keeps later results current.
   */
  checkReachable(host: PeerName): boolean {
    const { localPeer, mesh, watchHost } = this.#context;
    if (host !== localPeer) watchHost(host);
    return this.#hasRoute(host) || mesh.msSinceStateChange(host) < RESTART_GRACE_MS;
  }

  /** Replaces this host's summaries. Only the records that change are sent. */
  publish(summaries: readonly ContainerSummary[]): void {
    this.#localRecords = Array.from({ length: MAX_SUMMARY_RECORDS }, (_, number) => {
      const start = number * MAX_SUMMARIES_PER_RECORD;
      return encodeContainerSummaries(summaries.slice(start, start + MAX_SUMMARIES_PER_RECORD));
    });
    // Decoding gives this host the same sanitised text as its peers.
    this.#store(this.#context.localPeer, this.#localRecords.flatMap(decodeContainerSummaries));
    this.#publishChangedRecords();
  }

  #hasRoute(host: PeerName): boolean {
    return host === this.#context.localPeer || this.#context.mesh.nextHops.has(host);
  }

  #publishChangedRecords(): void {
    const { localPeer, mesh } = this.#context;
    const published = mesh.records.recordsFrom(localPeer, HOST_RECORD_TYPE.containers);
    for (const [number, content] of this.#localRecords.entries()) {
      const before = published.find((record) => record.number === number)?.content;
      if (!equalBytes(content, before ?? new Uint8Array(0)))
        mesh.records.publish(HOST_RECORD_TYPE.containers, number, content);
    }
  }

  #store(host: PeerName, summaries: readonly ContainerSummary[]): void {
    if (summaries.length === 0) this.#summariesByHost.delete(host);
    else this.#summariesByHost.set(host, new Map(summaries.map((each) => [each.id, each])));
  }
}

/**
 * Chooses which of a name's addresses go into a DNS answer. Access rules never use this.
 *
 * Returns the entries of the ready workloads on reachable hosts. If there are none, it returns all
 * entries, because some services must find each other before they can become healthy. A workload
 * without a summary, such as a VM, counts as ready.
 *
 * A container of `docker compose run` usually runs another command than its service, so it is
 * returned only if the name has no other workload.
 * @param entries The A and AAAA entries of one name. Pass both types, so that their answers agree.
 */
export function selectReplicas(
  entries: readonly DnsNameEntry[],
  directory: Pick<ContainerDirectory, 'find' | 'checkReachable'>,
): readonly DnsNameEntry[] {
  const regular = preferring(
    entries,
    ({ origin, containerId }) => directory.find(origin, containerId)?.replica?.number !== null,
  );
  // Checking a host causes probes, which are pointless if the name has no other host.
  const hasOneHost = regular.every(({ origin }) => origin === regular[0]?.origin);
  return preferring(regular, ({ origin, containerId }) => {
    // An external address does not depend on the host that registered it.
    if (containerId === EXTERNAL_ADDRESS_ID) return true;
    const summary = directory.find(origin, containerId);
    if (summary !== null && !isReady(summary)) return false;
    return hasOneHost || directory.checkReachable(origin);
  });
}

/** Returns the items that match, or all items if none does. */
export function preferring<T>(items: readonly T[], matches: (item: T) => boolean): readonly T[] {
  const matching = items.filter(matches);
  return matching.length > 0 ? matching : items;
}

/** Returns whether a container should receive requests. */
const isReady = ({ health }: Pick<ContainerSummary, 'health'>): boolean =>
  health === 'none' || health === 'healthy';

/**
 * Encodes each summary as follows:
 *
 *   ID 32 ‖ health u8 ‖ replica number u32 ‖ name ‖ project ‖ service ‖
 *   count u8 ‖ count × (IPv4 address 4 ‖ prefix length u8)
 *
 * Each string has an 8-bit length prefix. Source: spec/protocol.md 8.2.
 */
export function encodeContainerSummaries(summaries: readonly ContainerSummary[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { id, name, replica, health, cidrs } of summaries) {
    writer.bytes(Uint8Array.fromHex(id)).u8(CONTAINER_HEALTH_STATES.indexOf(health));
    writer.u32be(Math.max(0, Math.min(replica?.number ?? 0, MAX_REPLICA_NUMBER)));
    for (const text of [name, replica?.project ?? '', replica?.service ?? '']) {
      const bytes = encodeUtf8(toSafeWord(text, MAX_TEXT_CHARS));
      writer.u8(bytes.length).bytes(bytes);
    }
    const listed = cidrs.length > MAX_ADDRESSES ? [] : cidrs.map(parseCidr);
    writer.u8(listed.length);
    for (const { address, prefixLength } of listed) writer.bytes(ipBytes(address)).u8(prefixLength);
  }
  return writer.finish();
}

/** @throws {DecodeError} `truncated` or `record-invalid`. */
export function decodeContainerSummaries(content: Uint8Array): ContainerSummary[] {
  const reader = new ByteReader(content);
  const text = (): string => toSafeWord(decodeUtf8(reader.bytes(reader.u8())), MAX_TEXT_CHARS);
  const summaries: ContainerSummary[] = [];
  while (reader.remainingBytes > 0) {
    if (summaries.length === MAX_SUMMARIES_PER_RECORD)
      throw new DecodeError('record-invalid', 'record lists too many containers');
    const id = reader.bytes(ID_BYTES).toHex();
    const health = CONTAINER_HEALTH_STATES[reader.u8()] ?? 'unhealthy';
    const number = reader.u32be() || null;
    const [name, project, service] = [text(), text(), text()];
    const replica = project === '' ? null : { project, service, number };
    summaries.push({ id, name, replica, health, cidrs: readCidrs(reader) });
  }
  return summaries;
}

function readCidrs(reader: ByteReader): string[] {
  const length = reader.u8();
  if (length > MAX_ADDRESSES)
    throw new DecodeError('record-invalid', 'container has too many addresses');
  return Array.from({ length }, () => {
    const [address, prefixLength] = [ipFromBytes(reader.bytes(4)), reader.u8()];
    if (prefixLength > 32) throw new DecodeError('record-invalid', 'prefix length is above 32');
    return formatCidr({ address, prefixLength });
  });
}
