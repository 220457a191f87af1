/**
 * Publishes the cluster's Kubernetes Services to overlay hosts that are outside the cluster. Only
 * two nodes watch and publish the Services, and only while the overlay has such a host. A cluster
 * without external hosts therefore has no extra load.
 */

import { Resolver } from 'node:dns/promises';
import { encodeUtf8 } from '../../core/bytes.js';
import type { Env } from '../../core/env.js';
import type { Ip } from '../../core/ip.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { createWarning } from '../../core/problem.js';
import { encodeServiceRecords } from '../../gateway/cluster-services/service-record.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.js';
import type { KubernetesClient } from '../client/client.js';
import { ResourceWatcher } from '../client/resource-watcher.js';
import { ServiceCache } from './service-cache.js';

/** The number of nodes that publish the Service table. The second node is a hot standby. */
const PUBLISHERS = 2;
/**
 * How long a node keeps publishing Services after it no longer needs to. The delay keeps the table
 * available while the only host outside the cluster reboots.
 */
const LINGER_MS = 300_000;
const DEFAULT_DOMAIN = 'cluster.local';
const DOMAIN_RETRY_MS = 30_000;
const DOMAIN_TIMEOUT_MS = 1_000;
const HEALTH_KEY = 'published Services';

export interface ServicePublisherDeps {
  readonly mesh: Mesh;
  readonly client: KubernetesClient;
  /** Returns whether a peer, given by its formatted name, is a node of this cluster. */
  readonly isNode: (peer: string) => boolean;
  readonly env: Pick<Env, 'clock' | 'random' | 'health'>;
}

export class ServicePublisher {
  readonly #deps: ServicePublisherDeps;
  #watch: { readonly cache: ServiceCache; readonly watcher: ResourceWatcher } | null = null;
  #neededUntilMs = Number.NEGATIVE_INFINITY;
  /** The text of each published record, indexed by record number. */
  #publishedRecords: readonly string[] = [];
  /** The cache version and DNS domain that were last published, used to skip redundant updates. */
  #publishedInputs = '';
  #nameServers: readonly Ip[] = [];
  /** The cluster's DNS domain, or null until it has been looked up. */
  #domain: string | null = null;
  #domainRetryAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: ServicePublisherDeps) {
    this.#deps = deps;
  }

  /**
   * Watches the cluster's Services and publishes any changes, as long as this node is one of the
   * publishers and the overlay has a host outside the cluster. Once that has not been true for
   * `LINGER_MS`, it stops the watch and withdraws the records. Call this every second.
   */
  async poll(): Promise<void> {
    const { client, env } = this.#deps;
    const nowMs = env.clock.nowMs();
    if (this.#isNeeded()) this.#neededUntilMs = nowMs + LINGER_MS;
    if (nowMs >= this.#neededUntilMs) {
      this.#publish(this.#publishedRecords.map(() => ''));
      return await this.stop();
    }
    if (this.#watch === null) {
      const cache = new ServiceCache();
      this.#watch = { cache, watcher: new ResourceWatcher(client, cache.watchedResources, env) };
      this.#watch.watcher.start();
    }
    const { cache, watcher } = this.#watch;
    const failure = cache.failure;
    env.health.set(
      HEALTH_KEY,
      failure === null
        ? null
        : createWarning(
            'services-not-published',
            'Services',
            `cannot update the Services for hosts outside the cluster: ${failure}`,
          ),
    );
    if (!watcher.isSynced) return;
    this.#update(cache);
    if (this.#domain !== null || nowMs < this.#domainRetryAtMs) return;
    if (cache.apiAddress === null || this.#nameServers.length === 0) return;
    this.#domainRetryAtMs = nowMs + DOMAIN_RETRY_MS;
    void queryClusterDomain(cache.apiAddress, this.#nameServers).then((domain) => {
      this.#domain ??= domain;
    });
  }

  /** Stops watching the API server. The Service records already published are not withdrawn. */
  async stop(): Promise<void> {
    const watch = this.#watch;
    if (watch === null) return;
    this.#watch = null;
    this.#publishedInputs = '';
    for (const key of [HEALTH_KEY, `${HEALTH_KEY} limit`]) this.#deps.env.health.set(key, null);
    await watch.watcher.stop();
  }

  #isNeeded(): boolean {
    const { mesh, isNode } = this.#deps;
    const self = mesh.topology.self.name;
    // Ignore peers that run Weave Net 2, because they can neither publish nor use Service records.
    const peers = [...mesh.topology.peers.keys()].filter(
      (peer) => peer !== self && mesh.canReach(peer) && mesh.records.publishesRecords(peer),
    );
    const isClusterNode = (peer: PeerName): boolean => isNode(formatPeerName(peer));
    const nodes = peers.filter(isClusterNode);
    const hasOutsideHost = nodes.length < peers.length;
    // Wait until the cluster's peer list includes this node. Before that, the list cannot be used
    // to distinguish cluster nodes from external hosts.
    if (!hasOutsideHost || !isClusterNode(self)) return false;
    return nodes.filter((peer) => peer < self).length < PUBLISHERS;
  }

  #update(cache: ServiceCache): void {
    const domain = this.#domain ?? DEFAULT_DOMAIN;
    const inputs = `${cache.version} ${domain}`;
    if (inputs === this.#publishedInputs) return;
    this.#publishedInputs = inputs;
    const { omitted: skipped, ...table } = cache.buildServiceTable(domain);
    this.#nameServers = table.nameServers;
    const { texts, omitted: overflowed } = encodeServiceRecords(table);
    const omitted = skipped + overflowed;
    this.#publish(texts);
    const warning = createWarning(
      'too-many-services',
      'Services',
      `${omitted} Service ports are unreachable from hosts outside the cluster, because the cluster has too many Services and endpoints`,
    );
    this.#deps.env.health.set(`${HEALTH_KEY} limit`, omitted === 0 ? null : warning);
  }

  #publish(texts: readonly string[]): void {
    const { records } = this.#deps.mesh;
    for (const [number, text] of texts.entries()) {
      if (text === this.#publishedRecords[number]) continue;
      records.publish(HOST_RECORD_TYPE.services, number, encodeUtf8(text));
    }
    this.#publishedRecords = texts;
  }
}

/**
 * Finds the cluster's DNS domain, which the Kubernetes API does not expose, with a reverse lookup
 * of the `kubernetes` Service. Returns null if the lookup fails.
 */
async function queryClusterDomain(apiAddress: Ip, servers: readonly Ip[]): Promise<string | null> {
  const resolver = new Resolver({ timeout: DOMAIN_TIMEOUT_MS, tries: 1 });
  resolver.setServers(servers);
  const reverseName = `${apiAddress.split('.').reverse().join('.')}.in-addr.arpa`;
  const [name = ''] = await resolver.resolvePtr(reverseName).catch(() => []);
  return /^kubernetes\.default\.svc\.([a-z\d.-]+)$/.exec(name)?.[1] ?? null;
}
