/** Says which workload `weave ping` and `weave trace` test when several have the given name. */
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import { joinLabels } from '../lib/core/untrusted-text.ts';
import {
  formatHostLabel,
  type Replica,
  type ResolvedEndpoint,
} from '../lib/health/find-endpoint.ts';

const MAX_NAMED_REPLICAS = 5;

/** Returns lines of text, or an empty string if the name has only one workload. */
export function describeReplicas(
  { replicas }: ResolvedEndpoint,
  report: RouterStatusReport,
): string {
  if (replicas === undefined) return '';
  const { name, tested, others } = replicas;
  const describe = ({ name, peer, state }: Replica): string =>
    `${name} on ${formatHostLabel(peer, report)}${state === 'running' ? '' : `, ${state}`}`;
  // Container names do not identify a replica, because Compose repeats them on each host.
  const choices = others.map((other) => `${other.address} (${describe(other)})`);
  return (
    `${name} has ${others.length + 1} replicas; testing ${describe(tested)}\n` +
    `  To test another, use its address: ${joinLabels(choices, MAX_NAMED_REPLICAS)}\n`
  );
}
