/**
 * A state file whose keys hold long lists. Once the file is large, a change is appended to a
 * journal beside it, so that a write costs what it changes. `close` folds that into the file.
 *
 *    CHECKSUM {"schema":2,"snapshot":SHA-256 OF THE STATE FILE}
 *    CHECKSUM {"splices":[[key, start, number of items to delete, [new items]], …]}
 */
import { hash } from 'node:crypto';
import { rm } from 'node:fs/promises';
import * as z from 'zod';
import { errorText, WeaveError } from '../errors.ts';
import type { Logger } from '../log.ts';
import { renameToBackup } from './backup-file.ts';
import { DurableFile, readStateFile, STATE_VERSION } from './durable-file.ts';
import { JournalFile, replayJournal } from './journal-file.ts';

/** Replacing a file of this size costs little more than appending a line. */
const MIN_JOURNALLED_BYTES = 16 * 1024;

const headerSchema = z.object({ snapshot: z.string() });
const spliceSchema = z.tuple([z.string(), z.int().min(0), z.int().min(0), z.array(z.unknown())]);
const changeSchema = z.object({ splices: z.array(spliceSchema) });
type Splice = z.infer<typeof spliceSchema>;

/** The JSON text of each key, which for a list is that of each item. */
type Texts = ReadonlyMap<string, string | readonly string[]>;

export class JournalledFile<T extends object> {
  readonly path: string;
  readonly #journalPath: string;
  readonly #schema: z.ZodType<T>;
  readonly #file: DurableFile<Record<string, unknown>>;
  readonly #log: Logger;
  /** What this process has written, or null if the next write must replace the file. */
  #written: { texts: Texts; readonly snapshot: string; readonly bytes: number } | null = null;
  #journal: JournalFile | null = null;

  constructor(paths: { file: string; journal: string }, schema: z.ZodType<T>, log: Logger) {
    this.path = paths.file;
    this.#journalPath = paths.journal;
    this.#schema = schema;
    this.#log = log;
    // The journal refers to the lists as they were written, without the schema's defaults.
    const isValid = (state: unknown): boolean => schema.parse(state) !== undefined;
    this.#file = new DurableFile(paths.file, z.custom<Record<string, unknown>>(isValid), { log });
  }

  /**
   * Returns null if the file is missing or corrupt. A damaged journal counts up to the damage.
   * @throws {WeaveError} `state-newer` or `state-unreadable`.
   */
  load(): T | null {
    const state = this.#file.load();
    if (state === null) return null;
    const { error, errorDetail } = replayJournal(
      readStateFile(this.#journalPath) ?? '',
      (header) => headerSchema.parse(header).snapshot === this.#hashFile(),
      (change) => {
        for (const [key, start, count, items] of changeSchema.parse(change).splices) {
          const list = state[key] as unknown[];
          state[key] = list.slice(0, start).concat(items, list.slice(start + count));
        }
      },
    );
    if (error === 'damaged') {
      this.#log.error('stored state is damaged; starting without its latest changes', {
        code: 'state-damaged',
        file: this.#journalPath,
        kept: renameToBackup(this.#journalPath, 'damaged'),
        why: errorDetail,
      });
    }
    return this.#schema.parse(state);
  }

  /**
   * Resolves once the content is on disk. Calls must not overlap. A list's item that is frozen is
   * serialised only once, so nothing inside it may change.
   * @throws {WeaveError} `state-unwritable`, in which case the previous content is intact.
   */
  async write(content: T): Promise<void> {
    const written = this.#written;
    if (written === null || written.bytes < MIN_JOURNALLED_BYTES)
      return await this.#replace(content);
    const texts = toTexts(content);
    const splices = findSplices(written.texts, texts);
    if (splices?.length === 0) return;
    const journalBytes = (this.#journal?.sizeBytes ?? 0) + JSON.stringify(splices).length;
    if (splices === null || journalBytes > written.bytes) return await this.#replace(content);
    try {
      const header = { schema: STATE_VERSION, snapshot: written.snapshot };
      this.#journal ??= await JournalFile.create(this.#journalPath, header);
      await this.#journal.append({ splices });
      written.texts = texts;
    } catch (error) {
      this.#written = null;
      throw new WeaveError('state-unwritable', `${this.#journalPath}: ${errorText(error)}`);
    }
  }

  /** Leaves the whole content in the file, where an earlier version can read it, if it can. */
  async close(): Promise<void> {
    // After a failure, the journal still has everything that was written.
    if (this.#journal !== null && this.#written !== null)
      await this.#replace(fromTexts(this.#written.texts)).catch(() => {});
    await this.#journal?.close();
    this.#journal = null;
  }

  async #replace(content: object): Promise<void> {
    const texts = toTexts(content);
    this.#written = null;
    await this.#file.replace(content as Record<string, unknown>);
    await this.#journal?.close();
    this.#journal = null;
    await rm(this.#journalPath, { force: true });
    const bytes = [...texts.values()].flat().reduce((sum, text) => sum + text.length, 0);
    this.#written = {
      texts,
      bytes,
      snapshot: bytes < MIN_JOURNALLED_BYTES ? '' : this.#hashFile(),
    };
  }

  #hashFile(): string {
    return hash('sha256', readStateFile(this.path) ?? '');
  }
}

const frozenTexts = new WeakMap<object, string>();

const toItemText = (item: unknown): string =>
  item instanceof Object && Object.isFrozen(item)
    ? frozenTexts.getOrInsertComputed(item, () => JSON.stringify(item))
    : JSON.stringify(item);

const toTexts = (content: object): Texts =>
  new Map(
    Object.entries(content).map(([key, value]) => [
      key,
      Array.isArray(value) ? value.map(toItemText) : JSON.stringify(value),
    ]),
  );

const fromTexts = (texts: Texts): object =>
  Object.fromEntries(
    [...texts].map(([key, text]) => [
      key,
      JSON.parse(typeof text === 'string' ? text : `[${text}]`),
    ]),
  );

/** Returns one splice for each list that differs, or null if anything else does. */
function findSplices(before: Texts, after: Texts): Splice[] | null {
  const splices: Splice[] = [];
  for (const key of new Set([...before.keys(), ...after.keys()])) {
    const [old, now] = [before.get(key), after.get(key)];
    if (old === now) continue;
    if (typeof old !== 'object' || typeof now !== 'object') return null;
    const shorter = Math.min(old.length, now.length);
    let [start, end] = [0, 0];
    while (start < shorter && old[start] === now[start]) start++;
    while (start + end < shorter && old.at(-1 - end) === now.at(-1 - end)) end++;
    const items = now.slice(start, now.length - end).map((text) => JSON.parse(text));
    const count = old.length - end - start;
    if (count + items.length > 0) splices.push([key, start, count, items]);
  }
  return splices;
}
