/** Attribute numbers for nftables netlink messages. Source: linux/netfilter/nf_tables.h. */

/** The nfnetlink subsystem ID of nftables. */
export const NFNL_SUBSYS_NFTABLES = 10;
const messageType = (number: number): number => (NFNL_SUBSYS_NFTABLES << 8) | number;
export const NFT_MESSAGES = {
  newTable: messageType(0),
  getTable: messageType(1),
  deleteTable: messageType(2),
  newChain: messageType(3),
  getChain: messageType(4),
  deleteChain: messageType(5),
  newRule: messageType(6),
  getRule: messageType(7),
  deleteRules: messageType(8),
  newSet: messageType(9),
  getSet: messageType(10),
  newElements: messageType(12),
  getElements: messageType(13),
  deleteElements: messageType(14),
  getObjects: messageType(19),
  newGeneration: messageType(15),
  getGeneration: messageType(16),
  trace: messageType(17),
} as const;
/** Address family numbers. Source: linux/netfilter.h. */
export const NFT_FAMILIES = { inet: 1, ip: 2, arp: 3, netdev: 5, bridge: 7, ip6: 10 } as const;
/** Size of `struct nfgenmsg`, which precedes the attributes. */
export const NFGENMSG_BYTES = 4;
/** The table name attribute, which has the same number in all message types. */
export const NFTA_TABLE_NAME = 1;
export const NFT_CHAIN_ATTRIBUTES = { table: 1, name: 3, hook: 4, policy: 5, type: 7 } as const;
export const NFT_HOOK_ATTRIBUTES = { number: 1, priority: 2 } as const;
export const NFT_RULE_ATTRIBUTES = {
  table: 1,
  chain: 2,
  handle: 3,
  expressions: 4,
  userdata: 7,
} as const;
export const NFTA_LIST_ELEM = 1;
export const NFT_EXPRESSION_ATTRIBUTES = { name: 1, data: 2 } as const;
export const NFT_IMMEDIATE_ATTRIBUTES = { register: 1, data: 2 } as const;
export const NFT_META_ATTRIBUTES = { register: 1, key: 2, source: 3 } as const;
export const NFT_CMP_ATTRIBUTES = { register: 1, operation: 2, data: 3 } as const;
export const NFT_CMP_EQ = 0;
export const NFT_DATA_ATTRIBUTES = { value: 1, verdict: 2 } as const;
export const NFT_VERDICT_ATTRIBUTES = { code: 1, chain: 2 } as const;
/** The TLV type under which `nft` stores comments in the user data of rules and elements. */
export const NFT_USERDATA_COMMENT_TYPE = 0;
