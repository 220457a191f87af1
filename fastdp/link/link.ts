/**
 * Per-neighbour state that the pipeline needs for every datagram: keys, counters and replay
 * windows. The link's state machine is in link-lifecycle.ts.
 * Source: spec/weave-net-2/wire-protocol.md 10.4.
 */
import { strict as assert } from 'node:assert';
import type { AeadCiphers } from '../../lib/core/crypto/datagram-ciphers.ts';
import { NONCE_BYTES } from '../../lib/core/crypto/sizes.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import { parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { SocketAddress } from '../../lib/core/socket-address.ts';
import type { TransportConnectionParams } from '../../mesh/transport/overlay-transport.ts';
import type { PeerTrafficCounters } from '../counters.ts';
import { ReceiveKeys, SendKeys } from '../keys/aead-keys.ts';
import {
  deriveEpochKeys,
  derivePieceAlias,
  getAeadFactory,
  type KeyDerivationContext,
} from '../keys/epoch-keys.ts';
import { NaclReplayWindow } from '../keys/nacl-replay-window.ts';
import { SecretboxKeys } from '../keys/secretbox-keys.ts';
import { DATAGRAM_LAYOUTS, readU48 } from '../packet/datagram-layout.ts';
import { DatagramSequence } from './datagram-sequence.ts';
import { EcnValidator } from './ecn-validator.ts';
import { LinkLifecycle } from './link-lifecycle.ts';
import { PieceNegotiator } from './piece-negotiator.ts';
import { RttProber } from './rtt-prober.ts';
import { SHARED_FLOW, TcpFlowLabeller } from './tcp-flow-labeller.ts';

/**
 * Byte offset in the 24-byte NaCl nonce at which the datagram's 64-bit sequence number is stored.
 */
export const NONCE_SEQUENCE_OFFSET = 16;

export interface LinkDeps extends AeadCiphers {
  readonly traffic: PeerTrafficCounters;
  readonly pathSecret?: string | undefined;
  /** Index of the data plane thread. The default, 0, is the primary thread. */
  readonly lane?: number;
  /**
   * Additional candidate addresses for the peer, limited to the address families that this host
   * supports.
   */
  readonly otherAddresses?: readonly SocketAddress[];
}

export class Link {
  readonly connId: number;
  readonly remotePeer: PeerName;
  readonly isEncrypted: boolean;
  /** Whether frames on this link may have partial checksums, in either direction. */
  readonly allowsPartialChecksums: boolean;
  /** Null for a Weave Net 2 peer, which would discard congestion marks. */
  readonly ecnValidator: EcnValidator | null;
  /** The NaCl keys, or null if the link does not use NaCl. */
  readonly secretboxKeys: SecretboxKeys | null;
  /** The AEAD keys, or null if the link uses NaCl or no encryption. */
  readonly sendKeys: SendKeys | null = null;
  readonly receiveKeys: ReceiveKeys | null = null;
  /** Null unless the link is encrypted and leads to a v3 peer. Others carry no GSO frame whole. */
  readonly pieces: PieceNegotiator | null = null;
  /** Key derivation parameters for the send and receive directions. */
  readonly #sendKeyContext: KeyDerivationContext;
  readonly #receiveKeyContext: KeyDerivationContext;
  /** Size of the header at the start of each datagram, in bytes. */
  readonly headerBytes: number;
  readonly overheadBytes: number;
  readonly lifecycle: LinkLifecycle;
  readonly rttProber: RttProber;
  readonly traffic: PeerTrafficCounters;
  /**
   * NaCl nonces. Byte 0 identifies the direction, and bytes 16 to 23 hold the datagram's sequence
   * field.
   */
  readonly sendNonce = new Uint8Array(NONCE_BYTES);
  readonly receiveNonce = new Uint8Array(NONCE_BYTES);
  readonly dfReplayWindow = new NaclReplayWindow();
  readonly nonDfReplayWindow = new NaclReplayWindow();
  /**
   * The next NaCl sequence numbers. Datagrams with and without the DF bit are numbered separately.
   * The numbers are part of the nonce and must never repeat. They cannot overflow in practice:
   * reaching 2^53 takes 28 years at ten million datagrams per second.
   */
  nextDfSequence = 0;
  nextNonDfSequence = 0;
  /** The order of the received datagrams. NaCl has a second sequence for those with DF. */
  readonly sequences = [new DatagramSequence(), new DatagramSequence()] as const;
  #flowLabeller: TcpFlowLabeller | null = null;
  #framesAtLastActivityCheck = 0;
  /**
   * Whether the link is active. A link is active from the call to `confirm` until it fails or is
   * closed.
   */
  isActive = false;

