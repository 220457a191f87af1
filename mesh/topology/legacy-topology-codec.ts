/**
 * Encodes and decodes topology updates in the Weave Net 2 format: a gob stream with two values per
 * peer, a summary and a list of connections. An update with no peers is zero bytes long.
 * Source: spec/weave-net-2/wire-protocol.md 2.3, 6.1.
 */
import { DecodeError } from '../../lib/core/errors.ts';
import { GobDecoder, GobEncoder, gob } from '../../lib/core/gob/index.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import { type PeerName, peerNameFromBytes, peerNameToBytes } from '../../lib/core/peer-name.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import { toSafeLinkAddress } from './link-address.ts';
import type { PeerEntry, PeerLink } from './peer-entry.ts';

/**
 * A peer's entry as decoded from a topology update. If the sender knows the peer only from other
 * peers' links, all fields except the name are empty.
 */
export interface DecodedPeer extends PeerEntry {
  /** The peer's links. The caller of the decoder owns this map. */
  readonly connections: Map<PeerName, PeerLink>;
}

/** Maximum number of connections per peer. Each pair of peers has at most one connection. */
export const MAX_CONNECTIONS_PER_PEER = MAX_PEERS;
/** Maximum number of links across all entries, enough for a full mesh of 1,000 peers. */
export const MAX_TOTAL_LINKS = 1_000_000;

const peerSummary = gob.struct('peerSummary', {
  NameByte: gob.bytes,
  NickName: gob.string,
  UID: gob.uint64,
  Version: gob.uint64,
  ShortID: gob.uint16,
  HasShortID: gob.bool,
});

const connectionSummary = gob.struct('connectionSummary', {
  NameByte: gob.bytes,
  RemoteTCPAddr: gob.string,
  Outbound: gob.bool,
  Established: gob.bool,
});

const connectionSummaries = gob.slice(connectionSummary);

type GobPeerSummary = gob.ValueOf<typeof peerSummary>;
type ConnectionSummary = gob.ValueOf<typeof connectionSummary>;

/**
 * Decodes a topology update and returns its peers in payload order. A peer may occur more than
 * once. If a peer lists the same connection twice, the later one is used.
 *
 * This decoder is stricter than Weave Net 2. It rejects a peer summary that has no connection list
 * (wire-protocol.md C4), and a peer name that is not six bytes long (wire-protocol.md C6).
 * @throws {DecodeError} With a gob error code, `peer-name-invalid`, `too-many-peers` or
 *   `too-many-connections`.
 */
export function decodeTopology(payload: Uint8Array): DecodedPeer[] {
  const decoder = new GobDecoder(payload);
  const peers: DecodedPeer[] = [];
  while (!decoder.isAtEnd) {
    if (peers.length >= MAX_PEERS) {
      throw new DecodeError('too-many-peers', `topology update has more than ${MAX_PEERS} peers`);
    }
    const summary = decoder.next(peerSummary);
    peers.push(toPeer(summary, decoder.next(connectionSummaries)));
  }
  return peers;
}

export function encodeTopology(peers: Iterable<PeerEntry>): Uint8Array {
  const encoder = new GobEncoder();
  for (const peer of peers) {
    encoder.encode(peerSummary, {
      NameByte: peerNameToBytes(peer.name),
      NickName: peer.nickname,
      UID: peer.uid,
      Version: peer.version,
      ShortID: peer.shortId ?? 0,
      HasShortID: peer.shortId !== null,
    });
    encoder.encode(connectionSummaries, [...peer.connections.values()].map(toSummary));
  }
  return encoder.finish();
}

/** Returns an upper bound on an entry's encoded size, excluding gob type definitions. */
export function estimateMaxEncodedBytes(peer: PeerEntry): number {
  let bytes = 64 + 3 * peer.nickname.length;
  for (const { remoteTcpAddr } of peer.connections.values()) bytes += 24 + 3 * remoteTcpAddr.length;
  return bytes;
}

function toPeer(summary: GobPeerSummary, list: readonly ConnectionSummary[]): DecodedPeer {
  if (list.length > MAX_CONNECTIONS_PER_PEER) {
    throw new DecodeError(
      'too-many-connections',
      `topology update has too many connections for one peer (${list.length})`,
    );
  }
  const connections = new Map<PeerName, PeerLink>();
  for (const item of list) {
    const { Outbound: outbound, Established: established } = item;
    const remotePeer = peerNameFromBytes(item.NameByte);
    const remoteTcpAddr = toSafeLinkAddress(item.RemoteTCPAddr);
    connections.set(remotePeer, { remotePeer, remoteTcpAddr, outbound, established });
  }
  return {
    name: peerNameFromBytes(summary.NameByte),
    nickname: toSafeNickname(summary.NickName),
    uid: summary.UID,
    version: summary.Version,
    shortId: summary.HasShortID ? summary.ShortID : null,
    connections,
  };
}

function toSummary(link: PeerLink): ConnectionSummary {
  return {
    NameByte: peerNameToBytes(link.remotePeer),
    RemoteTCPAddr: link.remoteTcpAddr,
    Outbound: link.outbound,
    Established: link.established,
  };
}
