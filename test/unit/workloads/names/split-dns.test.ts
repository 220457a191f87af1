/** Tests when the router configures systemd-resolved. boot/reboot.test.ts uses the real service. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../../../lib/core/clock.ts';
import { HealthTracker } from '../../../../lib/core/health-tracker.ts';
import { silentLogger as log } from '../../../../lib/core/log.ts';
import { SplitDns } from '../../../../workloads/names/split-dns.ts';
import { problemLines } from '../../../support/problems.ts';

const SERVER = '127.0.0.1:6787';

function createFixture(domain = 'weave.local.') {
  const state = { instance: 'first' as string | null, nowMs: 0, isBroken: false };
  const zones = new Map<string, boolean | null>([['example.com', true]]);
  const commands: string[] = [];
  const clock = { ...systemClock, nowMs: () => state.nowMs };
  const health = new HealthTracker({ clock, log });
  const settings = new Map<string, string>();
  let changes = 0;
  const system = {
    revision: () => state.instance && `${state.instance} ${changes}`,
    hasZone: async (name: string) => (zones.has(name) ? (zones.get(name) ?? null) : false),
    async resolvectl(args: readonly string[]) {
      if (state.isBroken) throw new Error('Access denied');
      const [name, link, value] = args;
      const key = `${state.instance} ${link} ${name}`;
      if (name === 'revert') settings.clear();
      else if (value === undefined) return `Link 3 (${link}): ${settings.get(key) ?? ''}`;
      else settings.set(key, value);
      changes += 1;
      commands.push(args.join(' '));
      return '';
    },
  };
  const splitDns = new SplitDns({ bridge: 'weave', domain }, system, { clock, health, log });
  /** Runs one check, and returns the commands that have run since the previous check. */
  const check = async (server = SERVER): Promise<string[]> => {
    await splitDns.check(server);
    return commands.splice(0);
  };
  return { state, system, zones, health, splitDns, check };
}

test('split DNS is configured once each time systemd-resolved starts', async () => {
  const { state, check } = createFixture();
  const first = await check();
  assert.ok(first.includes('domain weave ~weave.local'));
  assert.equal(first.at(-1), `dns weave ${SERVER}`);
  assert.deepEqual(await check(), []);
  state.instance = null;
  assert.deepEqual(await check(), []);
  state.instance = 'second';
  assert.deepEqual(await check(), first);
});

test('lost settings are restored, and no command runs while nothing changes', async (t) => {
  const { system, check } = createFixture();
  const first = await check();
  for (const command of ['revert weave', 'dns weave 192.0.2.1', 'domain weave other']) {
    await system.resolvectl(command.split(' '));
    assert.deepEqual(await check(), [command, ...first]);
  }
  await system.resolvectl(['dns', 'eth0', '192.0.2.1']);
  assert.deepEqual(await check(), ['dns eth0 192.0.2.1']);
  const resolvectl = t.mock.method(system, 'resolvectl');
  await check();
  assert.equal(resolvectl.mock.callCount(), 0);
});

test('a failed resolvectl command raises a warning and is retried after a delay', async () => {
  const { state, health, check } = createFixture();
  state.isBroken = true;
  await check();
  assert.match(problemLines(health).join(), /could not be configured: Access denied/);
  state.isBroken = false;
  assert.deepEqual(await check(), []);
  state.nowMs += 10_000;
  assert.notDeepEqual(await check(), []);
  assert.deepEqual(problemLines(health), []);
});

test("split DNS is not configured for a domain that the host's name servers already serve", async () => {
  const taken = createFixture('example.com.');
  assert.deepEqual(await taken.check(), ['revert weave']);
  assert.match(problemLines(taken.health).join(), /already serve example\.com/);
  assert.equal((await createFixture('weave.example.com.').check()).at(-1), `dns weave ${SERVER}`);
});

test('split DNS is configured once the zone is gone, but not because a query for it fails', async () => {
  const { state, zones, health, check } = createFixture('example.com.');
  await check();
  zones.set('example.com', null);
  state.nowMs += 60_000;
  assert.deepEqual([await check(), health.list().length], [['revert weave'], 1]);
  zones.clear();
  state.nowMs += 60_000;
  assert.deepEqual([(await check()).at(-1), health.list()], [`dns weave ${SERVER}`, []]);
});

test('split DNS settings are removed on shutdown even if an update is still in progress', async () => {
  const { state, splitDns, check } = createFixture();
  void splitDns.check(SERVER);
  await splitDns.withdraw();
  state.instance = 'second';
  assert.equal((await check()).at(-1), 'revert weave');
});

test('split DNS is configured again if a change that failed is withdrawn', async () => {
  const { state, health, check } = createFixture();
  const first = await check();
  state.isBroken = true;
  await check('127.0.0.1:53');
  state.isBroken = false;
  state.nowMs += 10_000;
  assert.deepEqual(await check(), first);
  assert.deepEqual(problemLines(health), []);
});
