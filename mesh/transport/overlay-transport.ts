/**
 * The interface between the mesh and a data path such as fastdp. The mesh knows nothing about the
 * data path's sockets, devices or threads. All arguments must be structured-cloneable, because the
 * data path may run on another thread. Methods never throw or block, and results arrive as
 * `TransportEvent`s.
 */
import type { Endpoint } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

/** The overlay transport to use with a peer whose handshake lists no transports. */
export const DEFAULT_TRANSPORT_NAME = 'sleeve';

/**
 * The cipher for datagrams. Weave Net 2 only supports `nacl`. `none` means plaintext, which is used
 * when there is no password or both ends are in trusted subnets.
 */
export type DataCipher = 'none' | 'nacl' | 'aes-256-gcm' | 'aegis-256' | 'chacha20-poly1305';

/** The immutable properties of an admitted connection that overlay transports need. */
export interface TransportConnectionParams {
  /** A local connection ID that is unique within this process and never reused. */
  readonly connId: number;
  readonly localPeer: PeerName;
  readonly remotePeer: PeerName;
  /**
   * An ID for the connection that both ends share. It is the XOR of the random IDs that they
   * exchanged in the handshake. Heartbeats include it to prove that they belong to this connection.
   */
  readonly connectionUid: bigint;
  /**
   * Whether this router opened the TCP connection. The flag is included in nonces, so that the two
   * directions never share a nonce.
   */
  readonly outbound: boolean;
  /**
   * The local address of the TCP connection, used as the source of datagrams. If empty, the kernel
   * chooses.
   */
  readonly localIp: string;
  readonly remoteIp: string;
  /**
   * The peer's UDP port. It is null for an inbound connection, where the port is learned from the
   * peer's first heartbeat.
   */
  readonly remotePort: number | null;
  /** The peer's alternative IPv4 and IPv6 endpoints, which are all probed until one responds. */
  readonly alternativeEndpoints?: readonly Endpoint[];
  /** Whether both ends can carry datagrams over the TCP connection. Defaults to false. */
  readonly hasTcpFallback?: boolean;
  /** The cipher that both ends agreed on. */
  readonly cipher: DataCipher;
  /**
   * Whether the peer accepts frames whose TCP or UDP checksum has not been completed (checksum
   * offload). Defaults to false, because Weave Net 2 peers do not. It is always true for ciphers
   * that Weave Net 2 does not support.
   */
  readonly partialChecksums?: boolean;
  /**
   * Whether datagrams must always be sent to `remoteIp`, even if the peer's heartbeats arrive from
   * a different address. This is set when encryption is off because the peer is in a trusted
   * subnet. Defaults to false.
   */
  readonly isPinned?: boolean;
  /**
   * The connection's initial 32-byte session key (epoch 1), which must be kept secret. It is null
   * if and only if the cipher is `none`.
   */
  readonly sessionKey: Uint8Array | null;
}

/**
 * Forwarding tables computed from the topology. Each update replaces the previous tables
 * completely.
 */
export interface ForwardingTables {
  /** All peers in the topology. Frames from or to other peers are dropped. */
  readonly peers: ReadonlySet<PeerName>;
  /**
   * Maps each destination peer to the next hop towards it. Only established links are used. There
   * is no entry for this router itself.
   */
  readonly unicast: ReadonlyMap<PeerName, PeerName>;
  /**
   * The neighbour through which each peer receives this router's broadcasts. It differs from
   * `unicast` where a cheaper relay was chosen. A peer that is missing here follows `unicast`.
   */
  readonly ownBranches?: ReadonlyMap<PeerName, PeerName>;
  /**
   * Peers to which unicast frames are sent directly, regardless of the next hop in `unicast`. An
   * example is a peer reached by NAT hole punching. Broadcast and multicast frames use these links
   * only if `broadcast` lists them.
   */
  readonly direct?: ReadonlySet<PeerName>;
  /** Peers whose link works but must not carry frames, because the relayed path is better. */
  readonly avoided?: ReadonlySet<PeerName>;
  /**
   * For each source peer, the neighbours to which its broadcasts are forwarded over established
   * links.
   */
  readonly broadcast: ReadonlyMap<PeerName, readonly PeerName[]>;
  /**
   * Maps each peer, including this router, to the 12-bit short ID that identifies it in VXLAN
   * headers.
   */
  readonly shortIds?: ReadonlyMap<PeerName, number>;
  /**
   * The relayed peers for which every frame must be encrypted end to end.
   */
  readonly sealed?: ReadonlySet<PeerName>;
  /** Which received frames must be encrypted end to end. Absent if the network has no password. */
  readonly sealingPolicy?: SealingPolicy | undefined;
}

