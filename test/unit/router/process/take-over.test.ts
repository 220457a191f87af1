/** The state lock, and taking over from a running router. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { systemClock } from '../../../../core/clock.js';
import { StateLock } from '../../../../host/state-lock.js';
import type { TrialAnswer } from '../../../../mesh/io/trial-call.js';
import { TakeOver } from '../../../../router/process/take-over.js';
import { testEnv } from '../../../support/env.js';

const modules = {
  env: testEnv(),
  rehearse: async (): Promise<string | null> => null,
  newPeers: () => [],
  call: async (): Promise<TrialAnswer> => ({ type: 'silent' }),
};

interface Place {
  readonly dbPrefix: string;
  readonly socketPath: string;
  readonly port: number;
}

function place(t: TestContext): Place {
  const folder = mkdtempSync(join(tmpdir(), 'weave-take-over-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return { dbPrefix: join(folder, 'state/db'), socketPath: join(folder, 'socket'), port: 6783 };
}

interface Connection {
  readonly Address: string;
  readonly Outbound: boolean;
}

/** A running router: has the lock, and answers `status` to a request to hand over. */
async function running(
  t: TestContext,
  where: Place,
  status: number,
  connections: readonly Connection[] = [],
): Promise<string[]> {
  const lock = new StateLock(where, modules.env);
  assert.ok(lock.tryAcquire());
  t.after(() => lock.release());
  const calls: string[] = [];
  const Connections = connections.map((one) => ({ ...one, State: 'established' }));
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

test("with nobody there, the state is ours at once, and then nobody else's", async (t) => {
  const where = place(t);
  const first = new TakeOver({ ...where, takeOver: true }, modules);
  await first.begin();
  await first.finish();
  const second = new TakeOver({ ...where, takeOver: false }, modules);
  await assert.rejects(second.begin(), { code: 'state-in-use' });
  first.release();
  await second.begin();
  second.release();
});

test('the running router is asked to hand over only when everything is loaded', async (t) => {
  const where = place(t);
  const calls = await running(t, where, 202);
  const next = new TakeOver({ ...where, takeOver: true }, modules);
  await next.begin();
  assert.deepEqual(calls, []);
  await next.finish();
  assert.deepEqual(calls, ['POST /hand-over']);
  assert.equal(new StateLock(where, modules.env).tryAcquire(), false);
  next.release();
});

const CALLED = { Address: '192.0.2.1:7783', Outbound: true };
const HAS_CALLED = { Address: '192.0.2.2:40000', Outbound: false };

for (const [name, answers, isReplaced] of [
  ['one peer accepts', { '192.0.2.1:7783': 'silent', '192.0.2.2:6783': 'accepted' }, true],
  ['one peer refuses', { '192.0.2.1:7783': 'accepted', '192.0.2.2:6783': 'refused' }, false],
  ['nobody answers', {}, false],
] as const) {
  test(`the running router is replaced by one that reaches its peers: ${name}`, async (t) => {
    const where = place(t);
    const calls = await running(t, where, 202, [CALLED, HAS_CALLED]);
    let nowMs = 0;
    const next = new TakeOver(
      { ...where, takeOver: true },
      {
        ...modules,
        // Two attempts.
        env: testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 45_000) } }),
        call: async (address) => ({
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
    next.release();
  });
}

test('of peers that the running router was not given, one has to answer', async (t) => {
  const where = place(t);
  const calls = await running(t, where, 202, [HAS_CALLED]);
  const called: string[] = [];
  let nowMs = 0;
  const next = new TakeOver(
    { ...where, takeOver: true },
    {
      ...modules,
      env: testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 45_000) } }),
      newPeers: () => ['203.0.113.9', 'a.name'],
      call: async (address) => {
        called.push(address);
        return { type: 'silent' };
      },
    },
  );
  await next.begin();
  await assert.rejects(next.finish(), { message: /203\.0\.113\.9:6783: no response/ });
  assert.ok(called.includes('203.0.113.9:6783'));
  assert.deepEqual(calls, []);
});

test('a router with other stored state than the running one does not start', async (t) => {
  const where = place(t);
  await running(t, where, 202);
  const next = new TakeOver({ ...where, dbPrefix: `${where.dbPrefix}2`, takeOver: true }, modules);
  await assert.rejects(next.begin(), { code: 'state-elsewhere' });
  next.release();
});

test('nobody can tell whether it reaches peers that nobody can call', async (t) => {
  const where = place(t);
  const calls = await running(t, where, 202, [HAS_CALLED]);
  const next = new TakeOver({ ...where, takeOver: true }, modules);
  await next.begin();
  await next.finish();
  assert.deepEqual(calls, ['POST /hand-over']);
  next.release();
});

test('a router whose rehearsal fails asks for nothing', async (t) => {
  const where = place(t);
  const calls = await running(t, where, 202);
  const next = new TakeOver(
    { ...where, takeOver: true },
    { ...modules, rehearse: async () => 'no TAP device' },
  );
  await next.begin();
  await assert.rejects(next.finish(), {
    code: 'trial-failed',
    message: /keeps running: no TAP device/,
  });
  assert.deepEqual(calls, []);
});

test('a router that does not support hand-over keeps running', async (t) => {
  const where = place(t);
  await running(t, where, 404);
  const next = new TakeOver({ ...where, takeOver: true }, modules);
  await next.begin();
  await assert.rejects(next.finish(), { code: 'hand-over-refused' });
});

test('the error names a folder that cannot be created', async (t) => {
  const { socketPath } = place(t);
  const options = { dbPrefix: '/dev/null/db', socketPath, port: 6783, takeOver: false };
  const next = new TakeOver(options, modules);
  await assert.rejects(next.begin(), { code: 'state-unwritable', message: /\/dev\/null\/dblock/ });
});
