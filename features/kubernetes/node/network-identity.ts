/**
 * Keeps this node's copy of the network's identity, whose original is in the `weave-net` ConfigMap.
 * Before the router starts, it checks whether the state on disk still belongs to this node in this
 * network. If it does not, its address ranges may have new owners, and using them would allocate
 * addresses twice. network-founding.ts continues once the router is running.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import * as z from 'zod';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import type { Env } from '../../../lib/core/env.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { DurableFile } from '../../../lib/core/io/durable-file.ts';
import { hasStatus } from '../client/client.ts';
import type { Environment, KubernetesConfig } from '../options.ts';
import type { StoredClusterRecord } from './address-range-reclaimer.ts';
import type { ClusterApi } from './cluster-api.ts';
import {
  type Annotations,
  decodeClusterRecord,
  NETWORK,
  NEW_CLUSTER,
  REFUSES_LEGACY,
  START_OVER,
} from './cluster-record.ts';
import type { ClusterMembershipController } from './membership-controller.ts';
import type { NodeFileManager } from './node-file-manager.ts';

const API_RETRY_MS = 1_000;

const savedIdentitySchema = z.object({
  /** The UID of the kube-system namespace. */
  clusterId: z.string().nullish(),
  networkId: z.string().optional(),
  /** Whether this node has tried to found `networkId`, and has not stored its ring yet. */
  isFounder: z.boolean().optional(),
  /** Whether a later network has replaced `networkId`, so that the next start discards it. */
  isAbandoned: z.boolean().optional(),
  /** Whether the ConfigMap has had the annotation `REFUSES_LEGACY`. */
  refusesLegacy: z.boolean().optional(),
  /** The name under which this node is listed in the ConfigMap with the UID `configMapUid`. */
  peerName: z.string().optional(),
  configMapUid: z.string().optional(),
});
export type SavedIdentity = z.infer<typeof savedIdentitySchema>;

export const createIdentityFile = (dbPrefix: string, env: Pick<Env, 'log'>) =>
  new DurableFile(dbPrefix + StateFileName.cluster, savedIdentitySchema, env);

/** The identity is part of the node's context, so it cannot take that context. */
export interface IdentityDeps {
  readonly kubernetes: KubernetesConfig;
  readonly processEnv: Environment;
  readonly env: Omit<Env, 'scheduler'>;
  /** A client of its own, because `writeRecord` replaces the version that was last read. */
  readonly api: ClusterApi;
  readonly membership: ClusterMembershipController;
  readonly nodeFiles: Promise<NodeFileManager>;
}

type IdentityFile = Pick<DurableFile<SavedIdentity>, 'load' | 'replaceSync'>;

export class NetworkIdentity {
  readonly deps: IdentityDeps;
  readonly #file: IdentityFile;
  /**
   * Whether the cluster ID on disk could not be verified with the API server at startup. It is then
   * left unchanged, so that it can be verified at the next start.
   */
  #isClusterUnverified = false;

  constructor(deps: IdentityDeps, file: IdentityFile) {
    this.deps = deps;
    this.#file = file;
  }

  get saved(): SavedIdentity {
    return this.#file.load() ?? {};
  }

  /** @throws {WeaveError} `state-unwritable` */
  save(changes: SavedIdentity): void {
    this.#file.replaceSync({ ...this.saved, ...changes });
  }

  /**
   * Returns the ConfigMap's annotations, and creates it if it is missing. If nothing shows that
   * Weave Net has run in this cluster, it permits the founding of a network. A missing ConfigMap is
   * not enough, because it may have been deleted, or lost in a restore of etcd.
   * @throws {Error} If the API server does not answer. The caller should retry.
   */
  async createRecord(): Promise<Annotations> {
    const { api, membership, nodeFiles } = this.deps;
    if (!(await membership.waitForNodes())) throw new Error('the nodes have not been listed yet');
    const isBlank = (await nodeFiles).storedStateVersion() === null;
    for (;;) {
      const stored = await api.readRecord();
      const annotations = stored?.annotations ?? {};
      const isNew =
        isBlank &&
        !(NETWORK in annotations || START_OVER in annotations) &&
        decodeClusterRecord(annotations).peers.length === 0 &&
        ![...(membership.nodes.states ?? [])].some(([, { isSetUp }]) => isSetUp) &&
        // A second network leaves no trace on the Nodes.
        !(await api.hasReadyRouter());
      if (stored !== null && !isNew) {
        this.saveLegacyRefusal(annotations);
        return annotations;
      }
      const opened = { ...annotations, [START_OVER]: NEW_CLUSTER, [REFUSES_LEGACY]: 'true' };
      await api.writeRecord(isNew ? opened : {});
    }
  }

