/**
 * Tests the ConfigMap that lists a cluster's peers, and reclaiming addresses from deleted nodes.
 */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import {
  AddressRangeReclaimer,
  type AddressReclaimAction,
} from '../../../../../features/kubernetes/node/address-range-reclaimer.ts';
import {
  type Annotations,
  addPeerToClusterRecord,
  decodeClusterRecord,
  encodeClusterRecord,
  listReclaimablePeers,
  type NodeUids,
  removePeerFromClusterRecord,
  reserveAddressRangeTakeover,
} from '../../../../../features/kubernetes/node/cluster-record.ts';

const A = '7a:00:00:00:00:0a';
const B = '7a:00:00:00:00:0b';
const C = '7a:00:00:00:00:0c';
const D = '7a:00:00:00:00:0d';
const KEY = 'kube-peers.weave.works/';

/**
 * Builds the ConfigMap annotations. If `former` is empty, the result matches what Weave Net 2
 * writes.
 * @param former Maps removed peers to their node names.
 */
function annotations(
  peers: Record<string, string>,
  takers: Record<string, string> = {},
  former: Record<string, string> = {},
) {
  const list = Object.entries(peers).map(([PeerName, NodeName]) => ({ PeerName, NodeName }));
  const markers = Object.entries(takers).map(([peer, taker]) => [
    KEY + peer.replaceAll(':', '_'),
    taker,
  ]);
  const removed =
    Object.keys(former).length > 0 ? [['weave-net/removed-peers', JSON.stringify(former)]] : [];
  return {
    [`${KEY}peers`]: JSON.stringify({ Peers: list }),
    ...Object.fromEntries([...markers, ...removed]),
  };
}

/** Returns nodes without UIDs, for which the peer list has exactly the format of Weave Net 2. */
const byName = (names: readonly string[]): NodeUids =>
  new Map(names.map((name) => [name, undefined]));

/** UID of the ConfigMap. */
const UID = 'uid-1';

class Rig {
  readonly membership: AddressRangeReclaimer;
  readonly members = new Set<string>();
  nowMs = 0;

  constructor(nodes: readonly string[] | null = ['node-a', 'node-b'], isEncrypted = false) {
    const self = { peer: A, node: 'node-a' };
    const isMember = (peer: string): boolean => this.members.has(peer);
    const deps = { random: () => 0.5, isEncrypted, isMember };
    this.membership = new AddressRangeReclaimer(self, deps, 0);
    if (nodes !== null) this.membership.handleNodes(byName(nodes), 0);
  }

  /** Advances the clock to the next timeout and returns the resulting action. */
  next(): AddressReclaimAction | null {
    const dueMs = this.membership.nextTimeoutMs();
    if (dueMs !== Infinity) this.nowMs = Math.max(this.nowMs, dueMs);
    this.membership.handleTimeout(this.nowMs);
    return this.membership.pollAction();
  }

  /** Expects a `read` action, replies with the given annotations, and returns the next action. */
  read(stored: Annotations | null, resourceVersion = '1'): AddressReclaimAction | null {
    assert.deepEqual(this.next(), { kind: 'read' });
    const record = stored === null ? null : { annotations: stored, resourceVersion, uid: UID };
    this.membership.handleRecord(record, this.nowMs);
    return this.membership.pollAction();
  }

  get isIdle(): boolean {
    const dueMs = this.membership.nextTimeoutMs();
    return dueMs !== Infinity && dueMs > this.nowMs + 60_000;
  }
}

