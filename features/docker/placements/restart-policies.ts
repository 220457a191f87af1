/**
 * Suspends and restores the restart policies of services that are placed on another host. Whenever
 * Docker starts, it would start a stopped container whose policy is `always` or `on-failure`.
 * Source: Docker, daemon/daemon.go and restartmanager.go.
 */

import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { JournalledFile } from '../../../lib/core/io/journalled-file.ts';
import { assertWritesAllowed } from '../../../lib/core/io/write-freeze.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { sh } from '../../../lib/core/shell.ts';
import type { DockerContext } from '../context.ts';
import { DockerEngineClient } from '../engine-client.ts';
import {
  type LeaseOwnerContainer,
  type SuspendedPolicy,
  suspendedPoliciesSchema,
} from '../state.ts';

type Engines = Pick<DockerEngineClient, 'restartPolicy' | 'setRestartPolicy'>;
type Context = Pick<DockerContext, 'saved'> & { readonly engines: Engines };

const NO_RESTART = { Name: 'no', MaximumRetryCount: 0 };

export class RestartPolicies {
  readonly #context: Context;
  readonly #queue = new SerialQueue();
  /** The original policies by container ID. The size is limited by the number of containers. */
  readonly #suspended: Map<string, SuspendedPolicy>;
  #isClosed = false;

  constructor(context: Context) {
    this.#context = context;
    this.#suspended = new Map(
      context.saved.loaded.suspendedPolicies.map((each) => [each.id, each]),
    );
    context.saved.registerProvider('suspendedPolicies', () => [...this.#suspended.values()]);
  }

  get isEmpty(): boolean {
    return this.#suspended.size === 0;
  }

  /**
   * Suspends the policies of the misplaced containers that have stopped, and restores all others.
   * @param sockets The engines that were searched for misplaced containers.
   * @throws {WeaveError} `container-engine-failed`
   */
  async update(
    sockets: readonly string[],
    misplaced: readonly (LeaseOwnerContainer & { readonly state: string })[],
  ): Promise<void> {
    const { engines, saved } = this.#context;
    await this.#queue.run('', async () => {
      if (this.#isClosed) return;
      for (const each of [...this.#suspended.values()]) {
        if (!sockets.includes(each.engine) || misplaced.some(({ id }) => id === each.id)) continue;
        await restore(engines, each);
        this.#suspended.delete(each.id);
        saved.markDirty();
      }
      for (const { id, name, engine, state } of misplaced) {
        const policy = state === 'exited' ? await engines.restartPolicy(engine, id) : null;
        if (policy === null || !['always', 'on-failure'].includes(policy.Name)) continue;
        // The original is on disk before the engine forgets it.
        this.#suspended.set(id, { id, name, engine, policy });
        saved.markDirty();
        await saved.flush();
        assertWritesAllowed();
        await engines.setRestartPolicy(engine, id, NO_RESTART);
      }
    });
  }

  /** Restores every policy, for `weave reset`. Returns a message for each failure. */
  async close(): Promise<string[]> {
    this.#isClosed = true;
    return await this.#queue.run('', () =>
      restoreAll(this.#context.engines, [...this.#suspended.values()]),
    );
  }
}

/** Does what `RestartPolicies.close` does, from the state of a router that is not running. */
export async function restoreSavedPolicies(dbPrefix: string): Promise<string[]> {
  const paths = {
    file: `${dbPrefix}${StateFileName.workloads}`,
    journal: `${dbPrefix}${StateFileName.workloadJournal}`,
  };
  let suspended: readonly SuspendedPolicy[];
  try {
    const state = new JournalledFile(paths, suspendedPoliciesSchema, silentLogger).load();
    suspended = state?.suspendedPolicies ?? [];
  } catch {
    // A forced reset is the remedy for unreadable state, so that must not fail it.
    return [];
  }
  return await restoreAll(new DockerEngineClient([]), suspended);
}

/** Leaves alone a container that is gone, or whose policy the user has set since. */
async function restore(engines: Engines, { engine, id, policy }: SuspendedPolicy): Promise<void> {
  if ((await engines.restartPolicy(engine, id))?.Name === NO_RESTART.Name)
    await engines.setRestartPolicy(engine, id, policy);
}

async function restoreAll(engines: Engines, all: readonly SuspendedPolicy[]): Promise<string[]> {
  const problems: string[] = [];
  for (const each of all) {
    await restore(engines, each).catch((error: unknown) => {
      const { Name, MaximumRetryCount: count } = each.policy;
      const command = sh`docker update --restart=${count > 0 ? `${Name}:${count}` : Name} ${each.name}`;
      problems.push(
        `cannot restore the restart policy of ${each.name}: ${errorText(error)}; run '${command}'`,
      );
    });
  }
  return problems;
}
