/**
 * Decodes and checks a query. A malformed query is either ignored or answered with an error code,
 * depending on what is wrong. Source: RFC 1035 4.1, RFC 6891, RFC 9619 (one question).
 */
import { type DecodedPacket, decode } from 'dns-packet';
import { canonicalizeDomainName } from '../core/domain-name.js';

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
  readonly edns: { readonly udpBytes: number } | null;
}

export type DnsQueryParseResult =
  | { readonly kind: 'query'; readonly query: DnsQuery }
  /**
   * An invalid query. The response carries `rcode`, and echoes the question if it could be decoded.
   */
  | { readonly kind: 'error'; readonly rcode: Rcode; readonly query: DnsQuery }
  | { readonly kind: 'ignore'; readonly reason: 'short' | 'response' };

/**
 * Size of the smallest possible record: the root name, type, class, TTL and length, with no data.
 */
const MIN_RECORD_BYTES = 11;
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
  if (questionEnd === null || !hasRoomForRecords(bytes, questionEnd)) return error('FORMERR');
  let packet: DecodedPacket;
  try {
    packet = decode(bytes);
  } catch {
    // `dns-packet` throws a plain Error for malformed input, and a RangeError for truncated input.
    return error('FORMERR');
  }
  const [asked] = packet.questions ?? [];
  if (asked === undefined) return error('FORMERR');
  const opts = (packet.additionals ?? []).filter((record) => record.type === 'OPT');
  const opt = opts[0];
  if (opts.length > 1) return error('FORMERR');
  const query: DnsQuery = {
    ...blank,
    name: canonicalizeDomainName(asked.name),
    type: asked.type,
    class: asked.class ?? 'IN',
    question: Buffer.from(bytes.subarray(DNS_HEADER_BYTES, questionEnd)),
    edns:
      opt?.type === 'OPT'
        ? { udpBytes: Math.max(DEFAULT_DNS_UDP_PAYLOAD_BYTES, opt.udpPayloadSize) }
        : null,
  };
  if (opt?.type === 'OPT' && opt.ednsVersion > 0) return error('BADVERS', query);
  if (query.class !== 'IN' && query.class !== 'ANY') return error('REFUSED', query);
  return { kind: 'query', query };
}

/**
 * Returns whether the message is long enough to hold as many records as its header declares. This
 * must be checked before decoding, because `dns-packet` allocates arrays of the declared sizes up
 * front.
 */
function hasRoomForRecords(bytes: Buffer, start: number): boolean {
  const count = bytes.readUInt16BE(6) + bytes.readUInt16BE(8) + bytes.readUInt16BE(10);
  return start + count * MIN_RECORD_BYTES <= bytes.length;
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
