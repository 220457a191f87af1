/** Tests how signed placements are replaced, and how they follow their hosts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  planPlacement,
  readSignedPlacements,
} from '../../../../features/docker/placements/signed-placements.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { createMember, TRUST_CHANGES } from '../../properties/order/trust-consumers.ts';

const WORKER = 5;
type Places = Record<number, readonly string[]>;

function place(admin: NetworkMembership, places: Places): number {
  const placement = Object.entries(places).map(([host, own]) => [+host as PeerName, own] as const);
  const changes = planPlacement(admin, 'shop', new Map(placement));
  admin.setPolicies(changes);
  return changes.length;
}

const read = (host: NetworkMembership): Places =>
  Object.fromEntries(readSignedPlacements(host).get('shop') ?? []);

const send = (from: NetworkMembership, to: NetworkMembership): void =>
  void to.receive([...from.store.records.values()], 'gossip');

function start(): NetworkMembership {
  const admin = createMember(1);
  TRUST_CHANGES.certificate(admin, 0, 0);
  place(admin, { 1: ['db'], [WORKER]: ['app'] });
  return admin;
}

test('a placement replaces the last one whole, and is signed only if it differs', () => {
  const admin = start();
  assert.equal(place(admin, { [WORKER]: ['app'], 1: ['db'] }), 0);
  place(admin, { 1: ['app', 'db'], [WORKER]: [] });
  assert.deepEqual(read(admin), { 1: ['app', 'db'], [WORKER]: [] });
  place(admin, {});
  assert.equal(readSignedPlacements(admin).size, 0);
  place(admin, { 1: ['db'], [WORKER]: ['app'] });
  assert.deepEqual(read(admin), { 1: ['db'], [WORKER]: ['app'] });
});

test('two admins that move a database concurrently leave it on one host', () => {
  const [first, second] = [start(), createMember(2)];
  send(first, second);
  send(second, first);
  place(first, { 1: ['app'], [WORKER]: ['db'] });
  place(second, { 1: ['app'], 2: ['db'] });
  send(first, second);
  send(second, first);
  for (const admin of [first, second]) assert.deepEqual(read(admin), { 1: ['app'], 2: ['db'] });
  place(first, { 1: ['app', 'db'] });
  assert.deepEqual(read(first), { 1: ['app', 'db'] });
});

test("a placement outlasts a rotation, and a removed host's services are placed nowhere", () => {
  const admin = start();
  admin.prepareRotation().apply();
  assert.deepEqual(read(admin), { 1: ['db'], [WORKER]: ['app'] });
  admin.removeWorkers([WORKER as PeerName]);
  assert.deepEqual(read(admin), { 1: ['db'] });
});
