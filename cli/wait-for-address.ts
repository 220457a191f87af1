/** Requests that may wait for the allocator: after a while the user is told what they wait for. */

import { inOneLine } from '../api/findings.js';
import { RequestRefused, Unreachable } from '../api/transport.js';
import { WorkloadEndpoints } from '../api/workloads.js';
import type { CommandContext } from './command-interface.js';

/** The first vote among peers usually takes less. */
const EXPLAIN_AFTER_MS = 3_000;

/** @param request already sent; ending the command cancels it. */
export async function explainWait<T>(context: CommandContext, request: Promise<T>): Promise<T> {
  const explain = async (): Promise<void> => {
    const { findings } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    if (findings.length === 0) return;
    context.note("Waiting for an address; 'weave ipam check' shows this at any time:");
    for (const finding of findings) context.note(`  ${inOneLine(finding)}`);
  };
  const cancel = context.host.after(EXPLAIN_AFTER_MS, () => {
    explain().catch((error: unknown) => {
      // The request itself will fail for the same reason.
      if (!(error instanceof Unreachable || error instanceof RequestRefused)) throw error;
    });
  });
  try {
    return await request;
  } finally {
    cancel();
  }
}
