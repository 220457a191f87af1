/**
 * Defines the command-line options for Kubernetes network policies, and builds their configuration.
 */
import { DEFAULT_NPC_METRICS_ADDRESS } from '../../../lib/api/host-resource-names.ts';
import {
  flagOption,
  listenAddressSchema,
  type ParsedOptions,
  valueOption,
} from '../../../lib/core/option-spec.ts';

export const networkPolicyOptions = {
  'expect-npc': flagOption('enforce Kubernetes network policies on this node'),
  'allow-mcast': flagOption('allow IP multicast to pods that a network policy isolates'),
  'npc-metrics-addr': valueOption(
    listenAddressSchema,
    'additional listen address for only the network policy metrics (empty to disable)',
    DEFAULT_NPC_METRICS_ADDRESS,
  ),
};

export function buildNetworkPolicyConfig(values: ParsedOptions<typeof networkPolicyOptions>) {
  return {
    /**
     * Whether network policies are enforced. New pods are isolated until their rules are applied.
     */
    expectNpc: values['expect-npc'],
    /** Whether IP multicast reaches pods that a policy isolates. */
    allowMulticast: values['allow-mcast'],
    /** The address of the listener for policy metrics, or null if it is disabled. */
    policyMetrics: values['expect-npc'] ? values['npc-metrics-addr'] : null,
  };
}
