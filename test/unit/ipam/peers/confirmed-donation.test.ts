/**
 * Tests in which networks a host accepts a donor's word that other hosts have confirmed a range.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AllocationState } from '../../../../ipam/allocation/allocation-state.ts';
import { LocalRanges } from '../../../../ipam/peers/local-ranges.ts';
import type { RangeHandshakeMessage } from '../../../../ipam/peers/message-codec.ts';
import { ClaimTable } from '../../../../ipam/peers/range-claim-table.ts';
import { RangeHandshakeManager } from '../../../../ipam/peers/range-handshake.ts';
import { DEFAULT_IPAM_TUNING } from '../../../../ipam/tuning.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';

const SELF = 1 as PeerName;
const DONOR = 2 as PeerName;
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
    const tuning = DEFAULT_IPAM_TUNING;
    const mesh = { uidOf: () => 1n, targetCount: () => 0, admitsLegacyPeers: () => true };
    const claims = new ClaimTable(universe);
    const state = new AllocationState(
      { localPeer: SELF, universe, tuning },
      { claims, unmanagedAddresses: { ranges: [] }, outbox: { log: ignore }, countEvent: ignore },
    );
    state.createRing([DONOR]);
    const handshakes = new RangeHandshakeManager(tuning, {
      random: new SeededRandom(1),
      mesh,
      claims,
      localRanges: new LocalRanges(SELF, state, mesh),
      peers: { isV3Peer: () => true, isRevoked: () => false, votingOwners: (owners) => owners },
      signatures: { hasKey: (peer) => peer <= members },
      departures: { mayConfirm: () => true },
      sender: {
        sendHandshake: (to, message) => sent.set(to, message),
        ping: ignore,
        sendRing: ignore,
      },
      conflictReporter: { reportRangeMismatch: ignore },
    });
    handshakes.updateTopology(new Set(peers), 0);
    handshakes.prepareSpaceRequest(DONOR, 0);
    const request = sent.get(DONOR) ?? assert.fail('the donor received no handshake');
    const reply = { ...request, epoch: 9n, confirms: request.epoch, answers: request.number };
    handshakes.handleMessage(DONOR, { ...reply, transfer, confirmedBy: peers }, 0);
    assert.deepEqual(handshakes.confirmedDonation, isAccepted ? transfer : null);
  });
}
