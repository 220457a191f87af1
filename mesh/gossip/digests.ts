/**
 * Compares the state of a channel with that of a neighbour, so that only what differs is sent. The
 * state consists of parts, each with a key and a digest; the parts are in buckets by their keys.
 *
 *   compare   one sum of all our digests        ──>    nothing, if it is equal; else
 *             <──   compare: their digests of all buckets
 *   ask       our parts in the buckets that differ  ──>
 *             <──   the parts that we lack, or have otherwise (gossip of the channel), then
 *             <──   want: what we have and they lack, or have otherwise
 *   these parts  ──>
 *
 * Nearly always nothing differs, so an idle network pays for one sum, whatever its size. Who has
 * only a few parts asks at once: it is shorter to list these. It does not matter which of two
 * versions is newer: the channel decides when it merges them. A message that is lost, or a part
 * that changes meanwhile, is found by the next comparison. If the other end only relays the
 * channel, it asks for the whole state.
 *
 * When a connection begins, only the caller compares. It ends with `others`, which names the
 * channels that it has compared: the other end compares the rest, if it has more.
 *
 * Only between routers that announce it in the handshake.
 *
 * Several messages may follow each other, if all but the last are `compare`:
 *
 *   step u8 ‖ length u8 ‖ channel ‖ ...
 *   compare   count u16 ‖ count × digest u64
 *   ask       count u16 ‖ buckets u16 ‖ buckets × number u16 ‖ rest: (key u48 ‖ digest u64) each
 *   want      rest: key u48 each
 *   whole     nothing more
 *   others    rest: length u8 ‖ channel each
 */
import { ByteReader, ByteWriter, concatBytes, fromUtf8, utf8 } from '../../core/bytes.js';
import { digestOfNumbers } from '../../core/crypto/digest.js';
import { DecodeError } from '../../core/errors.js';
import type { AnyChannel, GossipData, StateParts } from '../gossip-channel.js';

/** Key in the feature map: the versions that a router speaks, separated by spaces. */
export const DIGESTS_FEATURE = 'Digests';
/** Changes with the messages, also those of topology/changes-codec.ts. Others get whole states. */
export const DIGESTS_VERSION = '4';
/** Gossip of this channel carries the messages above. */
export const DIGESTS_CHANNEL = 'digests';

const STEPS = ['compare', 'ask', 'want', 'whole', 'others'] as const;
type Step = (typeof STEPS)[number];

/** A difference costs the keys of one bucket, so there are more buckets for more parts. */
const PARTS_PER_BUCKET = 16;
const MAX_BUCKETS = 1024;
/** Three times what MAX_PEERS parts take. */
export const MAX_DIGESTS_BYTES = 512 * 1024;
/** Channels that are compared by one message. */
const MAX_FIRST = 16;
/** Parts that one waiting message asks for. The next comparison finds what is left out. */
const MAX_WANTED = 65_536;
const NO_PARTS: StateParts = { digests: () => new Map(), stateOf: () => null };

interface Message {
  readonly step: Step;
  readonly channel: AnyChannel | string;
  /** Of buckets. */
  readonly count: number;
  /** Numbers of buckets, or the keys of wanted parts. */
  readonly chosen: ReadonlySet<number>;
  /** Channels that need not be compared. */
  readonly done?: readonly string[];
}

/** What waits for a neighbour: encoded when it is sent, so that it says what is true then. */
class DigestNews implements GossipData {
  /** By step and channel. BOUNDED by the rate of answers, see gossip.ts. */
  readonly #messages: ReadonlyMap<string, Message>;

  constructor(messages: ReadonlyMap<string, Message>) {
    this.#messages = messages;
  }

