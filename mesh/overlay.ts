/**
 * The interface between the mesh and a data path. fastdp implements it; the mesh knows nothing
 * about the sockets, devices and threads behind it. All arguments can be structured-cloned, since
 * the data path may run on another thread. Calls never throw and never block; results arrive as
 * `OverlayEvent`.
 */
import type { Endpoint } from '../core/ip.js';
import type { PeerName } from '../core/peer-name.js';

/** The overlay of peers that announce none. */
export const OLD_STYLE_OVERLAY = 'sleeve';

/**
 * How datagrams are encrypted. The original supports `nacl` only. `none` means plaintext: there is
 * no password, or both ends trust the network between them.
 */
export type DataCipher = 'none' | 'nacl' | 'aes-256-gcm' | 'aegis-256';

/** The properties of an admitted TCP connection that overlays need. They never change. */
export interface OverlayPeering {
  /** Local id of the connection, unique in this process, never reused. */
  readonly connId: number;
  readonly localPeer: PeerName;
  readonly remotePeer: PeerName;
  /** XOR of both ends' connection ids; authenticates heartbeats. */
  readonly connectionUid: bigint;
  /** We opened the TCP connection. Part of the nonces. */
  readonly outbound: boolean;
  /**
   * Address of our end of the TCP connection, from which datagrams leave; empty: there is none, and
   * the kernel chooses.
   */
  readonly localIp: string;
  readonly remoteIp: string;
  /** The peer's UDP port; null for inbound connections, which learn it from a heartbeat. */
  readonly remotePort: number | null;
  /** Where else the peer may be, in both families: all are asked until one answers. */
  readonly others?: readonly Endpoint[];
  /** There is no TCP connection. */
  readonly isDirect?: boolean;
  /** The cipher that both ends agreed on. */
  readonly cipher: DataCipher;
  /**
   * The other end is also a TypeScript router and accepts frames without a final transport
   * checksum. Default: false. Always true with ciphers that original routers do not support.
   */
  readonly openChecksums?: boolean;
  /**
   * Frames are in the clear because of the network in which the other end is: they must go to no
   * other address, whoever sends heartbeats from there. Default: false.
   */
  readonly isPinned?: boolean;
  /** 32 bytes, of epoch 1; null if and only if the cipher is `none`. Secret. */
  readonly sessionKey: Uint8Array | null;
}

/** Forwarding tables computed from the topology; they replace the previous ones completely. */
export interface ForwardingTables {
  /** All peers in the topology. Frames from or to other peers are dropped. */
  readonly peers: ReadonlySet<PeerName>;
  /** Strict routes: destination peer → next hop. No entry for this router. */
  readonly unicast: ReadonlyMap<PeerName, PeerName>;
  /**
   * Peers to which frames go without a relay, whatever `unicast` says; none if it is absent.
   * Broadcasts and multicast streams keep the way of the topology, which doesn't have these links.
   */
  readonly direct?: ReadonlySet<PeerName>;
  /** Strict routes: original source peer → neighbours to which we forward its broadcasts. */
  readonly broadcast: ReadonlyMap<PeerName, readonly PeerName[]>;
  /** Peers that may be named in VXLAN headers, ourselves included; none if it is absent. */
  readonly shortIds?: ReadonlyMap<PeerName, number>;
  /** Peers behind relays, to which frames of this host never go unsealed; none if it is absent. */
  readonly sealed?: ReadonlySet<PeerName>;
}

/** What two hosts have agreed on to seal the frames that others relay between them. */
export interface PairKey {
  readonly cipher: Exclude<DataCipher, 'none' | 'nacl'>;
  /** 32 bytes. Secret; copied. */
  readonly key: Uint8Array;
  /** 0 to 255: names the key in frames. */
  readonly epoch: number;
  /** The other end has the key, so frames may be sealed with it. Else its first frame shows it. */
  readonly isReady: boolean;
}

/** Shown in status after the overlay's name; keys sorted when printed. */
export type OverlayAttributes = Readonly<Record<string, string | number | boolean>>;

