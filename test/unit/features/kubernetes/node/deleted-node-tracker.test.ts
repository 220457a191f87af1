/** Tests that one of the remaining nodes removes a deleted node from the network. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { addPeerToClusterRecord } from '../../../../../features/kubernetes/node/cluster-record.ts';
import {
  type ClusterMembershipSnapshot,
  DeletedNodeTracker,
  listUncertifiedNodes,
} from '../../../../../features/kubernetes/node/deleted-node-tracker.ts';

const MINUTE = 60_000;

const view = (
  nodes: readonly string[],
  {
    removedPeers = [],
    members = ['a', 'b', 'c', 'd'],
    ready = nodes,
  }: Record<string, readonly string[]>,
): ClusterMembershipSnapshot => ({
  record: {
    peers: ['a', 'b', 'c', 'd']
      .filter((peer) => !removedPeers.includes(peer))
      .map((peer) => ({ peer, node: `node-${peer}`, nodeUid: 'first' })),
    removedPeers: new Map(removedPeers.map((peer) => [peer, `node-${peer}`])),
    reclaimers: new Map(),
    isEncrypted: true,
  },
  nodes: new Map(nodes.map((peer) => [`node-${peer}`, 'first'])),
  isReady: (node) => ready.some((peer) => node === `node-${peer}`),
  isInitializing: () => false,
  isMember: (peer) => members.includes(peer),
});

const peersOf = (gone: ReturnType<DeletedNodeTracker['peersToRemove']>): string =>
  gone.map(({ peer }) => peer).join('');

test('a deleted Kubernetes node is removed from the network by the first ready node after one minute', () => {
  const a = new DeletedNodeTracker('a');
  const b = new DeletedNodeTracker('b');
  const now = view(['a', 'b', 'd'], {});
  for (const tracker of [a, b]) assert.equal(peersOf(tracker.peersToRemove(now, 0)), '');
  assert.equal(peersOf(a.peersToRemove(now, MINUTE - 1)), '');
  assert.equal(peersOf(a.peersToRemove(now, MINUTE)), 'c');
  assert.equal(peersOf(b.peersToRemove(now, MINUTE)), '');
  assert.equal(peersOf(b.peersToRemove(view(['a', 'b', 'd'], { ready: ['b', 'd'] }), MINUTE)), 'c');
});

test('rotates the password at most once every ten minutes when nodes are deleted one at a time', () => {
  const tracker = new DeletedNodeTracker('a');
  tracker.peersToRemove(view(['a', 'b', 'd'], {}), 0);
  assert.equal(peersOf(tracker.peersToRemove(view(['a', 'b', 'd'], {}), MINUTE)), 'c');
  tracker.handleRemoved(MINUTE);
  const members = ['a', 'b', 'd'];
  assert.equal(peersOf(tracker.peersToRemove(view(['a', 'd'], { members }), 2 * MINUTE)), '');
  // In the meantime, peer b has been dropped from the ConfigMap.
  const later = { ...view(['a', 'd'], { members }), isReady: () => true };
  const record = { ...later.record, peers: later.record.peers.filter(({ peer }) => peer !== 'b') };
  assert.equal(peersOf(tracker.peersToRemove({ ...later, record }, 10 * MINUTE)), '');
  assert.equal(peersOf(tracker.peersToRemove({ ...later, record }, 11 * MINUTE)), 'b');
});

test('cleanup of deleted nodes does not remove a re-registered node or a host outside the cluster', () => {
  const tracker = new DeletedNodeTracker('a');
  tracker.peersToRemove(view(['a', 'b', 'd'], { removedPeers: ['c'] }), 0);
  tracker.peersToRemove(view(['a', 'b', 'c', 'd'], {}), MINUTE / 2);
  assert.equal(
    peersOf(tracker.peersToRemove(view(['a', 'b', 'd'], { removedPeers: ['c'] }), MINUTE)),
    '',
  );
  const outside = view(['a', 'b', 'c', 'd'], { members: ['a', 'b', 'c', 'd', 'x'] });
  assert.equal(peersOf(tracker.peersToRemove(outside, 5 * MINUTE)), '');
});

test('a Weave Net 2 node is reported as uncertified, and is not chosen to remove deleted nodes', () => {
  const mixed = view(['a', 'b', 'd'], { members: ['b', 'c', 'd'] });
  assert.deepEqual(listUncertifiedNodes(mixed), ['node-a']);
  assert.deepEqual(listUncertifiedNodes(view(['b', 'd'], { members: ['b', 'c', 'd'] })), []);
  const tracker = new DeletedNodeTracker('b');
  tracker.peersToRemove(mixed, 0);
  assert.equal(peersOf(tracker.peersToRemove(mixed, MINUTE)), 'c');
});

test('a machine that has registered under a new node name is not removed from the network', () => {
  const tracker = new DeletedNodeTracker('a');
  const before = view(['a', 'b', 'd', 'new'], {});
  tracker.peersToRemove(before, 0);
  const peers = before.record.peers.map((entry) =>
    entry.peer === 'c' ? { ...entry, node: 'node-new' } : entry,
  );
  const renamed = { ...before, record: { ...before.record, peers } };
  assert.equal(peersOf(tracker.peersToRemove(renamed, MINUTE)), '');
});

test('a deleted node is removed from the network although another machine has taken its name', () => {
  const tracker = new DeletedNodeTracker('a');
  tracker.peersToRemove(view(['a', 'b', 'd'], {}), 0);
  const back = view(['a', 'b', 'c', 'd'], {});
  assert.equal(peersOf(tracker.peersToRemove(back, 2 * MINUTE)), '');
  const peers = back.record.peers.map((entry) =>
    entry.peer === 'c' ? { ...entry, peer: 'new' } : entry,
  );
  const replaced = { ...back, record: { ...back.record, peers } };
  assert.equal(peersOf(tracker.peersToRemove(replaced, 3 * MINUTE)), '');
  assert.equal(peersOf(tracker.peersToRemove(replaced, 4 * MINUTE)), 'c');
});

test('a router that starts after a node name was reused removes the previous machine', () => {
  const tracker = new DeletedNodeTracker('a');
  const now = view(['a', 'b', 'c', 'd'], { removedPeers: ['c'] });
  const peers = [...now.record.peers, { peer: 'new', node: 'node-c' }];
  const replaced = { ...now, record: { ...now.record, peers } };
  assert.equal(peersOf(tracker.peersToRemove(replaced, 0)), '');
  assert.equal(peersOf(tracker.peersToRemove(replaced, MINUTE)), 'c');
});

/** Returns a cluster in which node-c has this UID, and these peers have registered under it. */
function withNodeC(
  nodeUid: string,
  added: readonly string[],
  members = ['a', 'b', 'c', 'd', ...added],
): ClusterMembershipSnapshot {
  const before = view(['a', 'b', 'c', 'd'], { members });
  const record = added.reduce(
    (record, peer) => addPeerToClusterRecord(record, { peer, node: 'node-c', nodeUid }),
    before.record,
  );
  return { ...before, record, nodes: new Map([...before.nodes, ['node-c', nodeUid]]) };
}

