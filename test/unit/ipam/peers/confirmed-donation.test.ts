/** Tests in which networks a host accepts a donor's word that other hosts have confirmed a range. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../core/peer-name.js';
import type { RangeHandshakeMessage } from '../../../../ipam/peers/codec.js';
import { RangeHandshakeManager } from '../../../../ipam/peers/range-handshake.js';
import { DEFAULT_IPAM_TUNING } from '../../../../ipam/tuning.js';
import { SeededRandom } from '../../../sim/world/seeded-random.js';

const [SELF, DONOR] = [1, 2] as [PeerName, PeerName];
const universe = { start: 256, end: 512 };
const transfer = { start: 384, end: 512 };

for (const [hosts, members, isAccepted] of [
  [17, 17, false],
  [18, 18, true],
  [40, 17, false],
  [17, 0, false],
  [18, 0, true],
] as const) {
  test(`a donor's list is ${isAccepted ? 'accepted' : 'ignored'} if ${members} of ${hosts} hosts have a certificate`, () => {
    const peers = Array.from({ length: hosts }, (_, i) => (i + 1) as PeerName);
    const sent = new Map<PeerName, RangeHandshakeMessage>();
    const ignore = (): void => {};
    const handshakes = new RangeHandshakeManager(SELF, DEFAULT_IPAM_TUNING, {
      random: new SeededRandom(1),
      localState: () => ({ ring: 7n, universe, owns: [], strays: [], readiness: 0 }),
      uidOf: () => 1n,
      owners: () => new Set([DONOR]),
      used: () => [],
      ownerOf: () => DONOR,
      isOwner: () => true,
      findOwner: () => undefined,
      isV3Peer: () => true,
      isMember: (peer) => peer <= members,
      admitsLegacyPeers: () => true,
      mayConfirm: () => true,
      send: (to, message) => sent.set(to, message),
      ping: ignore,
      sendRing: ignore,
      onOtherRange: ignore,
      onUpdate: ignore,
    });
    handshakes.updateTopology(new Set(peers), 0);
    handshakes.prepareSpaceRequest(DONOR, 0);
    const request = sent.get(DONOR) ?? assert.fail('the donor received no handshake');
    const reply = { ...request, epoch: 9n, confirms: request.epoch, answers: request.number };
    handshakes.handle(DONOR, { ...reply, transfer, confirmedBy: peers }, 0);
    assert.deepEqual(handshakes.confirmedDonation, isAccepted ? transfer : null);
  });
}
