/**
 * Decides how to handle a DNS query and encodes the response. This file performs no I/O.
 *
 * A response has the sections below, in this order. The answer records are rotated by a random
 * offset. If they do not all fit, the excess records are dropped and the TC (truncated) flag is
 * set.
 *
 *    header | question | CNAME chain | answer records | authorities | additionals | OPT
 */
import { type Answer, DNSSEC_OK, encode } from 'dns-packet';
import { type Random, randomIntBelow } from '../lib/core/random.ts';
import type { DnsZoneAnswer, DnsZoneRecord, LocalDnsZone } from './local-zone.ts';
import {
  DEFAULT_DNS_UDP_PAYLOAD_BYTES,
  DNS_HEADER_BYTES,
  type DnsQuery,
  listRawRecords,
  parseDnsQuery,
  RCODES,
  type Rcode,
} from './parse-query.ts';

/** Maximum UDP message size, chosen to avoid IP fragmentation (RFC 9715). */
const UDP_PAYLOAD_BYTES = 1232;
/** Maximum TCP message size, limited by the 16-bit length prefix. */
const MAX_DNS_TCP_MESSAGE_BYTES = 0xffff;

const QR = 0x8000;
const AA = 0x0400;
const TC = 0x0200;
const RA = 0x0080;
/** Mask of the header fields that are copied from the query to the response: opcode, RD and CD. */
const COPIED_FLAGS = 0x7910;
/** Compression pointer to the question's name, which directly follows the header. */
const POINTER = Buffer.from([0xc0, DNS_HEADER_BYTES]);

/**
 * The record types that are copied from the response for a CNAME's external target: A, TXT, AAAA,
 * SRV and HTTPS. Their data has no compressed names (RFC 3597 4), so it is valid in any message.
 */
const COPIED_TYPES = [1, 16, 28, 33, 65];
/**
 * Returns whether a record is an SRV record with a compression pointer, which RFC 2782 forbids. It
 * is not expanded, because a container's resolver could make following pointers expensive.
 */
const isCompressedSrv = ({ type, data }: { type: number; data: Buffer }): boolean =>
  type === 33 && data.subarray(6).some((byte) => byte >= 0xc0);

/** The contents of a response. An error response has a response code and no records. */
export type DnsResponseContent = Omit<DnsZoneAnswer, 'kind' | 'rcode'> & {
  readonly rcode: Rcode;
  /** Whether records are missing because an upstream response was truncated. */
  readonly isTruncated?: boolean;
};

export type DnsQueryVerdict =
  | {
      readonly kind: 'answer';
      readonly query: DnsQuery;
      readonly content: DnsResponseContent;
      /**
       * Whether the response reports an invalid or refused query, for example with FORMERR. Such
       * responses are rate-limited, because floods and reflection attacks trigger them.
       */
      readonly isError: boolean;
    }
  | { readonly kind: 'forward'; readonly query: DnsQuery }
  | { readonly kind: 'drop'; readonly reason: 'short' | 'response' };

export const createDnsErrorResponse = (rcode: Rcode): DnsResponseContent => ({
  rcode,
  authoritative: false,
  cnameChain: [],
  records: [],
  authorities: [],
  additionals: [],
});

/**
 * Decides whether to answer, forward or drop a query.
 * @param bytes A complete DNS message from a client.
 * @param isProbe Returns whether a name belongs to one of this server's loop probes (see
 *   upstream-resolvers.ts).
 */
export function classifyDnsQuery(
  bytes: Buffer,
  zone: Pick<LocalDnsZone, 'resolve'>,
  isProbe: (name: string) => boolean,
): DnsQueryVerdict {
  const parsed = parseDnsQuery(bytes);
  if (parsed.kind === 'ignore') return { kind: 'drop', reason: parsed.reason };
  const { query } = parsed;
  const error = (rcode: Rcode): DnsQueryVerdict => {
    return { kind: 'answer', query, content: createDnsErrorResponse(rcode), isError: true };
  };
  if (parsed.kind === 'error') return error(parsed.rcode);
  // This server sends probe queries to its upstream resolvers to detect forwarding loops. If it
  // receives one of its own probes, refuse the query instead of forwarding it again.
  if (isProbe(query.name)) return error('REFUSED');
  const content = zone.resolve(query.name, query.type);
  if (content.kind === 'forward') return { kind: 'forward', query };
  if (parsed.localError !== null) return error(parsed.localError);
  return { kind: 'answer', query, content, isError: false };
}

/**
 * Completes an answer whose CNAME chain ends at an external name. Stub resolvers such as glibc's do
 * not follow a CNAME themselves. Further CNAMEs in the upstream response are flattened.
 * @param response The upstream response to a query for `target`, or the reason why there is none.
 */
