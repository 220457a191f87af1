/**
 * Splits the TCP stream into messages after the handshake, and encrypts them if there is a
 * password.
 *
 *   length u32be ‖ message
 *
 * Source: spec/weave-net-2/wire-protocol.md 3.6, 3.7.
 */
import { ByteWriter } from '../../lib/core/bytes.ts';
import { SECRETBOX_OVERHEAD_BYTES } from '../../lib/core/crypto/sizes.ts';
import { ProtocolError } from '../../lib/core/errors.ts';
import { MAX_CONTROL_FRAME_BYTES } from '../../lib/core/limits.ts';
import type { InputBuffer } from './input-buffer.ts';

/** The cipher state for each direction of a session. Rekeying replaces both. */
export interface SessionCiphers {
  /** Encrypts outgoing messages, adding a 16-byte authentication tag. */
  sealer: { seal(message: Uint8Array): Uint8Array; dispose?(): void };
  /** Decrypts incoming messages. `open` returns null if authentication fails. */
  opener: { open(sealed: Uint8Array): Uint8Array | null; dispose?(): void };
}

const LENGTH_BYTES = 4;

/** Encodes and decodes the messages of one session. */
export class FrameCodec {
  /** The session's cipher state, or null if the session is unencrypted. */
  readonly ciphers: SessionCiphers | null;
  /**
   * Whether the peer has proved that it knows the password. Until then, a message that cannot be
   * decrypted probably means that the two ends have different passwords.
   */
  #isAuthenticated: boolean;
  /**
   * The maximum frame size. A lower limit applies during the handshake, because the peer is not
   * authenticated yet.
   */
  #maxFrameBytes: number;

  constructor(seals: SessionCiphers | null, maxFrameBytes: number, isAuthenticated = false) {
    this.ciphers = seals;
    this.#maxFrameBytes = maxFrameBytes;
    this.#isAuthenticated = isAuthenticated;
  }

  /** Raises the frame size limit once the handshake is complete. */
  allowLargeFrames(): void {
    this.#maxFrameBytes = MAX_CONTROL_FRAME_BYTES;
  }

  /**
   * Encodes a message and returns the bytes to write.
   * @throws {ProtocolError} With code `message-too-large`.
   */
  encode(message: Uint8Array): Uint8Array {
    checkMessageSize(message, this.ciphers);
    return this.addLengthPrefix(
      this.ciphers === null ? message : this.ciphers.sealer.seal(message),
    );
  }

  /** Adds the length prefix to a message body, which must already be encrypted if necessary. */
  addLengthPrefix(body: Uint8Array): Uint8Array {
    return new ByteWriter(LENGTH_BYTES + body.length).u32be(body.length).bytes(body).finish();
  }

  /**
   * Consumes the next message from the input and returns a copy, or returns null if more input is
   * needed.
   * @throws {ProtocolError} If the input is invalid. The session must then be closed.
   */
  decode(input: InputBuffer): Uint8Array | null {
    const head = input.peek(LENGTH_BYTES);
    if (head.length < LENGTH_BYTES) return null;
    const length = new DataView(head.buffer, head.byteOffset).getUint32(0);
    if (length > this.#maxFrameBytes) {
      throw new ProtocolError(
        'frame-too-large',
        `incoming control message of ${length} bytes exceeds the limit of ${this.#maxFrameBytes} bytes`,
      );
    }
    if (input.length < LENGTH_BYTES + length) return null;
    input.take(LENGTH_BYTES);
    return this.#open(input.take(length));
  }

  #open(body: Uint8Array): Uint8Array {
    // Return a copy, because the input buffer reuses its memory.
    if (this.ciphers === null) return body.slice();
    const message = this.ciphers.opener.open(body);
    if (message === null) {
      if (!this.#isAuthenticated) throw createWrongPasswordError();
      throw new ProtocolError(
        'decrypt-failed',
        'Unable to decrypt TCP msg (a message was altered, repeated or lost)',
      );
    }
    this.#isAuthenticated = true;
    return message;
  }
}

/**
 * Creates the `wrong-password` error. The message starts with Weave Net 2's wording, which users
 * search for.
 */
export function createWrongPasswordError(): ProtocolError {
  return new ProtocolError(
    'wrong-password',
    'Unable to decrypt TCP msg (do the passwords of both ends differ?)',
  );
}

function checkMessageSize(message: Uint8Array, seals: SessionCiphers | null): void {
  const size = message.length + (seals === null ? 0 : SECRETBOX_OVERHEAD_BYTES);
  if (size > MAX_CONTROL_FRAME_BYTES) {
    throw new ProtocolError(
      'message-too-large',
      `outgoing control message of ${size} bytes exceeds the limit of ${MAX_CONTROL_FRAME_BYTES} bytes`,
    );
  }
}
