/**
 * Stores what the router needs at its next start: peer name, targets, the host's own addresses on
 * the overlay. A small JSON file, see durable-file.ts.
 */

import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import { DecodeError, errorText } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import { DelayedSave } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { parseEndpoint } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import { parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { excerpt } from '../../core/text.js';
import { dashboardState } from '../../dashboard/state.js';
import { lanGatewayState } from '../../host/lan-gateway/state.js';
import { hostState, validHostState } from '../../host/state.js';
import { allowRulesState } from '../../policy/allow/state.js';
import { addressesState, checkRange } from '../../workloads/state.js';

const stateSchema = z.object({
  /** Peer name in text form. */
  peerName: z.string().nullable().default(null),
  /** As the user wrote them. */
  targets: z.array(z.string()).default([]),
  /** The peer list of command line and configuration file at the last start. */
  givenTargets: z.array(z.string()).default([]),
  /** Peers that were connected, with the addresses at which they can be called. */
  neighbours: z.array(z.object({ name: z.string(), address: z.string() })).default([]),
  ...hostState.shape,
  ...allowRulesState.shape,
  ...lanGatewayState.shape,
  ...addressesState.shape,
  /** See router/data-plane/kernel-tests.ts. */
  passedTests: z.array(z.string()).default([]),
  /** Of members and removed hosts, by peer name. The mesh forgets those that are off. */
  memberNicknames: z.record(z.string(), z.string()).default({}),
  ...dashboardState.shape,
  /** The last peer name that this host has left to another one, which had it before. */
  lostName: z
    .object({
      /** Peer name in text form. */
      name: z.string(),
      /** The other host, for people. */
      holder: z.string(),
      /** Milliseconds since 1970. */
      atMs: z.number(),
    })
    .nullable()
    .default(null),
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
    modules: { readonly log: Logger; readonly health: Health },
  ) {
    this.#log = modules.log;
    this.#file = new DurableFile(
      { path: `${options.dbPrefix}${StateFile.router}`, content: stateSchema },
      modules,
    );
    this.#save = new DelayedSave('peers and settings', {
      save: () => this.#file.replace(this.#state),
      health: modules.health,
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
    const { peerName } = stored;
    this.#state = {
      ...stored,
      peerName: this.#isReadable(() => parsePeerName(peerName ?? '::0')) ? peerName : null,
      neighbours: stored.neighbours.filter((one) => this.#isReadable(() => checkNeighbour(one))),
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

/** @throws {DecodeError} */
function checkNeighbour({ name, address }: RouterState['neighbours'][number]): void {
  parsePeerName(name);
  if (parseEndpoint(address) !== null) return;
  const text = `invalid address "${excerpt(address)}", expected one like 192.0.2.1:6783`;
  throw new DecodeError('address-invalid', text);
}