  /** Saves that the cluster refuses Weave Net 2, so that a restart needs no API server for that. */
  saveLegacyRefusal(annotations: Annotations): void {
    if (REFUSES_LEGACY in annotations && !this.saved.refusesLegacy)
      this.save({ refusesLegacy: true });
  }

  /**
   * Deletes the router's saved state if it belongs to another network, or if this node was removed
   * from the cluster. Call this only while no router is running on this host.
   */
  async discardStaleState(): Promise<void> {
    const { api, env } = this.deps;
    const host = await this.deps.nodeFiles;
    try {
      // The state files are deleted last. If the cleanup is interrupted, the next start then finds
      // the old state and repeats the cleanup.
      if (this.saved.isAbandoned || (await this.#hasOtherNetwork(host))) {
        env.log.warn('this node previously belonged to another network; removing its old state');
        host.removeInterfaces();
        await host.deleteState();
      }
    } catch (error) {
      this.#isClusterUnverified = this.saved.clusterId != null;
      const fields = { error: errorText(error) };
      env.log.warn('failed to check whether this node belonged to another network', fields);
    }
    try {
      if (this.saved.peerName === undefined) return;
      if (!this.isRemovedFrom(await this.#retry(() => api.readRecord()))) return;
      // Remove the bridge address too, because another node may have allocated it to a pod.
      host.clearBridge();
      await host.deleteState();
      env.log.warn('this node was removed from the cluster; discarding its old IP address ranges');
    } catch (error) {
      const fields = { error: errorText(error) };
      env.log.warn('failed to check whether this node was removed from the cluster', fields);
    }
  }

  /** Saves the name under which this node is listed in the ConfigMap that has the given UID. */
  async saveRegistration(peerName: string, configMapUid: string): Promise<void> {
    // Save the registration immediately, and add the cluster ID in a second write, because fetching
    // the ID can be slow. Until the registration is on disk, this node cannot detect at its next
    // start that it was removed from the cluster.
    this.save({ peerName, configMapUid });
    if (this.#isClusterUnverified) return;
    const clusterId = await this.deps.api.clusterId().catch(() => null);
    if (clusterId !== null) this.save({ clusterId });
  }

  /** Reports whether the ConfigMap names a network that was founded after this node's. */
  isSupersededIn({ [NETWORK]: id = '' }: Annotations): boolean {
    return id > (this.saved.networkId ?? id);
  }

  /**
   * Reports whether other nodes have removed this node from the peer list. If they have, they have
   * also taken over its IP address ranges.
   */
  isRemovedFrom(stored: StoredClusterRecord | null): boolean {
    const { peerName, configMapUid, networkId } = this.saved;
    // A ConfigMap that was recreated, or restored to a time before this node's network, has never
    // listed this node.
    if (stored === null || stored.uid !== configMapUid) return false;
    if ((stored.annotations[NETWORK] ?? '') < (networkId ?? '')) return false;
    return !decodeClusterRecord(stored.annotations).peers.some(({ peer }) => peer === peerName);
  }

  /** Reports whether the cluster has started over, or the node has moved to another cluster. */
  async #hasOtherNetwork(host: NodeFileManager): Promise<boolean> {
    const { api, kubernetes } = this.deps;
    const { clusterId, networkId } = this.saved;
    if (
      clusterId != null &&
      clusterId !== ((await this.#retry(() => api.clusterId())) ?? clusterId)
    )
      return true;
    if (networkId !== undefined)
      return this.isSupersededIn(await this.#retry(() => api.peekRecord()));
    // Weave Net 2 did not save a cluster ID. Assume that its database comes from another cluster if
    // the node has no pods, and this cluster's ConfigMap does not list it.
    if (host.storedStateVersion() !== 2 || host.hasPods()) return false;
    const { peers } = decodeClusterRecord(await this.#retry(() => api.peekRecord()));
    return !peers.some(({ node }) => node === kubernetes.nodeName);
  }

  /**
   * Retries an API request until it is answered, unless pods are already running and need their
   * router. A 403 response is not retried.
   */
  async #retry<T>(request: () => Promise<T>): Promise<T> {
    const host = await this.deps.nodeFiles;
    for (let hasLogged = false; ; await sleep(API_RETRY_MS)) {
      try {
        return await request();
      } catch (error) {
        if (hasStatus(error, 403) || host.hasPods()) throw error;
        if (!hasLogged)
          this.deps.env.log.info('waiting for the API server', { error: errorText(error) });
        hasLogged = true;
      }
    }
  }
}
