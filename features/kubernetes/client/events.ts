/** Creates Kubernetes events, which `kubectl describe` shows with the affected object. */

import type { JsonClient } from './client.ts';
import { formatNow } from './object-fields.ts';

const COMPONENT = 'weave-net';

export interface ObjectReference {
  readonly apiVersion: string;
  readonly kind: string;
  /** The object's namespace, or an empty string if the object is cluster-scoped. */
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
}

export interface KubernetesEvent {
  /** The name of the Event object. If it is omitted, the API server generates a unique name. */
  readonly name?: string;
  readonly object: ObjectReference;
  readonly type: 'Normal' | 'Warning';
  readonly reason: string;
  readonly message: string;
  /** The node that reports the event. */
  readonly nodeName: string;
}

/**
 * Creates an event. Events about cluster-scoped objects are stored in the `default` namespace.
 * @throws {KubernetesApiError} If the API server rejects the request. The status is 409 if an event
 *   with this name exists.
 */
export async function createEvent(
  client: JsonClient,
  { name, object, type, reason, message, nodeName }: KubernetesEvent,
): Promise<void> {
  const namespace = object.namespace || 'default';
  const time = formatNow();
  const naming = name === undefined ? { generateName: `${object.name}.` } : { name };
  await client.requestJson({
    method: 'POST',
    path: `/api/v1/namespaces/${encodeURIComponent(namespace)}/events`,
    permission: 'create events',
    body: {
      type: 'application/json',
      value: {
        apiVersion: 'v1',
        kind: 'Event',
        type,
        reason,
        message,
        count: 1,
        metadata: { ...naming, namespace },
        involvedObject: object,
        source: { component: COMPONENT, host: nodeName },
        firstTimestamp: time,
        lastTimestamp: time,
      },
    },
  });
}
