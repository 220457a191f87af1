/**
 * Anti-entropy by digest: compares a channel's state with a neighbour's, so that only the
 * differences are sent. The state is divided into parts, such as one topology entry per peer. Each
 * part has a key and a hash, called its digest. Parts are grouped into buckets by key.
 *
 *   compare   one checksum of all our digests   ──>    no reply if it matches; otherwise
 *             <──   compare: their checksum of each bucket
 *   ask       our digests in the buckets that differ  ──>
 *             <──   the parts that we lack or that differ (as gossip on the channel), then
 *             <──   want: the parts that they lack or that differ
 *   the requested parts  ──>
 *
 * The states nearly always match, so an idle network of any size exchanges a single checksum. A
 * peer with only a few parts skips the bucket step and lists them directly. The comparison does not
 * determine which version is newer; the channel decides that when it merges. If a message is lost
 * or the state changes during a comparison, the next comparison makes up for it. A peer that only
 * relays the channel requests the complete state.
 *
 * A `compare` with several buckets is answered even if they all match, with an empty `ask`. That is
 * how a router that has just started learns that it has caught up.
 *
 * On a new connection, only the initiator starts comparisons. The initiator's last message,
 * `others`, lists the channels that it has compared. The responder then starts comparisons for any
 * remaining channels.
 *
 * Digests are only used between routers that both announce support in the handshake.
 *
 * Each message starts with its type (`step`) and a channel name. The remaining fields depend on the
 * type, as shown below. Several messages may be concatenated, provided that all but the last are
 * `compare` messages.
 *
 *   step u8 ‖ length u8 ‖ channel ‖ ...
 *   compare   count u16 ‖ count × digest u64
 *   ask       count u16 ‖ buckets u16 ‖ buckets × number u16 ‖ rest: (key u48 ‖ digest u64) each
 *   want      rest: key u48 each
 *   whole     nothing more
 *   others    rest: length u8 ‖ channel each
 */
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  decodeUtf8,
  encodeUtf8,
} from '../../lib/core/bytes.ts';
import { xorHashInto } from '../../lib/core/crypto/digest.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { DigestSyncState, GossipData, PartialGossipChannel } from './gossip-channel.ts';

/**
 * The handshake feature in which a router lists the digest protocol versions that it supports,
 * separated by spaces.
 */
export const DIGEST_SYNC_FEATURE_KEY = 'Digests';
/**
 * The version of the digest comparison protocol. It also covers the encoding of topology changes in
 * topology/compact-topology-codec.ts. Peers that do not support this version are sent complete
 * states instead of digests.
 */
export const DIGEST_PROTOCOL_VERSION = '4';
/** The gossip channel that carries digest messages. */
export const DIGEST_CHANNEL_NAME = 'digests';

const STEPS = ['compare', 'ask', 'want', 'whole', 'others'] as const;
type DigestSyncStep = (typeof STEPS)[number];

/**
 * The target number of digests in each bucket. Peers first compare one checksum per bucket, and
 * then exchange all the digests in the buckets that differ. To keep that exchange small, the number
 * of buckets grows with the size of the state.
 */
const PARTS_PER_BUCKET = 16;
const MAX_BUCKETS = 1024;
/**
 * Maximum size of a digest message. This is about three times the size of a message that lists one
 * digest for every peer in the largest supported mesh.
 */
export const MAX_DIGEST_MESSAGE_BYTES = 512 * 1024;
/** Maximum number of channels compared in one message. */
const MAX_BATCHED_COMPARES = 16;
/**
 * Maximum number of state parts to request in one queued message. Parts beyond this limit are
 * requested after the next digest comparison.
 */
const MAX_WANTED = 65_536;
/** Maximum number of messages queued for a neighbour, which can name any number of channels. */
const MAX_PENDING_MESSAGES = 256;
const NO_PARTS: DigestSyncState = { digests: () => new Map(), stateOf: () => null };

