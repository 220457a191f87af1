/**
 * Reads a bucket from a BoltDB file, the database format of Weave Net 2. All offsets are checked,
 * so that a corrupt file causes an error instead of an out-of-bounds read or an infinite loop.
 *
 * The file consists of fixed-size pages. Pages 0 and 1 each hold a meta record, and the newest
 * valid one is used. The table below gives each field's byte offset within its structure, followed
 * by its name. Fields are 32-bit integers unless another type is shown.
 *
 *   page header     0 page ID (u64), 8 flags (u16), 10 element count (u16),
 *                   12 number of overflow pages that follow, 16 start of the page's body
 *   meta record     0 magic, 4 version, 8 page size, 12 flags, 16 root bucket (a bucket header),
 *                   32 free list page (u64), 40 page count (u64), 48 transaction ID (u64),
 *                   56 FNV-1a hash of the preceding 56 bytes (u64)
 *   branch element  0 key position, 4 key size, 8 child page (u64)
 *   leaf element    0 flags, 4 key position, 8 key size, 12 value size
 *   bucket header   0 root page (u64), 8 sequence number (u64)
 *
 * A key position is relative to the start of its element. If a leaf element has flag 1 set, its
 * value is a bucket. If a bucket's root page is 0, the bucket's only page follows the header
 * inline. Integers are in host byte order, which is little-endian on all supported platforms.
 * Source: boltdb/bolt, page.go, db.go, bucket.go (layout only).
 */
import { decodeUtf8, viewOf } from '../../../lib/core/bytes.ts';
import { DecodeError } from '../../../lib/core/errors.ts';

const MAGIC = 0xed0cdaed;
const VERSION = 2;
const META_BYTES = 64;
const HEADER_BYTES = 16;
const ELEMENT_BYTES = 16;
const BUCKET_BYTES = 16;
const FLAG = { branch: 1, leaf: 2, meta: 4 } as const;
const BUCKET_ELEMENT = 1;
/**
 * The maximum B+tree depth. A valid database with a deeper tree would exceed the file size limit.
 */
const MAX_DEPTH = 16;
const MIN_PAGE_BYTES = 1024;
const MAX_PAGE_BYTES = 65_536;

/**
 * Creates the error for a file that is corrupt, is not a BoltDB database or has an unsupported
 * version.
 */
const damaged = (what: string): DecodeError => new DecodeError('bolt-damaged', what);

interface BoltMetaPage {
  readonly pageBytes: number;
  readonly rootPage: number;
  readonly pageCount: number;
  readonly transactionId: bigint;
}

interface BoltLeafElement {
  readonly isBucket: boolean;
  readonly value: Uint8Array;
}

/**
 * Reads the key-value pairs of a top-level bucket. Nested buckets are skipped.
 * @param file A consistent copy of the whole file.
 * @returns The values by key, as views into `file`. The map is empty if the bucket does not exist.
 * @throws {DecodeError} `bolt-damaged`
 */
export function readBoltBucket(file: Uint8Array, name: string): Map<string, Uint8Array> {
  const reader = new BoltReader(file);
  const found = reader.leafElements(reader.meta.rootPage).get(name);
  const values = new Map<string, Uint8Array>();
  if (found === undefined || !found.isBucket) return values;
  for (const [key, { isBucket, value }] of reader.bucket(found.value)) {
    if (!isBucket) values.set(key, value);
  }
  return values;
}

class BoltReader {
  readonly meta: BoltMetaPage;
  readonly #file: Uint8Array;
  /** The numbers of the pages visited so far. They are used to detect cycles in a corrupt file. */
  readonly #visitedPages = new Set<number>();

  constructor(file: Uint8Array) {
    this.#file = file;
    this.meta = newestMeta(file);
  }

  bucket(header: Uint8Array): Map<string, BoltLeafElement> {
    if (header.length < BUCKET_BYTES) throw damaged('a database bucket is truncated');
    const root = Number(viewOf(header).getBigUint64(0, true));
    if (root !== 0) return this.leafElements(root);
    const leaves = new Map<string, BoltLeafElement>();
    this.#readPage(header.subarray(BUCKET_BYTES), leaves, 0);
    return leaves;
  }

  /** Returns all leaf elements in the tree rooted at a page. */
  leafElements(page: number): Map<string, BoltLeafElement> {
    const leaves = new Map<string, BoltLeafElement>();
    this.#walk(page, leaves, 0);
    return leaves;
  }

