/**
 * The commit barrier, which keeps the API from acknowledging a change before it is complete.
 *
 * Each state file and plan calls `noteChange` when its desired state changes. If an API request
 * caused the call, however indirectly, the request's response waits until that file or plan has
 * caught up, and becomes an error if it cannot. A request never waits for a file or plan that it
 * has not changed. Nothing is rolled back, so a change that closes access takes effect as far as it
 * can.
 */

import { AsyncLocalStorage } from 'node:async_hooks';
import { LRUCache } from 'lru-cache';
import { errorText, RequestError } from '../errors.ts';

/** A state file or a plan for the kernel, which lags behind the state in memory. */
export interface Committable {
  readonly medium: 'firewall' | 'disk';
  /**
   * Resolves once every change made before the call has reached the medium, or else rejects.
   * @param version The lowest one that the request has passed to `noteChange`.
   */
  commit(version?: number): Promise<void>;
}

interface RequestChanges {
  /** What the request and its earlier attempts have changed, with the versions from before. */
  readonly targets: Map<Committable, number>;
  /** The targets that have changed since the request last waited for them. */
  readonly uncommitted: Set<Committable>;
  /** The failures that the request has passed to `deferFirewallError`. */
  readonly firewallErrors: string[];
  isAnswered: boolean;
}

/** The number of unfinished requests that are remembered. Only root can make such requests. */
const MAX_UNFINISHED_REQUESTS = 64;
/** How far a change is followed from one plan to the next. The longest real chain is shorter. */
const MAX_ROUNDS = 12;

/** The requests on whose behalf the code runs. A plan can run for several. */
const currentRequests = new AsyncLocalStorage<readonly RequestChanges[]>();
/**
 * What each running or failed request has changed. A repeated request finds its change in memory
 * and changes nothing, but must not succeed before the first attempt's change is complete.
 */
const unfinished = new LRUCache<string, Map<Committable, number>>({ max: MAX_UNFINISHED_REQUESTS });

/**
 * Makes the current request, if there is one, wait for `target`.
 * @param version Its version before the change, if the change may turn out not to affect it.
 */
export function noteChange(target: Committable, version = -Infinity): void {
  for (const { targets, uncommitted } of currentRequests.getStore() ?? []) {
    targets.set(target, Math.min(version, targets.get(target) ?? Infinity));
    uncommitted.add(target);
  }
}

/** Call this when the state in memory is discarded, with the changes of all failed requests. */
export const forgetUnfinishedRequests = (): void => unfinished.clear();

/** Runs work that no request has caused, even if one happens to notice it first. */
export const outsideRequests = <T>(work: () => T): T => currentRequests.run([], work);

/** Collects the requests that have caused one piece of work, so that all wait for its effects. */
export class RequestGroup {
  readonly #requests = new Set<RequestChanges>();

  addCurrent(): void {
    for (const request of currentRequests.getStore() ?? [])
      if (!request.isAnswered) this.#requests.add(request);
  }

  /** Runs the work on behalf of the group, which is empty afterwards. */
  run<T>(work: () => T): T {
    const requests = [...this.#requests];
    this.#requests.clear();
    return currentRequests.run(requests, work);
  }
}

/**
 * Lets the current request finish its other steps after a firewall update has failed. The request
 * then fails at the barrier. Outside a request, the error is rethrown.
 */
export function deferFirewallError(error: unknown): void {
  const [request] = currentRequests.getStore() ?? [];
  if (request === undefined) throw error;
  request.firewallErrors.push(errorText(error));
}

/**
 * Runs a request's handler, and then waits for everything that it has changed.
 * @param key Identifies the request and its repetitions.
 * @throws {RequestError} The handler's error, or `change-incomplete`.
 */
export async function runAndCommit(key: string, handle: () => unknown): Promise<void> {
  const targets = unfinished.get(key) ?? new Map<Committable, number>();
  unfinished.set(key, targets);
  const uncommitted = new Set(targets.keys());
  const request = { targets, uncommitted, firewallErrors: [], isAnswered: false };
  try {
    await currentRequests.run([request], async () => {
      await handle();
      await commitChanges();
    });
  } finally {
    request.isAnswered = true;
  }
  unfinished.delete(key);
}

/** Waits for a medium's targets, and for those that they change in turn. Returns the errors. */
async function commitTo(medium: Committable['medium'], request: RequestChanges): Promise<string[]> {
  const errors = new Map<Committable, string>();
  for (let round = 0; round < MAX_ROUNDS; round++) {
    const targets = [...request.uncommitted].filter(
      (it) => it.medium === medium && !errors.has(it),
    );
    if (targets.length === 0) break;
    for (const target of targets) request.uncommitted.delete(target);
    await Promise.all(
      targets.map((target) =>
        target
          .commit(request.targets.get(target))
          .catch((error) => errors.set(target, errorText(error))),
      ),
    );
  }
  for (const target of errors.keys()) request.uncommitted.add(target);
  return [...errors.values()];
}

/**
 * Waits for everything that the current request has changed so far. A handler needs this only if
 * its reply depends on the outcome.
 * @throws {RequestError} `change-incomplete`, with a message that says what is in force.
 */
export async function commitChanges(): Promise<void> {
  const [request] = currentRequests.getStore() ?? [];
  if (request === undefined) return;
  const join = (errors: readonly string[]): string => [...new Set(errors)].join('; ');
  // The firewall comes first, because a plan can change the stored state.
  const unapplied = join([...request.firewallErrors, ...(await commitTo('firewall', request))]);
  const unsaved = join(await commitTo('disk', request));
  if (unapplied === '' && unsaved === '') return;
  const inForce = unapplied
    ? `the change was accepted, but this host's firewall still has its previous rules (${unapplied})`
    : 'the change is in effect';
  const saved = unsaved
    ? `it could not be saved, so a restart would undo it (${unsaved})`
    : 'a restart would not undo it';
  const remedy = /ENOSPC|EDQUOT/.test(unsaved) ? 'free some disk space' : 'remove the cause';
  const text = `${inForce}; ${saved}. The router keeps retrying: ${remedy}, and repeat the command to confirm`;
  throw new RequestError('change-incomplete', text, 500);
}
