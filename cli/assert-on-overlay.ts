/** Detects the addresses that `weave ping` and `weave trace` cannot probe. */
import { PING_ENDPOINT } from '../lib/api/probe-endpoints.ts';
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import { WorkloadEndpoints } from '../lib/api/workload-endpoints.ts';
import { EXTERNAL_ADDRESS_ID } from '../lib/core/containers.ts';
import { cidrContains, isIpv6, parseCidr, parseIp } from '../lib/core/ip.ts';
import type { ResolvedEndpoint } from '../lib/health/find-endpoint.ts';
import { CliCommandError, type CommandContext, EXIT_CODES } from './command-interface.ts';

const PROBE_COUNT = 2;

/**
 * Refuses an address outside the overlay, such as one on the Internet. The router probes with ARP,
 * so the silence of such an address says nothing about the path to it.
 * @throws {CliCommandError} If no known subnet or workload has the address, and nothing answers.
 */
export async function assertOnOverlay(
  { address, peer, label }: ResolvedEndpoint,
  { ipam, dns, exitNodes }: RouterStatusReport,
  { router }: CommandContext,
): Promise<void> {
  if (address === null || peer !== null || !ipam) return;
  const ip = parseIp(address);
  const contains = (cidr: string): boolean => cidrContains(parseCidr(cidr), ip);
  const isWorkload = dns?.entries.some(
    (entry) =>
      entry.address === address &&
      entry.tombstone === 0 &&
      entry.containerId !== EXTERNAL_ADDRESS_ID,
  );
  if (isWorkload || isIpv6(ip) || contains(ipam.range)) return;
  const { attachments } = await router.call(WorkloadEndpoints.attachments, {});
  if (attachments.some(({ cidrs }) => cidrs.some(contains))) return;
  // Another host may have attached a workload in a subnet that this host does not know.
  for (let probe = 0; probe < PROBE_COUNT; probe++) {
    if ((await router.call(PING_ENDPOINT, { address })).milliseconds !== null) return;
  }
  const exit = exitNodes?.summary;
  throw new CliCommandError(
    `cannot probe ${label}: it is outside the overlay's subnets, and no workload answers for it; test it with 'ping' instead${exit ? `. On this host, ${exit}` : ''}`,
    EXIT_CODES.badInput,
  );
}
