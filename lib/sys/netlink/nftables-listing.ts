/**
 * Lists nftables chains and rules over netlink, without running `nft`, in enough detail to detect
 * changes by other programs.
 * Source: linux/netfilter/nf_tables.h, nfnetlink.h.
 */

import { createHash } from 'node:crypto';
import type { NftChainInfo, NftRuleInfo } from '../../core/nftables-types.ts';
import { Netlink } from './netlink.ts';
import { NETLINK_NETFILTER } from './netlink-event-socket.ts';
import {
  EMPTY,
  type NetlinkMessage,
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  parseAttributeList,
  parseNetlinkAttributes,
  parseStringAttribute,
} from './netlink-message.ts';
import {
  NFGENMSG_BYTES,
  NFT_CHAIN_ATTRIBUTES,
  NFT_CMP_ATTRIBUTES,
  NFT_CMP_EQ,
  NFT_DATA_ATTRIBUTES,
  NFT_EXPRESSION_ATTRIBUTES,
  NFT_HOOK_ATTRIBUTES,
  NFT_IMMEDIATE_ATTRIBUTES,
  NFT_MESSAGES,
  NFT_META_ATTRIBUTES,
  NFT_RULE_ATTRIBUTES,
  NFT_VERDICT_ATTRIBUTES,
  NFTA_TABLE_NAME,
} from './nftables-attributes.ts';

const SET = { name: 2, flags: 3, keyType: 4, dataType: 6, timeout: 11 } as const;
const OBJECT = { name: 2, data: 4 } as const;
const COUNTER = { bytes: 1, packets: 2 } as const;
const SET_CONSTANT = 0x2;
const SET_TIMEOUT = 0x10;
const SET_FILLED_BY_RULES = 0x20;
const ELEMENTS = 3;
const ELEMENT_TIMEOUT = 4;
const META_OIFNAME = 7;
/** The attribute that holds the name of an iptables match or target. */
const EXTENSION_NAME = 1;
/** Verdict names by code. Source: linux/netfilter/nf_tables.h, linux/netfilter.h. */
const VERDICTS = new Map([
  [0, 'drop'],
  [1, 'accept'],
  [-3, 'jump'],
  [-4, 'goto'],
  [-5, 'return'],
]);
const POLICY_DROP = 0;
const ANY_FAMILY = 0;

/** Returns all nftables chains in the calling thread's network namespace. */
export function listNftablesChains(): NftChainInfo[] {
  return dump(() => new NetlinkWriter(NFT_MESSAGES.getChain, REQUEST).u8(0, 0, 0, 0)).map(
    parseChain,
  );
}

/** Returns the named counters of a table that has no other kind of object, by name. */
export const readNftablesCounters = (family: number, table: string) =>
  new Map(dump(() => buildObjectsRequest(family, table)).map(parseCounter));

/** Returns the packets of the named counters in the tables of any family, summed by name. */
export function sumNftablesCounters(tables: readonly string[]): Record<string, number> {
  using netlink = new Netlink(NETLINK_NETFILTER);
  const sums: Record<string, number> = Object.create(null);
  for (const table of tables) {
    const objects = netlink.dump(() => buildObjectsRequest(ANY_FAMILY, table), 'list counters');
    for (const [name, { packets }] of objects.map(parseCounter))
      sums[name] = (sums[name] ?? 0) + packets;
  }
  return sums;
}

const buildObjectsRequest = (family: number, table: string): NetlinkWriter =>
  new NetlinkWriter(NFT_MESSAGES.getObjects, REQUEST)
    .u8(family, 0, 0, 0)
    .attributeText(NFTA_TABLE_NAME, table);

function parseCounter({ body }: NetlinkMessage) {
  const object = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
  const data = parseNetlinkAttributes(object.get(OBJECT.data));
  const read = (type: number): number => Number(data.get(type)?.readBigUInt64BE() ?? 0);
  const value = { bytes: read(COUNTER.bytes), packets: read(COUNTER.packets) };
  return [parseStringAttribute(object.get(OBJECT.name)), value] as const;
}

/**
 * Returns a hash of an nftables table's flags, chains, rules, sets and elements, or an empty string
 * if the table does not exist. The hash ignores counter values, elements that have a timeout, and
 * the contents of dynamic sets. Deleting a rule and adding it again can change the hash, because
 * the rule gets a new handle.
 */
