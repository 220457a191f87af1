#!/usr/bin/env node
/**
 * Measures the CPU time of a protocol 3 handshake, of its ML-KEM operations, and of rejecting a
 * wrong password. Prints the results in milliseconds as a JSON object.
 */
import { concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import {
  generateKemKeyPair,
  kemDecapsulate,
  kemEncapsulate,
} from '../../lib/core/crypto/ml-kem.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { systemRandom } from '../../lib/sys/random.ts';
import { ConnectionRig, exchange } from '../../test/sim/world/connection-rig.ts';
import { membersOf } from '../../test/support/members.ts';
import type { HandshakeCost } from './run.ts';
import { measureStageCost } from './timing.ts';

const HEADER = concatBytes(encodeUtf8('weave'), Uint8Array.of(2, 3));
const TAG_BYTES = 64;
const credentials = membersOf(1 as PeerName, encodeUtf8('open sesame'));

const start = (outbound: boolean): ConnectionRig =>
  new ConnectionRig({ outbound, credentials, maxVersion: 3, random: systemRandom }).start();

const measureMs = (run: () => void): number =>
  measureStageCost({ name: '', packets: 1, run }).nanoseconds / 1e6;

const cost: HandshakeCost = {
  handshakeMs: measureMs(() => {
    const initiator = start(true);
    const responder = start(false);
    exchange(initiator, responder);
    if (responder.introduction?.version !== 3)
      throw new Error('the handshake did not negotiate protocol version 3');
  }),
  kemMs: measureMs(() => {
    const { publicKey, secretKey } = generateKemKeyPair(systemRandom);
    kemDecapsulate(kemEncapsulate(publicKey, systemRandom).ciphertext, secretKey);
  }),
  wrongPasswordMs: measureMs(() => {
    const responder = start(false).feed(HEADER);
    const share = responder.writes.at(-1) as Uint8Array;
    // Simulate a peer that has the wrong password, without the cost of a real key exchange. The
    // responder accepts any 32 bytes as a key share, so reply with a copy of the responder's share
    // in which some bits are flipped.
    responder.feed(share.map((byte, at) => (at === 0 ? byte : byte ^ 1)));
    responder.feed(new Uint8Array(TAG_BYTES));
    if (responder.reason?.code !== 'wrong-password')
      throw new Error('the responder did not reject the wrong password');
  }),
};
console.log(JSON.stringify(cost));
