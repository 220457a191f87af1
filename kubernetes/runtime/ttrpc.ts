/**
 * How a container runtime and its NRI plugins exchange messages: over one socket go two byte
 * streams in frames, and each of them has calls in ttrpc. Pure: bytes in, bytes out.
 *
 *   frame    stream (4 bytes), length (4), data                    a message may span frames
 *   message  length (4), call (4, odd), type (1), flags (1), data
 *
 * Source: containerd/nri pkg/net/multiplex; containerd/ttrpc PROTOCOL.md.
 */
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';

const FRAME_HEADER_BYTES = 8;
const MESSAGE_HEADER_BYTES = 10;
/** The reference reader fails on a frame that exceeds its buffer. */
const MAX_SENT_FRAME_BYTES = 4096;
const MAX_DATA_BYTES = 4 * 1024 * 1024;
const MAX_FRAME_BYTES = MESSAGE_HEADER_BYTES + MAX_DATA_BYTES;

export const MessageType = { request: 1, response: 2 } as const;

export interface TtrpcMessage {
  /** Which of the two byte streams. */
  readonly stream: number;
  readonly call: number;
  readonly type: number;
  readonly data: Uint8Array;
}

export function encodeTtrpc({ stream, call, type, data }: TtrpcMessage): Uint8Array {
  const message = new ByteWriter().u32be(data.length).u32be(call).u8(type).u8(0).bytes(data);
  const bytes = message.finish();
  const frames = new ByteWriter();
  for (let at = 0; at < bytes.length; at += MAX_SENT_FRAME_BYTES) {
    const part = bytes.subarray(at, at + MAX_SENT_FRAME_BYTES);
    frames.u32be(stream).u32be(part.length).bytes(part);
  }
  return frames.finish();
}

/** Puts messages together again. A reader that has thrown is unusable. */
export class TtrpcReader {
  readonly #frames = new Pieces(FRAME_HEADER_BYTES, MAX_FRAME_BYTES, (header) =>
    new ByteReader(header, 4).u32be(),
  );
  /** By stream. BOUNDED by `streams`. */
  readonly #messages: ReadonlyMap<number, Pieces>;

  /** @param streams ids of those to read; others are ignored. */
  constructor(streams: readonly number[]) {
    const make = (): Pieces =>
      new Pieces(MESSAGE_HEADER_BYTES, MAX_DATA_BYTES, (header) => new ByteReader(header).u32be());
    this.#messages = new Map(streams.map((stream) => [stream, make()]));
  }

  /** @throws {DecodeError} `ttrpc-too-long` */
  read(bytes: Uint8Array): readonly TtrpcMessage[] {
    return this.#frames.read(bytes).flatMap((frame) => {
      const stream = new ByteReader(frame).u32be();
      const messages = this.#messages.get(stream)?.read(frame.subarray(FRAME_HEADER_BYTES)) ?? [];
      return messages.map((message) => {
        const reader = new ByteReader(message, 4);
        const [call, type] = [reader.u32be(), reader.u8()];
        return { stream, call, type, data: message.subarray(MESSAGE_HEADER_BYTES) };
      });
    });
  }
}

/** Cuts a stream into pieces, each with a header that has the length of the rest. */
class Pieces {
  readonly #headerBytes: number;
  readonly #maxBytes: number;
  readonly #lengthIn: (header: Uint8Array) => number;
  /** What has come of the next piece. BOUNDED by #maxBytes and one more part. */
  #parts: Uint8Array[] = [];
  #present = 0;
  /** That are needed before anything can be done. */
  #wanted: number;

  constructor(headerBytes: number, maxBytes: number, lengthIn: (header: Uint8Array) => number) {
    this.#headerBytes = headerBytes;
    this.#maxBytes = maxBytes;
    this.#lengthIn = lengthIn;
    this.#wanted = headerBytes;
  }

  read(bytes: Uint8Array): Uint8Array[] {
    this.#parts.push(bytes);
    this.#present += bytes.length;
    if (this.#present < this.#wanted) return [];
    const pieces: Uint8Array[] = [];
    let rest: Uint8Array = Buffer.concat(this.#parts);
    this.#wanted = this.#headerBytes;
    while (rest.length >= this.#headerBytes) {
      const length = this.#lengthIn(rest);
      if (length > this.#maxBytes) {
        throw new DecodeError('ttrpc-too-long', `${length} bytes announced`);
      }
      this.#wanted = this.#headerBytes + length;
      if (rest.length < this.#wanted) break;
      pieces.push(rest.subarray(0, this.#wanted));
      rest = rest.subarray(this.#wanted);
      this.#wanted = this.#headerBytes;
    }
    this.#parts = [rest];
    this.#present = rest.length;
    return pieces;
  }
}
