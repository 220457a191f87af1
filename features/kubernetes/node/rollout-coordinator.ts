/**
 * Coordinates a rolling update on one node, so that the new Weave Net pod (the successor) replaces
 * this pod without evicting any other pod.
 *
 * Weave Net pods are node-critical, so the scheduler would preempt other pods to fit a second one
 * onto a full node. An anti-affinity rule prevents that: the successor stays pending while this pod
 * exists, and preemption cannot help it. This module then chooses how to proceed:
 *
 *   room for both pods   lift the rule, so that the successor starts and takes over
 *   room for one pod     reserve this pod's room for the successor, and retire this pod
 *   no room even then    keep running, and warn
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { errorText } from '../../../lib/core/errors.ts';
import { createFactMap, OwnedFact } from '../../../lib/core/facts.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { podsPath } from '../client/object-fields.ts';
import { ResourceWatcher, type WatchedResource } from '../client/resource-watcher.ts';
import { UPDATE_BLOCKED } from '../problems.ts';
import { POD_LABEL } from './cluster-api.ts';
import { type NodeContext, type RunContext, watchCheck } from './context.ts';
import { findShortages } from './node-capacity.ts';
import { parseRolloutPod, RolloutApi, type RolloutPod, UNSCHEDULED } from './rollout-api.ts';

const ROLLOUT_INTERVAL_MS = 1_000;
/**
 * How long a terminating pod keeps forwarding traffic while it waits for its replacement. This is
 * less than the pod's 30 s termination grace period, to leave time for the router to shut down.
 */
export const REPLACEMENT_POD_WAIT_MS = 20_000;
/** How long a terminating pod waits for the control plane to create its successor. */
const SUCCESSOR_WAIT_MS = 2_000;
const SUCCESSOR_POLL_MS = 200;
/** How long to wait before checking again whether a blocked update can continue. */
const BLOCKED_RETRY_MS = 5_000;
/** How long the old and the new pod may both be ready before the controller is reminded. */
const REMINDER_MS = 10_000;

const describeBlock = (reason: string, fix?: string): Problem =>
  UPDATE_BLOCKED.create('router', `the update of this node is blocked: ${reason}`, fix);

/** Returns the coordinator for this process, or null if the manifest does not name this pod. */
export function createRolloutCoordinator({ client, kubernetes, processEnv, env }: NodeContext) {
  const { POD_NAMESPACE: namespace, POD_NAME: podName } = processEnv;
  if (!namespace || !podName) return null;
  const options = { nodeName: kubernetes.nodeName, namespace, podName };
  return new RolloutCoordinator(options, new RolloutApi(client, namespace), env);
}

interface RolloutOptions {
  readonly nodeName: string;
  readonly namespace: string;
  readonly podName: string;
}

/** Describes whether this node has enough free resources for the replacement Weave Net pod. */
interface NodeCapacityCheck {
  /** The Weave Net pods on this node, including this one. */
  readonly routers: readonly RolloutPod[];
  /** The resources that are insufficient to run the new pod alongside the existing pods. */
  readonly shortages: readonly string[];
  /** The resources that would be insufficient even after the old Weave Net pods have exited. */
  readonly shortagesAlone: readonly string[];
}

