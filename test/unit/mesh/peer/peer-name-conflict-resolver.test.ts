/**
 * Tests peer name conflicts, in particular that other members cannot force a running host to give
 * up its name.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { HostKey } from '../../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  encodePeerNameInUseMessage,
  encodePeerNameMessage,
  PeerNameConflictResolver,
} from '../../../../mesh/peer/peer-name-conflict-resolver.ts';
import { hostKeyOf } from '../../../support/members.ts';

const name = 1 as PeerName;
const neighbour = 2 as PeerName;
const ownKey = hostKeyOf(name);
const HOUR = 3_600_000;

/** Creates a host that uses the contested name and records the messages it sends. */
function host(uid: bigint, hostKey: HostKey, isAlone = false, hasOnlyLegacyNeighbours = false) {
  const sent: Uint8Array[] = [];
  const state = { conflicts: [] as string[], sent, answers: [] as string[] };
  const claims = new PeerNameConflictResolver(
    { name, nickname: `run ${uid}` },
    {
      hostKey,
      uid: () => uid,
      hasNoConnections: () => isAlone,
      isCopied: () => false,
      rivalKeys: () => (hostKey === ownKey ? [] : [ownKey.publicKey]),
      keyOf: (peer) => (peer === name ? ownKey.publicKey : null),
      onOwnerReply: (_, kept) => {
        state.answers.push(kept === null ? 'released' : 'kept');
      },
      hasOnlyLegacyNeighbours: () => hasOnlyLegacyNeighbours,
      onConflict: (challenge) => {
        state.conflicts.push(challenge);
        return false;
      },
    },
  );
  claims.start(0);
  const unicast = (_: PeerName, payload: Uint8Array): boolean => sent.push(payload) > 0;
  claims.sender = { unicast, broadcast: () => {}, sendToRandomNeighbours: () => {} };
  return Object.assign(state, { claims });
}

/**
 * Simulates a neighbour asking the name's current owner about a competing, older host. Returns the
 * owner's reply.
 */
function ask(owner: ReturnType<typeof host>, older: ReturnType<typeof host>): Uint8Array {
  const asking = host(9n, hostKeyOf(neighbour));
  const newcomer = { ...older.claims.ownClaim(2 * HOUR), nickname: '', hostKey: null };
  assert.ok(asking.claims.queryOwner(newcomer, 0));
  owner.claims.onGossipUnicast(asking.sent[0] as Uint8Array, neighbour, HOUR);
  return owner.sent.at(-1) as Uint8Array;
}

test('a member cannot take the peer name of a running host by forging name claims', () => {
  const owner = host(5n, ownKey);
  const attacker = hostKeyOf(neighbour);
  const claim = { name, uid: 7n, namePriorityMs: 9e14, about: 5n, nickname: '' };
  const proofs = [new Uint8Array(64), attacker.sign('weave-net 3 name claim', new Uint8Array(30))];
  for (const proof of proofs) {
    for (const kind of ['question', 'kept'] as const) {
      const payload = encodePeerNameMessage({ ...claim, kind, proof });
      owner.claims.onGossip(payload, neighbour, HOUR);
      owner.claims.onGossipUnicast(payload, neighbour, HOUR);
      owner.claims.handleRefusal(encodePeerNameInUseMessage('', payload), HOUR);
    }
  }
  assert.deepEqual(owner.conflicts, []);
});

test('a new host reports a duplicate in gossip only if all its neighbours are legacy peers', () => {
  for (const hasOnlyLegacyNeighbours of [false, true]) {
    const young = host(5n, ownKey, false, hasOnlyLegacyNeighbours);
    // A v3 neighbour would have checked with this host before admitting another with the same name.
    for (const nowMs of [60_000, 80_000]) {
      young.claims.handleRival({ uid: 7n, nickname: '' }, nowMs);
    }
    assert.deepEqual(young.conflicts, hasOnlyLegacyNeighbours ? ['unverified'] : []);
  }
});

test('replies to a flood of peer name claims are rate-limited', () => {
  const owner = host(5n, ownKey);
  const claim = { name, uid: 7n, namePriorityMs: 1, about: 0n, proof: new Uint8Array(64) };
  const query = encodePeerNameMessage({ ...claim, kind: 'question', nickname: '' });
  for (let i = 0; i < 500; i++) owner.claims.onGossipUnicast(query, neighbour, HOUR);
  assert.ok(owner.sent.length > 10 && owner.sent.length < 100, `${owner.sent.length}`);
});

test('a refused host reports whether the owner of its name has the same key', () => {
  for (const key of [ownKey, hostKeyOf(neighbour)]) {
    const owner = host(5n, ownKey);
    const newcomer = host(7n, key, true);
    newcomer.claims.handleRefusal(encodePeerNameInUseMessage('', ask(owner, newcomer)), 2 * HOUR);
    assert.deepEqual(newcomer.conflicts, [key === ownKey ? 'own-key' : 'other-key']);
    assert.deepEqual(owner.conflicts, []);
  }
});

test('a reply about another peer name does not answer a query', () => {
  const asking = host(9n, hostKeyOf(neighbour));
  const claim = { name, uid: 7n, namePriorityMs: 0, nickname: '', proof: new Uint8Array(64) };
  asking.claims.queryOwner({ ...claim, hostKey: null }, 0);
  const reply = encodePeerNameMessage({ ...claim, kind: 'released', name: neighbour, about: 7n });
  asking.claims.onGossipUnicast(reply, neighbour, 0);
  assert.deepEqual(asking.answers, []);
});

test('an isolated host keeps its peer name if the key that claims it has no certificate', () => {
  const victim = host(7n, ownKey, true);
  const answer = ask(host(5n, hostKeyOf(neighbour)), victim);
  for (const nowMs of [2 * HOUR, 3 * HOUR]) {
    victim.claims.handleRefusal(encodePeerNameInUseMessage('', answer), nowMs);
  }
  assert.deepEqual(victim.conflicts, []);
});

test("a reply to a peer name query is accepted only if it is signed by the name's owner", () => {
  const asking = host(9n, hostKeyOf(neighbour));
  const newcomer = { name, uid: 7n, namePriorityMs: 0, nickname: '', hostKey: null };
  asking.claims.queryOwner(newcomer, 0);
  const query = asking.sent[0] as Uint8Array;
  for (const key of [hostKeyOf(neighbour), ownKey]) {
    const owner = host(5n, key);
    owner.claims.onGossipUnicast(query, neighbour, HOUR);
    asking.claims.onGossipUnicast(owner.sent[0] as Uint8Array, name, HOUR);
    assert.deepEqual(asking.answers, key === ownKey ? ['kept'] : []);
  }
});
