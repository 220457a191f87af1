/**
 * State machine that compares what pods ask for with what they have: which of them to connect, and
 * whose status to write. Whoever has connected a pod, the container runtime's call, Multus or a
 * look at the pods that run, this finds it and tells the cluster.
 */
import { errorText } from '../../core/errors.js';
import {
  connectedCondition,
  type PodCondition,
  type PodInterface,
  refusedCondition,
} from '../client/second-network-annotation.js';
import type { NodePod } from './node-pods.js';
import { parseWish, type Wish } from './parse-annotation.js';

const FIRST_RETRY_MS = 1_000;
const LAST_RETRY_MS = 30_000;
/** The API server tells a changed status within moments. */
const ECHO_MS = 10_000;
const LOST = 'its interface on the second network is gone';

/** An interface with the pod that it was filed for: its runtime's UID, or `NAMESPACE/NAME`. */
export type FiledInterface = PodInterface & { readonly pod: string };

/** A pod of this node with what it has on the second network. */
export interface ConnectedNodePod {
  readonly pod: NodePod;
  readonly interfaces: readonly PodInterface[];
}

export interface PodTasks {
  readonly connected: readonly ConnectedNodePod[];
  /** How many ask for an interface and have none. */
  readonly waiting: number;
  readonly connect: readonly { readonly pod: NodePod; readonly wish: Wish }[];
  readonly tell: readonly { readonly pod: NodePod; readonly condition: PodCondition }[];
}

interface Failure {
  readonly fault: string;
  readonly waitMs: number;
  readonly untilMs: number;
}

export class PodReview {
  /** By uid. BOUNDED by the pods of a node. */
  readonly #failures = new Map<string, Failure>();
  /** What was last written, until the API server tells it. BOUNDED likewise. */
  readonly #told = new Map<string, { readonly text: string; readonly untilMs: number }>();

  /** @param filed all interfaces of this node's pods. */
  due(pods: readonly NodePod[], filed: readonly FiledInterface[], nowMs: number): PodTasks {
    const living = new Set(pods.map(({ uid }) => uid));
    for (const known of [this.#failures, this.#told]) {
      for (const uid of known.keys()) if (!living.has(uid)) known.delete(uid);
    }
    // Where ports have no rules, it isn't known whose they are.
    const isCertain = filed.every(({ pod }) => pod !== '');
    const connect: PodTasks['connect'][number][] = [];
    const tell: PodTasks['tell'][number][] = [];
    const connected: ConnectedNodePod[] = [];
    let waiting = 0;
    for (const pod of pods) {
      if (pod.isEnding) continue;
      const names = [pod.runtimeUid, `${pod.namespace}/${pod.name}`];
      const own = filed.filter((one) => names.includes(one.pod));
      const [wish, fault] = own.length > 0 ? [null, null] : wishOf(pod);
      if (own.length > 0) {
        this.#failures.delete(pod.uid);
        connected.push({ pod, interfaces: own });
      }
      if (wish !== null || fault !== null) waiting += 1;
      const failure = this.#failures.get(pod.uid);
      if (wish !== null && nowMs >= (failure?.untilMs ?? 0)) connect.push({ pod, wish });
      const isLost = isCertain && wish === null && pod.condition?.status === 'True';
      const why = fault ?? (isLost ? LOST : (failure?.fault ?? null));
      const condition = own.length > 0 ? connectedCondition(own) : why && refusedCondition(why);
      if (condition && this.#isNews(pod, condition, nowMs)) tell.push({ pod, condition });
    }
    return { connected, waiting, connect, tell };
  }

  /** @returns whether the pod's owner doesn't know it yet. */
  handleFailure(uid: string, fault: string, nowMs: number): boolean {
    const before = this.#failures.get(uid);
    const waitMs = Math.min((before?.waitMs ?? FIRST_RETRY_MS / 2) * 2, LAST_RETRY_MS);
    this.#failures.set(uid, { fault, waitMs, untilMs: nowMs + waitMs });
    return before?.fault !== fault;
  }

  /** The API server has taken a pod's status. */
  handleTold(uid: string, condition: PodCondition, nowMs: number): void {
    this.#told.set(uid, { text: textOf(condition), untilMs: nowMs + ECHO_MS });
  }

  #isNews({ uid, condition: present }: NodePod, wanted: PodCondition, nowMs: number): boolean {
    const text = textOf(wanted);
    if (present !== null && textOf(present) === text) return false;
    const told = this.#told.get(uid);
    return told?.text !== text || nowMs >= told.untilMs;
  }
}

const textOf = ({ status, message }: PodCondition): string => `${status} ${message ?? ''}`;

/** @returns what it asks for and doesn't have; and what is wrong with that. */
function wishOf({ annotation, hostNetwork }: NodePod): readonly [Wish | null, string | null] {
  try {
    const wish = parseWish(annotation);
    if (wish === null || !hostNetwork) return [wish, null];
    return [null, 'a pod on the host network can have no interface of its own'];
  } catch (error) {
    return [null, errorText(error)];
  }
}
