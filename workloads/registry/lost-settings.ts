/** Finds the namespaces and containers that are attached, but missing from `workloads.json`. */

import { WORKLOAD_VETH_NAME_PREFIX } from '../../host/linux/interface-names.js';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.js';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/container-types.js';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.js';
import type { Problem } from '../../lib/core/problem.js';
import { WORKLOAD_SETTINGS_LOST } from '../problems.js';
import type { RegistryContext } from './registry-runner.js';
import type { StoredWorkload } from './workload-registry.js';

/**
 * Warns of workloads whose settings are lost, and returns a function that lists the IDs of those
 * that have not been attached again. Call this at startup, when no attach is in progress.
 */
export function trackLostSettings({ env, workloads }: RegistryContext): () => readonly string[] {
  const { registry } = workloads;
  let ids = registry
    .attachedWorkloads()
    .flatMap((workload) => (hasLostSettings(workload) ? workload.id : []));
  const list = () => {
    ids = ids.filter((id) => registry.isAttached(id) && registry.getSpec(id) === null);
    return ids;
  };
  env.health.watch(() => list().map(describeLostSettings));
  return list;
}

const describeLostSettings = (id: string): Problem =>
  WORKLOAD_SETTINGS_LOST.create(
    `workloads/${id}`,
    `the names and options of ${isContainerId(id) ? `container ${id.slice(0, SHORT_CONTAINER_ID_LENGTH)}` : id} are missing from the router's saved state, so access rules may block it`,
  );

/**
 * Skips pods, which have no names, and ports without an alias, which Weave Net 2 attached. The
 * Docker plugin reports its own ports (features/docker/container-network-configurator.ts).
 */
function hasLostSettings({ port, spec }: StoredWorkload): boolean {
  if (spec !== null || !port?.startsWith(WORKLOAD_VETH_NAME_PREFIX)) return false;
  // The file is missing if the port has just been deleted.
  const alias = readTextOrNull(`/sys/class/net/${port}/ifalias`)?.trim() ?? '';
  return alias !== '' && !alias.startsWith(CNI_ATTACHMENT_ID_PREFIX);
}
