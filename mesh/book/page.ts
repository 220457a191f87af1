/**
 * A page: what a host says of itself on one subject, signed with its key. On the gossip channel
 * `book`, one after the other:
 *
 *   author u48 ‖ subject u8 ‖ number u16 ‖ version u48 ‖ n u8 ‖ signature n ‖ n u16 ‖ content n
 *
 * The signature covers "weave-net 3 page" and the page without it. In a network without a password
 * nobody has a key, and it is left out.
 */
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import { digestOf } from '../../core/crypto/digest.js';
import type { HostKey, isSignedBy } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';

/**
 * Pages of subjects below LASTING go some seconds after their author has left the topology, the
 * others stay as long as it is a member. So a router knows what to do with subjects that it has
 * never heard of.
 */
export const LASTING = 128;
export const SUBJECT = {
  names: 1,
  groups: 2,
  facts: 4,
  roundTrips: 5,
  rules: 16,
  ruleFault: 17,
  routes: 18,
  host: 128,
  absent: 129,
  versionLimit: 140,
} as const;

export interface Page {
  readonly author: PeerName;
  readonly subject: number;
  readonly number: number;
  /** The highest counts. */
  readonly version: number;
  /** null: the network has no password, and so no keys. */
  readonly signature: Uint8Array | null;
  /** Empty: the author has nothing to say here any more. */
  readonly content: Uint8Array;
}

/** What a part of the router does with the pages of one subject. */
export interface Reader<T> {
  /** @throws {DecodeError} the page counts as empty then */
  readonly decode: (content: Uint8Array, page: Page) => T;
  /**
   * Something has changed, or the author's pages are gone.
   * @param pages those that aren't empty, the newest last
   */
  readonly onPages: (author: PeerName, pages: readonly T[]) => void;
}

/** The book, for whoever has something to say in it: see book.ts. */
export interface PageBook {
  /** Before the first pages come. */
  follow<T>(subject: number, reader: Reader<T>): void;
  /** Replaces a page of this host, and tells all. @param content empty: nothing any more */
  write(subject: number, number: number, content: Uint8Array): void;
  /** It writes pages, so nobody else is to be believed about it. */
  isAuthor(host: PeerName): boolean;
}

export type UnsignedPage = Omit<Page, 'signature'>;

export const MAX_VERSION = 2 ** 48 - 1;
export const MAX_CONTENT_BYTES = 32 * 1024;
/** In one message: their signatures take some 2 ms to check. */
export const MAX_PAGES_IN_MESSAGE = 8;
const LABEL = 'weave-net 3 page';

export function* encodePages(pages: readonly Page[]): Generator<Uint8Array> {
  for (let at = 0; at < pages.length; at += MAX_PAGES_IN_MESSAGE) {
    const writer = new ByteWriter();
    for (const page of pages.slice(at, at + MAX_PAGES_IN_MESSAGE)) writePage(writer, page);
    yield writer.finish();
  }
}

/** @throws {DecodeError} `truncated`, `pages-invalid` */
export function decodePages(payload: Uint8Array): Page[] {
  // The pages are kept.
  const reader = new ByteReader(new Uint8Array(payload));
  const pages: Page[] = [];
  while (reader.remaining > 0) {
    const author = reader.u48be() as PeerName;
    const [subject, number, version] = [reader.u8(), reader.u16be(), reader.u48be()];
    const signature = reader.bytes(reader.u8());
    const content = reader.bytes(reader.u16be());
    pages.push({
      author,
      subject,
      number,
      version,
      content,
      signature: signature.length === 0 ? null : signature,
    });
    if (pages.length > MAX_PAGES_IN_MESSAGE || content.length > MAX_CONTENT_BYTES) {
      throw new DecodeError('pages-invalid', 'pages of a host are beyond a limit');
    }
  }
  return pages;
}

export const signPage = (key: HostKey, page: UnsignedPage): Uint8Array =>
  key.sign(LABEL, unsigned(page));

/** Takes some 0.2 ms, so callers limit how many a neighbour can cause. */
export const isPageSignedBy = (
  publicKey: Uint8Array,
  page: Page,
  isSigned: typeof isSignedBy,
): boolean => page.signature !== null && isSigned(publicKey, page.signature, LABEL, unsigned(page));

/** Two hosts with the same pages have the same digests. */
export const digestOfPage = (page: UnsignedPage): bigint => digestOf(unsigned(page));

function unsigned(page: UnsignedPage): Uint8Array {
  const writer = new ByteWriter();
  writePage(writer, { ...page, signature: null });
  return writer.finish();
}

function writePage(writer: ByteWriter, page: Page): void {
  const { author, subject, number, version, signature, content } = page;
  writer.u48be(author).u8(subject).u16be(number).u48be(version);
  writer.u8(signature?.length ?? 0).bytes(signature ?? new Uint8Array(0));
  writer.u16be(content.length).bytes(content);
}