  /** First steps go together, as mostly nothing follows them. */
  *encode(): Iterable<Uint8Array> {
    const all = [...this.#messages.values()];
    const isFirst = ({ step, count }: Message): boolean => step === 'compare' && count === 1;
    const first = concatBytes(...all.filter(isFirst).slice(0, MAX_FIRST).map(encodeMessage));
    if (first.length > 0) yield first;
    for (const message of all) if (!isFirst(message)) yield encodeMessage(message);
  }

  merge(other: GossipData): GossipData {
    const merged = new Map(this.#messages);
    for (const [key, message] of (other as DigestNews).#messages) {
      const known = merged.get(key);
      const isSimilar = known !== undefined && known.count === message.count;
      const chosen = isSimilar ? joined(known.chosen, message.chosen) : message.chosen;
      merged.set(key, { ...message, chosen });
    }
    return new DigestNews(merged);
  }
}

/** What to send to the neighbour that a message came from, in this order. */
export interface DigestAnswer {
  readonly channel: string;
  readonly state: GossipData | null;
  readonly reply: GossipData | null;
}

/** Who has nothing leaves it to the other end to begin. */
export const hasParts = ({ parts }: AnyChannel): boolean => (parts?.digests().size ?? 0) > 0;

/** The first step. */
export const compareState = (channel: AnyChannel, count = 1): GossipData =>
  newsOf({ step: 'compare', channel, count, chosen: new Set() });

/** @param done channels that we have compared already */
export const compareOthers = (done: readonly string[]): GossipData =>
  newsOf({ step: 'others', channel: '', count: 0, chosen: new Set(), done });

/** The last step, for parts that the neighbour is known to have in another version. */
export const askForParts = (channel: AnyChannel, keys: ReadonlySet<number>): GossipData =>
  newsOf({ step: 'want', channel, count: 0, chosen: keys });

function bucketsFor({ parts }: AnyChannel): number {
  const wanted = Math.ceil((parts?.digests().size ?? 0) / PARTS_PER_BUCKET);
  return Math.min(2 ** Math.ceil(Math.log2(Math.max(1, wanted))), MAX_BUCKETS);
}

/** @throws {DecodeError} `digests-invalid`, `truncated` */
export function answerDigests(
  payload: Uint8Array,
  channels: ReadonlyMap<string, AnyChannel>,
): DigestAnswer[] {
  if (payload.length > MAX_DIGESTS_BYTES) throw invalid(`${payload.length} bytes`);
  const reader = new ByteReader(payload);
  const answers: DigestAnswer[] = [];
  do {
    if (answers.length >= MAX_FIRST) throw invalid('too many steps');
    answers.push(answerNext(reader, channels));
  } while (reader.remaining > 0);
  return answers;
}

function answerNext(reader: ByteReader, channels: ReadonlyMap<string, AnyChannel>): DigestAnswer {
  const step = STEPS[reader.u8()];
  if (step === undefined) throw invalid('unknown step');
  const name = fromUtf8(reader.bytes(reader.u8()));
  const channel = channels.get(name);
  const nothing = { channel: name, state: null, reply: null };
  if (step === 'others') {
    const done = new Set<string>();
    while (reader.remaining > 0) done.add(fromUtf8(reader.bytes(reader.u8())));
    const rest = [...channels.values()].filter((one) => hasParts(one) && !done.has(one.name));
    const replies = rest.map((one) => compareState(one));
    return { ...nothing, reply: replies.reduce<GossipData | null>(merged, null) };
  }
  if (step === 'whole') return { ...nothing, state: channel?.completeState?.() ?? null };
  if (step === 'want') {
    const keys = new Set<number>();
    while (reader.remaining > 0) keys.add(reader.u48be());
    return { ...nothing, state: channel?.parts?.stateOf(keys) ?? null };
  }
  const count = reader.u16be();
  if (count === 0 || count > MAX_BUCKETS) throw invalid(`${count} buckets`);
  const chosen = new Set<number>();
  if (channel?.parts === undefined) {
    reader.bytes(step === 'compare' ? 8 * count : reader.remaining);
    // We may be the only way to others that have the channel.
    return { ...nothing, reply: newsOf({ step: 'whole', channel: name, count, chosen }) };
  }
  const ours = channel.parts.digests();
  if (step === 'compare') {
    const sums = bucketSums(ours, count);
    for (let i = 0; i < count; i++) if (reader.u64be() !== sums[i]) chosen.add(i);
    if (chosen.size === 0) return nothing;
    const buckets = bucketsFor(channel);
    if (count < buckets) return { ...nothing, reply: compareState(channel, buckets) };
    return { ...nothing, reply: newsOf({ step: 'ask', channel, count, chosen }) };
  }
  for (let left = reader.u16be(); left > 0; left--) chosen.add(reader.u16be());
  const theirs = new Map<number, bigint>();
  while (reader.remaining > 0) theirs.set(reader.u48be(), reader.u64be());
  const lacking = new Set<number>();
  for (const [key, digest] of ours) {
    if (chosen.has(key % count) && theirs.get(key) !== digest) lacking.add(key);
  }
  const wanted = new Set<number>();
  for (const [key, digest] of theirs) {
    if (ours.get(key) !== digest) wanted.add(key);
    // What has ended has no digest, and they may not have heard of its end.
    if (!ours.has(key)) lacking.add(key);
  }
  const state = lacking.size === 0 ? null : channel.parts.stateOf(lacking);
  return { channel: name, state, reply: wanted.size === 0 ? null : askForParts(channel, wanted) };
}

function joined(some: ReadonlySet<number>, others: ReadonlySet<number>): ReadonlySet<number> {
  const all = new Set(some);
  for (const key of others) {
    if (all.size >= MAX_WANTED) break;
    all.add(key);
  }
  return all;
}

const merged = (all: GossipData | null, one: GossipData): GossipData => all?.merge(one) ?? one;

function newsOf(message: Message): GossipData {
  return new DigestNews(new Map([[`${message.step} ${nameOf(message)}`, message]]));
}

const nameOf = ({ channel }: Message): string =>
  typeof channel === 'string' ? channel : channel.name;

function encodeMessage(message: Message): Uint8Array {
  const { step, channel, count, chosen } = message;
  const name = utf8(nameOf(message));
  const writer = new ByteWriter().u8(STEPS.indexOf(step)).u8(name.length).bytes(name);
  if (step === 'whole') return writer.finish();
  if (step === 'others') {
    for (const other of message.done ?? []) {
      const bytes = utf8(other);
      writer.u8(bytes.length).bytes(bytes);
    }
    return writer.finish();
  }
  if (step === 'want') {
    for (const key of chosen) writer.u48be(key);
    return writer.finish();
  }
  const { parts = NO_PARTS } = channel as AnyChannel;
  const digests = parts.digests();
  writer.u16be(count);
  if (step === 'compare') {
    for (const sum of bucketSums(digests, count)) writer.u64be(sum);
    return writer.finish();
  }
  writer.u16be(chosen.size);
  for (const bucket of chosen) writer.u16be(bucket);
  for (const [key, digest] of digests) {
    if (chosen.has(key % count)) writer.u48be(key).u64be(digest);
  }
  return writer.finish();
}

/**
 * Digests are as good as random, so their XOR tells sets apart as well as each tells parts. The key
 * counts as well, or two parts that say the same, or have changed places, would cancel out.
 */
function bucketSums(digests: ReadonlyMap<number, bigint>, count: number): BigUint64Array {
  const sums = new BigUint64Array(count);
  for (const [key, digest] of digests) {
    const bucket = key % count;
    const [high, low] = [Number(digest >> 32n), Number(digest & 0xffff_ffffn)];
    const sum = digestOfNumbers(key, Math.floor(key / 0x1_0000_0000), high, low);
    sums[bucket] = (sums[bucket] as bigint) ^ sum;
  }
  return sums;
}

const invalid = (what: string): DecodeError =>
  new DecodeError('digests-invalid', `digests of a neighbour: ${what}`);
