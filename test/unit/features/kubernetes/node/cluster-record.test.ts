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
/** Returns the part of the record that earlier versions read. */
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

test('annotations that an earlier version has filled keep their peers, and new nodes still register', () => {
  const old = ALL.slice(0, 1600);
  const Peers = old.map(({ peer, node, nodeUid }) => ({
    PeerName: peer,
    NodeName: node,
    NodeUID: nodeUid,
  }));
  const listed = { [PEERS]: JSON.stringify({ Peers }), padding: '' };
  const full = { ...listed, padding: 'x'.repeat(MAX_ANNOTATION_BYTES - sizeOf(listed)) };
  const joined = addPeerToClusterRecord(decodeClusterRecord(full), ALL[1600] as ClusterPeer);
  const grown = encodeClusterRecord(full, joined);
  assert.deepEqual(withoutData(grown), full);
  assert.deepEqual(decodeClusterRecord(grown).peers, ALL.slice(0, 1601));

  const reserved = encodeClusterRecord(
    grown,
    reserveAddressRangeTakeover(joined, nameAt(5), nameAt(9)),
  );
  assert.ok(sizeOf(withoutData(reserved)) <= MAX_ANNOTATION_BYTES);
  const { peers, reclaimers } = decodeClusterRecord(withoutData(reserved));
  assert.deepEqual(namesOf(peers), namesOf(old));
  assert.equal(reclaimers.get(nameAt(5)), nameAt(9));
});

test('a peer that has registered again after a rollback is listed once', () => {
  const list =
    encodeClusterRecord({}, { ...decodeClusterRecord({}), peers: ALL.slice(0, 1) })[PEERS] ?? '';
  assert.deepEqual(decodeClusterRecord({ [PEERS]: list, [MORE_PEERS]: list }).peers, [ALL[0]]);
});