/** The exceptions to the rule that a relayed unicast frame must be encrypted end to end. */
export interface SealingPolicy {
  /** The peers that may run Weave Net 2, which has no end-to-end encryption. */
  readonly legacyPeers: ReadonlySet<PeerName>;
  /**
   * Whether frames for MAC addresses that this host does not know are exempt. They are in a large
   * network, where one flooded frame would otherwise start a key exchange with every host.
   */
  readonly exemptsUnknownMacs: boolean;
}

/** The end-to-end key with which two hosts encrypt frames that other peers relay. */
export interface PairKey {
  readonly cipher: Exclude<DataCipher, 'none' | 'nacl'>;
  /** The secret 32-byte key. The overlay transport copies it. */
  readonly key: Uint8Array;
  /** A number from 0 to 255 that identifies the key in frames. */
  readonly epoch: number;
  /**
   * Whether the peer is known to have installed this key. If false, this host does not encrypt with
   * the key until it has received a frame that the peer encrypted with it.
   */
  readonly isReady: boolean;
}

/** Attributes shown after the overlay transport's name in status output, sorted by key. */
export type TransportAttributes = Readonly<Record<string, string | number | boolean>>;

/** The cost of a link without known problems. A link with a lower RTT costs the same. */
export const GOOD_LINK_COST_MS = 40;
/** The cost of a link that should only be used if there is no reasonably clean path. */
export const LAST_RESORT_COST_MS = 2_000;

/** The cost of a link that is worse than a good link. The costs along a path add up. */
export interface LinkCost {
  /** The RTT plus penalties for loss and outages, in whole milliseconds. */
  readonly ms: number;
  readonly reason: 'delay' | 'loss' | 'outages' | 'blocked-udp' | 'unknown';
  /**
   * The current packet loss if the reason is `loss`. It is 0 or missing once the loss has ended.
   */
  readonly lossPercent?: number;
}

/** Whether a cost was measured, or is inherent in the transport. The higher cost counts. */
export type LinkCostSource = 'probes' | 'transport';

/** The workload traffic on a link since the previous report. */
export interface LinkTraffic {
  readonly framesSent: number;
  readonly framesReceived: number;
  /** The size of the frames in both directions. */
  readonly bytes: number;
}

