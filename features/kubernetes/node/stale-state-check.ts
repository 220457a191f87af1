/**
 * Checks whether the state on disk still belongs to this node in this cluster. If it does not, its
 * address ranges may have new owners, and using them would allocate addresses twice.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { errorText } from '../../../lib/core/errors.js';
import { hasStatus } from '../client/client.js';
import { decodeClusterRecord } from './cluster-record.js';
import type { NodeContext } from './context.js';
import type { NodeFileManager } from './node-file-manager.js';

const API_RETRY_MS = 1_000;

type Context = Omit<NodeContext, 'membership'>;

export class StaleStateCheck {
  readonly #context: Context;
  /**
   * Whether the cluster ID on disk could not be verified with the API server at startup. It is then
   * written back unchanged, so that it can be verified at the next start.
   */
  #isClusterUnverified = false;

  constructor(context: Context) {
    this.#context = context;
  }

  /**
   * Deletes the router's saved state if this node has moved to another cluster, or was removed from
   * this cluster. Call this only while no router is running on this host.
   */
  async check(): Promise<void> {
    const { log } = this.#context.env;
    const host = await this.#context.nodeFiles;
    try {
      if (await this.#hasMoved(host)) {
        log.warn(
          'this node previously belonged to another cluster; removing its old network state',
        );
        // Delete the state files last. If the cleanup is interrupted, the next start then finds the
        // old state and repeats the cleanup.
        host.removeInterfaces();
        await host.deleteState();
      }
    } catch (error) {
      this.#isClusterUnverified = host.registration.load()?.clusterId != null;
      const fields = { error: errorText(error) };
      log.warn('failed to check whether this node belonged to another cluster', fields);
    }
    try {
      if (!(await this.#isRemoved(host))) return;
      // Remove the bridge address too, because another node may have allocated it to a pod.
      host.clearBridge();
      await host.deleteState();
      log.warn('this node was removed from the cluster; discarding its old IP address allocations');
    } catch (error) {
      const fields = { error: errorText(error) };
      log.warn('failed to check whether this node was removed from the cluster', fields);
    }
  }

  /**
   * Saves this node's peer name and cluster identity to disk, so that `check` can detect stale
   * state at the next start. `configMapUid` is the UID of the `weave-net` ConfigMap.
   */
  async saveRegistration(peerName: string, configMapUid: string): Promise<void> {
    const { api } = this.#context;
    const host = await this.#context.nodeFiles;
    // Save the registration immediately, and add the cluster ID in a second write, because fetching
    // the ID can be slow. Until the registration is on disk, this node cannot detect at its next
    // start that it was removed from the cluster.
    const savedId = host.registration.load()?.clusterId ?? null;
    await host.registration.replace({ peerName, configMapUid, clusterId: savedId });
    if (this.#isClusterUnverified) return;
    const clusterId = await api.clusterId().catch(() => null);
    if (clusterId !== null) await host.registration.replace({ peerName, configMapUid, clusterId });
  }

  /** Reports whether the node has moved to another cluster, for example after `kubeadm reset`. */
  async #hasMoved(host: NodeFileManager): Promise<boolean> {
    const { api } = this.#context;
    const listed = host.registration.load();
    if (listed !== null) {
      const cluster = listed.clusterId === null ? null : await this.#retry(() => api.clusterId());
      return cluster !== null && cluster !== listed.clusterId;
    }
    // The state on disk may come from Weave Net 2, which did not save a cluster ID. In that case,
    // assume that the node has moved if this cluster's `weave-net` ConfigMap does not list it.
    if (!host.hasUnusedLegacyDatabase()) return false;
    const { peers } = decodeClusterRecord(await this.#retry(() => api.peekRecord()));
    return !peers.some(({ node }) => node === this.#context.kubernetes.nodeName);
  }

  /**
   * Reports whether other nodes have removed this node from the peer list in the `weave-net`
   * ConfigMap. If they have, they have also taken over its IP address ranges.
   */
  async #isRemoved(host: NodeFileManager): Promise<boolean> {
    const { api } = this.#context;
    const listed = host.registration.load();
    if (listed === null) return false;
    const stored = await this.#retry(() => api.readRecord());
    // If the ConfigMap was recreated after this node registered, a missing entry does not mean that
    // the node was removed. A new ConfigMap starts out empty, and each node adds itself again.
    if (stored === null || listed.configMapUid !== stored.uid) return false;
    const { peers } = decodeClusterRecord(stored.annotations);
    return !peers.some(({ peer }) => peer === listed.peerName);
  }

  /**
   * Retries an API request until it is answered, unless pods are already running and need their
   * router. A 403 response is not retried.
   */
  async #retry<T>(request: () => Promise<T>): Promise<T> {
    const host = await this.#context.nodeFiles;
    for (let hasLogged = false; ; await sleep(API_RETRY_MS)) {
      try {
        return await request();
      } catch (error) {
        if (hasStatus(error, 403) || host.hasPods()) throw error;
        if (!hasLogged)
          this.#context.env.log.info('waiting for the API server', { error: errorText(error) });
        hasLogged = true;
      }
    }
  }
}
