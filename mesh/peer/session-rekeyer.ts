/**
 * Rekeys a running session, so that a snapshot of a router's memory only exposes a few minutes of
 * traffic. New keys come from another Noise handshake, using the host keys that both ends already
 * know:
 *
 *   initiator                                               responder
 *   0 ‖ n u32be ‖ message 1             ─────────────>      transports can decrypt with the new key
 *   transports can decrypt with it      <─────────────      1 ‖ n ‖ message 2
 *   2 ‖ n                               ─────────────>      transports encrypt with it
 *   transports encrypt with it
 *
 * The prologue includes the previous handshake's hash. Each end starts encrypting control messages
 * with the new key immediately after it has sent its last message in the diagram. The receiver
 * therefore always has a key before anything encrypted with that key arrives.
 */
import { ByteWriter, concatBytes, encodeUtf8, viewOf } from '../../lib/core/bytes.ts';
import {
  KeyDerivationLabel,
  NOISE_KK_PATTERN,
  NoiseHandshake,
  type NoiseOptions,
} from '../../lib/core/crypto/noise.ts';
import { ProtocolError } from '../../lib/core/errors.ts';
import type { SessionCiphers } from './frame-codec.ts';

/**
 * Interval between rekeys. Idle sessions rekey too. Rekeying is cheap, and even an idle session may
 * have to carry a secret, such as a new network password, at any time.
 */
export const REKEY_INTERVAL_MS = 3 * 60_000;
/**
 * Minimum interval between rekey requests, which stops a peer from wasting this router's CPU time.
 */
const MIN_INTERVAL_MS = 60_000;

const Step = { ask: 0, answer: 1, confirm: 2 } as const;
const NOTHING: Uint8Array = new Uint8Array(0);

export type RekeyAction =
  /**
   * The peer will soon encrypt datagrams with this new key. The caller must install it for
   * decryption and then call `handleKeyReady`. The key is secret. Copy it before passing another event
   * to the session, because the buffer may not stay valid.
   */
  | { readonly type: 'renew-key'; readonly epoch: number; readonly key: Uint8Array }
  /** The peer can now decrypt with the new key, so datagrams should be encrypted with it. */
  | { readonly type: 'use-new-key' };

export interface SessionRekeyerOptions extends Omit<NoiseOptions, 'prologue' | 'psks'> {
  /** Hash of the session's handshake. */
  readonly handshakeHash: Uint8Array;
  /** The cipher state for control messages, which is updated in place. */
  readonly ciphers: SessionCiphers;
}

export interface SessionRekeyerDeps {
  /** Encrypts and sends a rekey control message. */
  readonly send: (payload: Uint8Array) => void;
  readonly onAction: (action: RekeyAction) => void;
}

export class SessionRekeyer {
  readonly #options: SessionRekeyerOptions;
  readonly #deps: SessionRekeyerDeps;
  /**
   * The current step of the rekey. The initiator is in state `asked` after it has sent its request.
   * The responder is in state `answered` after it has sent its response.
   */
  #state: 'idle' | 'asked' | 'preparing' | 'answered' = 'idle';
  /**
   * The sequence number (epoch) of the newest keys that both ends have. The initial handshake
   * produces epoch 1, and each rekey adds one.
   */
  #epoch = 1;
  #handshakeHash: Uint8Array;
  /** The Noise handshake in progress, or null before the first rekey. */
  #noise: NoiseHandshake | null = null;
  #pendingResponse = NOTHING;
  #nextCiphers: SessionCiphers | null = null;
  /**
   * The time at which the initiator starts the next rekey. For the responder, it is the earliest
   * time at which a rekey is accepted.
   */
  #dueAtMs: number;

  constructor(options: SessionRekeyerOptions, deps: SessionRekeyerDeps, nowMs: number) {
    this.#options = options;
    this.#deps = deps;
    this.#handshakeHash = options.handshakeHash;
    this.#dueAtMs = options.isInitiator ? nowMs + REKEY_INTERVAL_MS : nowMs;
  }

