/**
 * Encodes and decodes topology payloads: one gob stream with two values per peer, a summary and the
 * list of its connections. An update without peers has zero bytes.
 * Source: docs/reference/wire-protocol.md 2.3, 6.1.
 */
import { DecodeError } from '../../core/errors.js';
import { GobDecoder, GobEncoder, gob } from '../../core/gob/index.js';
import { MAX_PEERS } from '../../core/limits.js';
import { type PeerName, peerNameFromBytes, peerNameToBytes } from '../../core/peer-name.js';
import { clip } from '../../core/text.js';
import type { PeerEntry, PeerLink } from './peer-entry.js';

/** A peer as described by an update. Placeholders have a name only. */
export interface DecodedPeer extends PeerEntry {
  /** Belongs to whoever decoded it. */
  readonly connections: Map<PeerName, PeerLink>;
}

/**
 * In UTF-16 units. Longer nicknames are cut rather than refused, because the neighbour that relays
 * them is not their author. Nicknames are host names (at most 64 on Linux) unless users set them.
 */
export const MAX_NICKNAME_LENGTH = 1_024;
/**
 * Longer addresses are cut, too. The longest valid one is an IPv6 address with zone and port: 80.
 */
export const MAX_REMOTE_ADDRESS_LENGTH = 256;
/**
 * There is one connection per pair of peers, so no peer has more connections than there are peers.
 */
export const MAX_CONNECTIONS_PER_PEER = MAX_PEERS;
/** In all entries together: a full mesh of 1000 peers. Updates beyond it are refused. */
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

type Summary = gob.ValueOf<typeof peerSummary>;
type ConnectionSummary = gob.ValueOf<typeof connectionSummary>;

/**
 * Returns the peers in the order of the payload; a name may occur more than once. Of a connection
 * that is listed twice, the last one counts. Stricter than the original, which ignores the rest of
 * the payload: a summary without its list (C4) and names that do not have six bytes (C6) are
 * errors.
 * @throws {DecodeError} codes of gob, `peer-name-invalid`, `too-many-peers`, `too-many-connections`
 */
export function decodeTopology(payload: Uint8Array): DecodedPeer[] {
  const decoder = new GobDecoder(payload);
  const peers: DecodedPeer[] = [];
  while (!decoder.atEnd) {
    if (peers.length >= MAX_PEERS) {
      throw new DecodeError('too-many-peers', `topology update of more than ${MAX_PEERS} peers`);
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

/** An upper bound for the size of the encoded entry, without type definitions. */
export function maxEncodedBytes(peer: PeerEntry): number {
  let bytes = 64 + 3 * peer.nickname.length;
  for (const { remoteTcpAddr } of peer.connections.values()) bytes += 24 + 3 * remoteTcpAddr.length;
  return bytes;
}

function toPeer(summary: Summary, list: readonly ConnectionSummary[]): DecodedPeer {
  if (list.length > MAX_CONNECTIONS_PER_PEER) {
    throw new DecodeError('too-many-connections', `${list.length} connections of one peer`);
  }
  const connections = new Map<PeerName, PeerLink>();
  for (const item of list) {
    const { Outbound: outbound, Established: established } = item;
    const remotePeer = peerNameFromBytes(item.NameByte);
    const remoteTcpAddr = clip(item.RemoteTCPAddr, MAX_REMOTE_ADDRESS_LENGTH);
    connections.set(remotePeer, { remotePeer, remoteTcpAddr, outbound, established });
  }
  return {
    name: peerNameFromBytes(summary.NameByte),
    nickname: clip(summary.NickName, MAX_NICKNAME_LENGTH),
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
