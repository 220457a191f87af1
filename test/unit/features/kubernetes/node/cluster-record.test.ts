/** Tests that the record of a large cluster stays within the limits of a ConfigMap. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { KubernetesClient } from '../../../../../features/kubernetes/client/client.ts';
import { ClusterApi } from '../../../../../features/kubernetes/node/cluster-api.ts';
import {
  type Annotations,
  addPeerToClusterRecord,
  type ClusterPeer,
  decodeClusterRecord,
  encodeClusterRecord,
  MORE_PEERS,
  removePeerFromClusterRecord,
  reserveAddressRangeTakeover,
} from '../../../../../features/kubernetes/node/cluster-record.ts';
import { fake } from '../../../../support/context.ts';
import { generateClusterPeers } from '../../../../support/large-cluster.ts';

const PEERS = 'kube-peers.weave.works/peers';
const MAX_ANNOTATION_BYTES = 256 * 1024;
const ALL = generateClusterPeers(5000);
const nameAt = (index: number): string => ALL.at(index)?.peer ?? '';
const namesOf = (peers: readonly ClusterPeer[]): string[] => peers.map(({ peer }) => peer);
const sizeOf = (fields: Annotations): number => Object.entries(fields).flat().join('').length;
/** Returns the part of the record that Weave Net 2 reads. */
const withoutData = ({ [MORE_PEERS]: _, ...annotations }: Annotations): Annotations => annotations;

test('the record of 5,000 nodes fits into the ConfigMap, and every node can be reclaimed', async () => {
  let configMap = { metadata: { resourceVersion: '1', uid: 'a', annotations: {} }, data: {} };
  const api = new ClusterApi(
    fake<KubernetesClient>({
      requestJson: async ({ body }) => {
        if (body !== undefined) configMap = JSON.parse(JSON.stringify(body.value));
        return configMap;
      },
    }),
  );
  let record = { ...decodeClusterRecord({}), peers: ALL as readonly ClusterPeer[] };
  const store = async (): Promise<void> => {
    const before = (await api.readRecord())?.annotations ?? {};
    await api.writeRecord(encodeClusterRecord(before, record));
    assert.ok(sizeOf(configMap.metadata.annotations) <= MAX_ANNOTATION_BYTES);
    assert.ok(sizeOf(configMap.data) <= 1024 * 1024);
    assert.deepEqual(decodeClusterRecord(await api.peekRecord()), record);
  };
  for (const index of [0, -1])
    record = reserveAddressRangeTakeover(record, nameAt(index), nameAt(9));
  await store();
  for (const { peer } of ALL.slice(-256)) record = removePeerFromClusterRecord(record, peer);
  await store();
  record = { ...record, peers: ALL.slice(0, 3) };
  await store();
  assert.deepEqual(configMap.data, {});
});

/** Returns annotations that have room for no further byte. */
function fillAnnotations(peers: readonly ClusterPeer[]): Annotations {
  const Peers = peers.map(({ peer, node, nodeUid }) => ({
    PeerName: peer,
    NodeName: node,
    NodeUID: nodeUid,
  }));
  const listed = { [PEERS]: JSON.stringify({ Peers }), padding: '' };
  return { ...listed, padding: 'x'.repeat(MAX_ANNOTATION_BYTES - sizeOf(listed)) };
}

test('full annotations lose no peer, and a new node and a reservation still fit', () => {
  const full = fillAnnotations(ALL.slice(0, 1600));
  const joined = addPeerToClusterRecord(decodeClusterRecord(full), ALL[1600] as ClusterPeer);
  const record = reserveAddressRangeTakeover(joined, nameAt(5), nameAt(9));
  const grown = encodeClusterRecord(full, record);
  assert.ok(sizeOf(withoutData(grown)) <= MAX_ANNOTATION_BYTES);
  assert.deepEqual(decodeClusterRecord(grown), record);
  assert.deepEqual(record.peers, ALL.slice(0, 1601));
});

test("Weave Net 2's entries stay where it reads them while they fit", () => {
  const old = ALL.slice(0, 2600).map(({ peer, node }) => ({ peer, node }));
  const { [PEERS]: list = '' } = fillAnnotations(old);
  assert.ok(list.length > 224 * 1024, 'the list is longer than new peers may make it');
  const record = decodeClusterRecord({ [PEERS]: list });
  const grown = encodeClusterRecord({}, addPeerToClusterRecord(record, ALL[2600] as ClusterPeer));
  assert.deepEqual(namesOf(decodeClusterRecord(withoutData(grown)).peers), namesOf(old));
});

test('a peer that has registered again after a rollback is listed once', () => {
  const list =
    encodeClusterRecord({}, { ...decodeClusterRecord({}), peers: ALL.slice(0, 1) })[PEERS] ?? '';
  assert.deepEqual(decodeClusterRecord({ [PEERS]: list, [MORE_PEERS]: list }).peers, [ALL[0]]);
});