  #walk(page: number, leaves: Map<string, BoltLeafElement>, depth: number): void {
    const { pageBytes, pageCount } = this.meta;
    const start = page * pageBytes;
    if (page < 2 || page >= pageCount || start + pageBytes > this.#file.length) {
      throw damaged(`database page ${page} is out of range`);
    }
    if (depth > MAX_DEPTH || this.#visitedPages.has(page))
      throw damaged(`database page ${page} is referenced twice`);
    this.#visitedPages.add(page);
    const view = viewOf(this.#file);
    if (Number(view.getBigUint64(start, true)) !== page)
      throw damaged(`database page ${page} has the wrong page ID`);
    const end = start + (view.getUint32(start + 12, true) + 1) * pageBytes;
    if (end > this.#file.length) throw damaged(`database page ${page} is truncated`);
    this.#readPage(this.#file.subarray(start, end), leaves, depth);
  }

  #readPage(page: Uint8Array, leaves: Map<string, BoltLeafElement>, depth: number): void {
    if (page.length < HEADER_BYTES) throw damaged('a database page is truncated');
    const view = viewOf(page);
    const flags = view.getUint16(8, true);
    const count = view.getUint16(10, true);
    if (HEADER_BYTES + count * ELEMENT_BYTES > page.length)
      throw damaged('a database page lists more elements than it can hold');
    for (let index = 0; index < count; index++) {
      const at = HEADER_BYTES + index * ELEMENT_BYTES;
      if (flags === FLAG.branch) {
        this.#walk(Number(view.getBigUint64(at + 8, true)), leaves, depth + 1);
      } else if (flags === FLAG.leaf) {
        const keyAt = at + view.getUint32(at + 4, true);
        const valueAt = keyAt + view.getUint32(at + 8, true);
        const end = valueAt + view.getUint32(at + 12, true);
        if (end > page.length)
          throw damaged('an element extends past the end of its database page');
        const isBucket = (view.getUint32(at, true) & BUCKET_ELEMENT) !== 0;
        const value = page.subarray(valueAt, end);
        leaves.set(decodeUtf8(page.subarray(keyAt, valueAt)), { isBucket, value });
      } else throw damaged(`a database page has unknown type ${flags}`);
    }
  }
}

/**
 * Returns the newest valid meta record. BoltDB keeps two meta records, so that at least one
 * survives a power loss during a write.
 */
function newestMeta(file: Uint8Array): BoltMetaPage {
  const first = readMeta(file, 0);
  const metas: BoltMetaPage[] = first === null ? [] : [first];
  // The second meta record is on page 1, so its offset depends on the page size. The page size is
  // unknown if the first meta record is corrupt, so try every possible size.
  for (let bytes = MIN_PAGE_BYTES; bytes <= MAX_PAGE_BYTES; bytes *= 2) {
    const meta = readMeta(file, bytes);
    if (meta !== null && meta.pageBytes === bytes) metas.push(meta);
  }
  const [newest] = metas.sort((a, b) => (a.transactionId > b.transactionId ? -1 : 1));
  if (newest === undefined)
    throw damaged('the file is not a BoltDB database, or both of its metadata pages are corrupt');
  return newest;
}

function readMeta(file: Uint8Array, start: number): BoltMetaPage | null {
  const at = start + HEADER_BYTES;
  if (at + META_BYTES > file.length) return null;
  const view = viewOf(file.subarray(at, at + META_BYTES));
  if (view.getUint32(0, true) !== MAGIC || view.getUint32(4, true) !== VERSION) return null;
  if (view.getBigUint64(56, true) !== fnv1a(file.subarray(at, at + 56))) return null;
  const pageBytes = view.getUint32(8, true);
  const isPowerOfTwo = (pageBytes & (pageBytes - 1)) === 0;
  if (pageBytes < MIN_PAGE_BYTES || pageBytes > MAX_PAGE_BYTES || !isPowerOfTwo) return null;
  return {
    pageBytes,
    rootPage: Number(view.getBigUint64(16, true)),
    pageCount: Number(view.getBigUint64(40, true)),
    transactionId: view.getBigUint64(48, true),
  };
}

/** Computes the 64-bit FNV-1a hash. Source: draft-eastlake-fnv. */
function fnv1a(bytes: Uint8Array): bigint {
  let hash = 0xcbf29ce484222325n;
  for (const byte of bytes) hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  return hash;
}
