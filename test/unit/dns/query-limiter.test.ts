/** Tests DNS access control, per-client rate limits, and health tracking of upstream resolvers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsQueryLimiter } from '../../../dns/query-limiter.ts';
import { UpstreamResolvers } from '../../../dns/upstream-resolvers.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';

test('a DNS client is served as soon as it is allowed, and stays allowed until the access cache is flushed', () => {
  let isServed = false;
  const limits = new DnsQueryLimiter(() => isServed);
  assert.equal(limits.isServed('a'), false);
  isServed = true;
  assert.equal(limits.isServed('a'), true);
  isServed = false;
  assert.equal(limits.isServed('a'), true);
  limits.clear();
  assert.equal(limits.isServed('a'), false);
});

test('DNS error responses are limited to 10 per second per client, with a burst of 20', () => {
  const limits = new DnsQueryLimiter(() => true);
  const allowedErrors = (nowMs: number): number =>
    Array.from({ length: 100 }, () => limits.allowErrorResponse('a', nowMs)).filter(Boolean).length;
  assert.deepEqual([allowedErrors(1000), allowedErrors(1000), allowedErrors(2000)], [20, 0, 10]);
});

test('queries from many other addresses do not reset the rate limit of an active client', () => {
  const limits = new DnsQueryLimiter(() => true);
  let allowedErrors = 0;
  for (let i = 0; i < 10_000; i++) {
    limits.isServed(`10.0.${i >> 8}.${i & 255}`);
    if (limits.allowErrorResponse('victim', 0)) allowedErrors++;
  }
  assert.equal(allowedErrors, 20);
});

test('the DNS server forgets the client that has been silent longest', () => {
  const asked: string[] = [];
  const limits = new DnsQueryLimiter((address) => asked.push(address) > 0);
  const clients = Array.from({ length: 10_000 }, (_, i) => `10.0.${i >> 8}.${i & 255}`);
  for (const client of [...clients, '10.0.39.0', '10.0.0.0']) limits.isServed(client);
  assert.deepEqual(asked, [...clients, '10.0.0.0']);
});

function upstreamsWith(...addresses: string[]) {
  const loops: string[] = [];
  const upstreams = new UpstreamResolvers({
    random: new SeededRandom(1),
    onLoop: (address) => loops.push(address),
  });
  upstreams.setAddresses(addresses);
  const probed = (nowMs: number): readonly string[] =>
    upstreams.startLoopProbes(nowMs).map(({ address }) => address);
  return { upstreams, loops, probed };
}

test('a failing upstream resolver is moved to the end of the list and reported if it keeps failing', () => {
  const { upstreams } = upstreamsWith('a', 'b', 'c', 'a');
  upstreams.noteSlow('b', 1000);
  assert.deepEqual(upstreams.listInQueryOrder(1000), ['a', 'c', 'b']);
  upstreams.noteAnswer('b');
  upstreams.noteFailure('a', 1000);
  assert.deepEqual(upstreams.listInQueryOrder(1000), ['b', 'c', 'a']);
  assert.deepEqual(upstreams.listInQueryOrder(40_000), ['a', 'b', 'c']);
  assert.deepEqual(upstreams.unresponsiveAddresses, []);
  for (const _again of [1, 2]) upstreams.noteFailure('a', 50_000);
  assert.deepEqual(upstreams.unresponsiveAddresses, ['a']);
  upstreams.noteAnswer('a');
  assert.deepEqual(
    [upstreams.listInQueryOrder(50_000), upstreams.unresponsiveAddresses],
    [['a', 'b', 'c'], []],
  );
});

test('the router detects a DNS forwarding loop when its own probe query comes back to it', () => {
  const { upstreams, loops, probed } = upstreamsWith('a', 'b', 'c');
  const [a, b, c] = upstreams.startLoopProbes(0);
  assert.ok(a !== undefined && b !== undefined && c !== undefined);
  // systemd-resolved and unbound never forward special-use names such as `.invalid`.
  assert.match(a.name, /^[0-9a-f]{16}\.weave-loop-probe\.example\.com\.$/);
  assert.equal(upstreams.detectOwnLoopProbe('www.example.'), false);
  assert.equal(upstreams.detectOwnLoopProbe(`0011223344556677.${a.name.slice(17)}`), false);
  for (const { name } of [b, b, c]) assert.equal(upstreams.detectOwnLoopProbe(name), true);
  upstreams.noteProbeEnd(a, false);
  upstreams.noteProbeEnd(b, false);
  // Resolver c forwards to several servers in parallel, and another one answered, so it is not a
  // loop.
  upstreams.noteProbeEnd(c, true);
  assert.deepEqual(
    [loops, upstreams.loopingAddresses, upstreams.addresses],
    [['b'], ['b'], ['a', 'c']],
  );
  // The state of a resolver is kept when resolv.conf is rewritten.
  upstreams.setAddresses(['b', 'd']);
  assert.deepEqual([upstreams.addresses, probed(1000)], [['d'], ['d']]);
  upstreams.setAddresses(['d']);
  assert.deepEqual(upstreams.loopingAddresses, []);
});

test('the DNS forwarding loop warning is raised when a loop appears and cleared when the loop is fixed', () => {
  const { upstreams, probed } = upstreamsWith('127.0.0.53');
  const probe = (nowMs: number, comesBack: boolean): void => {
    const [sent] = upstreams.startLoopProbes(nowMs);
    assert.ok(sent !== undefined);
    if (comesBack) upstreams.detectOwnLoopProbe(sent.name);
    upstreams.noteProbeEnd(sent, !comesBack);
  };
  probe(0, false);
  assert.deepEqual(probed(100_000), [], 'no probes while the upstreams are healthy');
  upstreams.noteFailure('127.0.0.53', 200_000);
  probe(200_000, true);
  assert.deepEqual(
    [upstreams.loopingAddresses, upstreams.listInQueryOrder(200_000)],
    [['127.0.0.53'], []],
  );
  assert.deepEqual(probed(210_000), []);
  probe(230_000, false);
  assert.deepEqual(
    [upstreams.loopingAddresses, upstreams.listInQueryOrder(300_000)],
    [[], ['127.0.0.53']],
  );
});