export function appendExternalRecords(
  content: DnsResponseContent,
  target: string,
  response: Buffer | Rcode,
): DnsResponseContent {
  if (typeof response === 'string') return createDnsErrorResponse(response);
  // A truncated response must not be used (RFC 2181 9). The client repeats its query over TCP.
  if ((response.readUInt16BE(2) & TC) !== 0) return { ...content, isTruncated: true };
  const all = listRawRecords(response);
  const rcode = (['NOERROR', 'NXDOMAIN'] as const).find(
    (name) => RCODES[name] === ((response[3] as number) & 15),
  );
  if (all === null || rcode === undefined || all.some(isCompressedSrv))
    return createDnsErrorResponse('SERVFAIL');
  const answers = all.slice(0, response.readUInt16BE(6));
  // A flattened record must not be cached for longer than the CNAMEs that led to it.
  const ttl = Math.min(...answers.map((answer) => answer.ttl));
  const records = answers
    .filter(({ type }) => COPIED_TYPES.includes(type))
    // `dns-packet` writes the data of an unknown type unchanged.
    .map(({ type, data }) => ({ owner: target, type: `UNKNOWN_${type}`, ttl, data }));
  return { ...content, rcode, records: records as DnsZoneRecord[], authorities: [] };
}

/** Returns the maximum response size for the client, in bytes. */
export function getMaxDnsResponseBytes({ edns }: DnsQuery, transport: 'udp' | 'tcp'): number {
  if (transport === 'tcp') return MAX_DNS_TCP_MESSAGE_BYTES;
  return Math.min(edns?.udpBytes ?? DEFAULT_DNS_UDP_PAYLOAD_BYTES, UDP_PAYLOAD_BYTES);
}

export function encodeDnsResponse(
  query: DnsQuery,
  content: DnsResponseContent,
  limitBytes: number,
  random: Random,
): Buffer {
  const opt = query.edns === null ? [] : [encodeOpt(content.rcode, query.edns.isDnssecOk)];
  const answers: Buffer[] = [];
  let remainingBytes = limitBytes - DNS_HEADER_BYTES - query.question.length - sizeOf(opt);
  let isTruncated = false;
  for (const record of [...content.cnameChain, ...rotateRandomly(content.records, random)]) {
    const bytes = encodeRecord(record);
    isTruncated = bytes.length > remainingBytes;
    if (isTruncated) break;
    answers.push(bytes);
    remainingBytes -= bytes.length;
  }
  isTruncated ||= content.isTruncated === true;
  // Authority and additional records are optional, so dropping them does not set TC.
  let authorities = content.authorities.map(encodeRecord);
  let additionals = isTruncated ? [] : content.additionals.map(encodeRecord);
  if (isTruncated || sizeOf([...authorities, ...additionals]) > remainingBytes) {
    authorities = [];
    additionals = [];
  }
  const header = Buffer.alloc(DNS_HEADER_BYTES);
  const copied = QR | RA | (query.flags & COPIED_FLAGS) | (RCODES[content.rcode] & 15);
  header.writeUInt16BE(query.id, 0);
  header.writeUInt16BE(copied | (content.authoritative ? AA : 0) | (isTruncated ? TC : 0), 2);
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

/** Rotates a list by a random offset, so that each record is equally likely to come first. */
function rotateRandomly<T>(list: readonly T[], random: Random): T[] {
  const start = list.length < 2 ? 0 : randomIntBelow(random, list.length);
  return [...list.slice(start), ...list.slice(0, start)];
}

/** Encodes the OPT record, whose DO bit is copied from the query (RFC 3225 3). */
function encodeOpt(rcode: Rcode, isDnssecOk: boolean): Buffer {
  const opt = {
    type: 'OPT',
    name: '.',
    udpPayloadSize: UDP_PAYLOAD_BYTES,
    extendedRcode: RCODES[rcode] >>> 4,
    ednsVersion: 0,
    flags: isDnssecOk ? DNSSEC_OK : 0,
    options: [],
  } as unknown as Answer;
  return encode({ type: 'response', additionals: [opt] }).subarray(DNS_HEADER_BYTES);
}

/**
 * Encodes one record. `dns-packet` only encodes whole messages, so the header is stripped
 * afterwards.
 */
function encodeRecord({ owner, ...record }: DnsZoneRecord): Buffer {
  const answer = { ...record, name: owner ?? '.' } as Answer;
  const bytes = encode({ type: 'response', answers: [answer] }).subarray(DNS_HEADER_BYTES);
  // A null `owner` means that the record is for the queried name. It was encoded above with the
  // root name, which is a single zero byte. Replace that byte with a compression pointer to the
  // question.
  return owner === null ? Buffer.concat([POINTER, bytes.subarray(1)]) : bytes;
}
