/** Tests which changes to the access tables may move a client to another DNS server. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildDnsException,
  DnsAdmissionTracker,
} from '../../../../features/access/tables/dns-exception-rules.ts';
import type { NftTableSpec } from '../../../../host/firewall/nft-table-spec.ts';

const SSH = 'ip saddr @from-a-4 tcp dport 22 accept';
const DNS = 'ip saddr @from-a-4 udp dport 53 accept';

function buildTable(rules: string[], source = '10.32.0.2', other = '10.32.0.3'): NftTableSpec {
  const host = { bridge: 'weave', lanBridgeIndexes: [] };
  const { chains } = buildDnsException(host, { clientPort: 53, port: 6787 }, ['jump allow-a']);
  const setOf = (address: string) => ({ declaration: 'type ipv4_addr;', elements: [address] });
  return {
    family: 'inet',
    name: 'rules',
    chains: { ...chains, 'allow-a': { rules }, 'allow-b': { rules: ['ip saddr @b accept'] } },
    sets: { 'from-a-4': setOf(source), b: setOf(other) },
  };
}

/** Returns whether the version changes when these tables follow one that admits only SSH. */
function isNoticed(...tables: NftTableSpec[]): boolean {
  const tracker = new DnsAdmissionTracker();
  tracker.handleApplied([buildTable([SSH])]);
  const { version } = tracker;
  for (const table of tables) tracker.handleApplied([table]);
  return tracker.version !== version;
}

test('a rule that comes and goes between two checks is noticed', () => {
  assert.ok(isNoticed(buildTable([SSH, DNS]), buildTable([SSH])));
});

test("a source's new address is noticed, but not a change for another target", () => {
  assert.ok(isNoticed(buildTable([SSH], '10.32.0.9')));
  assert.ok(!isNoticed(buildTable([SSH], '10.32.0.2', '10.32.0.9')));
});
