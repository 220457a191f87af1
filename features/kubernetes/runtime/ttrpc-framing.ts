/**
 * Implements the framing between a container runtime and its NRI plugins, without any I/O. One
 * socket multiplexes two byte streams, and each stream carries ttrpc messages.
 *
 * The socket carries frames. The frame payloads of one stream, joined together, form a sequence of
 * messages, so a message may span several frames. The layouts are as follows, with field sizes in
 * bytes and integers in big-endian order:
 *
 *    frame    stream ID (4), payload length (4), payload
 *    message  payload length (4), call ID (4, always odd), type (1), flags (1), payload
 */
import { ByteReader, ByteWriter } from '../../../lib/core/bytes.ts';
import { DecodeError } from '../../../lib/core/errors.ts';

const FRAME_HEADER_BYTES = 8;
const MESSAGE_HEADER_BYTES = 10;
/**
 * Maximum payload size of an outgoing frame. Longer messages are split, because the container
 * runtime's NRI library fails on a frame that is larger than its read buffer.
 */
const MAX_SENT_FRAME_BYTES = 4096;
const MAX_DATA_BYTES = 4 * 1024 * 1024;
const MAX_FRAME_BYTES = MESSAGE_HEADER_BYTES + MAX_DATA_BYTES;

export const TtrpcMessageType = { request: 1, response: 2 } as const;

export interface TtrpcMessage {
  /** The ID of the multiplexed stream that carries the message. */
  readonly streamId: number;
  readonly callId: number;
  readonly type: number;
  readonly data: Uint8Array;
}

export function encodeTtrpc({ streamId, callId, type, data }: TtrpcMessage): Uint8Array {
  const message = new ByteWriter().u32be(data.length).u32be(callId).u8(type).u8(0).bytes(data);
  const bytes = message.finish();
  const frames = new ByteWriter();
  for (let at = 0; at < bytes.length; at += MAX_SENT_FRAME_BYTES) {
    const part = bytes.subarray(at, at + MAX_SENT_FRAME_BYTES);
    frames.u32be(streamId).u32be(part.length).bytes(part);
  }
  return frames.finish();
}

/**
 * Reassembles ttrpc messages from the bytes received on a socket. If `read` throws, the reader's
 * state is invalid and it must not be used again.
 */
export class TtrpcReader {
  readonly #frames = new RecordSplitter(FRAME_HEADER_BYTES, MAX_FRAME_BYTES, 4);
  /** A message splitter for each of the stream IDs that were passed to the constructor. */
  readonly #messages: ReadonlyMap<number, RecordSplitter>;

  /** Creates a reader for the given stream IDs. Frames on other streams are ignored. */
  constructor(streams: readonly number[]) {
    const make = (): RecordSplitter => new RecordSplitter(MESSAGE_HEADER_BYTES, MAX_DATA_BYTES, 0);
    this.#messages = new Map(streams.map((stream) => [stream, make()]));
  }

  /**
   * Processes bytes received on the socket, and returns all messages that are now complete.
   * Incomplete data is buffered for the next call.
   * @throws {DecodeError} `ttrpc-too-long`
   */
  read(bytes: Uint8Array): readonly TtrpcMessage[] {
    return this.#frames.read(bytes).flatMap((frame) => {
      const streamId = new ByteReader(frame).u32be();
      const messages = this.#messages.get(streamId)?.read(frame.subarray(FRAME_HEADER_BYTES)) ?? [];
      return messages.map((message) => {
        const reader = new ByteReader(message, 4);
        const callId = reader.u32be();
        const type = reader.u8();
        return { streamId, callId, type, data: message.subarray(MESSAGE_HEADER_BYTES) };
      });
    });
  }
}

/**
 * Splits a byte stream into records, each of which has a fixed-size header that contains the
 * payload length.
 */
class RecordSplitter {
  readonly #headerBytes: number;
  readonly #maxBytes: number;
  /** The position of the 32-bit payload length in the header. */
  readonly #lengthOffset: number;
  /**
   * The buffered bytes of the record that is still incomplete. The buffer holds at most `#maxBytes`
   * plus one received chunk.
   */
  #parts: Uint8Array[] = [];
  #bufferedBytes = 0;
  /** The number of buffered bytes that are needed before parsing can continue. */
  #neededBytes: number;

  constructor(headerBytes: number, maxBytes: number, lengthOffset: number) {
    this.#headerBytes = headerBytes;
    this.#maxBytes = maxBytes;
    this.#lengthOffset = lengthOffset;
    this.#neededBytes = headerBytes;
  }

  read(bytes: Uint8Array): Uint8Array[] {
    this.#parts.push(bytes);
    this.#bufferedBytes += bytes.length;
    if (this.#bufferedBytes < this.#neededBytes) return [];
    const records: Uint8Array[] = [];
    let rest: Uint8Array = Buffer.concat(this.#parts);
    this.#neededBytes = this.#headerBytes;
    while (rest.length >= this.#headerBytes) {
      const length = new ByteReader(rest, this.#lengthOffset).u32be();
      if (length > this.#maxBytes) {
        throw new DecodeError(
          'ttrpc-too-long',
          `a ttrpc message of ${length} bytes exceeds the size limit`,
        );
      }
      this.#neededBytes = this.#headerBytes + length;
      if (rest.length < this.#neededBytes) break;
      records.push(rest.subarray(0, this.#neededBytes));
      rest = rest.subarray(this.#neededBytes);
      this.#neededBytes = this.#headerBytes;
    }
    this.#parts = [rest];
    this.#bufferedBytes = rest.length;
    return records;
  }
}