for (const [situation, now, expected] of [
  ['a new machine has registered under a recreated Node', withNodeC('second', ['new']), 'c'],
  ['its Node was recreated for a machine without a router', withNodeC('second', []), 'c'],
  ['a new machine has taken over its Node', withNodeC('first', ['new']), 'c'],
  ['it has registered under its recreated Node', withNodeC('second', ['c']), ''],
] as const) {
  test(`a machine is ${expected === '' ? 'kept' : 'removed'} if ${situation}`, () => {
    const tracker = new DeletedNodeTracker('a');
    tracker.peersToRemove(now, 0);
    assert.equal(peersOf(tracker.peersToRemove(now, MINUTE)), expected);
  });
}

test('a replaced machine is not chosen to remove deleted nodes', () => {
  const now = { ...withNodeC('second', ['new']), isReady: (node: string) => node > 'node-b' };
  const tracker = new DeletedNodeTracker('d');
  tracker.peersToRemove(now, 0);
  assert.equal(peersOf(tracker.peersToRemove(now, MINUTE)), 'c');
});

test('a Weave Net 2 machine is uncertified although the machine that it replaced is a member', () => {
  assert.deepEqual(listUncertifiedNodes(withNodeC('second', ['new'], ['a', 'b', 'c', 'd'])), [
    'node-c',
  ]);
});

test('machines are kept while the ConfigMap is being rebuilt, unless their Node is recreated', () => {
  const tracker = new DeletedNodeTracker('a');
  tracker.peersToRemove(withNodeC('first', []), 0);
  const now = withNodeC('second', []);
  const rebuilt = { ...now, record: { ...now.record, peers: now.record.peers.slice(0, 1) } };
  tracker.peersToRemove(rebuilt, 0);
  assert.equal(peersOf(tracker.peersToRemove(rebuilt, MINUTE)), 'c');
});

test('a machine is not removed while its recreated Node waits for addresses', () => {
  const tracker = new DeletedNodeTracker('a');
  const before = view(['a', 'b', 'c', 'd'], {});
  const recreated = { ...before, nodes: new Map([...before.nodes, ['node-c', 'second']]) };
  const waiting = { ...recreated, isInitializing: (node: string) => node === 'node-c' };
  for (const nowMs of [0, MINUTE]) assert.equal(peersOf(tracker.peersToRemove(waiting, nowMs)), '');
  tracker.peersToRemove(recreated, MINUTE);
  assert.equal(peersOf(tracker.peersToRemove(recreated, 2 * MINUTE)), 'c');
});
