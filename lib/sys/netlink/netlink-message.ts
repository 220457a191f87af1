/**
 * Builds and parses netlink messages and attributes in host byte order (little-endian). The layouts
 * are as follows, with byte offsets:
 *
 *   message:   0 length (u32), 4 type (u16), 6 flags (u16), 8 sequence number (u32),
 *              12 port ID (u32), 16 body and attributes
 *   attribute: 0 length (u16), 2 type (u16), 4 value
 *
 * Both length fields include the header. Attribute values are padded to a multiple of 4 bytes.
 * Source: netlink(7), linux/netlink.h.
 */
import { DecodeError } from '../../core/errors.ts';

const NETLINK_HEADER_BYTES = 16;
const ATTRIBUTE_HEADER_BYTES = 4;
const NLA_F_NESTED = 0x8000;
const NLA_TYPE_MASK = 0x3fff;
/**
 * Initial size of a request buffer. It fits nearly all requests, and larger buffers would increase
 * garbage collection on hosts with many workloads.
 */
const USUAL_REQUEST_BYTES = 512;

export const NLM_F_REQUEST = 1;
export const NLM_F_ACK = 4;
export const NLM_F_REPLACE = 0x100;
export const NLM_F_EXCL = 0x200;
export const NLM_F_DUMP = 0x300;
export const NLM_F_CREATE = 0x400;
export const NLM_F_APPEND = 0x800;
/** Response flag: the dump may be inconsistent because the data changed while it was being read. */
export const NLM_F_DUMP_INTR = 0x10;
/** Response flag: extended ACK attributes follow the error code. */
export const NLM_F_ACK_TLVS = 0x200;
export const NLMSG_ERROR = 2;
export const NLMSG_DONE = 3;
/** Stands in for an absent attribute. */
export const EMPTY = Buffer.alloc(0);

export interface NetlinkMessage {
  readonly type: number;
  readonly flags: number;
  readonly sequence: number;
  /** In notifications, the port ID of the socket that caused the change. */
  readonly portId: number;
  /** The message body, as a view of the received bytes. */
  readonly body: Buffer;
}

/** Builds a netlink request by appending fields and attributes. */
export class NetlinkWriter {
  #bytes = Buffer.allocUnsafe(USUAL_REQUEST_BYTES).fill(0);
  #length = NETLINK_HEADER_BYTES;

  constructor(type: number, flags: number) {
    this.#bytes.writeUInt16LE(type, 4);
    this.#bytes.writeUInt16LE(flags, 6);
  }

  u8(...values: readonly number[]): this {
    this.#reserve(values.length);
    for (const value of values) this.#length = this.#bytes.writeUInt8(value, this.#length);
    return this;
  }

  u16(value: number): this {
    this.#reserve(2);
    this.#length = this.#bytes.writeUInt16LE(value, this.#length);
    return this;
  }

  u32(value: number): this {
    this.#reserve(4);
    this.#length = this.#bytes.writeUInt32LE(value >>> 0, this.#length);
    return this;
  }

  bytes(value: Uint8Array): this {
    this.#reserve(value.length);
    this.#bytes.set(value, this.#length);
    this.#length += value.length;
    return this;
  }

  attribute(type: number, value: Uint8Array): this {
    this.u16(ATTRIBUTE_HEADER_BYTES + value.length)
      .u16(type)
      .bytes(value);
    return this.#pad();
  }

  attributeU8(type: number, value: number): this {
    return this.attribute(type, Uint8Array.of(value));
  }

  attributeU32(type: number, value: number): this {
    return this.u16(ATTRIBUTE_HEADER_BYTES + 4)
      .u16(type)
      .u32(value);
  }

  /** Appends a NUL-terminated string attribute. */
  attributeText(type: number, text: string): this {
    return this.attribute(type, Buffer.from(`${text}\0`, 'utf8'));
  }

  nest(type: number, write: (inner: this) => void): this {
    const start = this.#length;
    this.u16(0).u16(type | NLA_F_NESTED);
    write(this);
    this.#bytes.writeUInt16LE(this.#length - start, start);
    return this;
  }

