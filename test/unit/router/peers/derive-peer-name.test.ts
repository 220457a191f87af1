/** Tests deriving peer names from system IDs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { formatPeerName } from '../../../../lib/core/peer-name.ts';
import { derivePeerName, peerNameFromSystemId } from '../../../../router/peers/choose-peer-name.ts';
import { systemIdsOf } from '../../../support/system-ids.ts';
import { loadVectors } from '../../../support/vectors.ts';

test('derives the same peer name from the system ID as Weave Net 2', () => {
  const vectors = loadVectors<{ from_system_id: { name: string; system_id: string }[] }>(
    'names.json',
  );
  for (const { name, system_id: id } of vectors.from_system_id) {
    assert.equal(formatPeerName(peerNameFromSystemId(encodeUtf8(id))), name);
  }
  const both = vectors.from_system_id.at(-1) as { name: string; system_id: string };
  const [machine, uuid] = both.system_id.split(/(?<=\n)/) as [string, string];
  assert.equal(formatPeerName(derivePeerName(systemIdsOf(machine, uuid))!), both.name);
  assert.equal(derivePeerName(systemIdsOf('', '')), null);
});

test('hosts with the same hardware ID and no machine ID get different peer names', () => {
  for (const machineId of ['', 'uninitialized\n']) {
    const names = ['k3d-a-server-0', 'k3d-a-agent-0'].map((hostName) =>
      formatPeerName(derivePeerName(systemIdsOf(machineId, 'uuid\n', hostName))!),
    );
    assert.equal(new Set(names).size, 2);
    // A hostname alone is not enough, because many hosts are named `localhost`.
    assert.equal(derivePeerName(systemIdsOf(machineId, '', 'localhost')), null);
  }
});
