/** Tests DNS responses for names with thousands of addresses, and addresses with several names. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decode, encode } from 'dns-packet';
import {
  classifyDnsQuery,
  encodeDnsResponse,
  getMaxDnsResponseBytes,
} from '../../../dns/build-response.ts';
import { LocalDnsZone } from '../../../dns/local-zone.ts';
import { DnsNameTable } from '../../../dns/name-table.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { entry } from './entries.ts';

const ADDRESSES = 3_000;

function zoneOfMany(): LocalDnsZone {
  const table = new DnsNameTable();
  for (const name of ['web', 'db']) {
    table.merge(
      Array.from({ length: ADDRESSES }, (_, i) =>
        entry({ hostname: `${name}.weave.local.`, data: `10.32.${i >> 8}.${i & 255}` }),
      ),
    );
    const data = `10 60 80 ${name}.weave.local.`;
    table.merge([entry({ hostname: '_all._tcp.weave.local.', type: 'SRV', data })]);
  }
  return new LocalDnsZone(
    { domain: 'weave.local.', ttlSeconds: 1 },
    { nameTable: table, overlayNetworks: () => [] },
  );
}

test('a truncated DNS response contains as many addresses as fit, chosen at random', () => {
  const zone = zoneOfMany();
  const random = new SeededRandom(1);
  const seen = new Set<string>();
  const query = encode({ type: 'query', questions: [{ type: 'A', name: 'web.weave.local' }] });
  for (let i = 0; i < 500; i++) {
    const verdict = classifyDnsQuery(query, zone, () => false);
    assert.ok(verdict.kind === 'answer');
    const limit = getMaxDnsResponseBytes(verdict.query, 'udp');
    const bytes = encodeDnsResponse(verdict.query, verdict.content, limit, random);
    const { answers = [], flag_tc: isCut } = decode(bytes);
    assert.ok(isCut && bytes.length <= 512 && bytes.length > 512 - 16);
    const addresses = answers.map(
      (answer) => (answer as unknown as { readonly data: string }).data,
    );
    assert.equal(new Set(addresses).size, addresses.length);
    for (const address of addresses) seen.add(address);
  }
  // After 500 responses of 30 addresses, about one address in 148 has not been seen.
  assert.ok(seen.size > ADDRESSES * 0.98, `${seen.size}`);
});

test('an SRV response omits additional address records if there are too many to fit', () => {
  const answer = zoneOfMany().resolve('_all._tcp.weave.local.', 'SRV');
  assert.ok(answer.kind === 'answer');
  assert.deepEqual([answer.records.length, answer.additionals.length], [2, 0]);
});

test('a reverse DNS lookup of a workload returns only a PTR record', () => {
  const zone = zoneOfMany();
  const typesIn = (type: string): string[] => {
    const answer = zone.resolve('1.0.32.10.in-addr.arpa.', type);
    assert.ok(answer.kind === 'answer' && answer.rcode === 'NOERROR');
    return answer.records.map((record) => record.type);
  };
  assert.deepEqual(['PTR', 'ANY', 'A', 'TXT'].map(typesIn), [['PTR'], ['PTR'], [], []]);
});

test("a reverse lookup prefers a name that the user chose to the host's automatic name", () => {
  const table = new DnsNameTable();
  table.merge([
    entry({ hostname: 'a.weave.local.', containerId: 'weave:host', data: '10.32.0.1' }),
    entry({ hostname: 'b.weave.local.', containerId: 'weave:expose', data: '10.32.0.1' }),
  ]);
  const zone = new LocalDnsZone(
    { domain: 'weave.local.', ttlSeconds: 1 },
    { nameTable: table, overlayNetworks: () => [] },
  );
  const answer = zone.resolve('1.0.32.10.in-addr.arpa.', 'PTR');
  assert.equal(answer.kind === 'answer' && answer.records[0]?.data, 'b.weave.local.');
});

test("a CNAME chain that exceeds the client's size limit is truncated", () => {
  const table = new DnsNameTable();
  const nameAt = (step: number): string => `${'a'.repeat(60)}${step}.weave.local.`;
  for (let step = 0; step < 5; step++) {
    table.merge([entry({ hostname: nameAt(step), type: 'CNAME', data: nameAt(step + 1) })]);
  }
  const zone = new LocalDnsZone(
    { domain: 'weave.local.', ttlSeconds: 1 },
    { nameTable: table, overlayNetworks: () => [] },
  );
  const query = encode({ type: 'query', questions: [{ type: 'A', name: nameAt(0) }] });
  const verdict = classifyDnsQuery(query, zone, () => false);
  assert.ok(verdict.kind === 'answer');
  const bytes = encodeDnsResponse(verdict.query, verdict.content, 512, new SeededRandom(1));
  assert.ok(bytes.length <= 512, `${bytes.length} bytes`);
  assert.ok(decode(bytes).flag_tc);
});
