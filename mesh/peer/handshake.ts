/**
 * The state machine for the handshake between two routers. Both ends send a header at the same
 * time, and the highest common protocol version is used:
 *
 *   "weave" ‖ min u8 ‖ max u8
 *
 * The key exchange then continues in `key-exchange-v3.ts` or `legacy/key-exchange.ts`.
 * Source: spec/weave-net-2/wire-protocol.md 3.2.
 */
import { concatBytes, encodeUtf8, equalBytes } from '../../lib/core/bytes.ts';
import { ProtocolError } from '../../lib/core/errors.ts';
import type { Random } from '../../lib/core/random.ts';
import type { InputBuffer } from './input-buffer.ts';
import type {
  HandshakeOptions,
  HandshakeResult,
  KeyExchange,
  KeyExchangeDeps,
  ProtocolVersion,
} from './key-exchange-common.ts';
import { V3KeyExchange } from './key-exchange-v3.ts';
import { LegacyKeyExchange } from './legacy/key-exchange.ts';

const UPGRADE_HINT = '; protocol 1 is not supported, so upgrade the peer to Weave Net 2 or later';
const ACCEPT_LEGACY_HINT =
  '; to accept Weave Net 2 peers, launch all Weave Net 3 hosts with --min-protocol-version=2';

/** The range of protocol versions that a router offers. */
export interface ProtocolVersionRange {
  readonly min: ProtocolVersion;
  readonly max: ProtocolVersion;
}

const IDENTIFIER = encodeUtf8('weave');
const HEADER_BYTES = IDENTIFIER.length + 2;

/** Returns the range of protocol versions to offer. Protocol 3 requires a password. */
export function selectProtocolVersionRange(
  options: Pick<HandshakeOptions, 'credentials' | 'minVersion' | 'maxVersion'>,
): ProtocolVersionRange {
  const { credentials, minVersion, maxVersion } = options;
  return credentials === null ? { min: 2, max: 2 } : { min: minVersion, max: maxVersion };
}

/** One connection's handshake. An instance cannot be used after it has thrown an error. */
export class Handshake {
  readonly #options: HandshakeOptions;
  readonly #deps: KeyExchangeDeps;
  readonly #versionRange: ProtocolVersionRange;
  readonly #connectionId: bigint;
  /** Bytes that are waiting to be written to the socket. A handshake makes at most four writes. */
  readonly #pendingWrites: Uint8Array[] = [];
  #version: ProtocolVersion | null = null;
  #keyExchange: KeyExchange | null = null;

  constructor(options: HandshakeOptions, { random }: { readonly random: Random }) {
    this.#options = options;
    this.#deps = { random, write: (bytes) => void this.#pendingWrites.push(bytes) };
    this.#versionRange = selectProtocolVersionRange(options);
    this.#connectionId = random.uint64();
  }

  /** The negotiated protocol version, or null until the peer's header has been read. */
  get version(): ProtocolVersion | null {
    return this.#version;
  }

  /**
   * Whether this router is waiting for the peer to prove that it knows the password. Until then,
   * this router sends nothing encrypted.
   */
  get awaitsProof(): boolean {
    return this.#keyExchange?.awaitsProof ?? false;
  }

  start(): void {
    this.#pendingWrites.push(this.#localHeader);
  }

  pollWrite(): Uint8Array | null {
    return this.#pendingWrites.shift() ?? null;
  }

  /**
   * Consumes handshake bytes from the input, leaving any later bytes in place. Returns the result
   * once the handshake is complete, or null before then.
   * @throws {DecodeError | ProtocolError} If the handshake fails. The caller must call `dispose`
   *   and close the session.
   */
  handleInput(input: InputBuffer): HandshakeResult | null {
    if (this.#keyExchange === null) {
      if (input.length < HEADER_BYTES) return null;
      this.#keyExchange = this.#createKeyExchange(input.take(HEADER_BYTES).slice());
      this.#keyExchange.start();
    }
    const result = this.#keyExchange.handleInput(input);
    if (result !== null) this.dispose();
    return result;
  }

  /**
   * Ends the handshake and wipes its secrets. A session key that `handleInput` has already returned
   * is not wiped.
   */
  dispose(): void {
    this.#keyExchange?.dispose();
    this.#keyExchange = null;
  }

  get #localHeader(): Uint8Array {
    return concatBytes(IDENTIFIER, Uint8Array.of(this.#versionRange.min, this.#versionRange.max));
  }

  /** Creates the key exchange for the version negotiated from the peer's header. */
  #createKeyExchange(theirs: Uint8Array): KeyExchange {
    const version = this.#agreeOnVersion(theirs);
    this.#version = version;
    const { credentials } = this.#options;
    const options = { ...this.#options, connectionId: this.#connectionId };
    if (version === 3 && credentials !== null) {
      const headers = { own: this.#localHeader, theirs };
      return new V3KeyExchange({ ...options, credentials }, headers, this.#deps);
    }
    const password = credentials?.passwordForLegacyPeers() ?? null;
    // A worker has no password. Without this check, it would start an unencrypted session.
    if (credentials !== null && password === null) {
      throw new ProtocolError(
        'legacy-needs-admin',
        'the peer runs Weave Net 2, which needs the network password; this host is a worker and reaches it through an admin',
      );
    }
    const waitsForProof = this.#versionRange.max === 3;
    return new LegacyKeyExchange({ ...options, password, waitsForProof }, this.#deps);
  }

  /**
   * Returns the highest protocol version that both ends support.
   * @throws {ProtocolError} With code `not-weave` or `version-mismatch`.
   */
  #agreeOnVersion(theirs: Uint8Array): ProtocolVersion {
    if (!equalBytes(theirs.subarray(0, IDENTIFIER.length), IDENTIFIER)) {
      throw new ProtocolError('not-weave', 'remote protocol header not recognised');
    }
    const [theirMin, theirMax] = theirs.subarray(IDENTIFIER.length) as unknown as [number, number];
    const { min, max } = this.#versionRange;
    const version = Math.min(max, theirMax);
    if (Math.max(min, theirMin) > version) {
      const legacyHint = min === 3 && theirMax === 2 ? ACCEPT_LEGACY_HINT : '';
      throw new ProtocolError(
        'version-mismatch',
        `remote version range [${theirMin},${theirMax}] is incompatible with ours ` +
          `[${min},${max}]${theirMax === 1 ? UPGRADE_HINT : legacyHint}`,
      );
    }
    return version as ProtocolVersion;
  }
}
