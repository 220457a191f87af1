/** Probes the path through an exit node, for `weave doctor` and `weave route`. */

import { Resolver } from 'node:dns/promises';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { errorCode } from '../../../lib/core/errors.js';
import { type Ip, parseIp } from '../../../lib/core/ip.js';
import { createPassedCheck, type Problem } from '../../../lib/core/problem.js';
import { ROUTE_OVERRULED, ROUTE_UNREACHABLE } from '../problems.js';

export const EXIT_SUBJECT = 'exit node';
/**
 * A documentation address (RFC 5737), used to ask the kernel how it would route Internet traffic.
 * No packets are sent to this address.
 */
const PUBLIC_ADDRESS = parseIp('203.0.113.255');

/**
 * Checks that the kernel routes Internet traffic to the overlay bridge, and that the exit node
 * answers DNS queries at its overlay address, `via`.
 */
export async function diagnoseExitNode(
  { via, bridge, summary }: { readonly via: Ip; readonly bridge: string; readonly summary: string },
  { ip, netns }: HostDeps,
): Promise<Problem> {
  if (ip.egressDevice(netns.host, PUBLIC_ADDRESS) !== bridge) {
    return ROUTE_OVERRULED.create(
      EXIT_SUBJECT,
      'Internet traffic is blocked, because another routing rule takes precedence over the exit node',
    );
  }
  const resolver = new Resolver({ timeout: 1000, tries: 2 });
  resolver.setServers([via]);
  const failure = await resolver.resolveNs('.').then(() => null, errorCode);
  if (failure === null || ['ENODATA', 'ENOTFOUND'].includes(failure)) {
    return createPassedCheck(EXIT_SUBJECT, `${summary}, which answers DNS queries`);
  }
  return ROUTE_UNREACHABLE.create(
    EXIT_SUBJECT,
    `${summary}, but a DNS query to the exit node failed (${failure})`,
    'check that it can resolve names and was not launched with --no-dns',
  );
}