  /** Fills in the header and returns the message. The writer must not be used afterwards. */
  finish(sequence: number): Buffer {
    this.#bytes.writeUInt32LE(this.#length, 0);
    this.#bytes.writeUInt32LE(sequence, 8);
    return this.#bytes.subarray(0, this.#length);
  }

  #pad(): this {
    this.#reserve(align(this.#length) - this.#length);
    this.#length = align(this.#length);
    return this;
  }

  #reserve(bytes: number): void {
    const needed = this.#length + bytes;
    if (needed <= this.#bytes.length) return;
    const larger = Buffer.alloc(2 * needed);
    larger.set(this.#bytes);
    // Zero the old buffer, because the request may contain a secret key.
    this.#bytes.fill(0);
    this.#bytes = larger;
  }
}

/**
 * Splits a datagram into netlink messages.
 * @throws {DecodeError} `netlink-message` if a length field is invalid.
 */
export function parseNetlinkMessages(bytes: Buffer): NetlinkMessage[] {
  const messages: NetlinkMessage[] = [];
  for (let at = 0; at < bytes.length;) {
    const length = at + NETLINK_HEADER_BYTES <= bytes.length ? bytes.readUInt32LE(at) : 0;
    if (length < NETLINK_HEADER_BYTES || at + length > bytes.length) throw badLength('message');
    messages.push({
      type: bytes.readUInt16LE(at + 4),
      flags: bytes.readUInt16LE(at + 6),
      sequence: bytes.readUInt32LE(at + 8),
      portId: bytes.readUInt32LE(at + 12),
      body: bytes.subarray(at + NETLINK_HEADER_BYTES, at + length),
    });
    at += align(length);
  }
  return messages;
}

/**
 * Parses attributes into a map by type. If a type is repeated, the last value wins.
 * @param wanted The types to keep. Filtering speeds up link dumps, which have about 50 attributes
 *   per interface.
 * @throws {DecodeError} `netlink-attribute` if a length field is invalid.
 */
export function parseNetlinkAttributes(
  bytes: Buffer = EMPTY,
  wanted?: ReadonlySet<number>,
): Map<number, Buffer> {
  const attributes = new Map<number, Buffer>();
  for (let at = 0; at < bytes.length;) {
    const fits = at + ATTRIBUTE_HEADER_BYTES <= bytes.length;
    const length = fits ? bytes.readUInt16LE(at) : 0;
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > bytes.length) throw badLength('attribute');
    const type = bytes.readUInt16LE(at + 2) & NLA_TYPE_MASK;
    if (wanted?.has(type) !== false) {
      attributes.set(type, bytes.subarray(at + ATTRIBUTE_HEADER_BYTES, at + length));
    }
    at += align(length);
  }
  return attributes;
}

/**
 * Returns the values of a list of attributes, ignoring their types.
 * @throws {DecodeError} `netlink-attribute` if a length field is invalid.
 */
export function parseAttributeList(bytes: Buffer = EMPTY): Buffer[] {
  const values: Buffer[] = [];
  for (let at = 0; at < bytes.length;) {
    const length = at + ATTRIBUTE_HEADER_BYTES <= bytes.length ? bytes.readUInt16LE(at) : 0;
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > bytes.length) throw badLength('attribute');
    values.push(bytes.subarray(at + ATTRIBUTE_HEADER_BYTES, at + length));
    at += align(length);
  }
  return values;
}

/** Decodes a NUL-terminated string attribute. A missing attribute yields an empty string. */
export function parseStringAttribute(value: Buffer | undefined): string {
  if (value === undefined) return '';
  const end = value.indexOf(0);
  return value.toString('utf8', 0, end < 0 ? value.length : end);
}

const align = (length: number): number => (length + 3) & ~3;

const badLength = (what: 'message' | 'attribute'): DecodeError =>
  new DecodeError(`netlink-${what}`, `netlink ${what} has an invalid length`);
