/**
 * Lists the attached containers of all hosts. Each host publishes its own in the record store. The
 * records are persistent, so a dead host's containers stay listed until that host is removed. A
 * stopped container stays listed until it is removed.
 */

import type { MeshContext } from '../../host/context.js';
import { equalBytes } from '../../lib/core/bytes.js';
import type { ComposeReplica } from '../../lib/core/compose-labels.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.js';
import {
  type ContainerSummary,
  decodeContainerSummaries,
  encodeContainerSummaries,
  MAX_SUMMARIES_PER_RECORD,
  MAX_SUMMARY_RECORDS,
} from './container-summary.js';

/**
 * How long a host counts as reachable after its router has stopped or started, or this router has.
 * The time covers an upgrade, during which the links are briefly down.
 */
const RESTART_GRACE_MS = 5_000;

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
