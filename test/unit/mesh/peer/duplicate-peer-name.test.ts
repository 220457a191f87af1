/** What other hosts say about our name: only a copy of this one can make it give the name up. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { HostKey } from '../../../../core/crypto/host-key.js';
import type { PeerName } from '../../../../core/peer-name.js';
import {
  encodeNameMessage,
  encodeRefusal,
  NameClaims,
} from '../../../../mesh/peer/duplicate-peer-name.js';
import { hostKeyOf } from '../../../support/members.js';

const name = 1 as PeerName;
const neighbour = 2 as PeerName;
const ownKey = hostKeyOf(name);
const HOUR = 3_600_000;

/** A host with its name, and what it has sent. */
function host(uid: bigint, hostKey: HostKey, isAlone = false, knowsOnlyOriginals = false) {
  const sent: Uint8Array[] = [];
  const state = { isLost: false, sent, answers: [] as string[] };
  const claims = new NameClaims(
    { name, nickname: `run ${uid}` },
    {
      hostKey,
      uid: () => uid,
      isAlone: () => isAlone,
      isNew: () => false,
      keyOf: () => ownKey.publicKey,
      onAnswer: (_, kept) => {
        state.answers.push(kept === null ? 'released' : 'kept');
      },
      knowsOnlyOriginals: () => knowsOnlyOriginals,
      onLost: () => {
        state.isLost = true;
      },
    },
  );
  const unicast = (_: PeerName, payload: Uint8Array): boolean => sent.push(payload) > 0;
  claims.sender = { unicast, broadcast: () => {}, neighbours: () => {} };
  return Object.assign(state, { claims });
}

/** A neighbour asks the holder about an older host. @returns the answer */
function ask(holder: ReturnType<typeof host>, older: ReturnType<typeof host>): Uint8Array {
  const asking = host(9n, hostKeyOf(neighbour));
  const newcomer = { ...older.claims.own(2 * HOUR), nickname: '' };
  assert.ok(asking.claims.ask(newcomer, 0));
  holder.claims.onGossipUnicast(asking.sent[0] as Uint8Array, neighbour, HOUR);
  return holder.sent.at(-1) as Uint8Array;
}

test('no other member can take the name of a running host, whatever it claims', () => {
  const holder = host(5n, ownKey);
  const forger = hostKeyOf(neighbour);
  const claim = { name, uid: 7n, seniorityMs: 9e14, about: 5n, nickname: '' };
  const proofs = [new Uint8Array(64), forger.sign('weave-net 3 name', new Uint8Array(30))];
  for (const proof of proofs) {
    for (const kind of ['question', 'kept'] as const) {
      const payload = encodeNameMessage({ ...claim, kind, proof });
      holder.claims.onGossip(payload, neighbour, HOUR);
      holder.claims.onGossipUnicast(payload, neighbour, HOUR);
      holder.claims.handleRefusal(encodeRefusal('', payload), HOUR);
    }
  }
  const session = { ownSeniorityMs: HOUR, remoteAddr: '192.0.2.7:6783' };
  const peer = { ...claim, hostKey: forger.publicKey };
  holder.claims.handleNamesake(peer, session, HOUR);
  assert.equal(holder.isLost, false);
});

test('a young host gives up its name to entries of the topology only among originals', () => {
  for (const knowsOnlyOriginals of [false, true]) {
    const young = host(5n, ownKey, false, knowsOnlyOriginals);
    // Neighbours of our kind would have asked this host before they let another one in.
    for (const nowMs of [60_000, 80_000]) {
      young.claims.handleRival({ uid: 7n, nickname: '' }, nowMs);
    }
    assert.equal(young.isLost, knowsOnlyOriginals);
  }
});

test('a flood of claims costs a host no more than some answers', () => {
  const holder = host(5n, ownKey);
  const claim = { name, uid: 7n, seniorityMs: 1, about: 0n, proof: new Uint8Array(64) };
  const question = encodeNameMessage({ ...claim, kind: 'question', nickname: '' });
  for (let i = 0; i < 500; i++) holder.claims.onGossipUnicast(question, neighbour, HOUR);
  assert.ok(holder.sent.length > 10 && holder.sent.length < 100, `${holder.sent.length}`);
});

test('a host in the network keeps its name, however old a copy of it says it is', () => {
  const [holder, thief] = [host(5n, ownKey), host(7n, ownKey, true)];
  const old = { name, uid: 7n, seniorityMs: 9e14, nickname: '', hostKey: ownKey.publicKey };
  holder.claims.handleNamesake(old, { ownSeniorityMs: HOUR, remoteAddr: '' }, HOUR);
  holder.claims.handleRefusal(thief.claims.refusalFor(5n, HOUR), HOUR);
  const answer = ask(holder, thief);
  assert.equal(holder.isLost, false);
  thief.claims.handleRefusal(encodeRefusal('', answer), 2 * HOUR);
  assert.equal(thief.isLost, true, 'an honest copy takes another name');
});

test('a new host with another key leaves the name to its holder', () => {
  const newcomer = host(7n, hostKeyOf(neighbour), true);
  const answer = ask(host(5n, ownKey), newcomer);
  const refuse = (nowMs: number): void =>
    newcomer.claims.handleRefusal(encodeRefusal('', answer), nowMs);
  refuse(2 * HOUR);
  assert.equal(newcomer.isLost, false, 'others may let it in, and then the first one has lied');
  refuse(2 * HOUR + 5_000);
  assert.equal(newcomer.isLost, true);
});

test('only the holder of a name says whether another host may have it', () => {
  const asking = host(9n, hostKeyOf(neighbour));
  const newcomer = { name, uid: 7n, seniorityMs: 0, nickname: '' };
  asking.claims.ask(newcomer, 0);
  const question = asking.sent[0] as Uint8Array;
  for (const key of [hostKeyOf(neighbour), ownKey]) {
    const holder = host(5n, key);
    holder.claims.onGossipUnicast(question, neighbour, HOUR);
    asking.claims.onGossipUnicast(holder.sent[0] as Uint8Array, name, HOUR);
    assert.deepEqual(asking.answers, key === ownKey ? ['kept'] : []);
  }
});
