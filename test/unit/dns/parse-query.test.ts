/** Compares the record reader, which does not expand names, with `dns-packet`, which does. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Answer, decode, encode } from 'dns-packet';
import { listRawRecords, parseDnsQuery } from '../../../dns/parse-query.ts';
import { ipFromBytes } from '../../../lib/core/ip.ts';
import { fc } from '../../support/fast-check.ts';
import { buildPointerQuery } from '../../support/traffic/floods.ts';

const name = fc.domain();
const ttl = fc.nat();
const records = fc.array<Answer>(
  fc.oneof(
    fc.record({ type: fc.constant('A'), name, ttl, data: fc.ipV4() }),
    fc.record({ type: fc.constant('CNAME'), name, ttl, data: name }),
    fc.record({ type: fc.constant('TXT'), name, ttl, data: fc.string() }),
  ),
  { maxLength: 5 },
);
const message = fc
  .record({ answers: records, authorities: records, additionals: records })
  .map((sections) => encode({ questions: [{ type: 'A', name: 'db.weave.local' }], ...sections }));

test('the records of a message have the TTLs and addresses that dns-packet finds', async () => {
  await fc.assert(
    fc.property(message, (bytes) => {
      const { answers = [], authorities = [], additionals = [] } = decode(bytes);
      assert.deepEqual(
        listRawRecords(bytes)?.map(({ type, ttl, data }) => [ttl, type === 1 && ipFromBytes(data)]),
        [...answers, ...authorities, ...additionals].map((record) => [
          Object(record).ttl,
          record.type === 'A' && record.data,
        ]),
      );
    }),
  );
});

test('a message that is cut anywhere is malformed', async () => {
  await fc.assert(
    fc.property(message, fc.nat(), (bytes, at) => {
      assert.equal(listRawRecords(bytes.subarray(0, at % bytes.length)), null);
    }),
  );
});

test('only the name of the question is decoded, however many records point to it', (t) => {
  const query = buildPointerQuery();
  assert.equal(listRawRecords(query)?.length, decode(query).additionals?.length);
  const { mock } = t.mock.method(Buffer.prototype, 'toString');
  assert.equal(parseDnsQuery(query).kind, 'query');
  assert.ok(mock.callCount() < 200, `${mock.callCount()} labels were decoded`);
});
