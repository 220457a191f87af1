/**
 * What a host says of its own names, on pages of the network's book, so that nobody can register or
 * remove names of another host. A name stands on one page; one that stands on none is gone.
 *
 *   for each name: hostname ‖ container id ‖ type ‖ data ‖ version u64
 *
 * Texts have their length in front, u16. Ids of Docker's kind, 64 hex digits, have HEX_ID instead,
 * and take 32 bytes. Original routers have no pages: they are believed without
 * (legacy/name-channel.ts).
 */
import { ByteReader, ByteWriter, fromHex, fromUtf8, toHex, utf8 } from '../core/bytes.js';
import { DecodeError } from '../core/errors.js';
import type { PeerName } from '../core/peer-name.js';
import { type PageBook, SUBJECT } from '../mesh/book/page.js';
import {
  identityOf,
  isLive,
  MAX_CONTAINER_ID_CHARS,
  MAX_HOSTNAME_CHARS,
  MAX_VERSION,
  type NameEntry,
} from './name-entry.js';
import type { Names } from './names.js';
import { parseRecord, type RecordData } from './record-data.js';

/** Each change means that one page is written and signed again, and told to all hosts. */
export const NAMES_ON_PAGE = 16;
const HEX_ID = 0xffff;
const HEX_ID_BYTES = 32;

export class NamePages {
  readonly #book: PageBook;
  /** By identity. BOUNDED by the table of names. */
  readonly #pages: Map<string, NameEntry>[] = [];
  /** On which page a name is. */
  readonly #places = new Map<string, number>();

  constructor(names: Names, book: PageBook) {
    this.#book = book;
    book.follow(SUBJECT.names, {
      decode: (content, { author }) => decodeNames(content, author),
      onPages: (host, pages) => {
        if (names.isKnownPeer(host)) names.replace(host, pages.flat());
        else names.table.dropPeer(host);
      },
    });
    this.write(names.own());
  }

  /** Names of this host have changed. */
  write(changed: readonly NameEntry[]): void {
    const touched = new Set<number>();
    for (const entry of changed) {
      const identity = identityOf(entry);
      const place = this.#places.get(identity);
      const known = place === undefined ? undefined : this.#pages[place]?.get(identity);
      if (isLive(entry) ? known?.version === entry.version : known === undefined) continue;
      const number = place ?? this.#findRoom();
      const page = this.#pages[number] as Map<string, NameEntry>;
      if (isLive(entry)) {
        page.set(identity, entry);
        this.#places.set(identity, number);
      } else {
        page.delete(identity);
        this.#places.delete(identity);
      }
      touched.add(number);
    }
    for (const number of touched) {
      const names = this.#pages[number]?.values() ?? [];
      this.#book.write(SUBJECT.names, number, encodeNames(names));
    }
  }

  #findRoom(): number {
    const number = this.#pages.findIndex(({ size }) => size < NAMES_ON_PAGE);
    return number >= 0 ? number : this.#pages.push(new Map()) - 1;
  }
}

/** @returns zero bytes for no names */
export function encodeNames(names: Iterable<NameEntry>): Uint8Array {
  const writer = new ByteWriter();
  const text = (value: string): void => {
    const bytes = utf8(value);
    writer.u16be(bytes.length).bytes(bytes);
  };
  for (const { hostname, containerId, type, data, version } of names) {
    text(hostname);
    if (/^[0-9a-f]{64}$/.test(containerId)) writer.u16be(HEX_ID).bytes(fromHex(containerId));
    else text(containerId);
    text(type);
    text(data);
    writer.u64be(BigInt(version));
  }
  return writer.finish();
}

/** @throws {DecodeError} `truncated`, `names-invalid` */
export function decodeNames(content: Uint8Array, origin: PeerName): NameEntry[] {
  const reader = new ByteReader(content);
  const text = (): string => {
    const length = reader.u16be();
    return length === HEX_ID ? toHex(reader.bytes(HEX_ID_BYTES)) : fromUtf8(reader.bytes(length));
  };
  const names: NameEntry[] = [];
  for (let count = 1; reader.remaining > 0; count++) {
    const [hostname, containerId, type, data] = [text(), text(), text(), text()];
    const version = Number(reader.u64be());
    const isTooLong =
      hostname.length > MAX_HOSTNAME_CHARS || containerId.length > MAX_CONTAINER_ID_CHARS;
    if (count > NAMES_ON_PAGE || isTooLong || version > MAX_VERSION) {
      throw new DecodeError('names-invalid', 'names of a host are beyond a limit');
    }
    const record = parseForeign(type, data);
    if (record === null) continue;
    names.push({ ...record, hostname, origin, containerId, version, tombstone: 0 });
  }
  return names;
}

/** @returns null: only newer routers know it. */
function parseForeign(type: string, data: string): RecordData | null {
  try {
    return parseRecord(type, data);
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}
