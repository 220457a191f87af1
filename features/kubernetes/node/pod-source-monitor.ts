/**
 * Names this node's pods for port security, which knows only their IDs. That applies
 * `--pod-sources`, and explains dropped source addresses in the status and in the pod's events.
 */

import * as z from 'zod';
import type { HostFacts } from '../../../host/facts.ts';
import type { PodBridgePort } from '../../../host/firewall/port-security-set-elements.ts';
import type { PortSecurity } from '../../../host/port-security.ts';
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import type { Env } from '../../../lib/core/env.ts';
import { errorText } from '../../../lib/core/errors.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import { formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { FIREWALL_RESTRICTS } from '../../../lib/core/problems.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import { type JsonClient, listItems } from '../client/client.ts';
import { createEvent, type ObjectReference } from '../client/events.ts';
import { getPodRuntimeUid, STATIC_POD_UID_ANNOTATION } from '../client/object-fields.ts';

/** The backoff for listing the pods while a port's pod is not among them. */
const LOOKUP_BACKOFF = { firstMs: 1_000, maxMs: 60_000 };
/** How often to repeat a pod's event. By default, Kubernetes deletes events after an hour. */
const EVENT_REPEAT_MS = 15 * 60_000;
const EVENT_RETRY_MS = 60_000;
/** Maximum number of source addresses in one message. */
const MAX_NAMED_SOURCES = 3;

const podSchema = z.object({
  metadata: z.object({
    namespace: z.string(),
    name: z.string(),
    uid: z.string(),
    annotations: z.object({ [STATIC_POD_UID_ANNOTATION]: z.string().optional() }).nullish(),
  }),
});

interface PodSourceDeps {
  readonly portSecurity: Pick<PortSecurity, 'ports' | 'needsPodNames' | 'droppedSources'>;
  readonly facts: Pick<HostFacts, 'podNames'>;
  readonly client: JsonClient;
  readonly nodeName: string;
  readonly env: Pick<Env, 'clock' | 'log'>;
}

/** What is known about a pod that has a bridge port. */
interface TrackedPod {
  /** The pod in the API server, or null if it has not been found yet. */
  object: ObjectReference | null;
  lookupBackoffMs: number;
  lookupAtMs: number;
  eventAtMs: number;
}

const nameOf = ({ namespace, name }: ObjectReference): string => `${namespace}/${name}`;

export class PodSourceMonitor {
  readonly #deps: PodSourceDeps;
  /** The pods that have a bridge port, keyed by pod ID. */
  #pods = new Map<string, TrackedPod>();
  /** The dropped source addresses of each bridge port, as of the last check. */
  #dropped = new Map<PodBridgePort, Ip[]>();

  constructor(deps: PodSourceDeps) {
    this.#deps = deps;
  }

