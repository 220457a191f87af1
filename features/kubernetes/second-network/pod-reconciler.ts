/**
 * Decides which pods to attach to the second network and which pod statuses to update, by comparing
 * the requested interfaces with the existing ones. Every existing interface is reported in its
 * pod's status, whether it was created through NRI, by Multus or during reconciliation. This module
 * does no I/O.
 */

import { parseCniAttachmentId } from '../../../lib/api/cni-endpoint.ts';
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import { errorText } from '../../../lib/core/errors.ts';
import {
  buildPodConnectedCondition,
  buildPodNotConnectedCondition,
  type PodCondition,
  type PodInterface,
} from '../client/second-network-annotation.ts';
import type { LocalPod } from './local-pod-cache.ts';
import { type PodInterfaceRequest, parseNetworkAnnotation } from './parse-annotation.ts';

const RETRY_BACKOFF = { firstMs: 1_000, maxMs: 30_000 };
/**
 * How long to wait for a pod status update to appear in the API server watch before writing the
 * update again.
 */
const WATCH_LAG_MS = 10_000;
const LEAK_GRACE_PERIOD_MS = 60_000;
const LOST = "the pod's interface on the second network no longer exists";

/**
 * A pod interface together with the pod that it belongs to. `pod` is either the pod's
 * `runtimeUid` or `NAMESPACE/NAME`.
 */
export type PodInterfaceWithOwner = PodInterface & { readonly pod: string };

/** A local pod together with its interfaces on the second network. */
export interface LocalPodWithInterfaces {
  readonly pod: LocalPod;
  readonly interfaces: readonly PodInterface[];
}

export interface PodReconcilePlan {
  readonly connectedPods: readonly LocalPodWithInterfaces[];
  /** The number of pods that have requested an interface but don't have one. */
  readonly waitingPodCount: number;
  readonly podsToConnect: readonly {
    readonly pod: LocalPod;
    readonly interfaceRequest: PodInterfaceRequest;
  }[];
  readonly statusUpdates: readonly { readonly pod: LocalPod; readonly condition: PodCondition }[];
}

interface AttachFailure {
  readonly error: string;
  readonly backoffMs: number;
  readonly retryAtMs: number;
}

export class PodReconciler {
  /** The most recent failure to attach each local pod, keyed by the pod's UID. */
  readonly #failures = new Map<string, AttachFailure>();
  /**
   * The status condition that was last written for each local pod, keyed by the pod's UID. It is
   * used to avoid writing the same condition twice.
   */
  readonly #writtenStatuses = new Map<
    string,
    { readonly text: string; readonly untilMs: number }
  >();