interface DigestSyncMessage {
  readonly step: DigestSyncStep;
  readonly channel: PartialGossipChannel | string;
  /** The number of hash buckets into which the digests are grouped. */
  readonly bucketCount: number;
  /**
   * In an `ask` message, the numbers of the buckets that differ. In a `want` message, the keys of
   * the requested state parts.
   */
  readonly differingBuckets: ReadonlySet<number>;
  /** The names of the gossip channels whose state has already been compared with this neighbour. */
  readonly comparedChannels?: readonly string[];
}

/**
 * Digest messages queued for a neighbour. They are encoded at send time, so the digests are
 * current.
 */
class PendingDigests implements GossipData {
  /** The queued messages, keyed by message type and channel name. */
  readonly #messages: ReadonlyMap<string, DigestSyncMessage>;

  constructor(messages: ReadonlyMap<string, DigestSyncMessage>) {
    this.#messages = messages;
  }

  /**
   * Encodes the queued messages. The `compare` messages that start a comparison are batched into
   * one payload. Every other message gets its own payload.
   */
  *encode(): Iterable<Uint8Array> {
    const all = [...this.#messages.values()];
    const isFirst = ({ step, bucketCount }: DigestSyncMessage): boolean =>
      step === 'compare' && bucketCount === 1;
    const first = concatBytes(
      ...all.filter(isFirst).slice(0, MAX_BATCHED_COMPARES).map(encodeMessage),
    );
    if (first.length > 0) yield first;
    for (const message of all) if (!isFirst(message)) yield encodeMessage(message);
  }

  merge(other: GossipData): GossipData {
    const merged = new Map(this.#messages);
    for (const [key, message] of (other as PendingDigests).#messages) {
      const known = merged.get(key);
      if (known === undefined && merged.size >= MAX_PENDING_MESSAGES) continue;
      const isSimilar = known !== undefined && known.bucketCount === message.bucketCount;
      const differingBuckets = isSimilar
        ? boundedUnion(known.differingBuckets, message.differingBuckets)
        : message.differingBuckets;
      merged.set(key, { ...message, differingBuckets });
    }
    return new PendingDigests(merged);
  }
}

/**
 * The response to a digest message. `state` is the data that the neighbour is missing, and is sent
 * first. `reply` is the next message in the digest comparison.
 */
export interface DigestResponse {
  readonly channel: string;
  readonly state: GossipData | null;
  readonly reply: GossipData | null;
  /** After an `ask`, the keys of all the neighbour's parts that this router lacks or that differ. */
  readonly wanted?: ReadonlySet<number>;
}

/**
 * Returns whether the channel has any state to compare. If the channel has no state, this router
 * leaves it to the neighbour to start the comparison.
 */
export const hasStateToCompare = ({ digestSync }: PartialGossipChannel): boolean =>
  (digestSync?.digests().size ?? 0) > 0;

/** Creates the `compare` message that starts a comparison. */
export const createDigestSyncRequest = (
  channel: PartialGossipChannel,
  bucketCount = 1,
): GossipData =>
  toGossipData({ step: 'compare', channel, bucketCount, differingBuckets: new Set() });

/**
 * Creates a message that asks the neighbour to start a digest comparison for the remaining gossip
 * channels. `comparedChannels` lists the channels that have already been compared.
 */
export const createRemainingChannelsSyncRequest = (
  comparedChannels: readonly string[],
): GossipData =>
  toGossipData({
    step: 'others',
    channel: '',
    bucketCount: 0,
    differingBuckets: new Set(),
    comparedChannels,
  });

/** Creates a `want` message, which asks a neighbour to send the state parts with the given keys. */
export const createStateRequestForKeys = (
  channel: PartialGossipChannel,
  keys: ReadonlySet<number>,
): GossipData => toGossipData({ step: 'want', channel, bucketCount: 0, differingBuckets: keys });

export function bucketsFor({ digestSync }: PartialGossipChannel): number {
  const wanted = Math.ceil((digestSync?.digests().size ?? 0) / PARTS_PER_BUCKET);
  return Math.min(2 ** Math.ceil(Math.log2(Math.max(1, wanted))), MAX_BUCKETS);
}

/**
 * Processes a digest payload and returns the responses to send.
 * @throws {DecodeError} With code `digests-invalid` or `truncated`.
 */
export function respondToDigests(
  payload: Uint8Array,
  channels: ReadonlyMap<string, PartialGossipChannel>,
): DigestResponse[] {
  if (payload.length > MAX_DIGEST_MESSAGE_BYTES) throw invalid(`${payload.length} bytes`);
  const reader = new ByteReader(payload);
  const responses: DigestResponse[] = [];
  do {
    if (responses.length >= MAX_BATCHED_COMPARES) throw invalid('too many requests in one message');
    responses.push(respondToStep(reader, channels));
  } while (reader.remainingBytes > 0);
  return responses;
}

function respondToStep(
  reader: ByteReader,
  channels: ReadonlyMap<string, PartialGossipChannel>,
): DigestResponse {
  const step = STEPS[reader.u8()];
  if (step === undefined) throw invalid('unknown message type');
  const name = decodeUtf8(reader.bytes(reader.u8()));
  const channel = channels.get(name);
  const nothing = { channel: name, state: null, reply: null };
  if (step === 'others') {
    const done = new Set<string>();
    while (reader.remainingBytes > 0) done.add(decodeUtf8(reader.bytes(reader.u8())));
    const rest = [...channels.values()].filter(
      (other) => hasStateToCompare(other) && !done.has(other.name),
    );
    const replies = rest.map((other) => createDigestSyncRequest(other));
    return { ...nothing, reply: replies.reduce<GossipData | null>(merged, null) };
  }
  if (step === 'whole') return { ...nothing, state: channel?.completeState?.() ?? null };
  if (step === 'want') {
    const keys = new Set<number>();
    while (reader.remainingBytes > 0) keys.add(reader.u48be());
    return { ...nothing, state: channel?.digestSync?.stateOf(keys) ?? null };
  }
  const bucketCount = reader.u16be();
  if (bucketCount === 0 || bucketCount > MAX_BUCKETS) throw invalid(`${bucketCount} buckets`);
  const differingBuckets = new Set<number>();
  if (channel?.digestSync === undefined) {
    reader.bytes(step === 'compare' ? 8 * bucketCount : reader.remainingBytes);
    // This router cannot compare digests for the channel, so request the channel's complete state.
    // Even if this router does not use the state, it may be the only relay to peers that do.
    return {
      ...nothing,
      reply: toGossipData({ step: 'whole', channel: name, bucketCount, differingBuckets }),
    };
  }
  const localDigests = channel.digestSync.digests();
  if (step === 'compare') {
    const sums = bucketSums(localDigests, bucketCount);
    for (let i = 0; i < bucketCount; i++) if (reader.u64be() !== sums[i]) differingBuckets.add(i);
    if (differingBuckets.size === 0) {
      channel.digestSync.onDigestsMatch?.();
      if (bucketCount === 1) return nothing;
    }
    const buckets = bucketsFor(channel);
    if (differingBuckets.size > 0 && bucketCount < buckets)
      return { ...nothing, reply: createDigestSyncRequest(channel, buckets) };
    return {
      ...nothing,
      reply: toGossipData({ step: 'ask', channel, bucketCount, differingBuckets }),
    };
  }
  for (let left = reader.u16be(); left > 0; left--) differingBuckets.add(reader.u16be());
  const remoteDigests = new Map<number, bigint>();
  while (reader.remainingBytes > 0) remoteDigests.set(reader.u48be(), reader.u64be());
  const lacking = new Set<number>();
  for (const [key, digest] of localDigests) {
    if (differingBuckets.has(bucketOf(key, bucketCount)) && remoteDigests.get(key) !== digest)
      lacking.add(key);
  }
  const wanted = new Set<number>();
  for (const [key, digest] of remoteDigests) {
    if (localDigests.get(key) !== digest) wanted.add(key);
    // The neighbour has a state part for which this router has no digest, possibly because the part
    // was deleted here. Send whatever this router stores under that key, so that the neighbour
    // learns of the deletion.
    if (!localDigests.has(key)) lacking.add(key);
  }
  const state = lacking.size === 0 ? null : channel.digestSync.stateOf(lacking);
  return {
    channel: name,
    state,
    wanted,
    reply: wanted.size === 0 ? null : createStateRequestForKeys(channel, wanted),
  };
}

function boundedUnion(some: ReadonlySet<number>, others: ReadonlySet<number>): ReadonlySet<number> {
  const all = new Set(some);
  for (const key of others) {
    if (all.size >= MAX_WANTED) break;
    all.add(key);
  }
  return all;
}

const merged = (all: GossipData | null, next: GossipData): GossipData => all?.merge(next) ?? next;

function toGossipData(message: DigestSyncMessage): GossipData {
  return new PendingDigests(new Map([[`${message.step} ${nameOf(message)}`, message]]));
}

const nameOf = ({ channel }: DigestSyncMessage): string =>
  typeof channel === 'string' ? channel : channel.name;

function encodeMessage(message: DigestSyncMessage): Uint8Array {
  const { step, channel, bucketCount, differingBuckets } = message;
  const name = encodeUtf8(nameOf(message));
  const writer = new ByteWriter().u8(STEPS.indexOf(step)).u8(name.length).bytes(name);
  if (step === 'whole') return writer.finish();
  if (step === 'others') {
    for (const other of message.comparedChannels ?? []) {
      const bytes = encodeUtf8(other);
      writer.u8(bytes.length).bytes(bytes);
    }
    return writer.finish();
  }
  if (step === 'want') {
    for (const key of differingBuckets) writer.u48be(key);
    return writer.finish();
  }
  const { digestSync = NO_PARTS } = channel as PartialGossipChannel;
  const digests = digestSync.digests();
  writer.u16be(bucketCount);
  if (step === 'compare') {
    for (const sum of bucketSums(digests, bucketCount)) writer.u64be(sum);
    return writer.finish();
  }
  writer.u16be(differingBuckets.size);
  for (const bucket of differingBuckets) writer.u16be(bucket);
  for (const [key, digest] of digests) {
    if (differingBuckets.has(bucketOf(key, bucketCount))) writer.u48be(key).u64be(digest);
  }
  return writer.finish();
}

/**
 * Returns one checksum per bucket, which is the XOR of the digests in that bucket. Each digest is
 * first hashed together with its key. Without that step, two equal digests would cancel each other
 * out.
 */
function bucketSums(digests: ReadonlyMap<number, bigint>, count: number): BigUint64Array {
  const halves = new Uint32Array(2 * count);
  const words = new Int32Array(4);
  const bytes = new DataView(new ArrayBuffer(8));
  digests.forEach((digest, key) => {
    bytes.setBigUint64(0, digest);
    words[0] = key;
    words[1] = key / 0x1_0000_0000;
    words[2] = bytes.getInt32(0);
    words[3] = bytes.getInt32(4);
    xorHashInto(halves, 2 * bucketOf(key, count), words);
  });
  return new BigUint64Array(count).map((_, bucket) => {
    bytes.setUint32(0, halves[2 * bucket] as number);
    bytes.setUint32(4, halves[2 * bucket + 1] as number);
    return bytes.getBigUint64(0);
  });
}

/** Returns `key % count`. That operator is many times slower for numbers of more than 32 bits. */
const bucketOf = (key: number, count: number): number => key - Math.floor(key / count) * count;

const invalid = (what: string): DecodeError =>
  new DecodeError('digests-invalid', `invalid digest message: ${what}`);
