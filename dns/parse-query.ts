/**
 * Decodes and checks a query. A malformed query is either ignored or answered with an error code,
 * depending on what is wrong. Source: RFC 1035 4.1, RFC 6891, RFC 9619 (one question).
 */
import { DNSSEC_OK, decode } from 'dns-packet';
import { canonicalizeDomainName } from '../lib/core/domain-name.ts';
import { type Ip, ipFromBytes } from '../lib/core/ip.ts';

export const DNS_HEADER_BYTES = 12;
/** Maximum size of a UDP response to a client that does not use EDNS (RFC 1035). */
export const DEFAULT_DNS_UDP_PAYLOAD_BYTES = 512;

export type Rcode = keyof typeof RCODES;
/**
 * DNS response codes (RFC 1035 4.1.1). The upper bits of BADVERS are carried in the OPT record (RFC
 * 6891).
 */
export const RCODES = {
  NOERROR: 0,
  FORMERR: 1,
  SERVFAIL: 2,
  NXDOMAIN: 3,
  NOTIMP: 4,
  REFUSED: 5,
  BADVERS: 16,
} as const;

export interface DnsQuery {
  readonly id: number;
  /**
   * The 16-bit flags field of the DNS header. The QR bit is always 0, because responses are never
   * parsed as queries.
   */
  readonly flags: number;
  /** The queried name, in lower case and with a trailing dot. See `readQuestionName`. */
  readonly name: string;
  /** The query type as `dns-packet` names it, such as `A` or `UNKNOWN_65`. */
  readonly type: string;
  readonly class: string;
  /** The raw question section, which is echoed in the response. */
  readonly question: Uint8Array;
  readonly edns: { readonly udpBytes: number; readonly isDnssecOk: boolean } | null;
}

export type DnsQueryParseResult =
  /**
   * A well-formed query. If this server lacks its class or EDNS version, `localError` is the
   * response for a local name. Other names are forwarded all the same.
   */
  | { readonly kind: 'query'; readonly query: DnsQuery; readonly localError: Rcode | null }
  /** An invalid query. The response carries `rcode`, and no question. */
  | { readonly kind: 'error'; readonly rcode: Rcode; readonly query: DnsQuery }
  | { readonly kind: 'ignore'; readonly reason: 'short' | 'response' };

/** A resource record whose names have not been expanded. */
export interface RawDnsRecord {
  readonly type: number;
  /** The class, or in an OPT record the UDP payload size. */
  readonly class: number;
  /** The TTL in seconds, or in an OPT record the extended response code, version and flags. */
  readonly ttl: number;
  readonly data: Buffer;
}

