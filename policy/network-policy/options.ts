/** The options of Kubernetes network policies, and their configuration. */
import { DEFAULT_NPC_METRICS_ADDRESS } from '../../api/defaults.js';
import { flag, listenAddress, type ValuesOf, value } from '../../core/option-spec.js';

export const networkPolicyOptions = {
  'expect-npc': flag('enforce the network policies of Kubernetes on this node'),
  'allow-mcast': flag('let IP multicast reach pods that a network policy isolates'),
  'npc-metrics-addr': value(
    listenAddress,
    'address of the metrics of network policies, if they are enforced; empty = off',
    DEFAULT_NPC_METRICS_ADDRESS,
  ),
};

export function buildNetworkPolicyConfig(values: ValuesOf<typeof networkPolicyOptions>) {
  return {
    /**
     * Whether network policies are enforced. New pods stay closed until their rules are applied.
     */
    expectNpc: values['expect-npc'],
    /** Whether IP multicast reaches pods that a policy isolates. */
    allowMulticast: values['allow-mcast'],
    /** The address of the listener for policy metrics, or null if it is disabled. */
    policyMetrics: values['expect-npc'] ? values['npc-metrics-addr'] : null,
  };
}
