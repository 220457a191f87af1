/** Tests how the records of a CNAME's external target are copied from an upstream response. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DNSSEC_OK, decode, encode, type Packet, TRUNCATED_RESPONSE } from 'dns-packet';
import {
  appendExternalRecords,
  createDnsErrorResponse,
  encodeDnsResponse,
} from '../../../dns/build-response.ts';
import { parseDnsQuery } from '../../../dns/parse-query.ts';
import { systemRandom } from '../../../lib/sys/random.ts';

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

/** Returns what a client with the DO bit receives, given the upstream response for the target. */
function relay(upstream: Packet) {
  const questions = [{ type: 'A', name: 'a.example' } as const];
  const opt = { type: 'OPT', name: '.', udpPayloadSize: 1232, flags: DNSSEC_OK };
  const parsed = parseDnsQuery(encode({ questions, additionals: [opt] } as Packet));
  assert.ok(parsed.kind === 'query');
  const response = encode({ type: 'response', questions, ...upstream });
  const content = appendExternalRecords(createDnsErrorResponse('NOERROR'), 'a.example', response);
  return decode(encodeDnsResponse(parsed.query, content, 1232, systemRandom));
}

test('a truncated response for the target makes the client retry over TCP', () => {
  const answers = [{ type: 'A', name: 'a.example', data: '192.0.2.1' } as const];
  const reply = relay({ flags: TRUNCATED_RESPONSE, answers });
  assert.deepEqual([reply.flag_tc, reply.answers], [true, []]);
  assert.equal(relay({ answers }).flag_tc, false);
});

test('a flattened record expires with the CNAME that led to it', () => {
  const { answers } = relay({
    answers: [
      { type: 'CNAME', name: 'a.example', ttl: 5, data: 'b.example' },
      { type: 'A', name: 'b.example', ttl: 3600, data: '192.0.2.1' },
    ],
  });
  assert.deepEqual(
    answers?.map((answer) => answer.type === 'A' && [answer.ttl, answer.data]),
    [[5, '192.0.2.1']],
  );
});

test('the DO bit of a query is copied to the response', () => {
  const [opt] = relay({}).additionals ?? [];
  assert.equal(opt?.type === 'OPT' && opt.flag_do, true);
});
