/**
 * Builds nftables transactions for tables, chains and rules, and sends them over netlink without
 * running `nft`.
 *
 * A transaction is a sequence of messages between a "batch begin" and a "batch end" message, and
 * the kernel applies it atomically. Each message consists of a 16-byte netlink header, a 4-byte
 * `struct nfgenmsg` (family, version and resource ID), and attributes.
 * Source: linux/netfilter/nfnetlink.h, nf_tables.h.
 */
import { type Cidr, ipBytes, ipFromBytes, isIpv6, networkOf } from '../../core/ip.ts';
import { Errno, sysError } from '../libc.ts';
import type { NetlinkEventSocket } from './netlink-event-socket.ts';
import {
  NetlinkWriter,
  NLM_F_APPEND,
  NLM_F_CREATE,
  NLM_F_REQUEST,
  NLMSG_ERROR,
  parseNetlinkMessages,
} from './netlink-message.ts';
import {
  NFNL_SUBSYS_NFTABLES,
  NFT_CHAIN_ATTRIBUTES,
  NFT_CMP_ATTRIBUTES,
  NFT_CMP_EQ,
  NFT_DATA_ATTRIBUTES,
  NFT_EXPRESSION_ATTRIBUTES,
  NFT_FAMILIES,
  NFT_HOOK_ATTRIBUTES,
  NFT_IMMEDIATE_ATTRIBUTES,
  NFT_MESSAGES,
  NFT_META_ATTRIBUTES,
  NFT_RULE_ATTRIBUTES,
  NFT_VERDICT_ATTRIBUTES,
  NFTA_LIST_ELEM,
  NFTA_TABLE_NAME,
} from './nftables-attributes.ts';

const MESSAGE_BATCH_BEGIN = 0x10;
const MESSAGE_BATCH_END = 0x11;
const POLICY_ACCEPT = 1;
const META = {
  priority: 2,
  mark: 3,
  iif: 4,
  iifname: 6,
  oifname: 7,
  nfproto: 15,
  l4proto: 16,
  timeNs: 30,
} as const;
const CMP_NOT_EQUAL = 1;
const CMP_GREATER = 4;
const BYTE_ORDER = { source: 1, target: 2, operation: 3, bytes: 4, wordBytes: 5 } as const;
const HOST_TO_NETWORK = 1;
const NFTA_TABLE_FLAGS = 2;
const NFT_TABLE_F_OWNER = 2;
const PAYLOAD = { register: 1, base: 2, offset: 3, bytes: 4 } as const;
const PAYLOAD_WRITE = { register: 5, checksumType: 6, checksumOffset: 7 } as const;
const INTERNET_CHECKSUM = 1;
const LINK_HEADER = 0;
const NETWORK_HEADER = 1;
const TRANSPORT_HEADER = 2;
const BITWISE = { source: 1, target: 2, bytes: 3, mask: 4, xor: 5 } as const;
const SET = {
  name: 2,
  flags: 3,
  keyType: 4,
  keyBytes: 5,
  dataType: 6,
  description: 9,
  id: 10,
} as const;
const ELEMENTS = { set: 2, list: 3 } as const;
const ELEMENT = { key: 1, data: 2 } as const;
const LOOKUP = { set: 1, source: 2, target: 3 } as const;
const NFTA_SET_DESC_SIZE = 1;
const NFT_SET_MAP = 8;
const DATA_TYPE = { mark: 19, verdict: 0xffff_ff00 } as const;
const VERDICT_REGISTER = 0;
const REGISTER = 1;
const INTERFACE_NAME_BYTES = 16;

export interface NftChainRef {
  readonly table: string;
  readonly name: string;
}

export interface NftBaseChain extends NftChainRef {
  /**
   * The number of the netfilter hook to which the chain is attached. Hook numbers depend on the
   * address family; for the bridge family, see linux/netfilter_bridge.h.
   */
  readonly hook: number;
  readonly priority: number;
}

/** An nftables expression, such as a load, a comparison or a verdict. */
export interface NftExpression {
  readonly name: string;
  readonly write: (data: NetlinkWriter) => void;
}

