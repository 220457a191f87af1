/** Tests choosing the peer name and the connection targets at startup. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import {
  choosePeerName,
  type PeerNameInput,
  peerNameFromSystemId,
} from '../../../../router/peers/choose-peer-name.ts';
import { chooseInitialPeers } from '../../../../router/peers/mesh-settings.ts';
import { systemIdsOf } from '../../../support/system-ids.ts';
import { seededRandom } from '../../../support/topology.ts';

const ids = systemIdsOf('0123456789abcdef\n', '');
const all: PeerNameInput = {
  configuredName: parsePeerName('::1'),
  bridgeMac: '02:00:00:00:00:02',
  storedName: '02:00:00:00:00:03',
  systemIds: ids,
};

test('the peer name is taken from --name, the saved state, the bridge MAC or the machine ID, in that order', () => {
  const random = seededRandom(1);
  const choose = (input: Partial<PeerNameInput>) => choosePeerName({ ...all, ...input }, random);
  assert.deepEqual(choose({}), { name: parsePeerName('::1'), source: 'option' });
  assert.deepEqual(choose({ configuredName: null }), {
    name: parsePeerName('02:00:00:00:00:03'),
    source: 'last run',
  });
  assert.deepEqual(choose({ configuredName: null, storedName: null }), {
    name: parsePeerName('02:00:00:00:00:02'),
    source: 'bridge',
  });
  assert.deepEqual(choose({ configuredName: null, bridgeMac: null, storedName: null }), {
    name: peerNameFromSystemId(ids.machineId),
    source: 'machine',
  });
});

test('ignores an all-zero bridge MAC address when choosing the peer name', () => {
  const input = { ...all, configuredName: null, storedName: null, bridgeMac: '00:00:00:00:00:00' };
  assert.equal(choosePeerName(input, seededRandom(1)).source, 'machine');
});

test('a host with no stable identity gets a random, locally administered unicast peer name', () => {
  const input = {
    configuredName: null,
    bridgeMac: null,
    storedName: null,
    systemIds: systemIdsOf('', ''),
  };
  for (let seed = 0; seed < 50; seed++) {
    const { name, source } = choosePeerName(input, seededRandom(seed));
    assert.equal(source, 'random');
    assert.equal(Math.floor(name / 2 ** 40) & 3, 2);
  }
});

test('a restarted router dials its saved peers unless different peers are given', () => {
  const stored = { given: ['a'], targets: ['a', 'b'] };
  assert.deepEqual(chooseInitialPeers({ given: ['a'], shouldResume: false, stored }), ['a', 'b']);
  assert.deepEqual(chooseInitialPeers({ given: ['c'], shouldResume: false, stored }), ['c']);
  assert.deepEqual(chooseInitialPeers({ given: [], shouldResume: true, stored }), ['a', 'b']);
});
