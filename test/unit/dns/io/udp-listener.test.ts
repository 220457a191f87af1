/** Tests the UDP socket of the DNS server. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { readdirSync } from 'node:fs';
import { test } from 'node:test';
import { listenForDnsOverUdp } from '../../../../dns/io/udp-listener.ts';
import { waitFor } from '../../../support/wait.ts';

test('every datagram of a burst is delivered, in order', async (t) => {
  const received: string[] = [];
  const listener = await listenForDnsOverUdp(
    '127.0.0.1',
    0,
    (message) => received.push(String(message)),
    assert.ifError,
  );
  t.after(() => listener.close());
  const client = createSocket('udp4');
  t.after(() => client.close());
  // The burst is sent before the listener reads anything, and exceeds libuv's 32 reads per poll.
  const sent = Array.from({ length: 100 }, (_, index) => `query ${index}`);
  for (const text of sent) client.send(text, listener.port, '127.0.0.1');
  await waitFor('the last datagram', 5000, () => received.includes('query 99'));
  assert.deepEqual(received, sent);
});

test('a failure to bind does not leak a file descriptor', async (t) => {
  const listen = (port: number) => listenForDnsOverUdp('127.0.0.1', port, () => {}, assert.ifError);
  const first = await listen(0);
  t.after(() => first.close());
  const before = readdirSync('/proc/self/fd').length;
  await assert.rejects(listen(first.port), { code: 'EADDRINUSE' });
  assert.equal(readdirSync('/proc/self/fd').length, before);
});