/** A list of nftables changes that `commit` applies atomically. */
export class NftablesBatch {
  readonly #family: number;
  readonly #messages: NetlinkWriter[] = [];

  /** Creates a batch for one address family, such as 7 for `bridge`. */
  constructor(family: number) {
    this.#family = family;
  }

  /**
   * Appends a message and returns its writer, so that the caller can add attributes. All message
   * types name their table in the same attribute.
   */
  addMessage(type: number, table: string, flags = 0): NetlinkWriter {
    const writer = new NetlinkWriter(type, NLM_F_REQUEST | flags).u8(this.#family, 0, 0, 0);
    this.#messages.push(writer);
    return writer.attributeText(NFTA_TABLE_NAME, table);
  }

  #addChainMessage(type: number, { table, name }: NftChainRef, flags = 0): NetlinkWriter {
    return this.addMessage(type, table, flags).attributeText(NFT_CHAIN_ATTRIBUTES.name, name);
  }

  /**
   * Adds a table unless it already exists. An owned table can be changed only through the socket
   * that commits this batch, and is deleted when that socket closes. This requires Linux 5.12.
   */
  addTable(name: string, { isOwned } = { isOwned: false }): this {
    const writer = this.addMessage(NFT_MESSAGES.newTable, name, NLM_F_CREATE);
    if (isOwned) writer.attribute(NFTA_TABLE_FLAGS, u32(NFT_TABLE_F_OWNER));
    return this;
  }

  /** Deletes a table and all of its contents. */
  deleteTable(name: string): this {
    this.addMessage(NFT_MESSAGES.deleteTable, name);
    return this;
  }

  /** Adds a base chain with an accept policy, unless it already exists. */
  addChain(chain: NftBaseChain): this {
    this.#addChainMessage(NFT_MESSAGES.newChain, chain, NLM_F_CREATE)
      .nest(NFT_CHAIN_ATTRIBUTES.hook, (inner) => {
        inner
          .attribute(NFT_HOOK_ATTRIBUTES.number, u32(chain.hook))
          .attribute(NFT_HOOK_ATTRIBUTES.priority, u32(chain.priority));
      })
      .attribute(NFT_CHAIN_ATTRIBUTES.policy, u32(POLICY_ACCEPT))
      .attributeText(NFT_CHAIN_ATTRIBUTES.type, 'filter');
    return this;
  }

  addRegularChain(chain: NftChainRef): this {
    this.#addChainMessage(NFT_MESSAGES.newChain, chain, NLM_F_CREATE);
    return this;
  }

