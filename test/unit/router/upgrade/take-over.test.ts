/** Tests the state lock and taking over from a running router. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { StateLock } from '../../../../host/state-lock.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import type { Env } from '../../../../lib/core/env.ts';
import type { HandshakeProbeResult } from '../../../../mesh/io/handshake-probe.ts';
import {
  RouterTakeOver,
  type RouterTakeOverOptions,
  type TakeOverChecks,
} from '../../../../router/upgrade/take-over.ts';
import { testEnv } from '../../../support/env.ts';

const deps = {
  env: testEnv(),
  findCutConnections: async () => null,
  dryRun: async (): Promise<string | null> => null,
  newPeers: () => [],
  hasNewHandshakeSettings: () => true,
  probePeer: async (): Promise<HandshakeProbeResult> => ({ type: 'silent' }),
};

function createTakeOver(options: RouterTakeOverOptions, checks: TakeOverChecks & { env: Env }) {
  const takeOver = new RouterTakeOver(options, checks.env);
  return Object.assign(takeOver, { finish: takeOver.finish.bind(takeOver, checks) });
}

interface RouterLocation {
  readonly dbPrefix: string;
  readonly socketPath: string;
  readonly port: number;
}

function tempLocation(t: TestContext): RouterLocation {
  const folder = mkdtempSync(join(tmpdir(), 'weave-take-over-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return { dbPrefix: join(folder, 'state/db'), socketPath: join(folder, 'socket'), port: 6783 };
}

interface Connection {
  readonly Address: string;
  readonly Outbound: boolean;
}

/**
 * Simulates a running router that holds the lock and replies to a take-over request with `status`.
 */
async function running(
  t: TestContext,
  where: RouterLocation,
  status: number,
  connections: readonly Connection[] = [],
): Promise<string[]> {
  const lock = new StateLock(where, deps.env);
  assert.ok(lock.tryAcquire());
  t.after(() => lock.release());
  const calls: string[] = [];
  const Connections = connections.map((connection) => ({ ...connection, State: 'established' }));
  const server = createServer((request, response) => {
    if (request.method === 'GET') {
      const isStatus = request.url?.startsWith('/status') === true;
      response.end(isStatus ? 'Service: router\n' : JSON.stringify({ Router: { Connections } }));
      return;
    }
    calls.push(`${request.method} ${request.url}`);
    response.writeHead(status).end();
    response.once('close', () => {
      if (status === 202) lock.release();
    });
  });
  t.after(() => server.close());
  await new Promise<void>((resolve) => server.listen(where.socketPath, resolve));
  return calls;
}

test('a router acquires the exclusive state lock immediately when no other router is running', async (t) => {
  const where = tempLocation(t);
  const first = createTakeOver({ ...where, takeOver: true }, deps);
  await first.begin();
  await first.finish();
  const second = createTakeOver({ ...where, takeOver: false }, deps);
  await assert.rejects(second.begin(), { code: 'state-in-use' });
  first.releaseLock();
  await second.begin();
  second.releaseLock();
});

test('a new router requests a take-over from the running router only after it has finished loading', async (t) => {
  const where = tempLocation(t);
  const calls = await running(t, where, 202);
  const next = createTakeOver({ ...where, takeOver: true }, deps);
  await next.begin();
  assert.deepEqual(calls, []);
  await next.finish();
  assert.deepEqual(calls, ['POST /hand-over']);
  assert.equal(new StateLock(where, deps.env).tryAcquire(), false);
  next.releaseLock();
});

const OUTBOUND = { Address: '192.0.2.1:7783', Outbound: true };
const INBOUND = { Address: '192.0.2.2:40000', Outbound: false };

const ALL_REFUSE = { '192.0.2.1:7783': 'refused', '192.0.2.2:6783': 'refused' } as const;

