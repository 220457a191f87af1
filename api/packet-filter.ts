/** `POST /packet-filter`: what the packet filter of this host does with packets, as tried out. */
import { postEndpoint } from '../core/json-endpoint.js';

export const PacketFilterEndpoints = {
  /** This is a POST, and so restricted to root, because the router sends real probe packets. */
  probe: postEndpoint<PacketFilterRequest, PacketFilterReply>('/packet-filter'),
};

export interface PacketQuestion {
  /** IP address; null: this host. */
  readonly from: string | null;
  readonly fromPort: number;
  /** The same. */
  readonly to: string | null;
  readonly toPort: number;
  readonly protocol: 'tcp' | 'udp';
}

export interface PacketRefusal {
  /** What comes back is refused, not the packet itself. */
  readonly isAnswer: boolean;
  /** `FAMILY TABLE CHAIN`; null: something other than nftables refuses it. */
  readonly chain: string | null;
  /** As `nft` writes it; null: the policy of the chain. */
  readonly rule: string | null;
  /** The kernel knew already to which interface it leads. */
  readonly isRouted: boolean;
}

export interface PacketVerdict {
  /** null: it passes. */
  readonly refusal: PacketRefusal | null;
  /** The sender's address as the receiver sees it; null: it gets nothing. */
  readonly source: string | null;
}

export interface PacketFilterRequest {
  readonly packets: readonly PacketQuestion[];
}

export interface PacketFilterReply {
  /** In the order of the questions. */
  readonly verdicts: readonly PacketVerdict[];
}

export const MAX_PACKETS = 64;
