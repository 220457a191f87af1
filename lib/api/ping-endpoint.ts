/** `GET /ping` sends one probe to a neighbouring router or to an overlay address. */
import { defineGetEndpoint, type QueryValues } from '../core/http/json-endpoint.js';

const QUERY = ['peer', 'address', 'bytes'] as const;
export type PingQuery = QueryValues<(typeof QUERY)[number]>;

/** API endpoint that sends one probe and waits up to 1.5 seconds for the reply. */
export const PING_ENDPOINT = defineGetEndpoint<PingReply, keyof PingQuery>('/ping', {
  query: QUERY,
});

export const buildPingQuery = (target: PingTarget): PingQuery =>
  'peer' in target ? { peer: target.peer, bytes: String(target.packetBytes) } : target;

export interface PingReply {
  /** The RTT, or null if the probe timed out. */
  readonly milliseconds: number | null;
  /**
   * The MAC address from which the reply came. Null if there was no reply, or if the probe was sent
   * to another Weave Net router rather than to an IP address.
   */
  readonly mac: string | null;
  /** Peer name of the host where the target is located, or null if unknown. */
  readonly peer: string | null;
}

export type PingTarget =
  | { readonly peer: string; readonly packetBytes: number }
  | { readonly address: string };

/** Minimum probe size, measured as an IP packet without the Ethernet header. */
export const MIN_PING_BYTES = 46;
export const MAX_PING_BYTES = 65_000;