  /**
   * Creates the link and derives its first keys.
   * @throws {WeaveError} `ip-invalid` or `no-lane`.
   */
  constructor(peering: TransportConnectionParams, deps: LinkDeps) {
    const { cipher, sessionKey, outbound } = peering;
    this.connId = peering.connId;
    this.remotePeer = peering.remotePeer;
    const { headerBytes, trailerBytes } = DATAGRAM_LAYOUTS[cipher];
    this.headerBytes = headerBytes;
    this.overheadBytes = headerBytes + trailerBytes;
    assert(
      (cipher === 'none') === (sessionKey === null),
      'a session key must be present if and only if the link is encrypted',
    );
    this.isEncrypted = cipher !== 'none';
    this.traffic = deps.traffic;
    this.sendNonce[0] = outbound ? 0x80 : 0;
    this.receiveNonce[0] = outbound ? 0 : 0x80;
    const isLegacyCipher = cipher === 'none' || cipher === 'nacl';
    const { lane = 0 } = deps;
    // Lanes require an AEAD cipher. With NaCl, they would share one session key and reuse nonces.
    // Without encryption, their UDP ports would be unprotected, because the firewall does not
    // filter those ports.
    if (lane > 0 && isLegacyCipher)
      throw new WeaveError('no-lane', 'lanes require encryption with a cipher other than NaCl');
    // Only Weave Net 3 peers accept frames with partial (offloaded) checksums. Any peer that
    // negotiated an AEAD cipher runs Weave Net 3, because Weave Net 2 does not support those
    // ciphers.
    this.allowsPartialChecksums = !isLegacyCipher || peering.partialChecksums === true;
    const isV3Peer = this.allowsPartialChecksums;
    this.ecnValidator = isV3Peer ? new EcnValidator() : null;
    this.lifecycle = new LinkLifecycle({
      connectionUid: peering.connectionUid,
      cipher,
      remote: addressOf(peering.remoteIp, peering.remotePort ?? 0),
      source: peering.localIp === '' ? null : addressOf(peering.localIp, 0),
      isV3Peer,
      isRemoteIpPinned: peering.isPinned === true,
      isOptional: lane > 0,
      hasTcpFallback: peering.hasTcpFallback === true && this.allowsPartialChecksums && lane === 0,
      otherAddresses: deps.otherAddresses ?? [],
      pathSecret: deps.pathSecret,
      winsPathConflicts: outbound,
      traffic: deps.traffic,
      roundTripMs: () => this.rttProber.status()?.roundTripMs ?? null,
    });
    this.rttProber = new RttProber(this.allowsPartialChecksums, deps.traffic);
    const { connectionUid, localPeer, remotePeer } = peering;
    this.#sendKeyContext = { cipher, lane, connectionUid, sender: localPeer, receiver: remotePeer };
    this.#receiveKeyContext = {
      cipher,
      lane,
      connectionUid,
      sender: remotePeer,
      receiver: localPeer,
    };
    const key = sessionKey ?? new Uint8Array(0);
    this.secretboxKeys = cipher === 'nacl' ? new SecretboxKeys(key) : null;
    if (this.isEncrypted && isV3Peer)
      this.pieces = new PieceNegotiator(
        derivePieceAlias(this.#sendKeyContext, key),
        readU48(derivePieceAlias(this.#receiveKeyContext, key), 0),
        !isLegacyCipher,
      );
    if (isLegacyCipher) return;
    const aead = getAeadFactory(deps, cipher);
    this.sendKeys = new SendKeys(deriveEpochKeys(this.#sendKeyContext, 1, key), aead);
    this.receiveKeys = new ReceiveKeys(deriveEpochKeys(this.#receiveKeyContext, 1, key), aead);
  }

  /**
   * Installs the next session key, which the neighbour will start using soon. `key` is not
   * retained.
   */
  addKey(epoch: number, key: Uint8Array): void {
    this.secretboxKeys?.add(key);
    this.sendKeys?.add(deriveEpochKeys(this.#sendKeyContext, epoch, key));
    this.receiveKeys?.add(deriveEpochKeys(this.#receiveKeyContext, epoch, key));
  }

  /** Switches to the newest send key. Call this once the neighbour has installed the key. */
  useNewKey(): void {
    this.secretboxKeys?.useNewestKey();
    this.sendKeys?.useNewestKey();
  }

  /** Whether the link currently loses so little that GSO frames should cross it whole. */
  get welcomesWholeFrames(): boolean {
    const { pieces, lifecycle } = this;
    if (pieces?.areUnderstood !== true) return false;
    return lifecycle.isOverTcp || (pieces.maySend && lifecycle.isMtuKnown);
  }

  /** Returns the label by which a frame is queued over TCP. Over UDP, all frames share one. */
  labelFlow(buffer: Uint8Array, offset: number, frameBytes: number): number {
    if (!this.lifecycle.isOverTcp) return SHARED_FLOW;
    this.#flowLabeller ??= new TcpFlowLabeller();
    return this.#flowLabeller.label(buffer, offset, frameBytes);
  }

  /** Whether frames have been exchanged since the last call to `takeActivity`. */
  get hasRecentTraffic(): boolean {
    return (
      this.traffic.framesSent + this.traffic.framesReceived !== this.#framesAtLastActivityCheck
    );
  }

  takeActivity(): boolean {
    const { hasRecentTraffic } = this;
    this.#framesAtLastActivityCheck = this.traffic.framesSent + this.traffic.framesReceived;
    return hasRecentTraffic;
  }

  /** Activates the link and starts heartbeats. */
  confirm(nowMs: number): void {
    this.isActive = true;
    this.lifecycle.confirm(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(this.lifecycle.nextTimeoutMs(), this.rttProber.nextTimeoutMs());
  }

  /** Wipes the keys. The link can neither send nor receive afterwards. */
  close(): void {
    this.isActive = false;
    this.secretboxKeys?.wipe();
    this.sendKeys?.destroy();
    this.receiveKeys?.destroy();
  }
}

const addressOf = (ip: string, port: number): SocketAddress =>
  SocketAddress.of({ ip: parseIp(ip), port });
