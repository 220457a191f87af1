/**
 * New keys within a running session: a copy of a router's memory opens only a few minutes of it.
 * They come from another Noise handshake, now between hosts that know each other's keys:
 *
 *   caller                                                  called router
 *   0 ‖ n u32be ‖ message 1             ─────────────>      its overlays open with the new key
 *   its overlays, too                   <─────────────      1 ‖ n ‖ message 2
 *   2 ‖ n                               ─────────────>      its overlays seal with it
 *   its overlays seal with it
 *
 * The prologue has the hash of the handshake before. Control messages change keys in each direction
 * right behind its last message above. So neither a message nor a datagram arrives before its key.
 */
import { ByteWriter, concatBytes, utf8 } from '../../core/bytes.js';
import type { Timeout } from '../../core/clock.js';
import { KeyPurpose, NoiseHandshake, type NoiseOptions, RENEW } from '../../core/crypto/noise.js';
import { ProtocolError } from '../../core/errors.js';
import type { SessionSeals } from './framing.js';

/**
 * Also if nothing is sent: an exchange takes less than the heartbeats of those minutes, and the
 * next message may be a new password.
 */
export const FRESH_KEYS_INTERVAL_MS = 3 * 60_000;
/** A caller that asks more often only wants to keep us busy. */
const MIN_INTERVAL_MS = 60_000;

const Step = { ask: 0, answer: 1, confirm: 2 } as const;
const NOTHING: Uint8Array = new Uint8Array(0);

export type KeyAction =
  /**
   * The other end will seal datagrams with this key soon: call `handleReady` when they can be
   * opened. Secret; valid until the next input, to be copied.
   */
  | { readonly type: 'renew-key'; readonly epoch: number; readonly key: Uint8Array }
  /** The other end can open datagrams that are sealed with the key above. */
  | { readonly type: 'use-new-key' };

export interface RekeyingOptions extends Omit<NoiseOptions, 'prologue' | 'psks'> {
  /** Hash of the session's handshake. */
  readonly binding: Uint8Array;
  /** Of control messages. */
  readonly seals: SessionSeals;
}

export interface RekeyingModules {
  /** Seals the payload of a control message, and writes it. */
  readonly send: (payload: Uint8Array) => void;
  readonly onAction: (action: KeyAction) => void;
}

export class Rekeying {
  readonly #options: RekeyingOptions;
  readonly #modules: RekeyingModules;
  /** `idle` → (caller) `asked` → `preparing` → (called router) `answered` → `idle` */
  #state: 'idle' | 'asked' | 'preparing' | 'answered' = 'idle';
  /** Of the newest keys that both ends have. */
  #epoch = 1;
  #binding: Uint8Array;
  /** The handshake in progress; what the called router answers; and what comes out. */
  #noise: NoiseHandshake | null = null;
  #answer = NOTHING;
  #next: SessionSeals | null = null;
  /** Caller: when to ask. Called router: from when on it may be asked. */
  #dueAtMs: number;

  constructor(options: RekeyingOptions, modules: RekeyingModules, nowMs: number) {
    this.#options = options;
    this.#modules = modules;
    this.#binding = options.binding;
    this.#dueAtMs = options.initiator ? nowMs + FRESH_KEYS_INTERVAL_MS : nowMs;
  }

  nextTimeout(): Timeout | null {
    if (!this.#options.initiator || this.#state !== 'idle') return null;
    return { atMs: this.#dueAtMs, reason: 'fresh keys' };
  }

  handleTimeout(nowMs: number): void {
    if (!this.#options.initiator || this.#state !== 'idle' || nowMs < this.#dueAtMs) return;
    this.#state = 'asked';
    this.#send(Step.ask, this.#begin().write());
  }

  /** @throws {ProtocolError | DecodeError} the session must end */
  handleMessage(payload: Uint8Array, nowMs: number): void {
    const { initiator, seals } = this.#options;
    const [step] = payload;
    const message = payload.subarray(5);
    if (readEpoch(payload) !== this.#epoch + 1) throw refuse('malformed');
    if (step === Step.ask && !initiator && this.#state === 'idle') {
      if (nowMs < this.#dueAtMs) throw refuse('too early');
      this.#dueAtMs = nowMs + MIN_INTERVAL_MS;
      const noise = this.#begin();
      noise.read(message);
      this.#answer = noise.write();
      this.#prepare(noise);
    } else if (step === Step.answer && this.#state === 'asked') {
      const noise = this.#noise as NoiseHandshake;
      noise.read(message);
      seals.opener.dispose?.();
      seals.opener = this.#prepare(noise).opener;
    } else if (step === Step.confirm && this.#state === 'answered' && message.length === 0) {
      seals.opener.dispose?.();
      seals.opener = (this.#next as SessionSeals).opener;
      this.#finish();
    } else throw refuse('unexpected');
  }

  /** Datagrams that are sealed with the new key can be opened. */
  handleReady(epoch: number, nowMs: number): void {
    if (this.#state !== 'preparing' || epoch !== this.#epoch + 1) return;
    const { initiator, seals } = this.#options;
    if (initiator) this.#send(Step.confirm, NOTHING);
    else this.#send(Step.answer, this.#answer);
    seals.sealer.dispose?.();
    seals.sealer = (this.#next as SessionSeals).sealer;
    if (initiator) {
      this.#dueAtMs = nowMs + FRESH_KEYS_INTERVAL_MS;
      this.#finish();
    } else this.#state = 'answered';
  }

  dispose(): void {
    this.#noise?.dispose();
  }

  #begin(): NoiseHandshake {
    const prologue = concatBytes(utf8('renew'), this.#binding);
    this.#noise = new NoiseHandshake(RENEW, { ...this.#options, prologue });
    return this.#noise;
  }

  #send(step: number, message: Uint8Array): void {
    const head = new ByteWriter(5).u8(step).u32be(this.#epoch + 1);
    this.#modules.send(concatBytes(head.finish(), message));
  }

  /** Gives the new key to the overlays. @returns those of control messages. */
  #prepare(noise: NoiseHandshake): SessionSeals {
    this.#next = noise.split();
    this.#binding = noise.hash;
    this.#state = 'preparing';
    const key = noise.export(KeyPurpose.data);
    noise.dispose();
    this.#modules.onAction({ type: 'renew-key', epoch: this.#epoch + 1, key });
    return this.#next;
  }

  /** Both directions have changed over. */
  #finish(): void {
    this.#epoch++;
    this.#state = 'idle';
    this.#modules.onAction({ type: 'use-new-key' });
  }
}

/** @returns 0 if the payload is too short */
function readEpoch(payload: Uint8Array): number {
  if (payload.length < 5) return 0;
  return new DataView(payload.buffer, payload.byteOffset).getUint32(1);
}

function refuse(fault: string): ProtocolError {
  return new ProtocolError('fresh-keys', `message about new session keys: ${fault}`);
}