describe('the peer list in the ConfigMap', () => {
  it('the peer list in the ConfigMap uses the Weave Net 2 format and leaves other annotations intact', () => {
    const stored = { ...annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A }), other: 'x' };
    const record = decodeClusterRecord(stored);
    assert.deepEqual(record.peers[1], { peer: B, node: 'node-b' });
    assert.equal(record.reclaimers.get(B), A);
    assert.deepEqual(encodeClusterRecord(stored, record), stored);
    const removed = encodeClusterRecord(stored, removePeerFromClusterRecord(record, B));
    assert.deepEqual(removed, {
      ...annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' }),
      other: 'x',
    });
    const back = addPeerToClusterRecord(decodeClusterRecord(removed), { peer: B, node: 'node-b' });
    assert.deepEqual(encodeClusterRecord(removed, reserveAddressRangeTakeover(back, B, A)), stored);
  });

  it('a node records in the ConfigMap that the cluster uses a password', () => {
    const listed = annotations({ [A]: 'node-a', [B]: 'node-b' });
    const plain = new Rig();
    assert.equal(plain.read(listed), null);
    const rig = new Rig(undefined, true);
    const action = rig.read(listed);
    assert.equal(action?.kind, 'write');
    const written = action?.kind === 'write' ? action.annotations : {};
    const record = decodeClusterRecord(written);
    assert.ok(record.isEncrypted);
    assert.equal(record.peers.length, 2);
    rig.membership.handleRecord(
      { annotations: written, resourceVersion: '2', uid: UID },
      rig.nowMs,
    );
    assert.ok(rig.isIdle, 'the record is written only once');
    assert.ok(
      decodeClusterRecord(encodeClusterRecord(written, removePeerFromClusterRecord(record, B)))
        .isEncrypted,
    );
  });

  it('removing a peer from the ConfigMap also releases its locks for reclaiming addresses', () => {
    const record = decodeClusterRecord(
      annotations({ [A]: 'node-a', [B]: 'b', [C]: 'c' }, { [B]: C }),
    );
    assert.equal(removePeerFromClusterRecord(record, C).reclaimers.size, 0);
    assert.equal(reserveAddressRangeTakeover(record, B, A).reclaimers.get(B), A);
  });

  it("a peer's addresses can be reclaimed if its Kubernetes node was deleted or this router has replaced it on that node", () => {
    const record = decodeClusterRecord(
      annotations({ [A]: 'node-a', [B]: 'node-a', [C]: 'c', [D]: 'd' }),
    );
    const gone = listReclaimablePeers(record, { peer: A, node: 'node-a' }, byName(['node-a', 'd']));
    assert.deepEqual(
      gone.map(({ peer }) => peer),
      [B, C],
    );
  });
});

