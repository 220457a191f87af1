/** Reports the network namespaces that are attached, but are missing from `workloads.json`. */
import { readFileSync } from 'node:fs';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../api/cni.js';
import { isContainerId } from '../../core/containers.js';
import { createWarning, type Problem } from '../../core/problem.js';
import { WORKLOAD_VETH_NAME_PREFIX } from '../../host/linux/interface-names.js';
import type { StoredWorkload, WorkloadRegistry } from './workload-registry.js';

/**
 * Finds the workloads whose settings are lost, and returns a function that lists a warning for each
 * one that has not been attached again. Call this at startup, when no attach is in progress.
 */
export function trackLostSettings(
  registry: Pick<WorkloadRegistry, 'attached' | 'isAttached' | 'getSpec'>,
): () => Problem[] {
  let ids = registry.attached().flatMap((one) => (hasLostSettings(one) ? one.id : []));
  return () => {
    ids = ids.filter((id) => registry.isAttached(id) && registry.getSpec(id) === null);
    return ids.map((id) =>
      createWarning(
        'workload-settings-lost',
        `workloads/${id}`,
        `the names and options of ${id} are missing from the router's saved state`,
        "repeat its 'weave attach' command, including any addresses and --name options",
      ),
    );
  };
}

/**
 * Skips containers, pods and ports without an alias, because Docker or Weave Net 2 may have
 * attached them without any settings.
 */
function hasLostSettings({ id, port, spec }: StoredWorkload): boolean {
  if (spec !== null || isContainerId(id) || !port?.startsWith(WORKLOAD_VETH_NAME_PREFIX))
    return false;
  try {
    const alias = readFileSync(`/sys/class/net/${port}/ifalias`, 'utf8').trim();
    return alias !== '' && !alias.startsWith(CNI_ATTACHMENT_ID_PREFIX);
  } catch {
    // The port has just been deleted.
    return false;
  }
}
