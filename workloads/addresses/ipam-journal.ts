/**
 * Journal of the changes to the allocator's state since the last snapshot. Each change is one line,
 * appended by one synchronous write. The checksum of a line also covers the checksum before it, so
 * that truncated, changed, missing and moved lines are detected.
 *
 *   sum {"schema":2,"base":ID of the snapshot,"after":ID of the snapshot before it}
 *   sum {"head":{ring, …},"set":[holders],"gone":[identifiers]}     absent keys: unchanged
 */
import { createHash } from 'node:crypto';
import { constants } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { dirname } from 'node:path';
import { z } from 'zod';
import { errorText } from '../../core/errors.js';
import { STATE_VERSION } from '../../core/io/durable-file.js';
import { syncFolder } from '../../core/io/replace-file.js';
import type { IpamChange, IpamSnapshot } from '../../ipam/interfaces.js';
import { type Holding, headSchema, holdingSchema, type SnapshotHead } from './ipam-schema.js';

const SUM_LENGTH = 16;
const FLAGS =
  constants.O_WRONLY |
  constants.O_CREAT |
  constants.O_TRUNC |
  constants.O_APPEND |
  constants.O_DSYNC;

const headerSchema = z.object({
  schema: z.number(),
  base: z.string(),
  /** That snapshot with all its changes is the snapshot `base`. */
  after: z.string().nullable(),
});
const changeSchema = z.object({
  head: headSchema.optional(),
  set: z.array(holdingSchema).optional(),
  gone: z.array(z.string()).optional(),
});
interface Change {
  head?: SnapshotHead;
  set?: readonly Holding[];
  gone?: readonly string[];
}

export interface JournalReading {
  /** The snapshot with all complete changes applied. */
  readonly snapshot: IpamSnapshot;
  readonly changes: number;
  /** Why reading stopped before the end. `torn`: the last write was interrupted. */
  readonly fault: 'torn' | 'damaged' | null;
  readonly why: string;
}

/**
 * @param text the journal
 * @param base id of `snapshot`. A journal for another snapshot is older and is ignored.
 * @param link what of the journal must be `base`: `after` if the snapshot of the journal is lost
 * and
 *   `snapshot` is the one before it with all its changes.
 */
export function readJournal(
  text: string,
  base: string,
  snapshot: IpamSnapshot,
  link: 'base' | 'after' = 'base',
): JournalReading {
  const lines = text.split('\n');
  const rest = lines.pop() as string;
  const owned = new Map(snapshot.owned.map((holding) => [holding.ident, holding]));
  let head: SnapshotHead = headOf(snapshot);
  let sum = '';
  let changes = 0;
  const result = (fault: JournalReading['fault'], why: string): JournalReading => ({
    snapshot: { ...head, owned: [...owned.values()] },
    changes,
    fault,
    why,
  });
  for (const [index, line] of lines.entries()) {
    const json = line.slice(SUM_LENGTH + 1);
    const isLast = index === lines.length - 1 && rest === '';
    const expected = sumOf(sum, json);
    if (line.slice(0, SUM_LENGTH + 1) !== `${expected} `) {
      return result(isLast ? 'torn' : 'damaged', `line ${index + 1}: checksum mismatch`);
    }
    sum = expected;
    try {
      if (index === 0) {
        if (headerSchema.parse(JSON.parse(json))[link] !== base) return result(null, '');
        continue;
      }
      const change = changeSchema.parse(JSON.parse(json));
      head = change.head ?? head;
      for (const holding of change.set ?? []) owned.set(holding.ident, holding);
      for (const ident of change.gone ?? []) owned.delete(ident);
      changes += 1;
    } catch (error) {
      return result('damaged', `line ${index + 1}: ${errorText(error).replaceAll('\n', ' ')}`);
    }
  }
  return result(rest === '' ? null : 'torn', 'the last line is incomplete');
}

/** Writes a journal. Must not be used after an error; earlier changes remain intact. */
export class IpamJournal {
  readonly #file: FileHandle;
  #sum = '';
  #bytes = 0;

  private constructor(file: FileHandle) {
    this.#file = file;
  }

  /**
   * Creates an empty journal, replacing any other.
   * @param base id of the snapshot that the changes belong to
   * @param after id of the one before it
   */
  static async create(path: string, base: string, after: string | null): Promise<IpamJournal> {
    const journal = new IpamJournal(await open(path, FLAGS, 0o600));
    try {
      await journal.#append({ schema: STATE_VERSION, base, after });
      // If the file is new, its directory entry must be durable as well.
      await syncFolder(dirname(path));
      return journal;
    } catch (error) {
      await journal.close();
      throw error;
    }
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Resolves when the change is durable. */
  async append({ head, holders }: IpamChange): Promise<void> {
    const set: Holding[] = [];
    const gone: string[] = [];
    for (const [ident, holding] of holders) {
      if (holding === null) gone.push(ident);
      else set.push(holding);
    }
    const change: Change = {};
    if (head !== null) change.head = head;
    if (set.length > 0) change.set = set;
    if (gone.length > 0) change.gone = gone;
    if (Object.keys(change).length > 0) await this.#append(change);
  }

  async close(): Promise<void> {
    await this.#file.close();
  }

  async #append(value: object): Promise<void> {
    const json = JSON.stringify(value);
    const sum = sumOf(this.#sum, json);
    const line = Buffer.from(`${sum} ${json}\n`);
    const { bytesWritten } = await this.#file.write(line);
    if (bytesWritten !== line.length) throw new Error('incomplete write');
    this.#sum = sum;
    this.#bytes += line.length;
  }
}

function headOf({ owned: _, ...head }: IpamSnapshot): SnapshotHead {
  return head;
}

const sumOf = (before: string, json: string): string =>
  createHash('sha256').update(before).update(json).digest('hex').slice(0, SUM_LENGTH);