describe('address reclamation', () => {
  it('the first node creates the ConfigMap and adds itself to the peer list', () => {
    const rig = new Rig();
    const action = rig.read(null);
    assert.deepEqual(action, {
      kind: 'write',
      annotations: annotations({ [A]: 'node-a' }),
      resourceVersion: null,
    });
    const stored = { annotations: annotations({ [A]: 'node-a' }), resourceVersion: '2', uid: UID };
    rig.membership.handleRecord(stored, rig.nowMs);
    assert.equal(rig.membership.listedInClusterUid, UID);
    assert.ok(rig.isIdle);
  });

  it("before reclaiming a node's addresses, the router takes a lock and confirms that the node was deleted", () => {
    const rig = new Rig(['node-a']);
    const before = annotations({ [A]: 'node-a', [B]: 'node-b' });
    assert.deepEqual(rig.read(before), { kind: 'look-up', node: 'node-b' });
    rig.membership.handleNodeLookup(null, rig.nowMs);
    const marked = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A });
    assert.deepEqual(rig.next(), { kind: 'write', annotations: marked, resourceVersion: '1' });
    rig.membership.handleRecord({ annotations: marked, resourceVersion: '2', uid: UID }, rig.nowMs);
    // Check again, because the node may have returned since the first lookup.
    assert.deepEqual(rig.next(), { kind: 'look-up', node: 'node-b' });
    rig.membership.handleNodeLookup(null, rig.nowMs);
    assert.deepEqual(rig.next(), { kind: 'remove', peer: B, node: 'node-b' });
    rig.membership.handleRemoved();
    const after = annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' });
    assert.deepEqual(rig.next(), { kind: 'write', annotations: after, resourceVersion: '2' });
    rig.membership.handleRecord({ annotations: after, resourceVersion: '3', uid: UID }, rig.nowMs);
    assert.ok(rig.isIdle);
  });

  it("a node does not reclaim a peer's addresses while another live node is reclaiming them", () => {
    const peers = { [A]: 'node-a', [B]: 'node-b', [C]: 'node-c' };
    const rig = new Rig(['node-a', 'node-c']);
    assert.equal(rig.read(annotations(peers, { [B]: C })), null);
    assert.ok(rig.isIdle);
    const later = new Rig(['node-a']);
    const without = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: C });
    assert.deepEqual(later.read(without), { kind: 'look-up', node: 'node-b' });
  });

  it("two deleted nodes that have reserved each other's addresses do not block their removal", () => {
    const stored = annotations({ [A]: 'node-a', [B]: 'node-b', [C]: 'node-c' }, { [B]: C, [C]: B });
    assert.deepEqual(new Rig(['node-a']).read(stored), { kind: 'look-up', node: 'node-b' });
  });

  it("reclaiming a peer's addresses resumes after a ConfigMap write conflict and is not done twice", () => {
    const rig = new Rig(['node-a']);
    const marked = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A });
    assert.deepEqual(rig.read(marked), { kind: 'look-up', node: 'node-b' });
    rig.membership.handleNodeLookup(null, rig.nowMs);
    assert.equal(rig.next()?.kind, 'remove');
    rig.membership.handleRemoved();
    assert.equal(rig.next()?.kind, 'write');
    rig.membership.handleConflict(rig.nowMs);
    const action = rig.read({ ...marked, other: 'x' }, '7');
    const after = { ...annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' }), other: 'x' };
    assert.deepEqual(action, { kind: 'write', annotations: after, resourceVersion: '7' });
  });

  it('a removed peer is rechecked after five minutes in case it has acquired more addresses', () => {
    const rig = new Rig(['node-a']);
    const after = annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' });
    assert.equal(rig.read(after), null);
    const seenMs = rig.nowMs;
    assert.deepEqual(rig.read(after), { kind: 'clear', peer: B });
    assert.ok(rig.nowMs >= seenMs + 5 * 60_000);
    rig.membership.handleFailure('the peer is alive', rig.nowMs);
    assert.equal(rig.membership.problem, null);
    assert.ok(rig.isIdle);
    assert.deepEqual(rig.read(after), { kind: 'clear', peer: B });
    rig.membership.handleCleared();
    const cleared = annotations({ [A]: 'node-a' });
    assert.deepEqual(rig.next(), { kind: 'write', annotations: cleared, resourceVersion: '1' });
  });

  it('the ConfigMap lists a peer as removed until its node is deleted or runs a new peer', () => {
    const rig = new Rig();
    const after = annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' });
    for (let reviews = 0; reviews < 4; reviews++) assert.equal(rig.read(after), null);
    // Weave Net 2 has added the peer back, because it does not know about the list of removed
    // peers.
    const returned = annotations({ [A]: 'node-a', [B]: 'node-b' }, {}, { [B]: 'node-b' });
    for (let reviews = 0; reviews < 4; reviews++) assert.equal(rig.read(returned), null);
    assert.equal(rig.read(after), null);
    const replaced = annotations({ [A]: 'node-a', [C]: 'node-b' }, {}, { [B]: 'node-b' });
    assert.deepEqual(rig.read(replaced), { kind: 'clear', peer: B });
  });

  it('the ConfigMap keeps the peer of a deleted node while that peer is still a member', () => {
    const rig = new Rig(['node-a']);
    rig.members.add(B);
    const after = annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' });
    for (let reviews = 0; reviews < 4; reviews++) assert.equal(rig.read(after), null);
    rig.members.delete(B);
    assert.deepEqual(rig.read(after), { kind: 'clear', peer: B });
  });

  it('the ConfigMap keeps a replaced peer while that peer is still a member', () => {
    const rig = new Rig();
    rig.members.add(B);
    const replaced = annotations({ [A]: 'node-a', [C]: 'node-b' }, {}, { [B]: 'node-b' });
    for (let reviews = 0; reviews < 4; reviews++) assert.equal(rig.read(replaced), null);
    rig.members.delete(B);
    assert.deepEqual(rig.read(replaced), { kind: 'clear', peer: B });
  });

  it("a replacement host with the same node name can reclaim the old peer's addresses", () => {
    const rig = new Rig(['node-a']);
    const marked = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A });
    assert.deepEqual(rig.read(marked), { kind: 'look-up', node: 'node-b' });
    rig.membership.handleNodeLookup('uid', rig.nowMs);
    rig.membership.handleNodes(byName(['node-a', 'node-b']), rig.nowMs);
    assert.ok(rig.membership.nextTimeoutMs() <= rig.nowMs + 60_000);
    const replaced = { [A]: 'node-a', [B]: 'node-b', [C]: 'node-b' };
    const withdrawn = annotations(replaced);
    assert.deepEqual(rig.read(annotations(replaced, { [B]: A })), {
      kind: 'write',
      annotations: withdrawn,
      resourceVersion: '1',
    });
    // Only the replacement host knows that its peer name differs from the old one.
    const other = new AddressRangeReclaimer({ peer: C, node: 'node-b' }, { random: () => 0.5 }, 0);
    other.handleNodes(byName(['node-a', 'node-b']), 0);
    other.handleTimeout(10_000);
    assert.equal(other.pollAction()?.kind, 'read');
    const marks = annotations(replaced, { [B]: A });
    other.handleRecord({ annotations: marks, resourceVersion: '1', uid: UID }, 10_000);
    assert.equal(other.pollAction(), null);
    assert.ok(other.nextTimeoutMs() <= 70_000, 'the next check is scheduled soon');
    other.handleTimeout(70_000);
    assert.equal(other.pollAction()?.kind, 'read');
    other.handleRecord({ annotations: withdrawn, resourceVersion: '1', uid: UID }, 70_000);
    assert.deepEqual(other.pollAction(), {
      kind: 'write',
      annotations: annotations(replaced, { [B]: C }),
      resourceVersion: '1',
    });
  });

  it("reclaiming a deleted node's addresses completes even if the node returns before the final ConfigMap write", () => {
    const rig = new Rig(['node-a']);
    const marked = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A });
    rig.read(marked);
    rig.membership.handleNodeLookup(null, rig.nowMs);
    assert.equal(rig.next()?.kind, 'remove');
    rig.membership.handleRemoved();
    assert.equal(rig.next()?.kind, 'write');
    rig.membership.handleNodes(byName(['node-a', 'node-b']), rig.nowMs);
    rig.membership.handleConflict(rig.nowMs);
    const after = annotations({ [A]: 'node-a' }, {}, { [B]: 'node-b' });
    assert.deepEqual(rig.read(marked), {
      kind: 'write',
      annotations: after,
      resourceVersion: '1',
    });
  });

  it("a node's addresses are not reclaimed if a direct API lookup shows that the node still exists", () => {
    const rig = new Rig(['node-a']);
    rig.read(annotations({ [A]: 'node-a', [B]: 'node-b' }));
    rig.membership.handleNodeLookup('uid', rig.nowMs);
    assert.ok(rig.isIdle);
  });

  it('the router checks for addresses to reclaim when the node list loads and whenever a node is deleted', () => {
    const rig = new Rig(null);
    rig.read(annotations({ [A]: 'node-a', [B]: 'node-b' }));
    assert.match(rig.membership.problem ?? '', /not been listed yet/);
    assert.ok(rig.isIdle);
    rig.membership.handleNodes(byName(['node-a', 'node-b']), rig.nowMs);
    assert.ok(rig.membership.nextTimeoutMs() <= rig.nowMs + 5_000);
    assert.equal(rig.read(annotations({ [A]: 'node-a', [B]: 'node-b' })), null);
    rig.membership.handleNodes(byName(['node-a', 'node-b', 'node-c']), rig.nowMs);
    assert.ok(rig.isIdle, 'a new node does not trigger a check');
    rig.membership.handleNodes(byName(['node-a', 'node-c']), rig.nowMs);
    assert.ok(rig.membership.nextTimeoutMs() <= rig.nowMs + 5_000);
  });

  it("reclaiming a node's addresses is retried with backoff while the router refuses to remove the peer", () => {
    const rig = new Rig(['node-a']);
    const marked = annotations({ [A]: 'node-a', [B]: 'node-b' }, { [B]: A });
    const waits: number[] = [];
    for (let round = 0; round < 10; round++) {
      assert.deepEqual(rig.read(marked), { kind: 'look-up', node: 'node-b' });
      rig.membership.handleNodeLookup(null, rig.nowMs);
      assert.equal(rig.next()?.kind, 'remove');
      rig.membership.handleFailure('the peer is alive', rig.nowMs);
      waits.push(rig.membership.nextTimeoutMs() - rig.nowMs);
    }
    assert.match(rig.membership.problem ?? '', /alive/);
    assert.ok((waits[0] ?? Infinity) < 1_000);
    assert.ok(waits.every((wait, index) => wait >= (waits[index - 1] ?? 0) && wait <= 60_000));
  });

  it('a deleted node that is still running does not block reclaiming the addresses of other nodes', () => {
    const rig = new Rig(['node-a']);
    const peers = { [A]: 'node-a', [B]: 'node-b', [C]: 'node-c', [D]: 'node-d' };
    const marked = annotations(peers, { [B]: A, [C]: A, [D]: A });
    const tried: string[] = [];
    for (let round = 0; round < 6; round++) {
      assert.equal(rig.read(marked)?.kind, 'look-up');
      rig.membership.handleNodeLookup(null, rig.nowMs);
      const action = rig.next();
      tried.push(action?.kind === 'remove' ? action.peer : '');
      rig.membership.handleFailure('the peer is alive', rig.nowMs);
    }
    assert.deepEqual(tried, [B, C, D, B, C, D]);
  });

  it('reclaiming addresses fails with an error if a peer name is duplicated or the local Node object is missing', () => {
    const clone = new Rig();
    assert.equal(clone.read(annotations({ [A]: 'node-b' })), null);
    assert.match(
      clone.membership.problem ?? '',
      /"node-b" has the same peer name.*disk was cloned/,
    );
    assert.equal(clone.membership.nameConflict, clone.membership.problem);
    const waitMs = clone.membership.nextTimeoutMs() - clone.nowMs;
    assert.ok(waitMs <= 60_000, 'rechecks soon, as the other node may have left');
    const renamed = new AddressRangeReclaimer(
      { peer: A, node: 'node-a' },
      { random: () => 0.5, isReady: (node) => node !== 'node-b' },
      0,
    );
    renamed.handleNodes(byName(['node-a', 'node-b']), 0);
    const stored = { annotations: annotations({ [A]: 'node-b' }), resourceVersion: '1', uid: UID };
    renamed.handleRecord(stored, 0);
    assert.match(renamed.problem ?? '', /this node's former name, delete the node "node-b"/);
    assert.equal(renamed.nameConflict, null);
    const moved = new Rig(['node-a']);
    assert.equal(moved.read(annotations({ [A]: 'node-b' }))?.kind, 'write');
    const unknown = new Rig(['node-b']);
    assert.equal(unknown.read(annotations({})), null);
    assert.match(unknown.membership.problem ?? '', /no node "node-a"/);
  });

  it('the router does not modify the ConfigMap if the peer list in it is corrupt', () => {
    const odd = '{"Peers":[{"PeerName":"peers","NodeName":"x"}]}';
    for (const text of ['{', '[]', '{"Peers":[{"PeerName":1}]}', odd]) {
      const rig = new Rig();
      assert.equal(rig.read({ [`${KEY}peers`]: text }), null, text);
      assert.match(rig.membership.problem ?? '', /corrupt/);
    }
  });
});