export class RolloutCoordinator {
  /** Watches unscheduled Weave Net pods to detect a pending replacement for this pod. */
  readonly watchedResource: WatchedResource;
  readonly #options: RolloutOptions;
  readonly #api: RolloutApi;
  readonly #env: NodeContext['env'];
  /** The names of the unscheduled Weave Net pods that were created for this node. */
  readonly #pendingPods = createFactMap<string, true>();
  /** When `#finishUpdate` must run next. Infinity once this pod is the only one on its node. */
  readonly #finishAtMs = new OwnedFact(Number.NEGATIVE_INFINITY);
  /** Why the last step made no progress and when to repeat it, or null if it was not blocked. */
  readonly #block = new OwnedFact<{ readonly problem: Problem; readonly retryAtMs: number } | null>(
    null,
  );

  constructor(options: RolloutOptions, api: RolloutApi, env: NodeContext['env']) {
    this.#options = options;
    this.#api = api;
    this.#env = env;
    const set = (object: unknown): void => {
      const { name, nodeName } = parseRolloutPod(object);
      if (nodeName === options.nodeName) this.#pendingPods.set(name, true);
    };
    this.watchedResource = {
      path: podsPath(options.namespace),
      labelSelector: POD_LABEL,
      fieldSelector: UNSCHEDULED,
      sink: {
        replaceAll: (objects) => {
          this.#pendingPods.clear();
          for (const object of objects) set(object);
        },
        set,
        remove: (object) => void this.#pendingPods.delete(parseRolloutPod(object).name),
      },
    };
  }

  /**
   * Watches for the pod that will replace this one. The watch has its own `ResourceWatcher`, so
   * that policy enforcement does not wait for it to sync.
   */
  start({ client, membership, env, scope }: RunContext): void {
    const watcher = new ResourceWatcher(client, [this.watchedResource], env);
    watcher.start();
    scope.add('rollout watch', () => void watcher.stop());
    // A machine that has been replaced must leave the pods of its successor alone.
    const poll = watchCheck(env.health, 'update this node', async () =>
      membership.ownNode() === undefined ? null : await this.poll(),
    );
    const isUpdating = (): boolean =>
      this.#pendingPods.size > 0 || this.#block.value !== null || this.#finishAtMs.value < Infinity;
    env.scheduler.everyWhile(isUpdating, ROLLOUT_INTERVAL_MS, 'rolling update', poll);
  }

  /**
   * Runs the next step of a rolling update. Makes no API requests while no update is in progress.
   * Returns a problem while an update is blocked.
   */
  async poll(): Promise<Problem | null> {
    const { clock } = this.#env;
    if (this.#block.value === null || clock.nowMs() >= this.#block.value.retryAtMs) {
      const problem = await this.#step().catch((error: unknown) => describeBlock(errorText(error)));
      this.#block.value = problem && { problem, retryAtMs: clock.nowMs() + BLOCKED_RETRY_MS };
    }
    return this.#pendingPods.size === 0 ? null : (this.#block.value?.problem ?? null);
  }

  /**
   * Prepares the node for the replacement pod while this pod is terminating. Returns true if the
   * replacement can start alongside this pod. Returns false if there is no replacement, or if it
   * must wait for this pod's resources.
   */
  async shutDown(): Promise<boolean> {
    let successor = await this.#findSuccessor();
    // If this pod was deleted by hand, its successor is only now being created. The scheduler's
    // first attempt to place the successor would also clear an earlier reservation.
    const deadlineMs = this.#env.clock.nowMs() + SUCCESSOR_WAIT_MS;
    while (!successor?.isUnschedulable && this.#env.clock.nowMs() < deadlineMs) {
      await sleep(SUCCESSOR_POLL_MS);
      successor = await this.#findSuccessor();
    }
    if (successor === undefined) return false;
    const { routers, shortages } = await this.#checkCapacity(successor);
    await this.#api.nominate(successor.name, this.#options.nodeName);
    if (shortages.length > 0) return false;
    await this.#admit(successor, routers);
    return true;
  }

  /** Runs one step of the rolling update. Returns a problem if the update is blocked, or null. */
  async #step(): Promise<Problem | null> {
    const { nodeName, podName } = this.#options;
    const successor = this.#pendingPods.size === 0 ? undefined : await this.#findSuccessor();
    if (successor === undefined) {
      if (this.#env.clock.nowMs() >= this.#finishAtMs.value) await this.#finishUpdate();
      return null;
    }
    const { routers, shortages, shortagesAlone } = await this.#checkCapacity(successor);
    if (shortages.length === 0) {
      await this.#api.nominate(successor.name, nodeName);
      await this.#admit(successor, routers);
      return null;
    }
    if (shortagesAlone.length > 0) {
      return describeBlock(
        `pod ${successor.name} would not fit on the node even if this pod were removed (insufficient ${shortagesAlone.join(', ')})`,
        'lower its requests, or move a pod to another node',
      );
    }
    // Wait if this node has another Weave Net pod, which is about to free its resources. Also wait
    // until the scheduler has marked the new pod as unschedulable, because the pod might otherwise
    // never be scheduled.
    const [own, ...others] = routers;
    if (own?.name !== podName || others.length > 0 || !successor.isUnschedulable) return null;
    if (own.isTerminating) return null;
    const unavailable = await this.#findUnavailableNode(own);
    if (unavailable !== null) {
      return describeBlock(
        `the Weave Net pod on node ${unavailable} is not available yet`,
        'if this persists, check that pod, then correct the DaemonSet or roll it back',
      );
    }
    this.#env.log.info('no room for a second Weave Net pod; this pod will be replaced in place', {
      insufficient: shortages.join(' '),
    });
    await this.#api.nominate(successor.name, nodeName);
    await this.#api.retire(podName);
    return null;
  }

  async #findSuccessor(): Promise<RolloutPod | undefined> {
    return (await this.#api.listUnscheduledRouterPods()).find(
      ({ nodeName, isTerminating }) => nodeName === this.#options.nodeName && !isTerminating,
    );
  }

  async #checkCapacity(successor: RolloutPod): Promise<NodeCapacityCheck> {
    const { nodeName, namespace } = this.#options;
    const [{ allocatable }, listed] = await Promise.all([
      this.#api.node(nodeName),
      this.#api.listPodsOnNode(nodeName),
    ]);
    // Exclude the new pod itself, in case it has been scheduled onto this node in the meantime.
    const residents = listed.filter(
      (pod) => pod.namespace !== namespace || pod.name !== successor.name,
    );
    const routers = residents.filter((pod) => this.#isRouter(pod));
    const shortagesBeside = (pods: readonly RolloutPod[]): readonly string[] =>
      findShortages(
        successor.usage,
        pods.map(({ usage }) => usage),
        allocatable,
      );
    return {
      routers,
      shortages: shortagesBeside(residents),
      shortagesAlone: shortagesBeside(residents.filter((pod) => !routers.includes(pod))),
    };
  }

  /**
   * Lets the new pod be scheduled next to the old one by removing the anti-affinity label. The
   * label must be removed from both pods, because pod anti-affinity is symmetric.
   */
  async #admit(successor: RolloutPod, routers: readonly RolloutPod[]): Promise<void> {
    this.#finishAtMs.value = Number.NEGATIVE_INFINITY;
    // Update the new pod first, because only a change to a running pod makes the scheduler retry.
    for (const { name, isExclusive } of [successor, ...routers]) {
      if (isExclusive) await this.#api.setAntiAffinityLabel(name, false);
    }
  }

  /**
   * Restores the anti-affinity labels that `#admit` removed, once the new pod has been scheduled.
   * If a pod were deleted without this label, the scheduler could take up to five minutes to retry
   * its pending replacement.
   *
   * The DaemonSet controller has one `minReadySeconds` timer for all pods. If two nodes are updated
   * at almost the same time, it misses the second deadline, and the rollout stalls until any pod
   * changes. Removing and restoring this pod's label is such a change.
   */
  async #finishUpdate(): Promise<void> {
    const { nodeName, podName } = this.#options;
    const { clock } = this.#env;
    const routers = (await this.#api.listPodsOnNode(nodeName)).filter((pod) => this.#isRouter(pod));
    const running = routers.filter(({ isTerminating }) => !isTerminating);
    const readyByMs = clock.wallMs() - REMINDER_MS;
    const isStalled =
      running.filter(({ readySinceMs }) => (readySinceMs ?? Infinity) <= readyByMs).length > 1;
    if (isStalled) await this.#api.setAntiAffinityLabel(podName, false);
    for (const { name, isExclusive } of routers) {
      if (!isExclusive || (isStalled && name === podName))
        await this.#api.setAntiAffinityLabel(name, true);
    }
    this.#finishAtMs.value = running.length > 1 ? clock.nowMs() + REMINDER_MS : Infinity;
  }

  #isRouter({ hasRouterLabel, namespace }: RolloutPod): boolean {
    return hasRouterLabel && namespace === this.#options.namespace;
  }

  /**
   * Finds another ready node on which no Weave Net pod has been ready for `minReadySeconds`.
   * Returns the node's name, or null if there is none.
   *
   * The DaemonSet controller stops counting a node against `maxSurge` as soon as its old pod is
   * deleted. Without this check, a broken version would be rolled out to every full node.
   */
  async #findUnavailableNode(own: RolloutPod): Promise<string | null> {
    const readyByMs = this.#env.clock.wallMs() - (await this.#api.minReadyMs(own));
    const isAvailable = ({ isTerminating, readySinceMs }: RolloutPod): boolean =>
      !isTerminating && readySinceMs !== null && readySinceMs <= readyByMs;
    const pods = await this.#api.listRouterPods();
    const served = new Set([own, ...pods.filter(isAvailable)].map(({ nodeName }) => nodeName));
    for (const { nodeName } of pods) {
      if (nodeName === undefined || served.has(nodeName)) continue;
      if ((await this.#api.node(nodeName)).isReady) return nodeName;
    }
    return null;
  }
}