export type OverlayEvent =
  /** The peer acknowledged our heartbeat, so both directions work, for the first time or again. */
  | { readonly type: 'established'; readonly connId: number }
  /** The overlay does not work at present and goes on trying; others are to be used meanwhile. */
  | { readonly type: 'held'; readonly connId: number; readonly reason: string }
  /** Send this to the peer's overlay over TCP. */
  | {
      readonly type: 'control';
      readonly connId: number;
      readonly subTag: number;
      readonly data: Uint8Array;
    }
  | {
      readonly type: 'attributes';
      readonly connId: number;
      readonly attributes: OverlayAttributes;
      /** Largest IP packet that reaches the neighbour, if the overlay has found out. */
      readonly pathMtu?: number;
    }
  /** Answers `renewKey`: what the neighbour seals with the key of this epoch can be opened. */
  | { readonly type: 'key-ready'; readonly connId: number; readonly epoch: number }
  /** Packets, or large ones, may no longer reach the neighbour; for overlays with `testPath`. */
  | { readonly type: 'path-in-doubt'; readonly connId: number }
  /** The overlay cannot be used for this connection. `code` is stable, `reason` is for people. */
  | {
      readonly type: 'failed';
      readonly connId: number;
      readonly code: string;
      readonly reason: string;
    }
  /**
   * Workloads here exchange frames with others at this peer, directly or through others. Repeated
   * every ACTIVE_INTERVAL_MS while they do.
   */
  | { readonly type: 'active'; readonly peer: PeerName }
  /** Frames to or from this peer need a key. Repeated every second while they do. */
  | { readonly type: 'pair-wanted'; readonly peer: PeerName }
  /** Where the neighbour gets our datagrams from, as it says. */
  | { readonly type: 'seen'; readonly connId: number; readonly endpoint: Endpoint }
  /** For streams that we relay: `setBranches` is to follow. */
  | { readonly type: 'branches-wanted'; readonly source: PeerName }
  /** A sealed frame that we relay is too large for its next hop, which takes packets of `mtu`. */
  | {
      readonly type: 'pair-too-big';
      readonly source: PeerName;
      readonly destination: PeerName;
      readonly mtu: number;
    };

export const ACTIVE_INTERVAL_MS = 30_000;

export interface Overlay {
  /** Its name in the `Overlays` feature, e.g. `sleeve`. */
  readonly name: string;
  /** It leaves some frames to the other overlays of the connection, which needs one of them. */
  readonly isPartial?: boolean;
  /** Partial, and it takes a share of another overlay's flows instead of replacing it. */
  readonly isLane?: boolean;
  /** Creates state for the connection. Datagrams from the peer are still ignored. */
  prepare(peering: OverlayPeering): void;
  /** The connection is in the topology: heartbeats may start. */
  confirm(connId: number): void;
  /** A control message from the peer's overlay arrived over TCP. Its content is untrusted. */
  handleControl(connId: number, subTag: number, data: Uint8Array): void;
  /**
   * The neighbour will seal with this key soon (peer/rekeying.ts). `key-ready` must follow.
   * Without this method an overlay has no keys.
   * @param key 32 bytes; the overlay wipes it.
   */
  renewKey?(connId: number, epoch: number, key: Uint8Array): void;
  /** The neighbour can open what is sealed with the key given last: seal with it from now on. */
  useNewKey?(connId: number): void;
  /** The connection ended. Unknown ids are ignored. */
  stop(connId: number): void;
  /** To find out at once whether large packets still reach the neighbour. */
  testPath?(connId: number): void;
  /** What another overlay has found out about the way to the neighbour, in bytes of IP packet. */
  setPathMtu?(connId: number, pathMtu: number): void;
  setForwarding(tables: ForwardingTables): void;
  /** For frames that others relay to and from the peer. */
  setPairKey?(peer: PeerName, key: PairKey): void;
  /** The largest packet that relays can bring to the peer, until the next key. */
  setPairMtu?(peer: PeerName, mtu: number): void;
  /**
   * Peers that get the source's broadcasts through us, and by which neighbour. Valid until the next
   * forwarding tables.
   */
  setBranches?(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void;
  /** The peer was removed from the topology: forget its MAC addresses. */
  forgetPeer(peer: PeerName): void;
  /** Receives all events. Set once, before the first call. */
  onEvent: (event: OverlayEvent) => void;
}
