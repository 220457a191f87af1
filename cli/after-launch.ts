/** What `weave launch` and `weave join` wait for once the router has started. */

import { RouterUnreachableError } from '../lib/api/transport.ts';
import { areaOf } from '../lib/core/problem.ts';
import { isConnectionOverTcp, isEstablished } from '../lib/health/connection-problems.ts';
import { HOST_AREA, isUnencryptedConnection } from '../lib/health/host-health.ts';
import { formatProblemLines, problemsOf } from '../lib/health/problem-list.ts';
import { CliCommandError, type CommandContext, EXIT_CODES } from './command-interface.ts';

const POLL_MS = 50;

/**
 * Waits until the router has connected to a peer, prints that peer's name, and returns null. If the
 * timeout expires first, returns a message that lists the connection problems and suggested fixes.
 */
export async function waitForFirstPeerConnection(
  { router, host, printNote }: CommandContext,
  timeoutMs: number,
): Promise<string | null> {
  const deadlineMs = host.nowMs() + timeoutMs;
  for (;;) {
    const isLate = host.nowMs() > deadlineMs;
    const report = await router.report().catch((error: unknown) => {
      // Keep waiting if the router's API is briefly unreachable. This happens on a cloned VM, where
      // the router restarts itself to take a new peer name.
      if (error instanceof RouterUnreachableError && !isLate) return null;
      throw error;
    });
    const established = report?.connections.find(isEstablished);
    if (report && established) {
      const name = established.nickname || established.address;
      const how = isConnectionOverTcp(established) ? ', over TCP because UDP is blocked' : '';
      const plain = isUnencryptedConnection(established.attributes, report.encryption);
      printNote(`Connected to ${name}, ${plain ? 'NOT encrypted' : 'encrypted'}${how}.`);
      const renumbered = report.ipam?.renumbered ?? [];
      if (renumbered.length > 0) {
        printNote(
          'These workloads were given new addresses, because their old addresses were in use on other hosts:',
        );
        for (const line of renumbered) printNote(`  ${line}`);
      }
      return null;
    }
    if (report !== null && isLate) {
      const problems = problemsOf(report).filter(
        (problem) => problem.code === 'not-a-member' || areaOf(problem) === HOST_AREA,
      );
      const lines = problems.flatMap((problem) => formatProblemLines(problem));
      return lines.join('\n') || 'no other host has connected';
    }
    await host.sleep(POLL_MS);
  }
}

/** How long `weave join` waits for this host's overlay address. */
const ADDRESS_TIMEOUT_MS = 30_000;

/**
 * Waits until this host has its overlay address, unless it is not going to get one.
 * @throws {CliCommandError} If the address is still pending after the timeout.
 */
export async function waitForOverlayAddress({ router, host }: CommandContext): Promise<void> {
  const deadlineMs = host.nowMs() + ADDRESS_TIMEOUT_MS;
  while ((await router.report()).ownAddress?.isPending) {
    if (host.nowMs() > deadlineMs) {
      const text =
        "this host has joined the network, but has no overlay address yet; run 'weave ipam check' to find out why";
      throw new CliCommandError(text, EXIT_CODES.timeout);
    }
    await host.sleep(POLL_MS);
  }
}
