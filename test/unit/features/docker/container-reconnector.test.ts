/**
 * Tests recovery when the engine fails while a container is being reconnected to get a new address.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ContainerReconnector } from '../../../../features/docker/container-reconnector.ts';
import type { PendingContainerReconnect } from '../../../../features/docker/state.ts';
import { testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';
import { dockerContext } from './config-rig.ts';

const SOCKET = '/run/docker.sock';
const WEB: PendingContainerReconnect = {
  engine: SOCKET,
  container: { id: 'c'.repeat(64), name: 'web' },
  network: 'n'.repeat(64),
  aliases: ['www'],
};

function rig(stored: readonly PendingContainerReconnect[] = []) {
  const state = {
    isConnected: true,
    exists: true,
    hasNetwork: true,
    timesOut: false,
    wallMs: 0,
    fault: null as Error | null,
    sockets: [SOCKET] as string[],
    saved: [] as number[],
    calls: [] as string[],
  };
  const env = testEnv({ clock: { nowMs: () => 0, wallMs: () => state.wallMs } });
  const fail = (): void => {
    if (state.fault !== null) throw state.fault;
  };
  const reconnections: ContainerReconnector = new ContainerReconnector(
    dockerContext({
      env,
      saved: {
        loaded: { reconnections: stored },
        flush: async () => {
          state.saved.push(reconnections.list().length);
        },
      },
      engines: {
        responsiveSockets: async () => state.sockets,
        container: async () => (state.exists ? {} : null),
        network: async () => (state.hasNetwork ? {} : null),
        endpoints: async () =>
          new Map(
            state.isConnected
              ? [[WEB.network, { aliases: [], hostname: '', links: [], priority: 0 }]]
              : [],
          ),
        disconnect: async () => {
          state.calls.push('disconnect');
          if (state.timesOut) throw new Error('no response');
          state.isConnected = false;
        },
        connect: async (_socket, _network, _container, aliases) => {
          state.calls.push(`connect as ${aliases}`);
          fail();
          state.isConnected = true;
        },
      },
    }),
  );
  return { state, health: env.health, reconnections };
}

test('a failed attempt to reconnect a container is retried, and a warning is shown until it succeeds', async () => {
  const { state, health, reconnections } = rig();
  state.fault = new Error('no address is free');
  const between = async (): Promise<void> => {
    // A retry must do nothing here, or the container would get its old address back.
    await reconnections.retry();
    state.calls.push('released');
  };
  await assert.rejects(reconnections.start(WEB, between), /no address is free/);
  assert.deepEqual(state.calls, ['disconnect', 'released', 'connect as www']);
  assert.deepEqual(state.saved, [1], 'the state was saved before the disconnect');
  assert.match(
    problemLines(health).join(),
    /^failed to reconnect container web .*: no address is free; the router keeps trying/,
  );
  await reconnections.retry();
  assert.equal(problemLines(health).length, 1);
  state.fault = null;
  await reconnections.retry();
  assert.deepEqual([state.isConnected, problemLines(health), state.saved], [true, [], [1, 0]]);
  await reconnections.retry();
  assert.equal(state.calls.length, 5);
});

test('a container reconnection interrupted by a router restart is resumed if it is still needed', async () => {
  const next = rig([WEB]);
  next.state.isConnected = false;
  next.state.sockets = [];
  await next.reconnections.retry();
  assert.equal(next.reconnections.list().length, 1, 'the engine may be starting');
  next.state.sockets = [SOCKET];
  await next.reconnections.retry();
  assert.deepEqual(next.state.calls, ['connect as www']);
  for (const gone of [{ exists: false }, { hasNetwork: false }, { isConnected: true }]) {
    const { state, reconnections } = rig([WEB]);
    Object.assign(state, { isConnected: false, ...gone });
    await reconnections.retry();
    assert.deepEqual([state.calls, reconnections.list()], [[], []], JSON.stringify(gone));
  }
});

test('a disconnect that takes effect after its timeout is repaired, also after a restart', async () => {
  const first = rig();
  first.state.timesOut = true;
  await assert.rejects(first.reconnections.start(WEB, assert.fail), /no response/);
  for (const { state, reconnections } of [rig(first.reconnections.list()), first]) {
    state.wallMs += 60_000;
    await reconnections.retry();
    state.isConnected = false;
    await reconnections.retry();
    assert.deepEqual([state.isConnected, reconnections.list()], [true, []]);
  }
});

test('a disconnect that never takes effect is forgotten', async () => {
  const { state, reconnections } = rig();
  state.timesOut = true;
  await assert.rejects(reconnections.start(WEB, assert.fail), /no response/);
  state.wallMs += 3_600_000;
  await reconnections.retry();
  assert.deepEqual([state.calls, reconnections.list()], [['disconnect'], []]);
});
