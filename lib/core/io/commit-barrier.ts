/**
 * The commit barrier, which keeps the API from acknowledging a change before it is complete.
 *
 * Each state file and nftables table calls `noteChange` when its desired state changes. If an API
 * request caused the call, however indirectly, the request's response waits until that file or
 * table has caught up, and becomes an error if it cannot. A request never waits for a file or table
 * that it has not changed. Nothing is rolled back, so a change that closes access takes effect as
 * far as it can.
 */

import { AsyncLocalStorage } from 'node:async_hooks';
import { LRUCache } from 'lru-cache';
import { errorText, RequestError } from '../errors.ts';

/** A state file or an nftables table, which lags behind the state in memory. */
export interface Committable {
  readonly medium: 'firewall' | 'disk';
  /** Resolves once every change made before the call has reached the medium, or else rejects. */
  commit(): Promise<void>;
}

interface RequestChanges {
  readonly targets: Set<Committable>;
  /** The failures that the request has passed to `deferFirewallError`. */
  readonly firewallErrors: string[];
}

/** The number of unfinished requests that are remembered. Only root can make such requests. */
const MAX_UNFINISHED_REQUESTS = 64;

const currentRequest = new AsyncLocalStorage<RequestChanges>();
/**
 * What each running or failed request has changed. A repeated request finds its change in memory
 * and changes nothing, but must not succeed before the first attempt's change is complete.
 */
const unfinished = new LRUCache<string, Set<Committable>>({ max: MAX_UNFINISHED_REQUESTS });

/** Makes the current request, if there is one, wait for `target`. */
export function noteChange(target: Committable): void {
  currentRequest.getStore()?.targets.add(target);
}

/**
 * Lets the current request finish its other steps after a firewall update has failed. The request
 * then fails at the barrier. Outside a request, the error is rethrown.
 */
export function deferFirewallError(error: unknown): void {
  const request = currentRequest.getStore();
  if (request === undefined) throw error;
  request.firewallErrors.push(errorText(error));
}

/**
 * Runs a request's handler, and then waits for everything that it has changed.
 * @param key Identifies the request and its repetitions.
 * @throws {RequestError} The handler's error, or `change-incomplete`.
 */
export async function runAndCommit(key: string, handle: () => unknown): Promise<void> {
  const targets = unfinished.get(key) ?? new Set();
  unfinished.set(key, targets);
  await currentRequest.run({ targets, firewallErrors: [] }, async () => {
    await handle();
    await commitChanges();
  });
  unfinished.delete(key);
}

/**
 * Waits for everything that the current request has changed so far. A handler needs this only if
 * its reply depends on the outcome.
 * @throws {RequestError} `change-incomplete`, with a message that says what is in force.
 */
export async function commitChanges(): Promise<void> {
  const request = currentRequest.getStore();
  if (request === undefined) return;
  const commitTo = async (medium: Committable['medium'], errors: string[]): Promise<string> => {
    const targets = [...request.targets].filter((target) => target.medium === medium);
    await Promise.all(
      targets.map((target) => target.commit().catch((error) => errors.push(errorText(error)))),
    );
    return [...new Set(errors)].join('; ');
  };
  // The firewall comes first, because compiling a table can change the stored state.
  const unapplied = await commitTo('firewall', request.firewallErrors);
  const unsaved = await commitTo('disk', []);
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
