/**
 * Fuzzes membership messages and trust records. Signature checks are disabled, so that mutated
 * records reach the trust store, as they would if a stolen admin had signed them.
 */
import assert from 'node:assert/strict';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { MembershipExchange } from '../../mesh/members/membership-exchange.ts';
import {
  encodeMembershipMessage,
  type MembershipMessage,
} from '../../mesh/members/membership-messages.ts';
import type { StoredMembershipState } from '../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { encodeTrustRecordList, type TrustRecord } from '../../mesh/members/trust-record.ts';
import { TrustRecordChannel } from '../../mesh/members/trust-record-channel.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';
import { hostKeyOf, networkPassword } from '../support/members.ts';
import type { FuzzTarget } from './target.ts';

const [LOCAL, PEER, REMOVED] = [1, 2, 3] as [PeerName, PeerName, PeerName];
const hostKey = hostKeyOf(LOCAL);
const peer = { name: PEER, publicKey: hostKeyOf(PEER).publicKey };
const deps = { random: new SeededRandom(1), wallMs: () => 0, verifySignature: () => true };

const restore = (state: StoredMembershipState): NetworkMembership =>
  new NetworkMembership({ name: LOCAL, hostKey, password: null, state }, deps);
const recordsOf = ({ store }: NetworkMembership): TrustRecord[] => [...store.records.values()];

const password = networkPassword(encodeUtf8(`weave3-${'A'.repeat(64)}`));
const admin = new NetworkMembership({ name: LOCAL, hostKey, password }, deps);
/** The state of the host under test. It is a worker, because deriving the CA key is slow. */
const initialState = { ...admin.state(), password: null };
admin.admit(peer, { isAdmin: true, tokenId: '0123456789abcdef' });
const hello: MembershipMessage = {
  kind: 'hello',
  caKey: admin.caKey,
  hasSnapshot: false,
  hasPassword: true,
  records: recordsOf(admin).slice(-1),
};
admin.admit(
  { name: REMOVED, publicKey: hostKeyOf(REMOVED).publicKey },
  { isAdmin: false, tokenId: null },
);
admin.removeWorkers([REMOVED]);
admin.setPolicies([
  { type: 'rule', text: 'web db', isActive: true },
  { type: 'route', text: '192.0.2.0/24', isActive: true },
  { type: 'grant', text: 'network:shop_* token:0102030405060708', isActive: true },
]);
const beforeRotation = recordsOf(admin);
admin.prepareRotation().apply();
const recordLists = [beforeRotation, recordsOf(admin)];

/** Runs an input, and checks that any state which results can be saved, restored and rotated. */
function runOnNewHost(feed: (members: NetworkMembership) => void): void {
  const members = restore(initialState);
  let hasChanged = false;
  members.subscribe(() => {
    hasChanged = true;
  });
  try {
    feed(members);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
  if (!hasChanged) return;
  assert.deepEqual(restore(members.state()).list(), members.list());
  members.prepareRotation().apply();
}

function exchangeMessages(members: NetworkMembership, payloads: readonly Uint8Array[]): void {
  const exchange = new MembershipExchange({
    members,
    send: () => {},
    isNameFree: () => true,
    onDecided: () => {},
  });
  exchange.startExchange(1, peer, 0);
  for (const payload of payloads) {
    exchange.handleMessage(1, payload, 0);
    exchange.processPending(0);
  }
}

const messages: MembershipMessage[] = [
  hello,
  ...recordLists.map((records) => ({ kind: 'records', records }) as const),
  { kind: 'accept' },
  { kind: 'refuse', reason: 'removed' },
  { kind: 'name-free' },
  { kind: 'stored', recordId: '00'.repeat(16) },
];
const seeds = messages.map(encodeMembershipMessage);
const [helloPayload] = seeds as [Uint8Array];

export const targets: FuzzTarget[] = [
  {
    name: 'first membership message',
    seeds,
    run: (input) => runOnNewHost((members) => exchangeMessages(members, [input])),
  },
  {
    name: 'membership message after a valid hello',
    seeds,
    run: (input) => runOnNewHost((members) => exchangeMessages(members, [helloPayload, input])),
  },
  {
    name: 'trust record gossip',
    seeds: recordLists.map(encodeTrustRecordList),
    run: (input) =>
      runOnNewHost((members) => new TrustRecordChannel(members, () => []).onGossip(input, PEER, 0)),
  },
];
