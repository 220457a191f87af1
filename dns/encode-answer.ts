/**
 * From the bytes of a query to the bytes of its answer. No sockets and no clock here.
 *
 *   header | question | aliases | records, from any one on | authorities | additionals | OPT
 *                                  └─ as many as fit, TC if not all ─┘
 */
import { type Answer, encode } from 'dns-packet';
import { type Random, randomBelow } from '../core/random.js';
import {
  HEADER_BYTES,
  MIN_UDP_BYTES,
  parseQuery,
  type Query,
  RCODES,
  type Rcode,
} from './parse-query.js';
import type { Zone, ZoneAnswer, ZoneRecord } from './zone-answers.js';

/** Largest message we accept and send over UDP; fits every path, RFC 9715. */
const UDP_PAYLOAD_BYTES = 1232;
/** Largest message over TCP: its length field has 16 bits. */
export const TCP_PAYLOAD_BYTES = 0xffff;

const QR = 0x8000;
const AA = 0x0400;
const TC = 0x0200;
const RA = 0x0080;
/** Opcode, RD and CD are copied from the query. */
const COPIED_FLAGS = 0x7910;
/** Pointer to the name of the question, right behind the header. */
const POINTER = Buffer.from([0xc0, HEADER_BYTES]);

/** What is answered; an error has a response code and no records. */
export type Content = Omit<ZoneAnswer, 'kind' | 'rcode'> & { readonly rcode: Rcode };

export type Verdict =
  | {
      readonly kind: 'answer';
      readonly query: Query;
      readonly content: Content;
      /** FORMERR and the like: sent at a limited rate, since floods and reflection provoke them. */
      readonly isError: boolean;
    }
  | { readonly kind: 'forward'; readonly query: Query }
  | { readonly kind: 'drop'; readonly reason: 'short' | 'response' };

export const errorContent = (rcode: Rcode): Content => ({
  rcode,
  authoritative: false,
  chain: [],
  records: [],
  authorities: [],
  additionals: [],
});

/**
 * @param bytes a complete message of a client.
 * @param isProbe whether the name belongs to one of our loop probes (upstreams.ts).
 */
export function judge(bytes: Buffer, zone: Zone, isProbe: (name: string) => boolean): Verdict {
  const parsed = parseQuery(bytes);
  if (parsed.kind === 'ignore') return { kind: 'drop', reason: parsed.reason };
  const { query } = parsed;
  const error = (rcode: Rcode): Verdict => {
    return { kind: 'answer', query, content: errorContent(rcode), isError: true };
  };
  if (parsed.kind === 'error') return error(parsed.rcode);
  // One of our own probes came back: the server that forwarded it here must not be used.
  if (isProbe(query.name)) return error('REFUSED');
  const content = zone.resolve(query.name, query.type);
  if (content.kind === 'forward') return { kind: 'forward', query };
  return { kind: 'answer', query, content, isError: false };
}

/** The largest answer that the client accepts. */
export function limitOf({ edns }: Query, transport: 'udp' | 'tcp'): number {
  if (transport === 'tcp') return TCP_PAYLOAD_BYTES;
  return Math.min(edns?.udpBytes ?? MIN_UDP_BYTES, UDP_PAYLOAD_BYTES);
}

export function encodeAnswer(
  query: Query,
  content: Content,
  limitBytes: number,
  random: Random,
): Buffer {
  const opt = query.edns === null ? [] : [encodeOpt(content.rcode)];
  const answers = content.chain.map(encodeRecord);
  let roomBytes = limitBytes - HEADER_BYTES - query.question.length - sizeOf([...answers, ...opt]);
  let isCut = false;
  for (const record of fromAnywhere(content.records, random)) {
    const bytes = encodeRecord(record);
    isCut = bytes.length > roomBytes;
    if (isCut) break;
    answers.push(bytes);
    roomBytes -= bytes.length;
  }
  // These are optional: dropping them does not set TC.
  let authorities = content.authorities.map(encodeRecord);
  let additionals = isCut ? [] : content.additionals.map(encodeRecord);
  if (isCut || sizeOf([...authorities, ...additionals]) > roomBytes) {
    authorities = [];
    additionals = [];
  }
  const header = Buffer.alloc(HEADER_BYTES);
  const copied = QR | RA | (query.flags & COPIED_FLAGS) | (RCODES[content.rcode] & 15);
  header.writeUInt16BE(query.id, 0);
  header.writeUInt16BE(copied | (content.authoritative ? AA : 0) | (isCut ? TC : 0), 2);
  header.writeUInt16BE(query.question.length === 0 ? 0 : 1, 4);
  header.writeUInt16BE(answers.length, 6);
  header.writeUInt16BE(authorities.length, 8);
  header.writeUInt16BE(additionals.length + opt.length, 10);
  return Buffer.concat([
    ...[header, query.question, ...answers],
    ...[...authorities, ...additionals, ...opt],
  ]);
}

const sizeOf = (parts: readonly Uint8Array[]): number =>
  parts.reduce((sum, part) => sum + part.length, 0);

/** Each record is as often the first as the others. */
function* fromAnywhere<T>(list: readonly T[], random: Random): Generator<T> {
  const start = list.length < 2 ? 0 : randomBelow(random, list.length);
  yield* list.slice(start);
  yield* list.slice(0, start);
}

function encodeOpt(rcode: Rcode): Buffer {
  const opt = {
    type: 'OPT',
    name: '.',
    udpPayloadSize: UDP_PAYLOAD_BYTES,
    extendedRcode: RCODES[rcode] >>> 4,
    ednsVersion: 0,
    flags: 0,
    options: [],
  } as unknown as Answer;
  return encode({ type: 'response', additionals: [opt] }).subarray(HEADER_BYTES);
}

/** The codec encodes a whole message, and its header is cut off again. */
function encodeRecord({ owner, ...record }: ZoneRecord): Buffer {
  const answer = { ...record, name: owner ?? '.' } as Answer;
  const bytes = encode({ type: 'response', answers: [answer] }).subarray(HEADER_BYTES);
  // The root's name is a single zero byte.
  return owner === null ? Buffer.concat([POINTER, bytes.subarray(1)]) : bytes;
}
