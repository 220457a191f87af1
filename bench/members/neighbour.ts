#!/usr/bin/env node
/**
 * Runs a peer that knows many members, and connects it to a router. The process runs until it is
 * killed.
 *
 *   neighbour ROUTER_IP LOCAL_IP COUNT records|snapshot
 */
import { HostKey, SigningKey } from '../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { PeerName } from '../../core/peer-name.js';
import { NetworkMembership } from '../../mesh/members/members.js';
import { type HostCertificate, signTrustRecord } from '../../mesh/members/trust-record.js';
import { systemRandom } from '../../sys/random.js';
import { startBenchmarkPeer } from '../micro/start-peer.js';

const name = 0x8200_0001_0000 as PeerName;
const [router = '', host = '', count = '0', form] = process.argv.slice(2);
const password = parseNetworkPassword(Buffer.from(process.env['WEAVE_PASSWORD'] ?? ''));
const members = new NetworkMembership(
  { name, hostKey: new HostKey(systemRandom.bytes(32)), password },
  { random: systemRandom, wallMs: () => 0 },
);

const certificates = Array.from(
  { length: Number(count) },
  (_, index): HostCertificate => ({
    type: 'certificate',
    name: (name + 1 + index) as PeerName,
    publicKey: systemRandom.bytes(64),
    isAdmin: false,
    tokenId: null,
    author: name,
  }),
);
const caKey = new SigningKey(password.caSeed);
const isSnapshot = form === 'snapshot';
for (const entries of isSnapshot ? [certificates] : certificates.map((one) => [one])) {
  members.receive([signTrustRecord(caKey, { isSnapshot, author: name, entries })], 'gossip');
}
await startBenchmarkPeer({ index: 1, host, router, members });
