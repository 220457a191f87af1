#!/usr/bin/env node
/**
 * Runs many peers in one process and connects them all to one router. Each peer has a full control
 * plane and a data plane without a TAP device. The process runs until it is killed.
 *
 *   peers-child ROUTER_IP NETWORK COUNT    peers have the addresses NETWORK.1 to NETWORK.COUNT
 */
import { setTimeout as delay } from 'node:timers/promises';
import { HostKey } from '../../lib/core/crypto/host-key.js';
import { parseNetworkPassword } from '../../lib/core/crypto/network-password.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { systemRandom } from '../../lib/sys/random.js';
import { NetworkMembership } from '../../mesh/members/network-membership.js';
import { startBenchmarkPeer } from './start-peer.js';

/**
 * The delay between starting one peer and the next. The delay keeps the peers within the router's
 * rate limit, which accepts one new connection per 50 ms after an initial burst.
 */
const START_INTERVAL_MS = 60;
const FIRST_NAME = 0x8200_0001_0000;

const [router = '', network = '', count = '0'] = process.argv.slice(2);
const password = parseNetworkPassword(Buffer.from(process.env['WEAVE_PASSWORD'] ?? ''));

for (let index = 1; index <= Number(count); index++) {
  const name = (FIRST_NAME + index) as PeerName;
  const members = new NetworkMembership(
    { name, hostKey: new HostKey(systemRandom.bytes(32)), password },
    { random: systemRandom, wallMs: () => 0 },
  );
  await startBenchmarkPeer({ index, host: `${network}.${index}`, router, members });
  await delay(START_INTERVAL_MS);
}