export function hashNftablesTable(family: number, table: string): string {
  using netlink = new Netlink(NETLINK_NETFILTER);
  const name = Buffer.from(`${table}\0`);
  const list = (type: number, set?: string): Buffer[] => {
    const request = (): NetlinkWriter => {
      const writer = new NetlinkWriter(type, REQUEST).u8(family, 0, 0, 0);
      writer.attributeText(NFTA_TABLE_NAME, table);
      return set === undefined ? writer : writer.attributeText(SET.name, set);
    };
    return (
      netlink
        .dump(request, `list table ${table}`)
        .map(({ body }) => body.subarray(NFGENMSG_BYTES))
        // Older kernels ignore the table name in the request and dump all tables, so filter by name
        // here. The table name is the first attribute of each message.
        .filter((body) => name.equals(body.subarray(4, 4 + name.length)))
    );
  };
  const tables = list(NFT_MESSAGES.getTable);
  if (tables.length === 0) return '';
  const hash = createHash('sha256');
  for (const part of [...tables, ...list(NFT_MESSAGES.getChain)]) hash.update(part);
  for (const rule of list(NFT_MESSAGES.getRule)) {
    hash.update(rule.includes('counter') ? ruleDigest(parseNetlinkAttributes(rule)) : rule);
  }
  for (const set of list(NFT_MESSAGES.getSet).map((body) => parseNetlinkAttributes(body))) {
    const flags = set.get(SET.flags)?.readUInt32BE() ?? 0;
    // Skip constant sets, because they cannot be modified.
    if ((flags & SET_CONSTANT) !== 0) continue;
    for (const type of Object.values(SET)) hash.update(set.get(type) ?? EMPTY);
    if ((flags & SET_FILLED_BY_RULES) !== 0) continue;
    for (const elements of list(
      NFT_MESSAGES.getElements,
      parseStringAttribute(set.get(SET.name)),
    )) {
      const parts = (flags & SET_TIMEOUT) === 0 ? [elements] : permanentElements(elements);
      for (const part of parts) hash.update(part);
    }
  }
  return hash.digest('hex');
}

const permanentElements = (elements: Buffer): Buffer[] =>
  parseAttributeList(parseNetlinkAttributes(elements).get(ELEMENTS)).filter(
    (element) => !parseNetlinkAttributes(element).has(ELEMENT_TIMEOUT),
  );

/**
 * Returns the rules of a chain in order. Unlike `nft list chain`, this does not fetch set elements,
 * because a set may have hundreds of thousands.
 */
export function readNftablesRules(family: number, table: string, chain: string): NftRuleInfo[] {
  const rules = dump(() =>
    new NetlinkWriter(NFT_MESSAGES.getRule, REQUEST)
      .u8(family, 0, 0, 0)
      .attributeText(NFT_RULE_ATTRIBUTES.table, table)
      .attributeText(NFT_RULE_ATTRIBUTES.chain, chain),
  );
  return rules.flatMap(({ body }) => {
    const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
    const isOf = (type: number, name: string) =>
      parseStringAttribute(attributes.get(type)) === name;
    return isOf(NFT_RULE_ATTRIBUTES.table, table) && isOf(NFT_RULE_ATTRIBUTES.chain, chain)
      ? [parseRule(attributes)]
      : [];
  });
}

function parseRule(attributes: ReadonlyMap<number, Buffer>): NftRuleInfo {
  return {
    handle: Number(attributes.get(NFT_RULE_ATTRIBUTES.handle)?.readBigUInt64BE() ?? 0),
    digest: ruleDigest(attributes),
    expressionSummaries: parseAttributeList(attributes.get(NFT_RULE_ATTRIBUTES.expressions)).map(
      describe,
    ),
  };
}

