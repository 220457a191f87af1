/**
 * Decodes and checks a query. A malformed query is either ignored or answered with an error code,
 * depending on what is wrong. Source: RFC 1035 4.1, RFC 6891, RFC 9619 (one question).
 */
import { DNSSEC_OK, decode } from 'dns-packet';
import { canonicalizeDomainName } from '../lib/core/domain-name.js';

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
  /** The queried name, in lower case and with a trailing dot. */
  readonly name: string;
  /** The query type as `dns-packet` names it, such as `A` or `UNKNOWN_65`. */
  readonly type: string;
  readonly class: string;
  /** The raw question section, which is echoed in the response. */
  readonly question: Uint8Array;
  readonly edns: { readonly udpBytes: number; readonly isDnssecOk: boolean } | null;
}

export type DnsQueryParseResult =
  | { readonly kind: 'query'; readonly query: DnsQuery }
  /**
   * An invalid query. The response carries `rcode`, and echoes the question if it could be decoded.
   */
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
const QR = 0x8000;
const OPCODE = 0x7800;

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
  const error = (rcode: Rcode, query = blank): DnsQueryParseResult => ({
    kind: 'error',
    rcode,
    query,
  });
  if ((flags & OPCODE) !== 0) return error('NOTIMP');
  if (bytes.readUInt16BE(4) !== 1) return error('FORMERR');
  const questionEnd = endOfQuestion(bytes);
  const opts = listRawRecords(bytes)?.filter(({ type }) => type === OPT);
  if (questionEnd === null || opts === undefined || opts.length > 1) return error('FORMERR');
  // Decode a copy that has only the question, by zeroing the record counts in its header.
  const head = Buffer.from(bytes.subarray(0, questionEnd)).fill(0, 6, DNS_HEADER_BYTES);
  const [asked] = decode(head).questions ?? [];
  if (asked === undefined) return error('FORMERR');
  const [opt] = opts;
  const query: DnsQuery = {
    ...blank,
    name: canonicalizeDomainName(asked.name),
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
  if (ednsVersion > 0) return error('BADVERS', query);
  if (query.class !== 'IN' && query.class !== 'ANY') return error('REFUSED', query);
  return { kind: 'query', query };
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

/**
 * Returns the end offset of the question, or null if its name is invalid. The name cannot be
 * compressed, because no name precedes it. Labels must not contain dots, because such a dot would
 * look like a label separator once the name is converted to a string.
 */
function endOfQuestion(bytes: Buffer): number | null {
  let at = DNS_HEADER_BYTES;
  for (;;) {
    const length = bytes[at];
    if (length === undefined || length > 63) return null;
    if (length === 0) break;
    if (bytes.subarray(at + 1, at + 1 + length).includes(0x2e)) return null;
    at += 1 + length;
    if (at - DNS_HEADER_BYTES > 254) return null;
  }
  return at + 5 <= bytes.length ? at + 5 : null;
}
