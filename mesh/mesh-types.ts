/** Options and inputs of the mesh, and the actions that its runner carries out. */
import type { Clock } from '../core/clock.js';
import type { Cidr, Ip } from '../core/ip.js';
import type { Logger } from '../core/log.js';
import type { PeerName } from '../core/peer-name.js';
import type { Random } from '../core/random.js';
import type { KeyBook, SignatureCheck } from './members/key-book.js';
import type { Members } from './members/members.js';
import type { Overlay } from './overlay.js';
import type { ProtocolVersion } from './peer/connection.js';
import type { DialAction } from './peer/dial.js';
import type { NameHolder } from './peer/duplicate-peer-name.js';
import type { KnownPeer } from './peer/known-neighbours.js';
import type { Cipher } from './peer/negotiate-cipher.js';

export interface MeshOptions {
  readonly name: PeerName;
  readonly nickname: string;
  /** Identifies this run of the router: random, never 0. */
  readonly uid: bigint;
  /** 12 random bits; null (no short id) only in tests that imitate old peers. */
  readonly shortId: number | null;
  /** TCP and UDP port. Discovered peers are assumed to use the same one. */
  readonly port: number;
  /** null: the network has no password, and sessions are not encrypted. */
  readonly members: Members | null;
  readonly minVersion: ProtocolVersion;
  readonly maxVersion: ProtocolVersion;
  /** Dial addresses learnt from other peers. */
  readonly discovery: boolean;
  /** Maximum number of connections, inbound and outbound; 0: no limit. */
  readonly connLimit: number;
  /** With up to so many hosts, a connection to each of them; DEFAULT_EAGER unless given. */
  readonly eager?: number;
  readonly trustedSubnets: readonly Cidr[];
  /** Addresses of the overlay, over which no peer is to be reached. Default: none. */
  readonly isOwn?: ((ip: Ip) => boolean) | undefined;
  /** Accepted ciphers for encrypted datagrams, best first; never empty. */
  readonly ciphers: readonly Cipher[];
  /** Additional keys for the feature map. Routers that do not know them ignore them. */
  readonly extraFeatures: Readonly<Record<string, string>>;
}

export interface MeshModules {
  readonly random: Random;
  /** Instead of those of the members, for simulations without a password. */
  readonly keys?: KeyBook;
  readonly isSigned?: SignatureCheck;
  /** Measures how long work takes, see RouteScheduler. The time of inputs is passed with them. */
  readonly clock?: Clock;
  /** Best first, e.g. fastdp before sleeve; not empty. The mesh sets their `onEvent`. */
  readonly overlays: readonly Overlay[];
  readonly log: Logger;
}

/** An accepted or dialled TCP connection. Addresses as `ip:port`. */
export interface NewSocket {
  /** Unique in this process, never reused. */
  readonly connId: number;
  readonly remoteAddr: string;
  readonly localAddr: string;
  /** Of a dialled connection: as the `dial` action named it. Default: `remoteAddr`. */
  readonly target?: string;
  /** Where the peer may reach this host as well, in both families; it may tell others. */
  readonly ownAddresses?: readonly Ip[];
}

export type MeshAction =
  | DialAction
  /** If the socket blocks, call handleBlocked before the next poll. */
  | { readonly type: 'write'; readonly connId: number; readonly bytes: Uint8Array }
  /** @property graceful true: send pending writes, then end the connection. false: reset it. */
  | {
      readonly type: 'close';
      readonly connId: number;
      readonly code: string;
      readonly graceful: boolean;
    }
  /**
   * If nothing that was written to this connection is acknowledged within a second or two, its
   * other end is gone: call handleSocketClosed then.
   */
  | { readonly type: 'probe'; readonly connId: number }
  /** Save `members.state()` for the next start. */
  | { readonly type: 'members-changed' }
  /** Another host keeps our peer name. All sessions have ended; start again with another name. */
  | { readonly type: 'name-lost'; readonly holder: NameHolder }
  /** Save these for the next start: direct peers, as the user wrote them, and neighbours. */
  | {
      readonly type: 'targets-changed';
      readonly texts: readonly string[];
      readonly neighbours: readonly KnownPeer[];
    };
