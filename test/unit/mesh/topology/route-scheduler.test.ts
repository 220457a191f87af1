/**
 * Tests when routing tables are recalculated, and that topology updates and broadcasts cannot
 * consume too much CPU time.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Clock } from '../../../../lib/core/clock.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  ROUTE_RECALCULATION_DELAY_MS,
  RouteScheduler,
} from '../../../../mesh/topology/route-scheduler.ts';
import type { PeerRoutingInput } from '../../../../mesh/topology/routes.ts';
import { seededRandom } from '../../../support/topology.ts';

/**
 * Creates a scheduler for peer 1 in a ring of `count` peers, each linked to the next `width` peers.
 */
function createScheduler(count: number, width: number, clock?: Clock) {
  const peers = new Map<PeerName, PeerRoutingInput>();
  for (let name = 1; name <= count; name++) {
    const links = Array.from({ length: width }, (_, i) => {
      const remotePeer = (((name + i) % count) + 1) as PeerName;
      return [remotePeer, { remotePeer, established: true }] as const;
    });
    peers.set(name as PeerName, { connections: new Map(links) });
  }
  let tables = 0;
  const scheduler = new RouteScheduler(1 as PeerName, {
    topology: { peers },
    random: seededRandom(1),
    clock,
    onRecalculated: () => tables++,
  });
  return { scheduler, tables: () => tables };
}

test('routing tables for a small topology are recalculated on demand without delay', () => {
  const { scheduler, tables } = createScheduler(5, 2);
  scheduler.requestRecalculation(1000);
  assert.equal(scheduler.nextTimeoutMs(), 1000 + ROUTE_RECALCULATION_DELAY_MS);
  assert.equal(scheduler.upToDateRoutes(1000), scheduler.routes);
  assert.equal(tables(), 1);
  scheduler.requestRecalculation(1000);
  assert.notEqual(scheduler.upToDateRoutes(1000), null, 'an immediate second request is served');
  assert.equal(scheduler.nextTimeoutMs(), Infinity);
});

test('route recalculation is throttled in a large topology that keeps changing', () => {
  const { scheduler, tables } = createScheduler(2_000, 100);
  let refused = 0;
  for (let nowMs = 1000; nowMs < 2000; nowMs++) {
    scheduler.requestRecalculation(nowMs);
    if (scheduler.upToDateRoutes(nowMs) === null) refused++;
    scheduler.routesForGossip(nowMs);
    const atMs = scheduler.nextTimeoutMs();
    if (atMs <= nowMs) scheduler.handleTimeout(nowMs);
  }
  assert.ok(tables() >= 5 && tables() <= 11, `${tables()} tables in a second`);
  assert.ok(refused > 900);
});

test('broadcasts from many new sources do not make route calculation exceed its CPU budget', () => {
  const { scheduler } = createScheduler(2_000, 100);
  const ask = (nowMs: number): number => {
    const { broadcastHops } = scheduler.routesForGossip(nowMs);
    let answered = 0;
    for (let source = 2; source <= 2_000; source++) {
      if (broadcastHops(source as PeerName).length > 0) answered++;
    }
    return answered;
  };
  scheduler.upToDateRoutes(0);
  ask(0);
  const refused = scheduler.skippedBroadcastCount;
  assert.ok(refused > 1000, `${refused}`);
  ask(1000);
  assert.ok(
    scheduler.skippedBroadcastCount - refused < refused,
    'deferred sources are served later',
  );
});

test('calculating broadcast routes uses at most 10% of a CPU, regardless of CPU speed', () => {
  // Every clock read advances the time, so each graph traversal appears to take `walkMs`.
  for (const walkMs of [1, 40, 700]) {
    let readMs = 0;
    const nowMs = (): number => {
      readMs += walkMs;
      return readMs;
    };
    const { scheduler } = createScheduler(3_000, 3, { nowMs, wallMs: nowMs });
    let walks = 0;
    let source = 2;
    for (let atMs = 0; atMs <= 60_000; atMs += 20) {
      const before = scheduler.skippedBroadcastCount;
      scheduler.routesForGossip(atMs).broadcastHops(source as PeerName);
      if (scheduler.skippedBroadcastCount === before) {
        walks++;
        source++;
      }
      if (source === 2_990) break;
    }
    const spentMs = walks * walkMs;
    assert.ok(spentMs <= 250 + 6_000 + walkMs, `${walks} walks of ${walkMs} ms in a minute`);
    assert.ok(
      source === 2_990 || spentMs > 5_000,
      `${walks} walks of ${walkMs} ms underuse the CPU budget`,
    );
    const refused = scheduler.skippedBroadcastCount;
    for (let i = 0; i < 1_000; i++) scheduler.routesForGossip(60_000).broadcastHops(2 as PeerName);
    assert.equal(scheduler.skippedBroadcastCount, refused, 'cached routes use no budget');
  }
});

test('routes are recalculated less often on a slow host', () => {
  let readMs = 0;
  const nowMs = (): number => {
    readMs += 400;
    return readMs;
  };
  const { scheduler, tables } = createScheduler(2_000, 100, { nowMs, wallMs: nowMs });
  for (let atMs = 1_000; atMs < 11_000; atMs += 5) {
    scheduler.requestRecalculation(atMs);
    scheduler.upToDateRoutes(atMs);
  }
  assert.ok(tables() >= 5 && tables() <= 10, `${tables()} tables in ten seconds`);
});

test('route recalculation is not throttled in a small topology, even on a slow host', () => {
  let readMs = 0;
  const nowMs = (): number => {
    readMs += 400;
    return readMs;
  };
  const { scheduler } = createScheduler(5, 2, { nowMs, wallMs: nowMs });
  for (const atMs of [1000, 1001, 1002]) {
    scheduler.requestRecalculation(atMs);
    assert.notEqual(scheduler.upToDateRoutes(atMs), null);
  }
});
