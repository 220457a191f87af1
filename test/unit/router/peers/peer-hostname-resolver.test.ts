/** Tests retrying connection targets whose names do not resolve at startup. */
import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { systemClock } from '../../../../lib/core/clock.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { ResolvedTarget } from '../../../../mesh/dial/configured-peers.ts';
import { PeerHostnameResolver } from '../../../../router/peers/peer-hostname-resolver.ts';

/** Lets pending promises settle without advancing the clock. */
async function settle(): Promise<void> {
  for (let i = 0; i < 20; i++) await Promise.resolve();
}

test('peer hostnames that fail to resolve are retried with backoff, and address changes are picked up', async (t) => {
  mock.timers.enable({ apis: ['setTimeout'] });
  t.after(() => mock.timers.reset());
  const known = new Map([['host1', '192.0.2.1']]);
  const resolved: ResolvedTarget[] = [];
  let lookups = 0;
  const targets = new PeerHostnameResolver({
    log: silentLogger,
    onResolved: (item) => resolved.push(item),
    resolve: async (text) => {
      lookups += 1;
      const ip = known.get(text);
      if (ip === undefined) throw new Error(`lookup ${text}: no such host`);
      return { text, ips: [parseIp(ip)], port: null };
    },
  });
  const now = await targets.add(['host1', 'host2', 'host3']);
  assert.deepEqual(
    now.map(({ ips }) => ips),
    [['192.0.2.1']],
  );
  assert.deepEqual(targets.texts, ['host2', 'host3']);
  const [waiting] = targets.unresolvedConnections();
  assert.deepEqual(
    [waiting?.address, waiting?.state, waiting?.lastError?.text],
    ['host2', 'failed', 'lookup host2: no such host'],
  );
  assert.ok(Number(waiting?.retryAt) > Date.now());

  targets.forget(['host3']);
  mock.timers.tick(5_000);
  await settle();
  assert.equal(lookups, 5);
  known.set('host2', '192.0.2.2');
  mock.timers.tick(9_999);
  await settle();
  assert.equal(lookups, 5);
  mock.timers.tick(1);
  await settle();
  assert.deepEqual(resolved, [{ text: 'host2', ips: ['192.0.2.2'], port: null }]);
  assert.deepEqual(targets.texts, []);

  known.set('host1', '192.0.2.3');
  mock.timers.tick(60_000);
  await settle();
  assert.deepEqual(resolved.slice(1), [{ text: 'host1', ips: ['192.0.2.3'], port: null }]);
  known.clear();
  mock.timers.tick(60_000);
  await settle();
  assert.equal(resolved.length, 2, 'a failed lookup changes nothing');
  assert.deepEqual(targets.texts, []);
  targets.forget(null);
  const before = lookups;
  mock.timers.tick(600_000);
  await settle();
  assert.equal(lookups, before);
});

test('resolved hostnames are looked up with backoff only while a preferred lookup is set', async (t) => {
  mock.timers.enable({ apis: ['setTimeout'] });
  t.after(() => mock.timers.reset());
  let lookups = 0;
  const targets = new PeerHostnameResolver({
    log: silentLogger,
    onResolved: () => {},
    resolve: async (text) => {
      lookups += 1;
      return { text, ips: [parseIp('192.0.2.1')], port: null };
    },
  });
  const listLookupSeconds = async (): Promise<number[]> => {
    const seconds: number[] = [];
    for (let second = 0; second <= 150; second++) {
      const before = lookups;
      mock.timers.tick(second === 0 ? 0 : 1_000);
      await settle();
      if (lookups > before) seconds.push(second);
    }
    return seconds;
  };
  await targets.add(['exit']);
  targets.setPreferredLookup(async () => []);
  assert.deepEqual(await listLookupSeconds(), [0, 10, 30, 70, 130]);
  targets.setPreferredLookup(null);
  assert.deepEqual(await listLookupSeconds(), [0, 60, 120]);
});

test('a redial looks up the hostname again, but the first dial of a new address does not', async (t) => {
  let lookups = 0;
  const changes: string[] = [];
  const targets = new PeerHostnameResolver({
    log: silentLogger,
    onResolved: ({ ips }) => changes.push(...ips),
    resolve: async (text) => ({ text, ips: [parseIp(`192.0.2.${++lookups}`)], port: null }),
  });
  t.after(() => targets.stop());
  const dial = (ip: string, afterMs: number) =>
    targets.handleDial(parseIp(ip), systemClock.nowMs() + afterMs);
  await targets.add(['home']);
  await dial('192.0.2.1', 0);
  await dial('192.0.2.11', 10_000);
  assert.equal(lookups, 1);
  await dial('192.0.2.1', 10_000);
  await dial('192.0.2.2', 0);
  assert.deepEqual(changes, ['192.0.2.2']);
});

test('a hanging DNS lookup for one peer does not delay dialling the others', async (t) => {
  mock.timers.enable({ apis: ['setTimeout'] });
  t.after(() => mock.timers.reset());
  const late: string[] = [];
  let answer = (_: ResolvedTarget): void => {};
  const targets = new PeerHostnameResolver({
    log: silentLogger,
    onResolved: ({ text }) => late.push(text),
    resolve: (text) =>
      text === 'host13'
        ? Promise.resolve({ text, ips: [parseIp('192.0.2.13')], port: null })
        : new Promise((resolve) => {
            answer = resolve;
          }),
  });
  const added = targets.add(Array.from({ length: 13 }, (_, i) => `host${i + 1}`));
  await settle();
  mock.timers.tick(500);
  assert.deepEqual(
    (await added).map(({ text }) => text),
    ['host13'],
  );
  answer({ text: 'host12', ips: [parseIp('192.0.2.12')], port: null });
  await settle();
  assert.deepEqual(late, ['host12']);
});

test('a hostname stops being reported as unresolved once weave connect has resolved it', async (t) => {
  const resolve = () => Promise.reject(new Error('no such host'));
  const targets = new PeerHostnameResolver({ log: silentLogger, onResolved: () => {}, resolve });
  t.after(() => targets.stop());
  await targets.add(['host2']);
  targets.track([{ text: 'host2', ips: [parseIp('192.0.2.2')], port: null }]);
  assert.deepEqual(targets.unresolvedConnections(), []);
});