describe('a Node that is recreated under the same name', () => {
  type Entry = readonly [peer: string, nodeUid?: string];
  /** Builds a peer list whose entries all name node-a. */
  const listOf = (...entries: readonly Entry[]): Annotations => ({
    [`${KEY}peers`]: JSON.stringify({
      Peers: entries.map(([PeerName, NodeUID]) => ({ PeerName, NodeName: 'node-a', NodeUID })),
    }),
  });
  const writeOf = (annotations: Annotations) => ({
    kind: 'write',
    annotations,
    resourceVersion: '1',
  });
  const setUid = (rig: Rig, uid: string): void =>
    rig.membership.handleNodes(new Map([['node-a', uid]]), rig.nowMs);
  /** Returns a router that is registered under the Node with the UID `first`. */
  function registered(): Rig {
    const rig = new Rig(null);
    setUid(rig, 'first');
    assert.equal(rig.read(listOf([A, 'first'])), null);
    return rig;
  }

  it('the same machine records the new UID within seconds', () => {
    const rig = registered();
    setUid(rig, 'second');
    assert.ok(!rig.isIdle);
    assert.deepEqual(rig.read(listOf([A, 'first'])), writeOf(listOf([A, 'second'])));
  });

  it('a change that arrives during a request is not forgotten', () => {
    const rig = registered();
    const other = { peer: B, node: 'node-b' };
    const record = addPeerToClusterRecord(decodeClusterRecord(listOf([A, 'first'])), other);
    assert.equal(rig.read(encodeClusterRecord({}, record))?.kind, 'look-up');
    setUid(rig, 'second');
    rig.membership.handleNodeLookup('uid', rig.nowMs);
    assert.ok(!rig.isIdle);
  });

  it('a router records the UID again after Weave Net 2 has dropped it', () => {
    assert.deepEqual(registered().read(listOf([A])), writeOf(listOf([A, 'first'])));
  });

  for (const uid of ['first', 'second']) {
    it(`the old machine never takes the node back from a peer under the ${uid} Node`, () => {
      const rig = registered();
      setUid(rig, uid);
      const removed = { 'weave-net/removed-peers': JSON.stringify({ [A]: 'node-a' }) };
      const successor = listOf([B, uid]);
      for (const stored of [
        listOf([A, 'first'], [B, uid]),
        { ...successor, ...removed },
        successor,
      ]) {
        assert.equal(rig.read(stored), null);
        assert.ok(rig.membership.isReplaced);
      }
      setUid(rig, 'third');
      assert.deepEqual(rig.read(successor), writeOf(listOf([B, uid], [A, 'third'])));
      assert.ok(!rig.membership.isReplaced);
    });
  }

  it("an old machine with a stale node list leaves its successor's addresses alone", () => {
    const rig = registered();
    const stored = listOf([A, 'first'], [B, 'second']);
    assert.deepEqual(rig.read(stored), { kind: 'look-up', node: 'node-a' });
    rig.membership.handleNodeLookup('second', rig.nowMs);
    assert.ok(rig.isIdle);
  });

  it('a router that starts on the node takes it over', () => {
    const rig = new Rig(null);
    setUid(rig, 'first');
    const action = rig.read(listOf([A, 'first'], [B, 'first']));
    assert.deepEqual(action, writeOf(listOf([B, 'first'], [A, 'first'])));
  });

  it('a router registers again if a restored backup names its predecessor', () => {
    const action = registered().read(listOf([B, 'first']));
    assert.deepEqual(action, writeOf(listOf([B, 'first'], [A, 'first'])));
  });

  it('a renamed machine is not mistaken for a clone of the machine that has its former name', () => {
    const rig = new Rig(null);
    rig.membership.handleNodes(
      new Map([
        ['node-a', 'first'],
        ['node-b', 'reused'],
      ]),
      0,
    );
    const former = { peer: A, node: 'node-b', nodeUid: 'deleted' };
    const stored = encodeClusterRecord({}, addPeerToClusterRecord(decodeClusterRecord({}), former));
    assert.deepEqual(rig.read(stored), writeOf(listOf([A, 'first'])));
  });
});
