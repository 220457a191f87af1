/**
 * What the stages need for every datagram of one neighbour: keys, counters, replay windows. The
 * state machine of the link is link-lifecycle.ts. Source: docs/reference/wire-protocol.md 10.4.
 */
import { strict as assert } from 'node:assert';
import { earliest, type Timeout } from '../../core/clock.js';
import type { AeadCiphers } from '../../core/crypto/datagram-ciphers.js';
import { NONCE_BYTES } from '../../core/crypto/nacl-sizes.js';
import { WeaveError } from '../../core/errors.js';
import { parseIp } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { SocketAddress } from '../../core/socket-address.js';
import type { OverlayPeering } from '../../mesh/overlay.js';
import type { Traffic } from '../counters.js';
import { ReceiveKeys, SendKeys } from '../keys/aead-keys.js';
import { BoxKeys } from '../keys/box-keys.js';
import { type Direction, deriveEpochKeys, factoryOf } from '../keys/epoch-keys.js';
import { NaclReplayWindow } from '../keys/replay-window-nacl.js';
import { DATAGRAM_LAYOUTS } from '../packet/datagram-layout.js';
import { LinkLifecycle } from './link-lifecycle.js';
import { RoundTripMeter } from './round-trip-meter.js';

/** Where the sequence field lies in a nonce, as it lies in the datagram. */
export const NONCE_SEQUENCE_OFFSET = 16;

export interface LinkModules extends AeadCiphers {
  readonly traffic: Traffic;
  /** Of the data plane; 0, the first one, unless given. */
  readonly lane?: number;
  /** Where else the peer may be, as far as this host has such addresses. */
  readonly others?: readonly SocketAddress[];
}

export class Link {
  readonly connId: number;
  readonly remotePeer: PeerName;
  readonly encrypted: boolean;
  /** Frames may have open checksums, in both directions. */
  readonly openChecksums: boolean;
  /** NaCl; else null. */
  readonly boxKeys: BoxKeys | null;
  /** AES-256-GCM and AEGIS-256; else null. */
  readonly sendKeys: SendKeys | null = null;
  readonly receiveKeys: ReceiveKeys | null = null;
  /** What we seal, and what we receive. */
  readonly #outward: Direction;
  readonly #inward: Direction;
  /** Bytes before the records of a datagram, and all bytes besides the records. */
  readonly headerBytes: number;
  readonly overheadBytes: number;
  readonly path: LinkLifecycle;
  readonly meter: RoundTripMeter;
  readonly traffic: Traffic;
  /** NaCl: byte 0 says whose end seals; bytes 16 to 23 are the sequence field of the datagram. */
  readonly sendNonce = new Uint8Array(NONCE_BYTES);
  readonly receiveNonce = new Uint8Array(NONCE_BYTES);
  readonly replayDf = new NaclReplayWindow();
  readonly replayNonDf = new NaclReplayWindow();
  /**
   * NaCl: numbers of the next datagrams with and without DF. The nonce contains the number, so none
   * may be used twice. At ten million datagrams a second 2^53 lasts 28 years.
   */
  nextDf = 0;
  nextNonDf = 0;
  #framesBefore = 0;
  /** The stages may use the link: it is confirmed, and neither failed nor stopped. */
  active = false;

  /** @throws {WeaveError} `ip-invalid`, `no-lane` */
  constructor(peering: OverlayPeering, modules: LinkModules) {
    const { cipher, sessionKey, outbound } = peering;
    this.connId = peering.connId;
    this.remotePeer = peering.remotePeer;
    const { headerBytes, trailerBytes } = DATAGRAM_LAYOUTS[cipher];
    this.headerBytes = headerBytes;
    this.overheadBytes = headerBytes + trailerBytes;
    assert((cipher === 'none') === (sessionKey === null), 'a key goes with every cipher but none');
    this.encrypted = cipher !== 'none';
    this.traffic = modules.traffic;
    this.sendNonce[0] = outbound ? 0x80 : 0;
    this.receiveNonce[0] = outbound ? 0 : 0x80;
    const isOriginals = cipher === 'none' || cipher === 'nacl';
    const { lane = 0 } = modules;
    // NaCl would seal with the session key itself in every lane, and no filter guards their ports.
    if (lane > 0 && isOriginals) throw new WeaveError('no-lane', 'lanes need AEGIS or AES');
    // Original routers announce no ciphers, and so neither.
    this.openChecksums = !isOriginals || peering.openChecksums === true;
    this.path = new LinkLifecycle({
      connectionUid: peering.connectionUid,
      cipher,
      remote: addressOf(peering.remoteIp, peering.remotePort ?? 0),
      source: peering.localIp === '' ? null : addressOf(peering.localIp, 0),
      isOurs: this.openChecksums,
      isPinned: peering.isPinned === true,
      isDirect: peering.isDirect === true,
      isOptional: lane > 0,
      others: modules.others ?? [],
      isLeader: outbound,
      traffic: modules.traffic,
      roundTripMs: () => this.meter.status()?.roundTripMs ?? null,
    });
    this.meter = new RoundTripMeter(this.openChecksums);
    const { connectionUid, localPeer, remotePeer } = peering;
    this.#outward = { cipher, lane, connectionUid, sender: localPeer, receiver: remotePeer };
    this.#inward = { cipher, lane, connectionUid, sender: remotePeer, receiver: localPeer };
    const key = sessionKey ?? new Uint8Array(0);
    this.boxKeys = cipher === 'nacl' ? new BoxKeys(key) : null;
    if (isOriginals) return;
    const aead = factoryOf(modules, cipher);
    this.sendKeys = new SendKeys(deriveEpochKeys(this.#outward, 1, key), aead);
    this.receiveKeys = new ReceiveKeys(deriveEpochKeys(this.#inward, 1, key), aead);
  }

  /** The neighbour will seal with this key soon. @param key of the session; not kept */
  addKey(epoch: number, key: Uint8Array): void {
    this.boxKeys?.add(key);
    this.sendKeys?.add(deriveEpochKeys(this.#outward, epoch, key));
    this.receiveKeys?.add(deriveEpochKeys(this.#inward, epoch, key));
  }

  /** The neighbour can open what is sealed with the key that was added last. */
  useNewKey(): void {
    this.boxKeys?.use();
    this.sendKeys?.use();
  }

  /** Frames have been exchanged since the last call of `takeActivity`. */
  get isActive(): boolean {
    return this.traffic.framesSent + this.traffic.framesReceived !== this.#framesBefore;
  }

  takeActivity(): boolean {
    const { isActive } = this;
    this.#framesBefore = this.traffic.framesSent + this.traffic.framesReceived;
    return isActive;
  }

  /** Heartbeats may start. */
  confirm(nowMs: number): void {
    this.active = true;
    this.path.confirm(nowMs);
  }

  nextTimeout(): Timeout | null {
    return earliest(this.path.nextTimeout(), this.meter.nextTimeout());
  }

  /** Wipes the keys. The link can neither send nor receive afterwards. */
  close(): void {
    this.active = false;
    this.boxKeys?.wipe();
    this.sendKeys?.destroy();
    this.receiveKeys?.destroy();
  }
}

const addressOf = (ip: string, port: number): SocketAddress =>
  SocketAddress.of({ ip: parseIp(ip), port });
