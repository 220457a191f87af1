/** Builds the context of the access rules for a host without addresses, LANs or IPv6. */
import { DnsNameTable } from '../../dns/name-table.ts';
import type { WithDns } from '../../features/access/context.ts';
import type { CommandContext } from '../../features/access/explain/known-targets.ts';
import { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import { type Fake, fake, testContext } from './context.ts';

type Context = WithDns<CommandContext>;

export const rulesContext = (given: Fake<Context> = {}): Context => ({
  ...fake<Context>({
    ...testContext(),
    authority: {},
    names: { table: new DnsNameTable(), domain: 'weave.local.' },
    host: { exposedCidrs: () => [], attachments: async () => [] },
    hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
    workloads: { registry: { isAttached: () => false } },
    lans: { directory: { listOffers: () => new Map(), isGatewayFor: () => false } },
    listPublications: () => [],
    source: { hasUnparsableRules: false },
    gate: { listClosedHosts: () => [] },
    faults: { listUnenforcingHosts: () => [] },
  }),
  ...fake<Context>(given),
});
