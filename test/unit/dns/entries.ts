/** Shared fixtures for the DNS tests, and the types of the DNS test vectors. */

import { type DnsNameEntry, isLiveNameEntry } from '../../../dns/name-entry.ts';
import { DnsNameRegistry } from '../../../dns/name-registry.ts';
import { type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';

/** A DNS entry in the format of the test vectors. */
export interface VectorEntry {
  readonly hostname: string;
  readonly origin: string;
  readonly container_id: string;
  readonly addr: string;
  readonly version: number;
  readonly tombstone: number;
}

export const fromVector = (entry: VectorEntry): DnsNameEntry => ({
  hostname: entry.hostname,
  origin: parsePeerName(entry.origin),
  containerId: entry.container_id,
  type: 'A',
  data: entry.addr,
  version: entry.version,
  tombstone: entry.tombstone,
});

export const LOCAL_PEER = 10 as PeerName;
export const REMOTE_PEER = 11 as PeerName;

export function entry(changed: Partial<DnsNameEntry> = {}): DnsNameEntry {
  return {
    hostname: 'web.weave.local.',
    origin: REMOTE_PEER,
    containerId: 'c1',
    type: 'A',
    data: '10.32.0.1',
    version: 0,
    tombstone: 0,
    ...changed,
  };
}

/**
 * Wraps the `Names` state machine with a fake clock and peer list, and records the messages that it
 * sends.
 */
export class NamesFixture {
  nowS = 1_700_000_000;
  nowMs = 1000;
  readonly known = new Set<PeerName>([LOCAL_PEER, REMOTE_PEER]);
  readonly broadcasts: (readonly DnsNameEntry[])[] = [];
  readonly news: (readonly DnsNameEntry[])[] = [];
  readonly warnings: string[] = [];
  readonly names: DnsNameRegistry;

  constructor() {
    this.names = new DnsNameRegistry(
      { localPeer: LOCAL_PEER, domain: 'weave.local.' },
      {
        clock: { nowMs: () => this.nowMs, wallMs: () => this.nowS * 1000 },
        isKnownPeer: (name) => this.known.has(name),
        warn: (kind) => this.warnings.push(kind),
      },
    );
    this.names.onBroadcast = (entries) => this.broadcasts.push(entries);
    this.names.onPendingAccepted = (entries) => this.news.push(entries);
  }

  gossip(entries: readonly DnsNameEntry[], timestamp = this.nowS) {
    return this.names.handleGossip({ timestamp, entries, unusable: 0 }, this.nowMs);
  }

  /** Advances the clock by `ms`, firing the state machine's timeouts as they become due. */
  pass(ms: number): void {
    const endMs = this.nowMs + ms;
    while (this.names.nextTimeoutMs() <= endMs) {
      const atMs = Math.max(this.nowMs, this.names.nextTimeoutMs());
      this.nowS += (atMs - this.nowMs) / 1000;
      this.nowMs = atMs;
      this.names.handleTimeout(atMs);
    }
    this.nowS += (endMs - this.nowMs) / 1000;
    this.nowMs = endMs;
  }

  addresses(name: string): string[] {
    return [...this.names.table.lookUp(name)].map(({ data }) => data).sort();
  }

  all(): DnsNameEntry[] {
    return [...this.names.table.all()];
  }

  live(): DnsNameEntry[] {
    return this.all().filter(isLiveNameEntry);
  }
}
