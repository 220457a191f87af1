/** The HTTP route that tests packets against the firewall, for `weave doctor` and `weave trace`. */
import * as z from 'zod';
import { FirewallProbeEndpoints, MAX_PROBE_PACKETS } from '../lib/api/probe-endpoints.ts';
import { createPostRoute, type Route } from '../lib/core/http/io/route-helpers.ts';
import type { HostNetwork } from './host-network.ts';

const ipText = z.union([z.ipv4(), z.ipv6()], 'expected an IP address');
const portNumber = z
  .int('expected a port')
  .min(1, 'expected a port')
  .max(65_535, 'expected a port');

const packetFilterRequest = z.strictObject({
  packets: z
    .array(
      z.strictObject({
        from: ipText.nullable(),
        fromPort: portNumber,
        to: ipText.nullable(),
        toPort: portNumber,
        protocol: z.enum(['tcp', 'udp'], 'expected tcp or udp'),
        isWithinSubnet: z.boolean().optional(),
      }),
    )
    .max(MAX_PROBE_PACKETS, `expected at most ${MAX_PROBE_PACKETS} packets`),
});

export const createFirewallProbeRoutes = (host: Pick<HostNetwork, 'probeFirewall'>): Route[] => [
  createPostRoute(
    FirewallProbeEndpoints.probe,
    packetFilterRequest,
    async ({ packets }) => ({ verdicts: await host.probeFirewall(packets) }),
    { mayBlock: true },
  ),
];