export type TransportEvent =
  /**
   * The kernel fast path or a lane has carried traffic. The event repeats several times per second.
   */
  | { readonly type: 'traffic'; readonly connId: number; readonly traffic: LinkTraffic }
  /** The cost of the link has changed. It is null if the link is good again. */
  | {
      readonly type: 'cost';
      readonly connId: number;
      readonly source: LinkCostSource;
      readonly cost: LinkCost | null;
    }
  /**
   * The peer has acknowledged a heartbeat, so the overlay transport now works in both directions.
   * If `udpFault` is set, the transport works only over TCP, and the text says what is wrong with
   * UDP. The event is repeated when that changes.
   */
  | { readonly type: 'established'; readonly connId: number; readonly udpFault?: string }
  /**
   * A datagram to send over the TCP connection. The mesh keeps a queue for each `flow`, and drops
   * datagrams from a long one. A connection must use only a small number of flows.
   */
  | {
      readonly type: 'datagram';
      readonly connId: number;
      readonly datagram: Uint8Array;
      readonly flow: number;
    }
  /**
   * The overlay transport is not working but keeps retrying. Other transports should be used in the
   * meantime.
   */
  | { readonly type: 'held'; readonly connId: number; readonly reason: string }
  /** A control message to send to the peer's overlay transport over TCP. */
  | {
      readonly type: 'control';
      readonly connId: number;
      readonly subTag: number;
      readonly data: Uint8Array;
    }
  | {
      readonly type: 'attributes';
      readonly connId: number;
      readonly attributes: TransportAttributes;
      /** The path MTU to the neighbour, if the overlay transport has discovered it. */
      readonly pathMtu?: number;
    }
  /** Acknowledges `renewKey`: the overlay transport can now decrypt with this epoch's key. */
  | { readonly type: 'key-ready'; readonly connId: number; readonly epoch: number }
  /**
   * The path to the neighbour may be down, or its MTU may have shrunk. In response, the mesh calls
   * `testPath` on all transports of the connection.
   */
  | { readonly type: 'path-in-doubt'; readonly connId: number }
  /**
   * The overlay transport cannot be used for this connection. `code` is stable, and `reason` is
   * human-readable.
   */
  | {
      readonly type: 'failed';
      readonly connId: number;
      readonly code: string;
      readonly reason: string;
    }
  /**
   * Local workloads are exchanging frames with this peer, directly or through relays. The event
   * repeats every PEER_ACTIVITY_REPORT_INTERVAL_MS while traffic continues. The kernel fast path
   * cannot tell delivery probes from other frames, and so gives the number that it has sent.
   */
  | { readonly type: 'active'; readonly peer: PeerName; readonly kernelFrames?: number }
  /** Local workloads repeat ARP or NDP requests. The event repeats as `active` does. */
  | { readonly type: 'unanswered' }
  /**
   * Frames to or from this peer need an end-to-end key. The event repeats every second until there
   * is one.
   */
  | { readonly type: 'pair-wanted'; readonly peer: PeerName }
  /**
   * Datagrams take a new path, because either end has a new address. The TCP connection may be
   * stale. `endpoint` is the neighbour's current one.
   */
  | { readonly type: 'moved'; readonly connId: number; readonly endpoint: Endpoint }
  /** A datagram that starts with one of the aliases from `setStreamAliases`. It is untrusted. */
  | { readonly type: 'stream-datagram'; readonly from: Endpoint; readonly datagram: Uint8Array }
  /** The neighbour has reported the source address that it sees on this host's datagrams. */
  | { readonly type: 'seen'; readonly connId: number; readonly endpoint: Endpoint }
  /**
   * Asks the mesh to call `setBranches`, so that multicast traffic from this source can be relayed.
   */
  | { readonly type: 'branches-wanted'; readonly source: PeerName }
  /**
   * Reports that this router could not relay an end-to-end encrypted frame, because the frame
   * exceeds the MTU of the next hop.
   */
  | {
      readonly type: 'pair-too-big';
      readonly source: PeerName;
      readonly destination: PeerName;
      readonly mtu: number;
    };

export const PEER_ACTIVITY_REPORT_INTERVAL_MS = 10_000;

