/**
 * Types for the nftables chains, rules and set elements that lib/sys/netlink reads and modifies.
 * Source: linux/netfilter/nf_tables.h.
 */

/** Identifies an nftables table by family and name. */
export interface NftTableName {
  readonly family: 'ip' | 'ip6' | 'inet' | 'arp' | 'bridge';
  readonly name: string;
}

/** An nftables chain as listed by the kernel. It may belong to any program. */
export interface NftChainInfo {
  /** The numeric address family, such as 2 for `ip`. */
  readonly family: number;
  readonly table: string;
  readonly name: string;
  /** The hook of a base chain, or null for a regular chain. */
  readonly hook: {
    /**
     * The number of the netfilter hook to which the chain is attached. Hook numbers depend on the
     * address family; see linux/netfilter.h.
     */
    readonly number: number;
    /** The chain type: `filter`, `nat` or `route`. */
    readonly type: string;
    readonly dropsByDefault: boolean;
  } | null;
}

export interface NftRuleInfo {
  /** The handle that identifies the rule when it is modified or deleted. */
  readonly handle: number;
  /** A digest of the rule's comment and expressions, ignoring counter values. */
  readonly digest: string;
  /**
   * A short description of each of the rule's expressions. Most are described by their kernel name,
   * such as `payload`. A verdict is written like `accept` or `jump NAME`, and an equality test like
   * `== TEXT`. An iptables match or target is described by its own name.
   */
  readonly expressionSummaries: readonly string[];
}

/** A base chain whose only rule passes packets to another chain. */
export interface NftBaseChainSpec {
  readonly table: string;
  readonly name: string;
  /**
   * The number of the netfilter hook to which the chain is attached, as defined in
   * linux/netfilter_bridge.h.
   */
  readonly hook: number;
  readonly priority: number;
  /** The name of the chain to which the base chain sends all packets with `goto`. */
  readonly gotoChain: string;
}

/** An element of an nftables set. */
export interface NftSetElement {
  readonly table: string;
  readonly set: string;
  /** The element's key in the kernel's binary format. */
  readonly key: Uint8Array;
  /** An optional comment. It must not exceed 127 bytes, or `nft` cannot list the set. */
  readonly comment?: string;
  /** Time after which the kernel removes the element. The set must have `flags timeout`. */
  readonly timeoutMs?: number;
}

/** An atomic update to the set elements of `bridge` family tables. */
export interface NftSetElementUpdate {
  /** Elements to delete. Elements that do not exist are ignored. */
  readonly removed: readonly NftSetElement[];
  readonly added: readonly NftSetElement[];
  /**
   * Base chains to change in the same transaction. The chains are attached to their netfilter hooks
   * if `isHooked` is true, and are removed otherwise.
   */
  readonly hooks?: { readonly chains: readonly NftBaseChainSpec[]; readonly isHooked: boolean };
}

/** A set element as listed by the kernel. */
export interface NftSetElementInfo {
  readonly key: Buffer;
  /** The element's comment, or an empty string if it has none. */
  readonly comment: string;
  /** The element's packet count, or 0 if it has no counter. */
  readonly packets: number;
  /** Whether the element has a timeout. */
  readonly hasTimeout: boolean;
}

/** An nftables trace event: a rule that matched a packet, or a chain policy that applied to it. */
export interface NftTraceEvent {
  /** The trace ID, which identifies the packet. */
  readonly id: number;
  /** The numeric address family. */
  readonly family: number;
  readonly table: string;
  readonly chain: string;
  /** The handle of the matching rule, or null if the chain policy applied. */
  readonly handle: number | null;
  readonly isDrop: boolean;
  /**
   * Whether the packet has an output interface. The kernel reports this only in the first trace
   * event of each netfilter hook.
   */
  readonly isRouted: boolean;
  /**
   * The packet's network and transport headers. The kernel includes them only in the first trace
   * event of each netfilter hook, so the buffer is empty in other events.
   */
  readonly packet: Buffer;
}
