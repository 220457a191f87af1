/** After a start with a peer: whether this host is a part of a network now, or what is wrong. */

import { aboutConnections } from '../api/findings.js';
import { isPlain } from '../api/host-health.js';
import { Unreachable } from '../api/transport.js';
import type { CommandContext } from './command-interface.js';

const POLL_MS = 200;

/**
 * Says with whom the host is connected.
 * @returns null, or what is wrong and what repairs it.
 */
export async function awaitConnection(
  { router, host, note }: CommandContext,
  timeoutMs: number,
): Promise<string | null> {
  const deadlineMs = host.nowMs() + timeoutMs;
  for (;;) {
    const isLate = host.nowMs() > deadlineMs;
    const report = await router.report().catch((error: unknown) => {
      // On a copy of another host, the router starts again with a name of its own.
      if (error instanceof Unreachable && !isLate) return null;
      throw error;
    });
    const established = report?.Router.Connections?.find(({ State }) => State === 'established');
    if (report !== null && established !== undefined) {
      const name = /\((.*)\)/.exec(established.Info)?.[1] ?? established.Address;
      const plain = isPlain(established.Attrs, report.Router.Encryption);
      note(`Connected to ${name}, ${plain ? 'NOT encrypted' : 'encrypted'}.`);
      const renumbered = report.WeaveNet?.Ipam?.Renumbered ?? [];
      if (renumbered.length > 0) {
        note('Other hosts had these addresses of workloads here, which have new ones:');
        for (const line of renumbered) note(`  ${line}`);
      }
      return null;
    }
    if (report !== null && isLate) {
      return aboutConnections(report)
        .map(({ about, text, fix }) => `${about}: ${text}${fix === null ? '' : `\n  -> ${fix}`}`)
        .join('\n');
    }
    await host.sleep(POLL_MS);
  }
}
