/**
 * The entry point of Kubernetes support. The implementation is imported on demand, so a host
 * outside a cluster doesn't spend memory on it.
 */

import type { BaseContext } from '../../lib/api/router-context.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { ResourceWatcher, WatchedResource } from './client/resource-watcher.ts';
import type { KubernetesNode } from './node/kubernetes-node.ts';
import type { NodeDeps } from './node/prepare-node.ts';
import type { Environment, NodeConfig } from './options.ts';

export type { KubernetesNode };

/**
 * Prepares this Kubernetes node for running a router. It waits until the router is allowed to
 * start, and fetches the network password and the peer list from the cluster. The returned object
 * can be reused when the router restarts. Returns null if this host is not a Kubernetes node.
 */
export async function prepareKubernetes(
  config: NodeConfig,
  deps: NodeDeps,
): Promise<KubernetesNode | null> {
  if (config.kubernetes === null) return null;
  const { prepareNode } = await import('./node/prepare-node.ts');
  return await prepareNode(config, config.kubernetes, deps);
}

/**
 * Starts watching the API server for the resource kinds that the node needs, and for `otherKinds`.
 * Returns null if there is nothing to watch.
 */
export async function watchCluster(
  {
    env,
    scope,
    processEnv,
    kubernetes,
  }: BaseContext & { readonly kubernetes: KubernetesNode | null },
  otherKinds: readonly WatchedResource[],
): Promise<ResourceWatcher | null> {
  const kinds = [...(kubernetes?.watchedResources ?? []), ...otherKinds];
  if (kinds.length === 0) return null;
  const { ResourceWatcher } = await import('./client/resource-watcher.ts');
  const { KubernetesClient } = await import('./client/client.ts');
  const client = kubernetes?.client ?? new KubernetesClient(processEnv);
  const watcher = new ResourceWatcher(client, kinds, env);
  watcher.start();
  scope.add('cluster watch', () => watcher.stop());
  return watcher;
}

/**
 * Lists the pods in the container runtime. Returns a map from each pod's sandbox ID to its
 * `namespace/name`.
 */
export async function listPodNamesBySandboxId(
  procPath: string,
): Promise<ReadonlyMap<string, string>> {
  const { findContainerRuntime } = await import('./runtime/cri-client.ts');
  const sandboxes = (await findContainerRuntime(procPath)?.cri.sandboxes()) ?? [];
  return new Map(sandboxes.map(({ id, namespace, name }) => [id, `${namespace}/${name}`]));
}

/**
 * Removes the CNI plugin, its configuration and the stored state from this node.
 * @throws {WeaveError} `uninstall-incomplete`
 */
export async function uninstallNode(
  config: NodeConfig,
  processEnv: Environment,
  log: Logger,
): Promise<void> {
  const { createNodeFileManager } = await import('./node/node-file-manager.ts');
  const host = await createNodeFileManager(config, processEnv, log);
  await host.remove();
}
