/** Attribute numbers for nftables netlink messages. Source: linux/netfilter/nf_tables.h. */

/** The nfnetlink subsystem ID of nftables. */
export const NFTABLES = 10;
/** Size of `struct nfgenmsg`, which precedes the attributes. */
export const NFGENMSG_BYTES = 4;
/** The table name attribute, which has the same number in all message types. */
export const TABLE_NAME = 1;
export const CHAIN = { table: 1, name: 3, hook: 4, policy: 5, type: 7 } as const;
export const HOOK = { number: 1, priority: 2 } as const;
export const RULE = { table: 1, chain: 2, handle: 3, expressions: 4, userdata: 7 } as const;
export const LIST_ELEMENT = 1;
export const EXPRESSION = { name: 1, data: 2 } as const;
export const IMMEDIATE = { register: 1, data: 2 } as const;
export const META = { register: 1, key: 2 } as const;
export const COMPARE = { register: 1, operation: 2, data: 3 } as const;
export const EQUAL = 0;
export const DATA = { value: 1, verdict: 2 } as const;
export const VERDICT = { code: 1, chain: 2 } as const;
/** The TLV type under which `nft` stores comments in the user data of rules and elements. */
export const USERDATA_COMMENT = 0;
