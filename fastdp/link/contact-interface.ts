/**
 * How a link knows whether its neighbour can be reached: `path-failover.ts` for routers of this
 * project, `legacy/heartbeats.ts` for others.
 */
import type { Timeout } from '../../core/clock.js';
import { type Endpoint, formatEndpoint } from '../../core/ip.js';
import type { SocketAddress, Way } from '../../core/socket-address.js';
import type { Traffic } from '../counters.js';

/**
 * Special frames with the connection's identity, told apart by their lengths. Originals know only
 * heartbeats.
 */
export const ContactFrame = {
  /** "I use this way." */
  heartbeat: 22,
  /** "Answer to where this comes from." */
  question: 23,
  answer: 24,
} as const;

export const isContactFrame = (frameBytes: number): boolean =>
  frameBytes >= ContactFrame.heartbeat && frameBytes <= ContactFrame.answer;

export type ContactFrame = (typeof ContactFrame)[keyof typeof ContactFrame];

export type ContactAction =
  | { readonly type: 'send-contact'; readonly frameBytes: ContactFrame; readonly way: Way }
  /** A path test is to be sent, which the original answers over its control connection. */
  | { readonly type: 'test-way' }
  | { readonly type: 'control'; readonly subTag: number; readonly data: Uint8Array }
  /** Where the neighbour gets our datagrams from, as it says. */
  | { readonly type: 'seen'; readonly endpoint: Endpoint };

export interface ContactOptions {
  /** The other end of the TCP connection. Its UDP port; 0 for the inbound end, which learns it. */
  readonly remote: SocketAddress;
  /** Our end, without a port: datagrams leave from there, as a multihomed peer expects it. */
  readonly source: SocketAddress | null;
  /** Where else the peer may be, in both families. */
  readonly others?: readonly SocketAddress[];
  /** There is no TCP connection that tells which address is the best. */
  readonly isDirect?: boolean;
  /** The connection works without this link, which never gives up but asks less often. */
  readonly isOptional?: boolean;
  /** Of two ways that the ends have chosen at the same moment, that of this end is kept. */
  readonly isLeader?: boolean;
  /** As it was measured last; null: not yet. */
  readonly roundTripMs?: () => number | null;
  /** Datagrams and frames exchanged with the neighbour. */
  readonly traffic: Traffic;
}

export interface Contact {
  /** null while the neighbour's port is unknown; nothing can be sent then. */
  readonly way: Way | null;
  /** Each end hears the other. */
  readonly works: boolean;
  /** Why it doesn't, for people. */
  readonly fault: string;
  start(nowMs: number): void;
  /** The frame has the connection's identity. */
  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void;
  /** Other datagrams come from there. */
  handleOtherPort(from: SocketAddress, nowMs: number): void;
  /** Any content; the unknown is ignored. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void;
  /** To be called every WATCH_MS while frames flow on any link. */
  watch(nowMs: number): void;
  /** Frames that pass beside this link, in the kernel, get no answer. */
  doubt?(nowMs: number): void;
  nextTimeout(): Timeout | null;
  handleTimeout(nowMs: number): void;
  pollAction(): ContactAction | null;
}

/** How often silence is looked for while frames flow. */
export const WATCH_MS = 250;

/** The end that does not hear the other knows best where datagrams are lost. */
export function explainSilence(
  { ip }: SocketAddress,
  way: Way | null,
  hearsPeer: boolean,
  peerHears: boolean,
): string {
  const remote = way?.remote;
  if (hearsPeer) {
    return `no UDP datagram of ours arrives at ${ip}; is UDP port ${remote?.port} open there?`;
  }
  if (peerHears || remote === undefined) {
    return `no UDP datagram from ${ip} arrives here; is the router's UDP port open on this host?`;
  }
  return `no UDP datagram from ${formatEndpoint(remote)} arrives; is that port open there, and the router's UDP port here?`;
}

export const ControlTag = {
  /** Original: the first heartbeat has arrived. */
  established: 1,
  fragmentationReceived: 2,
  mtuVerified: 3,
  /** Between our own routers: where your datagrams come from. Address 4 or 16 ‖ port u16be. */
  seen: 4,
  /** The same: nothing comes from you; show me where you are. */
  wanted: 5,
  /** In lanes: 1 if the link works at this end, else 0. */
  laneState: 6,
} as const;
