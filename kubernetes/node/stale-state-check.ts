/**
 * Whether the state on this node's disk is that of this node in this cluster. If not, the addresses
 * in it belong to others by now, and would be in use twice.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { ApiFailure } from '../client/client.js';
import type { ClusterApi } from './cluster-api.js';
import { readRecord } from './cluster-record.js';
import type { HostFiles } from './host-files.js';

/** So long a node without pods waits for the API server. */
const ANSWER_LIMIT_MS = 120_000;
const ANSWER_RETRY_MS = 1_000;
const FORBIDDEN = 403;

export interface StoredOriginDeps {
  readonly host: Promise<HostFiles>;
  readonly api: ClusterApi;
  readonly log: Logger;
}

export class StoredOrigin {
  readonly #nodeName: string;
  readonly #deps: StoredOriginDeps;
  /** Where the state is from, if the API server didn't tell in time whether from here. */
  #doubtfulCluster: string | null = null;

  constructor(nodeName: string, deps: StoredOriginDeps) {
    this.#nodeName = nodeName;
    this.#deps = deps;
  }

  /** Deletes what is from elsewhere. To be called while no router runs on this host. */
  async check(): Promise<void> {
    const { log } = this.#deps;
    const host = await this.#deps.host;
    const limitMs = host.hasPods() ? 0 : ANSWER_LIMIT_MS;
    const untilMs = performance.now() + limitMs;
    try {
      if (await this.#answerOf(() => this.#hasMoved(), untilMs)) {
        log.warn('this node was in another cluster; removing what is left of its network');
        // The state comes last: a clean-up that is interrupted begins again.
        host.removeInterfaces();
        await host.forgetState();
      }
    } catch (error) {
      this.#doubtfulCluster = (await host.listed())?.cluster ?? null;
      const fields = { error: errorText(error) };
      log.warn('could not check whether this node was in another cluster', fields);
    }
    try {
      if (!(await this.#answerOf(() => this.#isRemoved(), untilMs))) return;
      // Also the address of the bridge: others may have given it to a pod since.
      host.clearBridge();
      await host.forgetState();
      log.warn('this node was removed from the cluster; starting with new addresses');
    } catch (error) {
      const fields = { error: errorText(error) };
      log.warn('could not check whether this node was removed from the cluster', fields);
    }
  }

  /** The cluster has recorded this node. @param record its unique id. */
  async note(peer: string, record: string): Promise<void> {
    const { api } = this.#deps;
    const host = await this.#deps.host;
    // At once, since after the deletion of this node its state must not be used again.
    await host.noteListed({ peer, record, cluster: this.#doubtfulCluster });
    if (this.#doubtfulCluster !== null) return;
    const cluster = await api.clusterId().catch(() => null);
    await host.noteListed({ peer, record, cluster });
  }

  /** As by `kubeadm reset` and a join of another cluster. */
  async #hasMoved(): Promise<boolean> {
    const { api } = this.#deps;
    const host = await this.#deps.host;
    const listed = await host.listed();
    if (listed !== null) {
      const cluster = listed.cluster === null ? null : await api.clusterId();
      return cluster !== null && cluster !== listed.cluster;
    }
    // The original has entered all nodes of its cluster in the record.
    if (!host.hasUnusedOriginal()) return false;
    const { peers } = readRecord((await api.readRecord())?.annotations ?? {});
    return !peers.some(({ node }) => node === this.#nodeName);
  }

  /** Others have taken over its addresses, so it must start like a new one. */
  async #isRemoved(): Promise<boolean> {
    const { api } = this.#deps;
    const host = await this.#deps.host;
    const listed = await host.listed();
    if (listed === null) return false;
    const stored = await api.readRecord();
    // A record that somebody deleted fills again slowly, and tells nothing about who is missing.
    if (stored === null || listed.record !== stored.uid) return false;
    const { peers } = readRecord(stored.annotations);
    return !peers.some(({ peer }) => peer === listed.peer);
  }

  /**
   * After a boot this process may start before kube-proxy: there is no way to the API server yet.
   * Pods that are running need their network at once.
   */
  async #answerOf<T>(ask: () => Promise<T>, untilMs: number): Promise<T> {
    for (let isTold = false; ; await sleep(ANSWER_RETRY_MS)) {
      try {
        return await ask();
      } catch (error) {
        const isForbidden = error instanceof ApiFailure && error.status === FORBIDDEN;
        if (isForbidden || performance.now() >= untilMs) throw error;
        if (!isTold) this.#deps.log.info('waiting for the API server', { error: errorText(error) });
        isTold = true;
      }
    }
  }
}