  /**
   * Compares this node's pods with the existing Weave Net interfaces. Returns a plan that lists the
   * pods to attach and the pod statuses to update.
   */
  plan(
    pods: readonly LocalPod[],
    ownedInterfaces: readonly PodInterfaceWithOwner[],
    nowMs: number,
  ): PodReconcilePlan {
    const currentUids = new Set(pods.map(({ uid }) => uid));
    for (const known of [this.#failures, this.#writtenStatuses]) {
      for (const uid of known.keys()) if (!currentUids.has(uid)) known.delete(uid);
    }
    // If port security is disabled, the owner of an interface may be unknown. That interface could
    // belong to any pod, so don't report any pod as having lost its interface.
    const isCertain = ownedInterfaces.every(({ pod }) => pod !== '');
    const podsToConnect: PodReconcilePlan['podsToConnect'][number][] = [];
    const statusUpdates: PodReconcilePlan['statusUpdates'][number][] = [];
    const connectedPods: LocalPodWithInterfaces[] = [];
    let waitingPodCount = 0;
    for (const pod of pods) {
      if (pod.isTerminating) continue;
      const names = [pod.runtimeUid, `${pod.namespace}/${pod.name}`];
      const podInterfaces = ownedInterfaces.filter((owned) => names.includes(owned.pod));
      const [interfaceRequest, fault] =
        podInterfaces.length > 0 ? [null, null] : validateRequest(pod);
      if (podInterfaces.length > 0) {
        this.#failures.delete(pod.uid);
        connectedPods.push({ pod, interfaces: podInterfaces });
      }
      if (interfaceRequest !== null || fault !== null) waitingPodCount += 1;
      const failure = this.#failures.get(pod.uid);
      if (interfaceRequest !== null && nowMs >= (failure?.retryAtMs ?? 0))
        podsToConnect.push({ pod, interfaceRequest });
      const isLost = isCertain && interfaceRequest === null && pod.condition?.status === 'True';
      const failureReason = fault ?? (isLost ? LOST : (failure?.error ?? null));
      const condition =
        podInterfaces.length > 0
          ? buildPodConnectedCondition(podInterfaces)
          : failureReason && buildPodNotConnectedCondition(failureReason);
      if (condition && this.#needsUpdate(pod, condition, nowMs))
        statusUpdates.push({ pod, condition });
    }
    return { connectedPods, waitingPodCount, podsToConnect, statusUpdates };
  }

  /**
   * Records a failure to attach a pod, and increases the pod's retry delay. Returns whether the
   * error differs from the pod's previous error.
   */
  handleFailure(uid: string, fault: string, nowMs: number): boolean {
    const before = this.#failures.get(uid);
    const backoffMs = nextBackoffMs(RETRY_BACKOFF, before?.backoffMs ?? 0);
    this.#failures.set(uid, { error: fault, backoffMs, retryAtMs: nowMs + backoffMs });
    return before?.error !== fault;
  }

  /** Records that the API server has accepted a pod's status update. */
  handleStatusWritten(uid: string, condition: PodCondition, nowMs: number): void {
    this.#writtenStatuses.set(uid, {
      text: conditionKey(condition),
      untilMs: nowMs + WATCH_LAG_MS,
    });
  }

  #needsUpdate(
    { uid, condition: present }: LocalPod,
    wanted: PodCondition,
    nowMs: number,
  ): boolean {
    const text = conditionKey(wanted);
    if (present !== null && conditionKey(present) === text) return false;
    const written = this.#writtenStatuses.get(uid);
    return written?.text !== text || nowMs >= written.untilMs;
  }
}

const conditionKey = ({ status, message }: PodCondition): string => `${status} ${message ?? ''}`;

/**
 * Parses and validates a pod's request for a Weave Net interface. Returns `[request, null]` for a
 * valid request, `[null, error]` for an invalid request, and `[null, null]` if the pod requests no
 * interface.
 */
function validateRequest({
  annotation,
  hostNetwork,
}: LocalPod): readonly [PodInterfaceRequest | null, string | null] {
  try {
    const interfaceRequest = parseNetworkAnnotation(annotation);
    if (interfaceRequest === null || !hostNetwork) return [interfaceRequest, null];
    return [null, 'a pod on the host network cannot have its own interface'];
  } catch (error) {
    return [null, errorText(error)];
  }
}

/**
 * Finds pod addresses that have leaked because no CNI DEL arrived. An address counts as leaked if
 * it has no interface and the container runtime does not list its pod. There is a grace period,
 * because the runtime does not list a pod that is still starting.
 */
export class LeakedAttachmentTracker {
  /**
   * Maps the ID of each possibly leaked CNI attachment to the time at which its pod was first found
   * to be missing. Holds at most one entry for each local pod address.
   */
  #lostSinceMs = new Map<string, number>();

  /**
   * Returns the IDs of the CNI attachments whose addresses should be released. An attachment
   * qualifies once it has had neither an interface nor a running pod for LEAK_GRACE_PERIOD_MS.
   * @param lost The IDs of the attachments that have no interface.
   * @param running The IDs of the running pod sandboxes.
   */
  findLeaked(
    lost: readonly string[],
    running: ReadonlySet<string>,
    nowMs: number,
  ): readonly string[] {
    const gone = lost.filter(
      (ident) => !running.has(parseCniAttachmentId(ident)?.containerId ?? ''),
    );
    this.#lostSinceMs = new Map(
      gone.map((ident) => [ident, this.#lostSinceMs.get(ident) ?? nowMs]),
    );
    return gone.filter(
      (ident) => nowMs - (this.#lostSinceMs.get(ident) ?? nowMs) >= LEAK_GRACE_PERIOD_MS,
    );
  }
}