export const OPT = 41;
/** The size of the data in A and AAAA records, by record type. */
const ADDRESS_BYTES: Readonly<Record<number, number>> = { 1: 4, 28: 16 };
const QR = 0x8000;
const OPCODE = 0x7800;
/** The start of a message with one question for the root, up to the question's type. */
const ROOT_QUESTION_HEAD = Buffer.from([0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);

/** Parses and validates a DNS query. It never throws. */
export function parseDnsQuery(bytes: Buffer): DnsQueryParseResult {
  if (bytes.length < DNS_HEADER_BYTES) return { kind: 'ignore', reason: 'short' };
  const flags = bytes.readUInt16BE(2);
  // Never answer a response, or two servers could reply to each other forever.
  if ((flags & QR) !== 0) return { kind: 'ignore', reason: 'response' };
  const blank: DnsQuery = {
    id: bytes.readUInt16BE(0),
    flags,
    name: '.',
    type: 'NONE',
    class: 'IN',
    question: new Uint8Array(0),
    edns: null,
  };
  const error = (rcode: Rcode): DnsQueryParseResult => ({ kind: 'error', rcode, query: blank });
  if ((flags & OPCODE) !== 0) return error('NOTIMP');
  if (bytes.readUInt16BE(4) !== 1) return error('FORMERR');
  const questionEnd = endOfQuestion(bytes);
  const opts = listRawRecords(bytes)?.filter(({ type }) => type === OPT);
  if (questionEnd === null || opts === undefined || opts.length > 1) return error('FORMERR');
  const head = Buffer.from(bytes.subarray(0, questionEnd));
  // `dns-packet` only names the type and class, because it cannot represent every label.
  const [asked] = decode(Buffer.concat([ROOT_QUESTION_HEAD, head.subarray(-4)])).questions ?? [];
  if (asked === undefined) return error('FORMERR');
  const [opt] = opts;
  const query: DnsQuery = {
    ...blank,
    name: readQuestionName(head),
    type: asked.type,
    class: asked.class ?? 'IN',
    question: head.subarray(DNS_HEADER_BYTES),
    edns: opt
      ? {
          udpBytes: Math.max(DEFAULT_DNS_UDP_PAYLOAD_BYTES, opt.class),
          isDnssecOk: (opt.ttl & DNSSEC_OK) !== 0,
        }
      : null,
  };
  const ednsVersion = ((opt?.ttl ?? 0) >>> 16) & 255;
  if (ednsVersion > 0) return { kind: 'query', query, localError: 'BADVERS' };
  const isInternet = query.class === 'IN' || query.class === 'ANY';
  return { kind: 'query', query, localError: isInternet ? null : 'REFUSED' };
}

/**
 * Returns the question's name as text. A label can contain any byte (RFC 2181 11), so characters
 * that would give the text another meaning are escaped as in a zone file: the dot, the backslash,
 * and the Kelvin sign, whose lower case is an ASCII `k`.
 */
function readQuestionName(bytes: Buffer): string {
  const escapeBytes = (character: string): string =>
    Array.from(Buffer.from(character), (byte) => `\\${`${byte}`.padStart(3, '0')}`).join('');
  const labels: string[] = [];
  for (let at = DNS_HEADER_BYTES; bytes[at]; at += 1 + (bytes[at] as number)) {
    const label = bytes.toString('utf8', at + 1, at + 1 + (bytes[at] as number));
    labels.push(label.replace(/[.\\\u212a]/g, escapeBytes));
  }
  return canonicalizeDomainName(labels.join('.'));
}

/**
 * Returns the records of all sections of a message, or null if it is malformed or does not have
 * exactly one question. The time is linear in the message's size. Never use `dns-packet` on the
 * records from a workload: it follows every compression pointer, which takes 15 ms for 4 KB.
 */
export function listRawRecords(bytes: Buffer): RawDnsRecord[] | null {
  let at = endOfQuestion(bytes);
  if (at === null || bytes.readUInt16BE(4) !== 1) return null;
  const count = bytes.readUInt16BE(6) + bytes.readUInt16BE(8) + bytes.readUInt16BE(10);
  const records: RawDnsRecord[] = [];
  while (records.length < count) {
    // A name ends with an empty label of one byte, or with a pointer of two.
    while (bytes[at] && (bytes[at] as number) < 0xc0) at += 1 + (bytes[at] as number);
    const fields: number = at + (bytes[at] === 0 ? 1 : 2);
    if (fields + 10 > bytes.length) return null;
    at = fields + 10 + bytes.readUInt16BE(fields + 8);
    if (at > bytes.length) return null;
    records.push({
      type: bytes.readUInt16BE(fields),
      class: bytes.readUInt16BE(fields + 2),
      ttl: bytes.readUInt32BE(fields + 4),
      data: bytes.subarray(fields + 10, at),
    });
  }
  return records;
}

/** Returns the address in an A or AAAA record, or null for any other record. */
export const readRawAddress = ({ type, data }: RawDnsRecord): Ip | null =>
  data.length === ADDRESS_BYTES[type] ? ipFromBytes(data) : null;

/**
 * Returns the end offset of the question, or null if its name is invalid. The name cannot be
 * compressed, because no name precedes it.
 */
function endOfQuestion(bytes: Buffer): number | null {
  let at = DNS_HEADER_BYTES;
  for (;;) {
    const length = bytes[at];
    if (length === undefined || length > 63) return null;
    if (length === 0) break;
    at += 1 + length;
    if (at - DNS_HEADER_BYTES > 254) return null;
  }
  return at + 5 <= bytes.length ? at + 5 : null;
}
