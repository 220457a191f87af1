/**
 * Wraps the requests that a node sends to the Kubernetes API server. They access the `weave-net`
 * ConfigMap, the password Secret, other Node objects and this node's own status.
 * Source: spec/weave-net-2/kubernetes.md 4, 7.
 */

import * as z from 'zod';
import { type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';
import { getObject, ignoreStatus, type KubernetesClient, listItems } from '../client/client.ts';
import {
  BRIDGE_ADDRESS_ANNOTATION,
  conditionsSchema,
  formatNow,
  isConditionTrue,
  stringMapSchema,
} from '../client/object-fields.ts';
import type { PasswordSecret } from '../options.ts';
import type { StoredClusterRecord } from './address-range-reclaimer.ts';
import { type Annotations, MORE_PEERS, peerNameSchema } from './cluster-record.ts';
import { formatAnnouncement } from './node-list.ts';

export const NODES_PATH = '/api/v1/nodes';
const NAMESPACE = 'kube-system';
const CONFIG_MAP = 'weave-net';
const CONFIG_MAP_PATH = `/api/v1/namespaces/${NAMESPACE}/configmaps/${CONFIG_MAP}`;
const JSON_TYPE = 'application/json';
/** The annotation of the password Secret that contains a `RotationNote` as JSON. */
const ROTATION_ANNOTATION = 'weave-net/rotation';

/** The label selector for the DaemonSet's pods. */
export const POD_LABEL = 'name=weave-net';
/**
 * Timeout for listing pods. It is short because the request is made while the kubelet waits for
 * this container to exit.
 */
const PODS_TIMEOUT_MS = 1_000;

const podSchema = z.object({
  metadata: z.object({ deletionTimestamp: z.string().nullish() }),
  status: z.object({ conditions: conditionsSchema }).nullish(),
});
const configMapSchema = z.looseObject({
  metadata: z.looseObject({
    resourceVersion: z.string(),
    uid: z.string(),
    annotations: stringMapSchema,
  }),
  data: stringMapSchema,
});
const serviceRangesSchema = z.object({
  items: z.array(z.object({ spec: z.object({ cidrs: z.array(z.string()) }) })),
});
const sliceSchema = z.object({ endpoints: z.array(z.object({ addresses: z.array(z.string()) })) });
const uidSchema = z.looseObject({ metadata: z.looseObject({ uid: z.string() }) });
const secretSchema = z.looseObject({
  metadata: z.looseObject({ annotations: stringMapSchema }),
  data: stringMapSchema,
});
const rotationNoteSchema = z.object({
  previousCaKey: z.string().nullable(),
  removedPeers: z.array(peerNameSchema),
});
type ConfigMap = z.infer<typeof configMapSchema>;

/**
 * Metadata about a password rotation. It is written to the Kubernetes Secret in the same update as
 * the new password.
 */
export interface RotationNote {
  /**
   * The CA key that the rotation replaces, or null if the old CA key does not sign the new one. If
   * this field is set, the note is deleted from the Secret once the rotation's membership snapshot
   * has been published.
   */
  readonly previousCaKey: string | null;
  /** The names of the peers that are removed from the network as part of the password rotation. */
  readonly removedPeers: readonly string[];
}

export interface StoredPassword {
  /** The password, or null if the Secret has no entry for it. */
  readonly password: string | null;
  readonly rotation: RotationNote | null;
  /** The names of all entries in the Secret. */
  readonly keys?: readonly string[];
}

const fromBase64 = (text: string): string => Buffer.from(text, 'base64').toString('utf8');

const secretPath = (namespace: string, name: string): string =>
  `/api/v1/namespaces/${encodeURIComponent(namespace)}/secrets/${encodeURIComponent(name)}`;

export class ClusterApi {
  readonly #client: KubernetesClient;
  /** The ConfigMap as it was last read or written. */
  #configMap: ConfigMap | null = null;
  #secret: z.infer<typeof secretSchema> | null = null;

  constructor(client: KubernetesClient) {
    this.#client = client;
  }

  /**
   * Clears the node's NetworkUnavailable condition and publishes its bridge address.
   * @param announcedIps The node's addresses that other nodes' pods should reach over the overlay.
   * @throws {KubernetesApiError} If the request is rejected. Connection errors are passed through.
   */
  markNetworkAvailable(
    nodeName: string,
    bridgeAddress: string,
    announcedIps: readonly string[] = [],
  ): Promise<void> {
    return this.setCondition(
      nodeName,
      {
        type: 'NetworkUnavailable',
        status: 'False',
        reason: 'WeaveIsUp',
        message: formatAnnouncement(announcedIps),
      },
      { annotations: { [BRIDGE_ADDRESS_ANNOTATION]: bridgeAddress } },
    );
  }

  /** Sets one condition of a Node, and merges `metadata`. It throws like `markNetworkAvailable`. */
  async setCondition(nodeName: string, fields: object, metadata = {}): Promise<void> {
    const now = formatNow();
    const condition = { ...fields, lastTransitionTime: now, lastHeartbeatTime: now };
    await this.#client.requestJson({
      method: 'PATCH',
      path: `${NODES_PATH}/${encodeURIComponent(nodeName)}/status`,
      permission: 'patch nodes/status',
      body: {
        type: 'application/strategic-merge-patch+json',
        value: { metadata, status: { conditions: [condition] } },
      },
    });
  }

  /**
   * Asks the API server for a Node's UID, because the cached node list may be stale. Returns null
   * if there is no such Node.
   */
  async nodeUid(name: string): Promise<string | null> {
    const path = `${NODES_PATH}/${encodeURIComponent(name)}`;
    const node = await getObject(this.#client, uidSchema, path, 'get nodes');
    return node?.metadata.uid ?? null;
  }

  /**
   * Returns the UID of the kube-system namespace, or null if it is not found. The UID identifies
   * the cluster and survives a restore from backup.
   */
  async clusterId(): Promise<string | null> {
    const path = `/api/v1/namespaces/${NAMESPACE}`;
    const namespace = await getObject(this.#client, uidSchema, path, 'get namespaces');
    return namespace?.metadata.uid ?? null;
  }

  /**
   * Returns the cluster's Service CIDRs. The result is empty before Kubernetes 1.33, which has no
   * ServiceCIDR API.
   */
  async serviceRanges(): Promise<readonly string[]> {
    const path = '/apis/networking.k8s.io/v1/servicecidrs';
    const list = await getObject(this.#client, serviceRangesSchema, path, 'list servicecidrs');
    return list?.items.flatMap(({ spec }) => spec.cidrs) ?? [];
  }

  /** Returns the addresses that the API servers advertise in the `kubernetes` Service. */
  async apiServerAddresses(): Promise<readonly Ip[]> {
    const slices = await listItems(
      this.#client,
      sliceSchema,
      '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices',
      { fieldSelector: 'metadata.name=kubernetes' },
    );
    const endpoints = slices.flatMap((item) => item.endpoints);
    return endpoints.flatMap(({ addresses: [address = ''] }) => parseIpOrNull(address) ?? []);
  }

  /**
   * Reports whether this node's Weave Net pod is terminating and a replacement pod already exists.
   */
  async isPodReplaced(nodeName: string): Promise<boolean> {
    const query = { labelSelector: POD_LABEL, fieldSelector: `spec.nodeName=${nodeName}` };
    const items = await listItems(this.#client, podSchema, '/api/v1/pods', query, PODS_TIMEOUT_MS);
    const terminating = items.filter(({ metadata }) => metadata.deletionTimestamp != null);
    return terminating.length > 0 && terminating.length < items.length;
  }

  /** Reports whether a Weave Net pod is ready on any node. */
  async hasReadyRouter(): Promise<boolean> {
    const query = { labelSelector: POD_LABEL };
    const pods = await listItems(this.#client, podSchema, '/api/v1/pods', query);
    return pods.some(({ status }) => isConditionTrue(status?.conditions, 'Ready'));
  }

  /**
   * Reads the `weave-net` ConfigMap, which stores the cluster's peer list. Returns null if the
   * ConfigMap does not exist.
   */
  async readRecord(): Promise<StoredClusterRecord | null> {
    const value = await this.#getConfigMap();
    this.#configMap = null;
    return value === null ? null : this.#cacheConfigMap(value);
  }

  /** Reads the ConfigMap's annotations without changing which version `writeRecord` replaces. */
  async peekRecord(): Promise<Annotations> {
    const configMap = await this.#getConfigMap();
    return configMap === null ? {} : annotationsOf(configMap);
  }

  #getConfigMap(): Promise<ConfigMap | null> {
    const permission = `get configmaps/${CONFIG_MAP} in ${NAMESPACE}`;
    return getObject(this.#client, configMapSchema, CONFIG_MAP_PATH, permission);
  }

  /**
   * Writes the annotations of the `weave-net` ConfigMap, and returns the stored result. Returns
   * null if the ConfigMap has changed since it was last read.
   */
  async writeRecord(record: Annotations): Promise<StoredClusterRecord | null> {
    const old = this.#configMap ?? (await this.#createConfigMap());
    if (old === null) return null;
    const { [MORE_PEERS]: morePeers, ...annotations } = record;
    const data = { ...old.data, [MORE_PEERS]: morePeers };
    const value = { ...old, metadata: { ...old.metadata, annotations }, data };
    const permission = `update configmaps/${CONFIG_MAP} in ${NAMESPACE}`;
    const call = {
      method: 'PUT',
      path: CONFIG_MAP_PATH,
      permission,
      body: { type: JSON_TYPE, value },
    } as const;
    // Treat a 404 as a write conflict too, because it means that the ConfigMap was deleted after it
    // was read.
    const stored = await this.#client.requestJson(call).catch(ignoreStatus(404, 409));
    return stored === null ? null : this.#cacheConfigMap(configMapSchema.parse(stored));
  }

  /**
   * Creates the empty ConfigMap. Returns null if another node has already written to it. This uses
   * server-side apply, because RBAC cannot restrict a POST request to one name.
   */
  async #createConfigMap(): Promise<ConfigMap | null> {
    const metadata = { name: CONFIG_MAP, namespace: NAMESPACE };
    const applied = await this.#client.requestJson({
      method: 'PATCH',
      path: CONFIG_MAP_PATH,
      permission: `patch configmaps/${CONFIG_MAP} in ${NAMESPACE}`,
      query: new URLSearchParams({ fieldManager: 'weave-net' }),
      body: {
        type: 'application/apply-patch+yaml',
        value: { apiVersion: 'v1', kind: 'ConfigMap', metadata },
      },
    });
    const configMap = configMapSchema.parse(applied);
    return Object.keys(configMap.metadata.annotations ?? {}).length === 0 ? configMap : null;
  }

  /** Reads the network password from its Secret. Returns null if the Secret does not exist. */
  async readPassword({ namespace, name, key }: PasswordSecret): Promise<StoredPassword | null> {
    const permission = `get secrets/${name} in ${namespace}`;
    const secret = await getObject(
      this.#client,
      secretSchema,
      secretPath(namespace, name),
      permission,
    );
    if (secret === null) return null;
    this.#secret = secret;
    const { data, metadata } = secret;
    const encoded = data?.[key];
    return {
      password: encoded === undefined ? null : fromBase64(encoded),
      rotation: parseRotationNote(metadata.annotations?.[ROTATION_ANNOTATION]),
      keys: Object.keys(data ?? {}),
    };
  }

  /**
   * Writes the password and its rotation note to the Secret, which must have been read first.
   * Returns false if the Secret has changed since that read.
   */
  async writePassword(
    { namespace, name, key }: PasswordSecret,
    password: string,
    rotation: RotationNote | null = null,
  ): Promise<boolean> {
    const old = this.#secret;
    const data = { ...old?.data, [key]: Buffer.from(password, 'utf8').toString('base64') };
    const { [ROTATION_ANNOTATION]: _, ...annotations } = old?.metadata.annotations ?? {};
    if (rotation !== null) annotations[ROTATION_ANNOTATION] = JSON.stringify(rotation);
    const value = { ...old, metadata: { ...old?.metadata, annotations }, data };
    const call = {
      method: 'PUT',
      path: secretPath(namespace, name),
      permission: `update secrets/${name} in ${namespace}`,
      body: { type: JSON_TYPE, value },
    } as const;
    return (await this.#client.requestJson(call).catch(ignoreStatus(409))) !== null;
  }

  #cacheConfigMap(configMap: ConfigMap): StoredClusterRecord {
    this.#configMap = configMap;
    const { resourceVersion, uid } = configMap.metadata;
    return { resourceVersion, uid, annotations: annotationsOf(configMap) };
  }
}

function annotationsOf({ metadata, data }: ConfigMap): Annotations {
  const morePeers = data?.[MORE_PEERS];
  return { ...metadata.annotations, ...(morePeers !== undefined && { [MORE_PEERS]: morePeers }) };
}

/** Parses the rotation annotation. Returns null if it is absent or malformed. */
function parseRotationNote(text: string | undefined): RotationNote | null {
  return rotationNoteSchema.safeParse(parseJsonOrNull(text ?? '')).data ?? null;
}
