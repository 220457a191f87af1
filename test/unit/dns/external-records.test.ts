/** Tests how the records of a CNAME's external target are copied from an upstream response. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encode } from 'dns-packet';
import { appendExternalRecords, createDnsErrorResponse } from '../../../dns/build-response.js';

/** Copies an SRV record for port 80 whose target is a compression pointer to this offset. */
function copySrvRecord(offset: number) {
  const response = Buffer.concat([
    encode({ type: 'response', questions: [{ type: 'SRV', name: 'a.example' }] }),
    Buffer.from('c00c002100010000003c0008000100020050c0', 'hex'),
    Buffer.of(offset),
  ]);
  response.writeUInt16BE(1, 6);
  return appendExternalRecords(createDnsErrorResponse('NOERROR'), 'a.example', response);
}

test("an SRV record's compressed target is expanded", () => {
  assert.deepEqual(
    copySrvRecord(14).records.map(({ owner, type, data }) => [owner, type, data]),
    [['a.example', 'SRV', { priority: 1, weight: 2, port: 80, target: 'example' }]],
  );
});

test('an SRV record with an invalid pointer gives SERVFAIL', () => {
  assert.equal(copySrvRecord(200).rcode, 'SERVFAIL');
});
