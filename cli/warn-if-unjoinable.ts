/** Warns the user who is about to add hosts if this host's firewall would turn them away. */
import { FirewallProbeEndpoints } from '../lib/api/probe-endpoints.ts';
import { ApiResponseError } from '../lib/api/transport.ts';
import { formatProblemLines } from '../lib/health/problem-list.ts';
import type { CommandContext } from './command-interface.ts';
import { buildJoinProbes, diagnoseFirewallDrops } from './doctor/firewall-checks.ts';

/** @param port The port on which the router accepts other hosts. */
export async function warnIfUnjoinable(
  port: number,
  { router, host, printNote }: CommandContext,
): Promise<void> {
  const probes = buildJoinProbes(port, host.inspector.underlayCidr());
  if (probes.length === 0) return;
  try {
    const packets = probes.map(({ packet }) => packet);
    const { verdicts } = await router.call(FirewallProbeEndpoints.probe, { packets });
    for (const problem of diagnoseFirewallDrops(probes, verdicts, host.inspector)) {
      printNote(formatProblemLines(problem, 'Warning').join('\n'));
    }
  } catch (error) {
    // The kernel cannot trace packets, which `weave doctor` reports.
    if (!(error instanceof ApiResponseError)) throw error;
  }
}
