/** Generates the peers of a large Kubernetes cluster, with a cloud's long node names. */
import type { ClusterPeer } from '../../features/kubernetes/node/cluster-record.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';

export const generateClusterPeers = (count: number): ClusterPeer[] =>
  Array.from({ length: count }, (_, index) => ({
    peer: formatMac((0x7a00_0000_0000 + index) as Mac),
    node: `ip-10-200-100-${1000 + index}.eu-central-1.compute.internal`,
    nodeUid: `00000000-0000-4000-8000-${`${index}`.padStart(12, '0')}`,
  }));
