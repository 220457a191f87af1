/** Tests when changes to local links are announced to neighbours. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { TOPOLOGY_ANNOUNCEMENT_DELAY_MS, Topology } from '../../../../mesh/topology/topology.ts';
import { seededRandom } from '../../../support/topology.ts';

const SELF = 1 as PeerName;
const NEIGHBOUR = 2 as PeerName;

test('a new link is announced immediately to the peer at its other end, and to all other peers after a delay', () => {
  const sent: string[] = [];
  const topology = new Topology(
    { localPeer: { name: SELF, nickname: 'self', uid: 1n, shortId: 1 } },
    {
      random: seededRandom(1),
      onEvent: () => {},
    },
  );
  topology.start(
    {
      unicast: () => true,
      broadcast: () => {},
      sendToRandomNeighbours: () => {},
      sendToNeighbour: (peer) => sent.push(`${peer}`),
      spreadLimited: () => sent.push('all'),
      compareDigests: () => {},
      requestStateParts: () => {},
    },
    0,
  );
  const link = { nickname: 'n', uid: 2n, shortId: 2, remoteTcpAddr: '', outbound: true };
  topology.addLink({ name: NEIGHBOUR, comparesDigests: true, ...link }, 0);
  assert.deepEqual(sent, []);
  topology.setLinkEstablished(NEIGHBOUR, true, 10);
  assert.deepEqual(sent, ['2'], 'the peer only uses links that both ends report');
  topology.handleTimeout(TOPOLOGY_ANNOUNCEMENT_DELAY_MS);
  assert.deepEqual(sent, ['2', 'all']);
});