export interface OverlayTransport {
  /** The overlay transport's name in the `Overlays` feature, such as `sleeve`. */
  readonly name: string;
  /**
   * Whether this transport can carry only some of a connection's frames. A partial transport is not
   * enough to establish a connection or keep it open.
   */
  readonly isPartial?: boolean;
  /**
   * Whether this transport is a lane. A lane is an additional data plane thread that takes over
   * some of the flows from the main transport, to spread the load over several CPUs.
   */
  readonly isLane?: boolean;
  /**
   * Creates the transport's state for a connection. Datagrams from the peer are ignored until
   * `confirm` is called.
   */
  prepare(peering: TransportConnectionParams): void;
  /**
   * Notifies the transport that the connection has been added to the topology. The transport may
   * now send heartbeats and accept datagrams from the peer.
   */
  confirm(connId: number): void;
  /**
   * Handles a control message that the peer's overlay transport sent over TCP. The content is
   * untrusted.
   */
  handleControl(connId: number, subTag: number, data: Uint8Array): void;
  /**
   * Handles an untrusted datagram of at most 65,507 bytes that arrived over the TCP connection.
   * Transports that cannot fall back to TCP omit this method.
   */
  handleDatagram?(connId: number, datagram: Uint8Array): void;
  /**
   * Stops using UDP for a confirmed connection, and sends all of its datagrams over TCP. Transports
   * that omit this method are stopped instead.
   */
  forceTcp?(connId: number): void;
  /**
   * Stops using a connection's UDP path for a while, because it loses frames although it passes the
   * transport's own probes.
   */
  suspend?(connId: number, durationMs: number): void;
  /**
   * Installs a key that the neighbour will start encrypting with soon (peer/session-rekeyer.ts).
   * The overlay transport must respond with `key-ready`. Transports without encryption omit this
   * method.
   * @param key The 32-byte key, which the transport must wipe after use.
   */
  renewKey?(connId: number, epoch: number, key: Uint8Array): void;
  /**
   * Starts encrypting with the most recently installed key. It is called once the neighbour can
   * decrypt with that key.
   */
  useNewKey?(connId: number): void;
  /**
   * Discards the state of a closed connection. Unknown IDs are ignored.
   * @param isFinal Whether the neighbour is not expected to reconnect. If so, the transport must
   *   not keep forwarding to it.
   */
  stop(connId: number, isFinal?: boolean): void;
  /**
   * Immediately probes whether large packets still reach the neighbour.
   * @param isTcpLost Whether to notify the neighbour that the TCP connection has failed.
   */
  testPath?(connId: number, isTcpLost?: boolean): void;
  /**
   * Replaces a connection's `alternativeEndpoints`. A link over IPv6 also probes one with IPv4,
   * which causes a `seen` event for that family.
   */
  setEndpoints?(connId: number, endpoints: readonly Endpoint[]): void;
  /** Passes on another transport's traffic to the transport that measures the link's quality. */
  noteTraffic?(connId: number, traffic: LinkTraffic): void;
  /** Passes on the path MTU that another overlay transport has discovered for this neighbour. */
  setPathMtu?(connId: number, pathMtu: number): void;
  setForwarding(tables: ForwardingTables): void;
  /** Installs the end-to-end key for relayed frames to and from the peer. */
  setPairKey?(peer: PeerName, key: PairKey): void;
  /** Sets the MTU of the relayed path to the peer. It applies until the next key is installed. */
  setPairMtu?(peer: PeerName, mtu: number): void;
  /**
   * Tells the transport how to relay multicast frames that originate at `source`. `branches` maps
   * each peer that receives those frames through this router to the next hop towards it. The
   * mapping is valid until the forwarding tables change.
   */
  setBranches?(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void;
  /** Replaces the six-byte prefixes of the datagrams that belong to hole-punched streams. */
  setStreamAliases?(aliases: readonly number[]): void;
  /** Sends a stream's datagram from the data port, without changing it. */
  sendStreamDatagram?(to: Endpoint, datagram: Uint8Array): void;
  /** Forgets the MAC addresses of a peer that has been removed from the topology. */
  forgetPeer(peer: PeerName): void;
  /**
   * The callback through which the transport reports events. The mesh sets it once, before it calls
   * any method.
   */
  onEvent: (event: TransportEvent) => void;
}

/** The most that the mesh queues of the `datagram` events of one connection. */
export const MAX_SESSION_QUEUE_BYTES = 2 * 1024 * 1024;
