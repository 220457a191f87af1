/** Takes part in rolling updates: watches for the pod that replaces this one, and waits for it. */

import { setTimeout as sleep } from 'node:timers/promises';
import type { Env } from '../../../lib/core/env.js';
import { ResourceWatcher } from '../client/resource-watcher.js';
import type { NodeComponents } from './node-components.js';
import { RolloutApi } from './rollout-api.js';
import { RolloutCoordinator } from './rollout-coordinator.js';
import { watchCheck } from './watch-check.js';

const ROLLOUT_INTERVAL_MS = 1_000;
/**
 * How long a terminating pod keeps forwarding traffic while it waits for its replacement. This is
 * less than the pod's 30 s termination grace period, to leave time for the router to shut down.
 */
export const REPLACEMENT_POD_WAIT_MS = 20_000;

type RolloutComponents = Pick<
  NodeComponents,
  'client' | 'api' | 'kubernetes' | 'membership' | 'processEnv' | 'env'
>;

/** One instance lasts for the whole process, and is started again whenever the router restarts. */
export class RolloutFeature {
  readonly #components: RolloutComponents;
  /** The coordinator of rolling updates, or null if the manifest does not name this pod. */
  readonly #coordinator: RolloutCoordinator | null;
  #watcher: ResourceWatcher | null = null;
  #isLeaving = false;

  constructor(components: RolloutComponents) {
    this.#components = components;
    const { client, kubernetes, processEnv, env } = components;
    const { POD_NAMESPACE: namespace, POD_NAME: podName } = processEnv;
    this.#coordinator =
      namespace && podName
        ? new RolloutCoordinator(
            { nodeName: kubernetes.nodeName, namespace, podName },
            new RolloutApi(client, namespace),
            env,
          )
        : null;
  }

  /**
   * Watches for the pod that will replace this one. The watch has its own `ResourceWatcher`, so
   * that policy enforcement does not wait for it to sync.
   */
  start(env: Env): void {
    const rollout = this.#coordinator;
    if (rollout === null) return;
    const { client, membership } = this.#components;
    this.#watcher = new ResourceWatcher(client, [rollout.watchedResource], env);
    this.#watcher.start();
    // A machine that has been replaced must leave the pods of its successor alone.
    const poll = watchCheck(env.health, 'update this node', async () =>
      membership.ownNode() === undefined ? null : await rollout.poll(),
    );
    env.scheduler.every(ROLLOUT_INTERVAL_MS, 'rolling update', poll);
  }

  stop(): void {
    void this.#watcher?.stop();
    this.#watcher = null;
  }

  /**
   * Delays shutdown by `REPLACEMENT_POD_WAIT_MS` if this pod is being replaced. The delay keeps the
   * network up until the new pod takes over. It is needed because the DaemonSet controller deletes
   * an unready pod without waiting for its replacement to start. There is no delay if the
   * replacement needs this pod's resources.
   */
  async waitForReplacement(): Promise<void> {
    const { api, kubernetes, env } = this.#components;
    const { log } = env;
    if (this.#isLeaving) return;
    this.#isLeaving = true;
    // If the API server does not respond, assume that there is no replacement pod and shut down
    // immediately.
    const isAdmitted = await this.#coordinator?.shutDown().catch(() => false);
    if (!isAdmitted && !(await api.isPodReplaced(kubernetes.nodeName).catch(() => false))) return;
    log.info('this pod is being replaced; routing continues until the new pod is up');
    await sleep(REPLACEMENT_POD_WAIT_MS);
  }
}
