/** Observes the cluster state as the policy plan does. */
import type { ClusterState } from '../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { derive } from '../../../lib/core/facts.ts';

/** Runs `action`, and returns whether the rules would be compiled again after it. */
export function isChangedBy(cluster: ClusterState, action: () => void): boolean {
  const version = derive(() => [cluster.contentsByNamespace], Object.is);
  const before = version.value;
  action();
  return version.value !== before;
}
