/**
 * Encodes and decodes the payloads of the Weave Net 2 `nameserver` gossip channel, which carries
 * only A records. Each payload is a struct in Go's gob encoding, with these fields:
 *
 *   {Timestamp, Entries: [{ContainerID, Origin, Addr, Hostname, Version, Tombstone}]}
 *
 * Source: spec/weave-net-2/weavedns.md 4.1.
 */
import { GobDecoder, GobEncoder, gob } from '../../lib/core/gob/index.ts';
import { formatIpv4, type Ipv4, parseIpv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  compareNameEntriesInWireOrder,
  type DnsGossipMessage,
  type DnsNameEntry,
  getWireContainerId,
  MAX_NAME_ENTRY_VERSION,
  parseNameEntryStrings,
} from '../name-entry.ts';

const addressEntry = gob.struct('Entry', {
  ContainerID: gob.string,
  Origin: gob.uint48,
  Addr: gob.uint32,
  Hostname: gob.string,
  Version: gob.int53,
  Tombstone: gob.int53,
});
const addressMessage = gob.struct('GossipData', {
  Timestamp: gob.int53,
  Entries: gob.slice(addressEntry, 'Entries'),
});

type WireEntry = gob.ValueOf<typeof addressEntry>;

function toEntry(wire: WireEntry): DnsNameEntry | null {
  const strings = parseNameEntryStrings(wire.Hostname, wire.ContainerID);
  if (strings === null || wire.Version > MAX_NAME_ENTRY_VERSION) return null;
  return {
    ...strings,
    origin: wire.Origin as PeerName,
    version: wire.Version,
    tombstone: wire.Tombstone,
    type: 'A',
    data: formatIpv4(wire.Addr as Ipv4),
  };
}

export const nameserverGossipCodec = {
  channel: 'nameserver',
  carries: ({ type }: DnsNameEntry): boolean => type === 'A',
  encode({ timestamp, entries }: DnsGossipMessage): Uint8Array {
    const Entries = [...entries].sort(compareNameEntriesInWireOrder).map((entry) => ({
      ContainerID: getWireContainerId(entry),
      Origin: entry.origin,
      Addr: parseIpv4(entry.data),
      Hostname: entry.hostname,
      Version: entry.version,
      Tombstone: entry.tombstone,
    }));
    return new GobEncoder().encode(addressMessage, { Timestamp: timestamp, Entries }).finish();
  },
  /**
   * Decodes a payload. `unusable` counts the entries that were skipped for having an invalid
   * name or exceeding a limit.
   * @throws {DecodeError} If the payload is not valid gob.
   */
  decode(payload: Uint8Array): DnsGossipMessage & { readonly unusable: number } {
    const { Timestamp, Entries } = new GobDecoder(payload).next(addressMessage);
    const entries = Entries.map(toEntry).filter((entry) => entry !== null);
    return { timestamp: Timestamp, entries, unusable: Entries.length - entries.length };
  },
};
