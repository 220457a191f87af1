/** Tests Happy Eyeballs address selection with fake sockets. */
import assert from 'node:assert/strict';
import { Socket } from 'node:net';
import { mock, type TestContext, test } from 'node:test';
import { CONNECTION_ATTEMPT_DELAY_MS, HappyEyeballs } from '../../../../mesh/io/happy-eyeballs.ts';

const TIMEOUT_MS = 10_000;

function dial(t: TestContext, addresses: readonly string[]) {
  mock.timers.enable({ apis: ['setTimeout'] });
  t.after(() => mock.timers.reset());
  const sockets = new Map<string, Socket>();
  const outcomes: string[] = [];
  const attempt = new HappyEyeballs({
    addresses,
    timeoutMs: TIMEOUT_MS,
    open: (address) => {
      const socket = new Socket();
      sockets.set(address, socket);
      return socket;
    },
    onConnected: (_socket, address) => outcomes.push(`connected ${address}`),
    onFailed: ({ message }, address) => outcomes.push(`${message} ${address}`),
  });
  const fail = (address: string, code: string): void => {
    sockets.get(address)?.emit('error', Object.assign(new Error(code), { code }));
  };
  const isOpen = (address: string): boolean => sockets.get(address)?.destroyed === false;
  return { attempt, sockets, outcomes, fail, isOpen };
}

test('Happy Eyeballs tries the second address after a delay, but uses the first address if that connects first', (t) => {
  const { sockets, outcomes, isOpen } = dial(t, ['a', 'b', 'c']);
  mock.timers.tick(CONNECTION_ATTEMPT_DELAY_MS - 1);
  assert.deepEqual([...sockets.keys()], ['a']);
  mock.timers.tick(1);
  assert.deepEqual([...sockets.keys()], ['a', 'b']);
  sockets.get('a')?.emit('connect');
  sockets.get('b')?.emit('connect');
  mock.timers.tick(TIMEOUT_MS);
  assert.deepEqual(outcomes, ['connected a']);
  assert.deepEqual([isOpen('a'), isOpen('b'), isOpen('c')], [true, false, false]);
});

test('Happy Eyeballs dials the next address immediately after a connection failure', (t) => {
  const { sockets, outcomes, fail } = dial(t, ['a', 'b']);
  fail('a', 'ENETUNREACH');
  sockets.get('b')?.emit('connect');
  assert.deepEqual(outcomes, ['connected b']);
});

test('Happy Eyeballs reports the most informative error when all addresses fail', (t) => {
  const { outcomes, fail } = dial(t, ['a', 'b', 'c']);
  fail('a', 'ENETUNREACH');
  fail('b', 'ECONNREFUSED');
  assert.deepEqual(outcomes, []);
  mock.timers.tick(TIMEOUT_MS);
  assert.deepEqual(outcomes, ['ECONNREFUSED b']);
});

test('a connection attempt reports a timeout after giveUp(), but reports nothing after cancel()', (t) => {
  const first = dial(t, ['a', 'b']);
  first.attempt.failWithTimeout();
  assert.deepEqual([first.outcomes, first.isOpen('a')], [['timeout a'], false]);
  mock.timers.reset();
  const second = dial(t, ['a']);
  second.attempt.cancel();
  mock.timers.tick(TIMEOUT_MS);
  assert.deepEqual([second.outcomes, second.isOpen('a')], [[], false]);
});
