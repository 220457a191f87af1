/** Waits for the router's first connection after `weave launch` or `weave join`. */

import { diagnoseConnections } from '../api/findings.js';
import { isUnencryptedConnection } from '../api/host-health.js';
import { RouterUnreachableError } from '../api/transport.js';
import type { CommandContext } from './command-interface.js';

const POLL_MS = 200;

/**
 * Waits for a connection and prints the peer's name. Returns null on success, or the problems and
 * suggested fixes on timeout.
 */
export async function awaitConnection(
  { router, host, note }: CommandContext,
  timeoutMs: number,
): Promise<string | null> {
  const deadlineMs = host.nowMs() + timeoutMs;
  for (;;) {
    const isLate = host.nowMs() > deadlineMs;
    const report = await router.report().catch((error: unknown) => {
      // On a cloned host, the router restarts with a new peer name and is briefly unreachable.
      if (error instanceof RouterUnreachableError && !isLate) return null;
      throw error;
    });
    const established = report?.Router.Connections?.find(({ State }) => State === 'established');
    if (report !== null && established !== undefined) {
      const name = /\((.*)\)/.exec(established.Info)?.[1] ?? established.Address;
      const plain = isUnencryptedConnection(established.Attrs, report.Router.Encryption);
      note(`Connected to ${name}, ${plain ? 'NOT encrypted' : 'encrypted'}.`);
      const renumbered = report.WeaveNet?.Ipam?.Renumbered ?? [];
      if (renumbered.length > 0) {
        note('These workloads were given new addresses because theirs were in use on other hosts:');
        for (const line of renumbered) note(`  ${line}`);
      }
      return null;
    }
    if (report !== null && isLate) {
      return diagnoseConnections(report)
        .map(({ about, text, fix }) => `${about}: ${text}${fix === null ? '' : `\n  -> ${fix}`}`)
        .join('\n');
    }
    await host.sleep(POLL_MS);
  }
}
