/** Tells the user why a request is blocked when address allocation takes a long time. */
import { WorkloadEndpoints } from '../lib/api/workload-endpoints.ts';
import { formatProblem } from '../lib/core/problem.ts';
import { type CommandContext, ignoreRouterError } from './command-interface.ts';

/**
 * How long to wait for an IP address before explaining the delay to the user. This is longer than
 * the time that the peers of a new network normally need to divide up the address range.
 */
const EXPLAIN_AFTER_MS = 3_000;

/**
 * Waits for a request that allocates addresses. If the request is slow, prints the IPAM problems
 * that are blocking it.
 */
export async function awaitAddressAllocation<T>(
  context: CommandContext,
  request: Promise<T>,
): Promise<T> {
  const explain = async (): Promise<void> => {
    const { problems } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    if (problems.length === 0) return;
    context.printNote("Waiting for an address (run 'weave ipam check' for the current status):");
    for (const problem of problems) context.printNote(`  ${formatProblem(problem)}`);
  };
  const cancel = context.host.runAfter(EXPLAIN_AFTER_MS, () => {
    // Ignore API errors here, because the main request will report the same error.
    explain().catch(ignoreRouterError);
  });
  try {
    return await request;
  } finally {
    cancel();
  }
}
