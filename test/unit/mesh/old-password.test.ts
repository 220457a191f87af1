/**
 * Tests a password rotation during the handshake of a legacy peer, which has proved only that it
 * knows the old password.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { Connection } from '../../../mesh/peer/connection.ts';
import { newMesh } from '../../sim/world/new-mesh.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { membersOf } from '../../support/members.ts';

const password = encodeUtf8('wfvAwt7sj');

/**
 * Runs a handshake and returns whether the peer is admitted. If `rotates` is true, the password
 * changes before the peer's proof arrives.
 */
function isAdmitted(rotates: boolean): boolean {
  const members = membersOf(1 as PeerName, password) ?? assert.fail();
  const mesh = newMesh({ name: 1 as PeerName, members });
  const dialer = new Connection(
    {
      connId: 1,
      outbound: true,
      minVersion: 2,
      maxVersion: 2,
      trustsRemote: false,
      remoteAddr: '192.0.2.1:6783',
      localAddr: '192.0.2.2:40000',
      identity: { name: 2 as PeerName, nickname: '', uid: 2n, shortId: null },
      credentials: membersOf(2 as PeerName, password),
      transportNames: ['sleeve'],
      ciphers: ['nacl'],
      extraFeatures: {},
    },
    { random: new SeededRandom(2) },
  );
  mesh.start(0);
  mesh.handleAccepted({ connId: 9, remoteAddr: '192.0.2.2:1', localAddr: '192.0.2.1:6783' }, 0);
  dialer.start(0);
  const writes = (): Uint8Array[] => {
    const found: Uint8Array[] = [];
    for (let next = dialer.pollAction(); next !== null; next = dialer.pollAction()) {
      if (next.type === 'write') found.push(next.bytes);
    }
    return found;
  };
  const answer = (): void => {
    for (let next = mesh.pollAction(); next !== null; next = mesh.pollAction()) {
      if (next.type === 'write') dialer.handleBytes(next.bytes, 0);
    }
  };
  for (const header of writes()) mesh.handleBytes(9, header, 0);
  answer();
  const [publicKey, proof] = writes();
  mesh.handleBytes(9, publicKey ?? assert.fail(), 0);
  if (rotates) members.prepareRotation().apply();
  answer();
  mesh.handleBytes(9, proof ?? assert.fail(), 0);
  answer();
  return mesh.status(0, 0).connections.some(({ peer }) => peer?.name === 2);
}

test('rejects a legacy peer if the password is rotated during its handshake', () => {
  assert.equal(isAdmitted(false), true);
  assert.equal(isAdmitted(true), false);
});
