/**
 * Stores what the router needs at its next start: peer name, targets, the host's own addresses on
 * the overlay. A small JSON file, see durable-file.ts.
 */

import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import { errorText } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import { DelayedSave } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import type { Logger } from '../../core/log.js';
import type { StoredState } from '../../core/stored-state.js';
import { dashboardState } from '../../dashboard/state.js';
import { lanGatewayState } from '../../host/lan-gateway/state.js';
import { hostState, validHostState } from '../../host/state.js';
import { allowRulesState } from '../../policy/allow/state.js';
import { addressesState, checkRange } from '../../workloads/state.js';
import { dataPlaneState } from '../data-plane/state.js';
import { peersState, readablePeersState } from '../peers/state.js';

const stateSchema = z.object({
  ...peersState.shape,
  ...hostState.shape,
  ...allowRulesState.shape,
  ...lanGatewayState.shape,
  ...addressesState.shape,
  ...dataPlaneState.shape,
  ...dashboardState.shape,
});

export type RouterState = Readonly<z.infer<typeof stateSchema>>;

const EMPTY: RouterState = stateSchema.parse({});

export class StateStore implements StoredState<RouterState> {
  readonly #file: DurableFile<RouterState>;
  readonly #log: Logger;
  readonly #save: DelayedSave;
  #state: RouterState = EMPTY;

  /** @param dbPrefix `--db-prefix`; the file is this plus `state.json`. */
  constructor(
    options: { dbPrefix: string },
    deps: { readonly log: Logger; readonly health: Health },
  ) {
    this.#log = deps.log;
    this.#file = new DurableFile(
      { path: `${options.dbPrefix}${StateFile.router}`, content: stateSchema },
      deps,
    );
    this.#save = new DelayedSave('peers and settings', {
      save: () => this.#file.replace(this.#state),
      health: deps.health,
    });
  }

  get path(): string {
    return this.#file.path;
  }

  get state(): RouterState {
    return this.#state;
  }

  /**
   * Reads the file, or starts empty if there is none. Names and addresses that nobody can read, as
   * after a change by hand, are left out with a warning.
   * @throws {WeaveError} `state-newer` if a later version of the program wrote it.
   */
  load(): RouterState {
    const stored = this.#file.load() ?? EMPTY;
    this.#state = {
      ...stored,
      ...readablePeersState(stored, (check) => this.#isReadable(check)),
      ...validHostState(stored, (check) => this.#isReadable(check)),
      range: this.#isReadable(() => checkRange(stored.range)) ? stored.range : null,
    };
    return this.#state;
  }

  #isReadable(check: () => void): boolean {
    try {
      check();
      return true;
    } catch (error) {
      const text = 'an entry of the stored state is invalid and left out';
      this.#log.warn(text, { file: this.path, error: errorText(error) });
      return false;
    }
  }

  /** What `load` would return, for programs that must not change anything. */
  peek(): RouterState {
    return this.#file.peek() ?? EMPTY;
  }

  /** Is written shortly after; if the disk refuses it, as soon as that is possible. */
  update(change: Partial<RouterState>): void {
    this.#state = { ...this.#state, ...change };
    this.#save.touch();
  }

  /** Writes pending changes now. */
  async flush(): Promise<void> {
    await this.#save.flush();
  }

  /** Why the last write failed; null: it did not. */
  get fault(): string | null {
    return this.#save.fault;
  }
}
