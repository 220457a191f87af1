/** Tests how the records of a CNAME's external target are copied from an upstream response. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encode } from 'dns-packet';
import { appendExternalRecords, createDnsErrorResponse } from '../../../dns/build-response.js';

/** Copies an SRV record whose target is given in hex. */
function copySrvRecord(target: string) {
  const response = Buffer.concat([
    encode({ type: 'response', questions: [{ type: 'SRV', name: 'a.example' }] }),
    Buffer.from('c00c002100010000003c', 'hex'),
    Buffer.of(0, 6 + target.length / 2),
    Buffer.from(`00010002c0c0${target}`, 'hex'),
  ]);
  response.writeUInt16BE(1, 6);
  const content = appendExternalRecords(createDnsErrorResponse('NOERROR'), 'a.example', response);
  return [content.rcode, content.records.length];
}

test('an SRV record is copied only if its target has no compression pointer', () => {
  assert.deepEqual(copySrvRecord('016200'), ['NOERROR', 1]);
  assert.deepEqual(copySrvRecord('0162c00e'), ['SERVFAIL', 0]);
});