for (const [name, isChanged, answers, isReplaced] of [
  ['one peer accepts', true, { '192.0.2.2:6783': 'accepted' }, true],
  ['one accepts and one refuses', true, { ...ALL_REFUSE, '192.0.2.1:7783': 'accepted' }, true],
  ['one refuses and none accepts', true, { '192.0.2.2:6783': 'refused' }, false],
  ['no peer responds', true, {}, false],
  ['all peers refuse unchanged settings', false, ALL_REFUSE, true],
  ['all peers ignore unchanged settings', false, {}, true],
] as const) {
  test(`a take-over is aborted only if changed settings would cut the host off (${name})`, async (t) => {
    const where = tempLocation(t);
    const calls = await running(t, where, 202, [OUTBOUND, INBOUND]);
    let nowMs = 0;
    const next = createTakeOver(
      { ...where, takeOver: true },
      {
        ...deps,
        hasNewHandshakeSettings: () => isChanged,
        // This clock step leaves time for two attempts.
        env: testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 45_000) } }),
        probePeer: async (address) => ({
          type: (answers as Record<string, 'accepted' | 'refused'>)[address] ?? 'silent',
          reason: 'another password',
        }),
      },
    );
    await next.begin();
    if (isReplaced) await next.finish();
    else
      await assert.rejects(next.finish(), { code: 'trial-failed', message: /cannot connect to/ });
    assert.deepEqual(calls, isReplaced ? ['POST /hand-over'] : []);
    next.releaseLock();
  });
}

test('a router take-over is aborted if none of the newly configured peers responds', async (t) => {
  const where = tempLocation(t);
  const calls = await running(t, where, 202, [INBOUND]);
  const dialled: string[] = [];
  let nowMs = 0;
  const next = createTakeOver(
    { ...where, takeOver: true },
    {
      ...deps,
      env: testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 45_000) } }),
      newPeers: () => ['203.0.113.9', 'a.name', '203.0.113.8:https'],
      probePeer: async (address) => {
        dialled.push(address);
        return { type: 'silent' };
      },
    },
  );
  await next.begin();
  await assert.rejects(next.finish(), { message: /203\.0\.113\.9:6783: no response/ });
  assert.ok(dialled.includes('203.0.113.9:6783'));
  assert.doesNotMatch(dialled.join(), /203\.0\.113\.8/);
  assert.deepEqual(calls, []);
});

test('a new router refuses to replace a running router that uses a different state directory', async (t) => {
  const where = tempLocation(t);
  await running(t, where, 202);
  const next = createTakeOver({ ...where, dbPrefix: `${where.dbPrefix}2`, takeOver: true }, deps);
  await assert.rejects(next.begin(), { code: 'state-elsewhere' });
  next.releaseLock();
});

test('a router take-over does not require dialling peers if the running router has only inbound connections', async (t) => {
  const where = tempLocation(t);
  const calls = await running(t, where, 202, [INBOUND]);
  const next = createTakeOver({ ...where, takeOver: true }, deps);
  await next.begin();
  await next.finish();
  assert.deepEqual(calls, ['POST /hand-over']);
  next.releaseLock();
});

test('a new router does not request a take-over if its dry run fails', async (t) => {
  const where = tempLocation(t);
  const calls = await running(t, where, 202);
  const next = createTakeOver(
    { ...where, takeOver: true },
    { ...deps, dryRun: async () => 'no TAP device' },
  );
  await next.begin();
  await assert.rejects(next.finish(), {
    code: 'trial-failed',
    message: /keeps running: no TAP device/,
  });
  assert.deepEqual(calls, []);
});

test('a new router gives up replacing a running router that does not support take-over', async (t) => {
  const where = tempLocation(t);
  await running(t, where, 404);
  const next = createTakeOver({ ...where, takeOver: true }, deps);
  await next.begin();
  await assert.rejects(next.finish(), { code: 'hand-over-refused' });
});

test('the error for a state directory that cannot be created includes its path', async (t) => {
  const { socketPath } = tempLocation(t);
  const options = { dbPrefix: '/dev/null/db', socketPath, port: 6783, takeOver: false };
  const next = createTakeOver(options, deps);
  await assert.rejects(next.begin(), { code: 'state-unwritable', message: /\/dev\/null\/dblock/ });
});