function describe(expression: Buffer): string {
  const parts = parseNetlinkAttributes(expression);
  const name = parseStringAttribute(parts.get(NFT_EXPRESSION_ATTRIBUTES.name));
  const data = parseNetlinkAttributes(parts.get(NFT_EXPRESSION_ATTRIBUTES.data));
  const number = (type: number): number | undefined => data.get(type)?.readInt32BE(0);
  if (name === 'match' || name === 'target') return parseStringAttribute(data.get(EXTENSION_NAME));
  if (name === 'meta' && number(NFT_META_ATTRIBUTES.key) === META_OIFNAME) return 'oifname';
  if (name === 'cmp' && number(NFT_CMP_ATTRIBUTES.operation) === NFT_CMP_EQ) {
    return `== ${parseStringAttribute(parseNetlinkAttributes(data.get(NFT_CMP_ATTRIBUTES.data)).get(NFT_DATA_ATTRIBUTES.value))}`;
  }
  if (name !== 'immediate') return name;
  const verdict = parseNetlinkAttributes(data.get(NFT_IMMEDIATE_ATTRIBUTES.data)).get(
    NFT_DATA_ATTRIBUTES.verdict,
  );
  if (verdict === undefined) return name;
  const { code, chain } = NFT_VERDICT_ATTRIBUTES;
  const values = parseNetlinkAttributes(verdict);
  const text = VERDICTS.get(values.get(code)?.readInt32BE(0) ?? 0) ?? 'verdict';
  const target = values.get(chain);
  return target === undefined ? text : `${text} ${parseStringAttribute(target)}`;
}

/** Hashes a rule's comment and expressions, ignoring counter values. */
function ruleDigest(attributes: ReadonlyMap<number, Buffer>): string {
  const expressions = parseAttributeList(attributes.get(NFT_RULE_ATTRIBUTES.expressions)).flatMap(
    (expression) => {
      const parts = parseNetlinkAttributes(expression);
      const name = parts.get(NFT_EXPRESSION_ATTRIBUTES.name) ?? EMPTY;
      return parseStringAttribute(name) === 'counter'
        ? [name]
        : [name, parts.get(NFT_EXPRESSION_ATTRIBUTES.data) ?? EMPTY];
    },
  );
  const hash = createHash('sha256');
  for (const part of [attributes.get(NFT_RULE_ATTRIBUTES.userdata) ?? EMPTY, ...expressions]) {
    // Prefix each part with its length, so that the boundaries between parts are unambiguous.
    hash.update(`${part.length} `).update(part);
  }
  return hash.digest('hex');
}

function parseChain({ body }: NetlinkMessage): NftChainInfo {
  const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
  const hook = attributes.get(NFT_CHAIN_ATTRIBUTES.hook);
  const place = hook === undefined ? null : parseNetlinkAttributes(hook);
  return {
    family: body.readUInt8(0),
    table: parseStringAttribute(attributes.get(NFT_CHAIN_ATTRIBUTES.table)),
    name: parseStringAttribute(attributes.get(NFT_CHAIN_ATTRIBUTES.name)),
    hook:
      place === null
        ? null
        : {
            number: place.get(NFT_HOOK_ATTRIBUTES.number)?.readUInt32BE(0) ?? 0,
            type: parseStringAttribute(attributes.get(NFT_CHAIN_ATTRIBUTES.type)),
            dropsByDefault:
              attributes.get(NFT_CHAIN_ATTRIBUTES.policy)?.readUInt32BE(0) === POLICY_DROP,
          },
  };
}

function dump(makeRequest: () => NetlinkWriter): NetlinkMessage[] {
  using netlink = new Netlink(NETLINK_NETFILTER);
  return netlink.dump(makeRequest, 'list nftables rules');
}

const REQUEST = NLM_F_REQUEST | NLM_F_DUMP;

const NFTA_GEN_ID = 1;

/**
 * Returns the ruleset's generation, which every transaction increments.
 * @throws {SysError} If the netlink request fails.
 */
export function readNftablesGeneration(): number {
  using netlink = new Netlink(NETLINK_NETFILTER);
  const request = new NetlinkWriter(NFT_MESSAGES.getGeneration, NLM_F_REQUEST | NLM_F_ACK);
  const [reply] = netlink.request(request.u8(0, 0, 0, 0), 'read the ruleset generation');
  const id = parseNetlinkAttributes(reply?.body.subarray(NFGENMSG_BYTES)).get(NFTA_GEN_ID);
  return id?.readUInt32BE() ?? Number.NaN;
}