  nextTimeoutMs(): number {
    return this.#options.isInitiator && this.#state === 'idle' ? this.#dueAtMs : Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (!this.#options.isInitiator || this.#state !== 'idle' || nowMs < this.#dueAtMs) return;
    this.#state = 'asked';
    this.#send(Step.ask, this.#createNoiseHandshake().write());
  }

  /**
   * Handles a rekey message from the peer.
   * @throws {ProtocolError | DecodeError} If the message is invalid. The session must then be
   *   closed.
   */
  handleMessage(payload: Uint8Array, nowMs: number): void {
    const { isInitiator, ciphers } = this.#options;
    const [step] = payload;
    const message = payload.subarray(5);
    if (readEpoch(payload) !== this.#epoch + 1) throw rekeyError('malformed');
    if (step === Step.ask && !isInitiator && this.#state === 'idle') {
      if (nowMs < this.#dueAtMs)
        throw rekeyError('the peer requested a rekey too soon after the previous one');
      this.#dueAtMs = nowMs + MIN_INTERVAL_MS;
      const noise = this.#createNoiseHandshake();
      noise.read(message);
      this.#pendingResponse = noise.write();
      this.#prepareNewKeys(noise);
    } else if (step === Step.answer && this.#state === 'asked') {
      const noise = this.#noise as NoiseHandshake;
      noise.read(message);
      ciphers.opener.dispose?.();
      ciphers.opener = this.#prepareNewKeys(noise).opener;
    } else if (step === Step.confirm && this.#state === 'answered' && message.length === 0) {
      ciphers.opener.dispose?.();
      ciphers.opener = (this.#nextCiphers as SessionCiphers).opener;
      this.#finish();
    } else throw rekeyError('unexpected');
  }

  /** Continues the rekey once the overlay transports can decrypt with the new key. */
  handleKeyReady(epoch: number, nowMs: number): void {
    if (this.#state !== 'preparing' || epoch !== this.#epoch + 1) return;
    const { isInitiator, ciphers } = this.#options;
    if (isInitiator) this.#send(Step.confirm, NOTHING);
    else this.#send(Step.answer, this.#pendingResponse);
    ciphers.sealer.dispose?.();
    ciphers.sealer = (this.#nextCiphers as SessionCiphers).sealer;
    if (isInitiator) {
      this.#dueAtMs = nowMs + REKEY_INTERVAL_MS;
      this.#finish();
    } else this.#state = 'answered';
  }

  dispose(): void {
    this.#noise?.dispose();
  }

  #createNoiseHandshake(): NoiseHandshake {
    const prologue = concatBytes(encodeUtf8('weave-net 3 rekey'), this.#handshakeHash);
    this.#noise = new NoiseHandshake(NOISE_KK_PATTERN, { ...this.#options, prologue });
    return this.#noise;
  }

  #send(step: number, message: Uint8Array): void {
    const head = new ByteWriter(5).u8(step).u32be(this.#epoch + 1);
    this.#deps.send(concatBytes(head.finish(), message));
  }

  /**
   * Passes the new data key to the overlay transports, and returns the new cipher state for control
   * messages.
   */
  #prepareNewKeys(noise: NoiseHandshake): SessionCiphers {
    this.#nextCiphers = noise.split();
    this.#handshakeHash = noise.hash;
    this.#state = 'preparing';
    const key = noise.export(KeyDerivationLabel.data);
    noise.dispose();
    this.#deps.onAction({ type: 'renew-key', epoch: this.#epoch + 1, key });
    return this.#nextCiphers;
  }

  /** Completes the rekey after both directions have switched keys. */
  #finish(): void {
    this.#epoch++;
    this.#state = 'idle';
    this.#deps.onAction({ type: 'use-new-key' });
  }
}

/** Returns the epoch of a rekey message, or 0 if the payload is too short. */
function readEpoch(payload: Uint8Array): number {
  if (payload.length < 5) return 0;
  return viewOf(payload).getUint32(1);
}

function rekeyError(problem: string): ProtocolError {
  return new ProtocolError('rekey-invalid', `invalid rekey message: ${problem}`);
}