  /** Adds a regular chain, and the one-element verdict map through which `gotoViaMap` reaches it. */
  addMappedChain({ table, name }: NftChainRef): this {
    this.addRegularChain({ table, name });
    this.addMessage(NFT_MESSAGES.newSet, table, NLM_F_CREATE)
      .attributeText(SET.name, name)
      .attribute(SET.flags, u32(NFT_SET_MAP))
      .attribute(SET.keyType, u32(DATA_TYPE.mark))
      .attribute(SET.keyBytes, u32(4))
      .attribute(SET.dataType, u32(DATA_TYPE.verdict))
      // Given a maximum size, the kernel chooses a fixed hash table, whose lookups are faster.
      .nest(SET.description, (inner) => inner.attribute(NFTA_SET_DESC_SIZE, u32(2)))
      .attribute(SET.id, u32(this.#messages.length));
    const writeElement = (element: NetlinkWriter): void => {
      element
        .nest(ELEMENT.key, dataValue(u32(0)))
        .nest(ELEMENT.data, (data) => writeVerdict(data, GOTO, name));
    };
    this.addMessage(NFT_MESSAGES.newElements, table, NLM_F_CREATE)
      .attributeText(ELEMENTS.set, name)
      .nest(ELEMENTS.list, (list) => list.nest(NFTA_LIST_ELEM, writeElement));
    return this;
  }

  deleteRules({ table, name }: NftChainRef): this {
    this.addMessage(NFT_MESSAGES.deleteRules, table).attributeText(NFT_RULE_ATTRIBUTES.chain, name);
    return this;
  }

  /** Deletes a chain, which must be empty. */
  deleteChain(chain: NftChainRef): this {
    this.#addChainMessage(NFT_MESSAGES.deleteChain, chain);
    return this;
  }

  /** Appends a rule to a chain. */
  addRule({ table, name }: NftChainRef, expressions: readonly NftExpression[]): this {
    this.addMessage(NFT_MESSAGES.newRule, table, NLM_F_CREATE | NLM_F_APPEND)
      .attributeText(NFT_RULE_ATTRIBUTES.chain, name)
      .nest(NFT_RULE_ATTRIBUTES.expressions, (list) => {
        for (const { name: kind, write } of expressions) {
          list.nest(NFTA_LIST_ELEM, (expression) => {
            expression
              .attributeText(NFT_EXPRESSION_ATTRIBUTES.name, kind)
              .nest(NFT_EXPRESSION_ATTRIBUTES.data, write);
          });
        }
      });
    return this;
  }

  encode(): Buffer {
    const end = (type: number): NetlinkWriter =>
      new NetlinkWriter(type, NLM_F_REQUEST).u8(0, 0, 0, NFNL_SUBSYS_NFTABLES);
    const all = [end(MESSAGE_BATCH_BEGIN), ...this.#messages, end(MESSAGE_BATCH_END)];
    return Buffer.concat(all.map((writer, index) => writer.finish(index + 1)));
  }

  /**
   * Applies the batch atomically.
   * @throws {SysError} With the first error, in which case nothing has changed.
   */
  commit(socket: Pick<NetlinkEventSocket, 'send' | 'receive'>, what: string): void {
    socket.send(this.encode());
    // The kernel has already processed the batch when `send` returns. It sends a response only if
    // there was an error, so an empty socket means success.
    let error = 0;
    for (let received = socket.receive(); received !== 'nothing'; received = socket.receive()) {
      if (received === 'lost') {
        error ||= Errno.ENOBUFS;
        continue;
      }
      for (const { type, body } of parseNetlinkMessages(Buffer.from(received))) {
        if (type === NLMSG_ERROR && body.length >= 4 && error === 0) error = -body.readInt32LE(0);
      }
    }
    if (error !== 0) throw sysError('nftables', what, error);
  }
}

// Verdict codes.
const DROP = 0;
const ACCEPT = 1;
const GOTO = -4;

function writeVerdict(data: NetlinkWriter, code: number, chain?: string): void {
  data.nest(NFT_DATA_ATTRIBUTES.verdict, (writer) => {
    writer.attribute(NFT_VERDICT_ATTRIBUTES.code, u32(code));
    if (chain !== undefined) writer.attributeText(NFT_VERDICT_ATTRIBUTES.chain, chain);
  });
}

/** The value of an attribute: a big-endian 32-bit number, a string, or nested attributes. */
type AttributeValue = number | string | NftExpression['write'];

const createExpression = (
  name: string,
  attributes: readonly [type: number, value: AttributeValue][],
): NftExpression => ({
  name,
  write: (data) => {
    for (const [type, value] of attributes) {
      if (typeof value === 'number') data.attribute(type, u32(value));
      else if (typeof value === 'string') data.attributeText(type, value);
      else data.nest(type, value);
    }
  },
});

const loadImmediate = (register: number, write: NftExpression['write']): NftExpression =>
  createExpression('immediate', [
    [NFT_IMMEDIATE_ATTRIBUTES.register, register],
    [NFT_IMMEDIATE_ATTRIBUTES.data, write],
  ]);

const verdict = (code: number, chain?: string): NftExpression =>
  loadImmediate(VERDICT_REGISTER, (data) => writeVerdict(data, code, chain));

export const acceptVerdict: NftExpression = verdict(ACCEPT);
export const dropVerdict: NftExpression = verdict(DROP);
export const gotoVerdict = (chain: string): NftExpression => verdict(GOTO, chain);
export const counterExpression = createExpression('counter', []);
export const notrackExpression = createExpression('notrack', []);

const compare = (operation: number, value: Uint8Array): NftExpression =>
  createExpression('cmp', [
    [NFT_CMP_ATTRIBUTES.register, REGISTER],
    [NFT_CMP_ATTRIBUTES.operation, operation],
    [NFT_CMP_ATTRIBUTES.data, dataValue(value)],
  ]);

type Relation = '==' | '!=';

const equals = (value: Uint8Array, relation: Relation = '=='): NftExpression =>
  compare(relation === '==' ? NFT_CMP_EQ : CMP_NOT_EQUAL, value);

/** Replaces the loaded value with `(value & mask) ^ xor`. */
const bitwise = (mask: Uint8Array, xor: Uint8Array = Buffer.alloc(mask.length)): NftExpression =>
  createExpression('bitwise', [
    [BITWISE.source, REGISTER],
    [BITWISE.target, REGISTER],
    [BITWISE.bytes, mask.length],
    [BITWISE.mask, dataValue(mask)],
    [BITWISE.xor, dataValue(xor)],
  ]);

const loadMeta = (key: number): NftExpression =>
  createExpression('meta', [
    [NFT_META_ATTRIBUTES.register, REGISTER],
    [NFT_META_ATTRIBUTES.key, key],
  ]);

/** Returns expressions that send every packet to a chain from `addMappedChain`. */
export function gotoViaMap({ name }: NftChainRef): NftExpression[] {
  const lookup = createExpression('lookup', [
    [LOOKUP.set, name],
    [LOOKUP.source, REGISTER],
    [LOOKUP.target, VERDICT_REGISTER],
  ]);
  // `nft` has no syntax for a constant key, so this is `meta mark & 0`.
  return [loadMeta(META.mark), bitwise(u32(0)), lookup];
}

/** Returns expressions that match every packet after a Unix time. This requires Linux 5.4. */
export function matchAfter(wallMs: number): NftExpression[] {
  const nanoseconds = Buffer.alloc(8);
  nanoseconds.writeBigUInt64BE(BigInt(Math.round(wallMs)) * 1_000_000n);
  // The kernel compares bytes, so the time must be big-endian.
  const toBigEndian = createExpression('byteorder', [
    [BYTE_ORDER.source, REGISTER],
    [BYTE_ORDER.target, REGISTER],
    [BYTE_ORDER.operation, HOST_TO_NETWORK],
    [BYTE_ORDER.bytes, 8],
    [BYTE_ORDER.wordBytes, 8],
  ]);
  return [loadMeta(META.timeNs), toBigEndian, compare(CMP_GREATER, nanoseconds)];
}

/**
 * Returns expressions that match an interface by name, or by prefix if the name ends in `*`. The
 * interface does not have to exist yet.
 */
export function matchInterface(
  key: 'iifname' | 'oifname',
  name: string,
  relation?: Relation,
): NftExpression[] {
  const bytes = Buffer.alloc(name.endsWith('*') ? name.length - 1 : INTERFACE_NAME_BYTES);
  bytes.write(name);
  return [loadMeta(META[key]), equals(bytes, relation)];
}

/** Returns expressions that match routed packets, but not local ones, at the postrouting hook. */
export const matchForwarded = (): NftExpression[] => [loadMeta(META.iif), equals(u32(0), '!=')];

/** Returns expressions that match frames for the reserved addresses, 01:80:c2:00:00:xx. */
export const matchReservedMac = (): NftExpression[] => [
  loadPayload(LINK_HEADER, 0, 5),
  equals(Buffer.from('0180c20000', 'hex')),
];

export const matchPriorityBit = (bit: number): NftExpression[] => [
  loadMeta(META.priority),
  bitwise(hostU32(bit)),
  equals(u32(0), '!='),
];

export function setPriorityBit(bit: number, isSet: boolean): NftExpression[] {
  const store = createExpression('meta', [
    [NFT_META_ATTRIBUTES.key, META.priority],
    [NFT_META_ATTRIBUTES.source, REGISTER],
  ]);
  return [loadMeta(META.priority), bitwise(hostU32(~bit), hostU32(isSet ? bit : 0)), store];
}

const IPV4_OFFSETS = { source: 12, destination: 16 } as const;
const IPV6_OFFSETS = { source: 8, destination: 24 } as const;

const loadPayload = (base: number, offset: number, bytes: number): NftExpression =>
  createExpression('payload', [
    [PAYLOAD.register, REGISTER],
    [PAYLOAD.base, base],
    [PAYLOAD.offset, offset],
    [PAYLOAD.bytes, bytes],
  ]);

/** Returns expressions that match bytes at an offset from the start of the UDP or TCP header. */
export const matchTransportBytes = (offset: number, value: Uint8Array): NftExpression[] => [
  loadPayload(TRANSPORT_HEADER, offset, value.length),
  equals(value),
];

/** Returns expressions that overwrite bytes of the UDP or TCP header, and update its checksum. */
export function setTransportBytes(
  offset: number,
  value: Uint8Array,
  checksumOffset: number,
): NftExpression[] {
  const store = createExpression('payload', [
    [PAYLOAD_WRITE.register, REGISTER],
    [PAYLOAD.base, TRANSPORT_HEADER],
    [PAYLOAD.offset, offset],
    [PAYLOAD.bytes, value.length],
    [PAYLOAD_WRITE.checksumType, INTERNET_CHECKSUM],
    [PAYLOAD_WRITE.checksumOffset, checksumOffset],
  ]);
  return [loadImmediate(REGISTER, dataValue(value)), store];
}

/** Returns expressions that match an IP protocol number. */
export const matchProtocol = (protocol: number, relation?: Relation): NftExpression[] => [
  loadMeta(META.l4proto),
  equals(Uint8Array.of(protocol), relation),
];

export const matchDestinationPort = (port: number): NftExpression[] =>
  matchTransportBytes(2, u32(port).subarray(2));

export const matchSourcePortAbove = (port: number): NftExpression[] => [
  loadPayload(TRANSPORT_HEADER, 0, 2),
  compare(CMP_GREATER, u32(port).subarray(2)),
];

/** Returns expressions for `tcp flags & (syn | ack) == syn`. Match the protocol first. */
export const matchInitialSyn = (): NftExpression[] => [
  loadPayload(TRANSPORT_HEADER, 13, 1),
  bitwise(Uint8Array.of(0x12)),
  equals(Uint8Array.of(0x02)),
];

/** Returns expressions that match an address against a network of the table's family. */
export function matchNetwork(
  field: 'source' | 'destination',
  network: Cidr,
  relation?: Relation,
): NftExpression[] {
  const { address, prefixLength } = networkOf(network);
  const bytes = ipBytes(address);
  const allOnes = ipFromBytes(Buffer.alloc(bytes.length, 0xff));
  const mask = ipBytes(networkOf({ address: allOnes, prefixLength }).address);
  const offsets = isIpv6(address) ? IPV6_OFFSETS : IPV4_OFFSETS;
  return [
    loadPayload(NETWORK_HEADER, offsets[field], bytes.length),
    // Omit the mask for a single address, as `nft` does, so that `nft` lists the rule in its usual
    // form.
    ...(prefixLength === 8 * bytes.length ? [] : [bitwise(mask)]),
    equals(bytes, relation),
  ];
}

/** Returns expressions that match the destination against a network, in an `inet` table. */
export const matchDestination = (network: Cidr, relation?: Relation): NftExpression[] => [
  loadMeta(META.nfproto),
  equals(Uint8Array.of(NFT_FAMILIES[isIpv6(network.address) ? 'ip6' : 'ip'])),
  ...matchNetwork('destination', network, relation),
];

/** Encodes a 32-bit integer in host byte order, which packet metadata uses. */
const hostU32 = (value: number): Uint8Array => new Uint8Array(Uint32Array.of(value).buffer);

/** Encodes a 32-bit integer in network byte order, as nftables requires. */
function u32(value: number): Uint8Array {
  const bytes = Buffer.alloc(4);
  bytes.writeInt32BE(value | 0);
  return bytes;
}

/** Returns a function that writes a constant, for use with `nest`. */
export const dataValue = (value: Uint8Array) => (data: NetlinkWriter) =>
  data.attribute(NFT_DATA_ATTRIBUTES.value, value);
