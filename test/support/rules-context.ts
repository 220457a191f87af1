/** Builds the context of the access rules for a host without addresses, LANs or IPv6. */
import { DnsNameTable } from '../../dns/name-table.ts';
import type { WithDns } from '../../features/access/context.ts';
import type { CommandContext } from '../../features/access/explain/known-targets.ts';
import { createOfflineFacts } from '../../features/access/names/name-facts.ts';
import { RuleNames, type RuleNamesInput } from '../../features/access/names/rule-names.ts';
import { NO_PUBLISHED_PORTS } from '../../features/access/rules/published-ports.ts';
import type { AllowRule } from '../../features/access/rules/rule.ts';
import { EMPTY_RULE_NAMES } from '../../features/access/state.ts';
import { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import { type Fake, fake, testContext } from './context.ts';
import { MemoryState } from './policy-authority.ts';

type Context = WithDns<CommandContext>;

export const rulesContext = (given: Fake<Context> = {}): Context => ({
  ...fake<Context>({
    ...testContext(),
    authority: {},
    names: { table: new DnsNameTable(), domain: 'weave.local.' },
    host: { exposedCidrs: () => [], attachments: async () => [] },
    hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
    workloads: { registry: { isAttached: () => false } },
    source: { hasUnparsableRules: false },
    gate: { listClosedHosts: () => [] },
    faults: { listUnenforcingHosts: () => [] },
  }),
  ...fake<Context>(given),
});

export const NO_HOLDERS = {
  host: { label: 'host1', addresses: [] },
  workloads: [],
  vms: [],
  isDetached: () => false,
} as const;

/** Returns the meaning of the names on a host that has no DNS records, unless `given` has them. */
export function createRuleNames(given: Partial<RuleNamesInput>): RuleNames {
  const facts = createOfflineFacts(rulesContext());
  return new RuleNames({
    store: new MemoryState({ ruleNames: EMPTY_RULE_NAMES }),
    rules: () => [],
    facts: () => facts,
    holders: () => NO_HOLDERS,
    notices: () => [],
    published: () => NO_PUBLISHED_PORTS,
    ...given,
  });
}

/** Returns what commands and diagnostics read from an enforcement without tables. */
export const fakeEnforcement = (
  rules: readonly AllowRule[],
  names = createRuleNames({ rules: () => rules }),
): Fake<Context['enforcement']> => ({
  names,
  rules: { restricting: rules, all: rules },
  exemption: null,
  blockedFlows: { list: () => [] },
});