  /** One problem for each bridge port whose packets were dropped in the last minutes. */
  get problems(): Problem[] {
    const names = new Set(this.#deps.portSecurity.ports()?.map(({ name }) => name));
    return [...this.#dropped].flatMap(([port, sources]) =>
      names.has(port.name) ? this.#describe(port, sources) : [],
    );
  }

  /**
   * Updates the problems, and sends at most one event. It sends no request unless a pod's name is
   * needed. Calls must not overlap.
   */
  async check(): Promise<void> {
    const { portSecurity } = this.#deps;
    const ids = (portSecurity.ports() ?? []).flatMap(({ pod }) => pod || []);
    const untracked = { object: null, lookupBackoffMs: 0, lookupAtMs: 0, eventAtMs: 0 };
    this.#pods = new Map(ids.map((id) => [id, this.#pods.get(id) ?? { ...untracked }]));
    let dropped = portSecurity.droppedSources();
    const needed = portSecurity.needsPodNames ? ids : dropped.map(({ port }) => port.pod);
    // A pod that has just been named may now be allowed to use its sources.
    if (await this.#lookUp(needed)) dropped = portSecurity.droppedSources();
    this.#dropped = new Map();
    for (const { port, address } of dropped) this.#dropped.getOrInsert(port, []).push(address);
    await this.#sendEvent();
  }

  /** Lists this node's pods if one of `ids` is due for a lookup. Returns whether it has done so. */
  async #lookUp(ids: readonly string[]): Promise<boolean> {
    const { facts, client, nodeName, env } = this.#deps;
    const nowMs = env.clock.nowMs();
    const due = [...new Set(ids)]
      .flatMap((id) => this.#pods.get(id) ?? [])
      .filter(({ object, lookupAtMs }) => object === null && lookupAtMs <= nowMs);
    if (due.length === 0) return false;
    for (const pod of due) {
      pod.lookupBackoffMs = nextBackoffMs(LOOKUP_BACKOFF, pod.lookupBackoffMs);
      pod.lookupAtMs = nowMs + pod.lookupBackoffMs;
    }
    // The API server's cache is good enough, because a UID never changes its name.
    const query = { fieldSelector: `spec.nodeName=${nodeName}`, resourceVersion: '0' };
    const listed = await listItems(client, podSchema, '/api/v1/pods', query).catch(
      (error: unknown) => {
        env.log.warn("failed to list this node's pods; retrying", { error: errorText(error) });
        return [];
      },
    );
    for (const { metadata } of listed) {
      const { annotations, ...identity } = metadata;
      const object = { apiVersion: 'v1', kind: 'Pod', ...identity };
      // If the runtime passes no UID, a port has its pod's name in place of an ID.
      for (const id of [
        getPodRuntimeUid(identity, annotations?.[STATIC_POD_UID_ANNOTATION]),
        nameOf(object),
      ]) {
        const pod = this.#pods.get(id);
        if (pod !== undefined) pod.object = object;
      }
    }
    facts.podNames.value = new Map(
      [...this.#pods].flatMap(([id, { object }]) => (object ? [[id, nameOf(object)]] : [])),
    );
    return true;
  }

  async #sendEvent(): Promise<void> {
    const { client, nodeName, env } = this.#deps;
    const nowMs = env.clock.nowMs();
    for (const [port, sources] of this.#dropped) {
      const pod = this.#pods.get(port.pod);
      if (!pod?.object || pod.eventAtMs > nowMs) continue;
      const message = formatProblem(this.#describe(port, sources));
      const event = { object: pod.object, message, nodeName };
      try {
        await createEvent(client, { ...event, type: 'Warning', reason: 'SourceAddressDropped' });
        pod.eventAtMs = nowMs + EVENT_REPEAT_MS;
      } catch (error) {
        pod.eventAtMs = nowMs + EVENT_RETRY_MS;
        env.log.warn('failed to create an event for a pod', { error: errorText(error) });
      }
      return;
    }
  }

  #describe(port: PodBridgePort, sources: readonly Ip[]): Problem {
    const object = this.#pods.get(port.pod)?.object ?? null;
    const name = object && nameOf(object);
    const subject = `pods/${name ?? port.name}`;
    const packets = `packets from ${name === null ? `the pod at ${port.addresses[0]}` : `pod ${name}`} are dropped`;
    const foreign = sources.filter((address) => !port.addresses.includes(address));
    if (foreign.length === 0) {
      return FIREWALL_RESTRICTS.create(
        subject,
        `${packets}, because they do not have the MAC address that it was given`,
        "keep the MAC address of the pod's interface unchanged",
      );
    }
    return FIREWALL_RESTRICTS.create(
      subject,
      `${packets}, because their source is not its own address: ${joinLabels(foreign.sort(), MAX_NAMED_SOURCES)}`,
      `if the pod is a gateway, masquerade its clients, or have a Kubernetes admin add ${name ?? 'NAMESPACE/POD'}=CIDR to WEAVE_POD_SOURCES in Weave Net's DaemonSet, with a range outside the pod network that the nodes route to the pod`,
    );
  }
}
