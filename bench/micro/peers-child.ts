#!/usr/bin/env node
/**
 * Runs many peers in one process and connects them all to one router. Each peer has a full control
 * plane and a data plane without a TAP device. The process runs until it is killed.
 *
 *   peers-child ROUTER_IP NETWORK COUNT    peers have the addresses NETWORK.1 to NETWORK.COUNT
 */
import { setTimeout as delay } from 'node:timers/promises';
import { parseNetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { resolveTarget } from '../../mesh/io/resolve-target.ts';
import { startPeer } from './start-peer.ts';

/**
 * The delay between starting one peer and the next. The delay keeps the peers within the router's
 * rate limit, which accepts one new connection per 50 ms after an initial burst.
 */
const START_INTERVAL_MS = 60;

const [router = '', network = '', count = '0'] = process.argv.slice(2);
const password = parseNetworkPassword(Buffer.from(process.env['WEAVE_PASSWORD'] ?? ''));

for (let index = 1; index <= Number(count); index++) {
  const { runner } = await startPeer({ index, host: `${network}.${index}`, password });
  runner.connect([await resolveTarget(router)], false);
  await delay(START_INTERVAL_MS);
}
