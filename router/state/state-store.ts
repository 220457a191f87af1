/**
 * Persists the state that the router needs on its next start, such as the peer name, the connection
 * targets and the host's overlay addresses. The state is a small JSON file, written through
 * durable-file.ts.
 */

import { existsSync } from 'node:fs';
import * as z from 'zod';
import { accessStateSchema } from '../../features/access/state.ts';
import { dashboardStateSchema } from '../../features/dashboard/state.ts';
import { gatewayStateSchema } from '../../features/gateway/state.ts';
import { publicationsStateSchema } from '../../features/publications/state.ts';
import { hostStateSchema, sanitizeHostState } from '../../host/state.ts';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { errorText } from '../../lib/core/errors.ts';
import type { HealthTracker } from '../../lib/core/health-tracker.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import { replaceFile } from '../../lib/core/io/replace-file.ts';
import type { Logger } from '../../lib/core/log.ts';
import { type StoredState, TrackedState } from '../../lib/core/stored-state.ts';
import { storedIpamRangeSchema, validateStoredRange } from '../../workloads/state.ts';
import { peersStateSchema, sanitizePeersState } from './peers-state.ts';

const stateSchema = z.object({
  ...peersStateSchema.shape,
  ...hostStateSchema.shape,
  ...accessStateSchema.shape,
  ...gatewayStateSchema.shape,
  ...publicationsStateSchema.shape,
  ...storedIpamRangeSchema.shape,
  ...dashboardStateSchema.shape,
  /** The result of `formatHandshakeSettings` in the last run, or null if it is unknown. */
  handshakeSettings: z.string().nullable().default(null),
  /** The SHA-256 of the Weave Net 2 database that this state is based on. */
  legacyDatabaseDigest: z.string().nullable().default(null),
});

export type RouterState = Readonly<z.infer<typeof stateSchema>>;

export const EMPTY_STATE: RouterState = stateSchema.parse({});

export class StateStore implements StoredState<RouterState> {
  readonly medium = 'disk';
  readonly #file: DurableFile<RouterState>;
  readonly #log: Logger;
  readonly #saver: DebouncedSaver;
  readonly #tracked = new TrackedState(EMPTY_STATE);

  /** Creates the store. The file path is `dbPrefix` followed by `state.json`. */
  constructor(
    options: { dbPrefix: string },
    deps: { readonly log: Logger; readonly health: HealthTracker },
  ) {
    this.#log = deps.log;
    this.#file = new DurableFile(`${options.dbPrefix}${StateFileName.router}`, stateSchema, deps);
    const marker = `${options.dbPrefix}${StateFileName.routerMarker}`;
    this.#saver = new DebouncedSaver('peers and settings', {
      save: async () => {
        await this.#file.replace({ ...this.state });
        if (!existsSync(marker)) await replaceFile(marker, '');
      },
      health: deps.health,
    });
  }

  get path(): string {
    return this.#file.path;
  }

  get state(): RouterState {
    return this.#tracked.state;
  }

  /**
   * Reads the file, or starts with empty state if there is none. Invalid names and addresses, for
   * example after a manual edit, are dropped with a warning.
   * @throws {WeaveError} `state-newer` if a newer version wrote the file.
   */
  load(): RouterState {
    this.#tracked.update(this.#sanitize(this.#file.load() ?? EMPTY_STATE));
    return this.state;
  }

  #sanitize(stored: RouterState): RouterState {
    return {
      ...stored,
      ...sanitizePeersState(stored, (check) => this.#isReadable(check)),
      ...sanitizeHostState(stored, (check) => this.#isReadable(check)),
      range: this.#isReadable(() => validateStoredRange(stored.range)) ? stored.range : null,
    };
  }

  #isReadable(check: () => void): boolean {
    try {
      check();
      return true;
    } catch (error) {
      const text = 'ignoring an invalid entry in the stored state';
      this.#log.warn(text, { file: this.path, error: errorText(error) });
      return false;
    }
  }

  /**
   * Returns the state that is on disk, without modifying any file or this store. It is meant for
   * read-only commands such as `--print-peer-name`.
   */
  readFromDisk(): RouterState {
    return this.#sanitize(this.#file.peek() ?? EMPTY_STATE);
  }

  /** Updates the state and schedules a write. A failed write is retried until it succeeds. */
  update(change: Partial<RouterState>): void {
    this.#tracked.update(change);
    this.#saver.markChanged();
  }

  commit(): Promise<void> {
    return this.#saver.commit();
  }

  /** Writes pending changes immediately. */
  async flush(): Promise<void> {
    await this.#saver.flush();
  }

  /** Stops writing the file until `reopen` is called. Call `flush` first to keep changes. */
  async close(): Promise<void> {
    await this.#saver.end();
  }

  /** Allows writing again after `close`. The caller must load the state before updating it. */
  reopen(): void {
    this.#saver.resume();
  }
}
