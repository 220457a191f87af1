/** `GET /ping`: one probe to a neighbouring router, or to whoever uses an address. */
import { getEndpoint, type QueryValues } from '../core/json-endpoint.js';

const QUERY = ['peer', 'address', 'bytes'] as const;
export type PingQuery = QueryValues<(typeof QUERY)[number]>;

/** Sends one probe. The reply can take a second and a half. */
export const PING = getEndpoint<PingReply, keyof PingQuery>('/ping', { query: QUERY });

export const pingQuery = (target: PingTarget): PingQuery =>
  'peer' in target ? { peer: target.peer, bytes: String(target.packetBytes) } : target;

export interface PingReply {
  /** Round trip; null: no answer in time. */
  readonly milliseconds: number | null;
  /** Who answered for the address; null: nobody, or a router was asked. */
  readonly mac: string | null;
  /** Peer name of the host that it is on; null: not known. */
  readonly peer: string | null;
}

export type PingTarget =
  | { readonly peer: string; readonly packetBytes: number }
  | { readonly address: string };

/** Of a packet as workloads send it, without its Ethernet header. */
export const MIN_PING_BYTES = 46;
export const MAX_PING_BYTES = 65_000;
