/**
 * The handshake of two routers, as a state machine: input in, writes and a result out.
 *
 *   "weave" ‖ min u8 ‖ max u8      both at once; the highest common version counts
 *
 * Then `key-exchange-ours.ts` or `legacy/key-exchange.ts` takes over.
 * Source: docs/reference/wire-protocol.md 3.2.
 */
import { concatBytes, equalBytes, utf8 } from '../../core/bytes.js';
import { ProtocolError } from '../../core/errors.js';
import type { Random } from '../../core/random.js';
import type { InputBuffer } from './input-buffer.js';
import type {
  Exchange,
  ExchangeModules,
  HandshakeOptions,
  HandshakeResult,
  ProtocolVersion,
} from './key-exchange.js';
import { OurExchange } from './key-exchange-ours.js';
import { OriginalExchange } from './legacy/key-exchange.js';

/** The protocol versions that we offer. */
export interface VersionRange {
  readonly min: ProtocolVersion;
  readonly max: ProtocolVersion;
}

const IDENTIFIER = utf8('weave');
const HEADER_BYTES = IDENTIFIER.length + 2;

/**
 * What we offer: with a password no protocol 1, and without one nothing that an original router
 * does not have. A maximum below 3 makes us behave like an original router in every respect.
 */
export function versionRange(
  options: Pick<HandshakeOptions, 'doorkeeper' | 'minVersion' | 'maxVersion'>,
): VersionRange {
  const { doorkeeper, minVersion, maxVersion } = options;
  if (maxVersion < 3) return { min: minVersion, max: maxVersion };
  if (doorkeeper === null) return { min: minVersion === 1 ? 1 : 2, max: 2 };
  return { min: minVersion === 1 ? 2 : minVersion, max: maxVersion };
}

/** Unusable after an error. */
export class Handshake {
  readonly #options: HandshakeOptions;
  readonly #modules: ExchangeModules;
  readonly #range: VersionRange;
  readonly #connectionId: bigint;
  /** BOUNDED: four writes at most. */
  readonly #writes: Uint8Array[] = [];
  #version: ProtocolVersion | null = null;
  #exchange: Exchange | null = null;

  constructor(options: HandshakeOptions, { random }: { readonly random: Random }) {
    this.#options = options;
    this.#modules = { random, write: (bytes) => void this.#writes.push(bytes) };
    this.#range = versionRange(options);
    this.#connectionId = random.uint64();
  }

  /** null until the peer's header was read. */
  get version(): ProtocolVersion | null {
    return this.#version;
  }

  /** The peer has to prove its password before we send anything encrypted. */
  get awaitsProof(): boolean {
    return this.#exchange?.awaitsProof ?? false;
  }

  start(): void {
    this.#writes.push(this.#ownHeader);
  }

  pollWrite(): Uint8Array | null {
    return this.#writes.shift() ?? null;
  }

  /**
   * Takes what it can use from the input; bytes after the handshake stay there.
   * @returns the result once the handshake is complete, else null
   * @throws {DecodeError | ProtocolError} the session must end; call `dispose`
   */
  handleInput(input: InputBuffer): HandshakeResult | null {
    if (this.#exchange === null) {
      if (input.length < HEADER_BYTES) return null;
      this.#exchange = this.#choose(input.take(HEADER_BYTES).slice());
      this.#exchange.start();
    }
    const result = this.#exchange.handleInput(input);
    if (result !== null) this.dispose();
    return result;
  }

  /** Ends the handshake and wipes its secrets, except the session key of a result. */
  dispose(): void {
    this.#exchange?.dispose();
    this.#exchange = null;
  }

  get #ownHeader(): Uint8Array {
    return concatBytes(IDENTIFIER, Uint8Array.of(this.#range.min, this.#range.max));
  }

  /** @param theirs their header */
  #choose(theirs: Uint8Array): Exchange {
    const version = this.#agreeOnVersion(theirs);
    this.#version = version;
    const { doorkeeper } = this.#options;
    const options = { ...this.#options, connectionId: this.#connectionId };
    if (version === 3 && doorkeeper !== null) {
      const headers = { own: this.#ownHeader, theirs };
      return new OurExchange({ ...options, doorkeeper }, headers, this.#modules);
    }
    const password = doorkeeper?.passwordForOriginals() ?? null;
    const waitsForProof = this.#range.max === 3;
    return new OriginalExchange(
      { ...options, version: version === 1 ? 1 : 2, password, waitsForProof },
      this.#modules,
    );
  }

  /** @throws {ProtocolError} `not-weave`, `version-mismatch` */
  #agreeOnVersion(theirs: Uint8Array): ProtocolVersion {
    if (!equalBytes(theirs.subarray(0, IDENTIFIER.length), IDENTIFIER)) {
      throw new ProtocolError('not-weave', 'remote protocol header not recognised');
    }
    const [theirMin, theirMax] = theirs.subarray(IDENTIFIER.length) as unknown as [number, number];
    const { min, max } = this.#range;
    const version = Math.min(max, theirMax);
    if (Math.max(min, theirMin) > version) {
      throw new ProtocolError(
        'version-mismatch',
        `remote version range [${theirMin},${theirMax}] is incompatible with ours ` +
          `[${min},${max}]`,
      );
    }
    return version as ProtocolVersion;
  }
}
