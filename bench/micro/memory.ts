#!/usr/bin/env node
/**
 * Implements `npm run bench -- memory`, which prints the memory usage of a real router as JSON,
 * without peers and with 100 idle peers. The peers all run in one process in a separate network
 * namespace; see peers-child.ts.
 */
import { join } from 'node:path';
import { Host } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { holdFor, waitFor } from '../../test/support/wait.ts';
import { readProcessMemory } from '../measure/processor.ts';
import { shippedRouter } from '../shipped-router.ts';
import type { RouterMemoryReport } from './run.ts';

const CHILD = join(import.meta.dirname, 'peers-child.ts');
const PEERS = 100;
const NETWORK = '198.51.100';
const ROUTER_IP = '198.51.100.254';
const PASSWORD = 'a-password-of-the-benchmark';
const ESTABLISH_LIMIT_MS = 90_000;
/**
 * How long to wait for path MTU discovery to finish, and for the garbage collector to free the
 * memory used by startup and handshakes. V8 considers that every 8 s, and skips a busy interval.
 * The reading must not coincide with a collection.
 */
const SETTLE_MS = 30_000;
/** Polling is infrequent, because each status report adds to the memory that is being measured. */
const POLL_INTERVAL_MS = 1_000;

using lab = new Lab();
const left = lab.addNetns('h1');
const right = lab.addNetns('peers');
lab.addVethPair({ netns: left, device: 'eth0' }, { netns: right, device: 'eth0' }, 1500);
lab.ip(left, [`addr add ${ROUTER_IP}/24 dev eth0`]);
const addresses = Array.from({ length: PEERS }, (_, index) => `${NETWORK}.${index + 1}`);
lab.ip(
  right,
  addresses.map((address) => `addr add ${address}/24 dev eth0`),
);
const host = new Host(lab, 254, left, [ROUTER_IP], shippedRouter);
await host.startRouter({ password: PASSWORD });
const pid = host.router?.pid ?? -1;
await holdFor(SETTLE_MS);
const idle = readProcessMemory(pid);
const child = lab.start(right, [process.execPath, CHILD, ROUTER_IP, NETWORK, `${PEERS}`], {
  label: 'peers',
  env: { WEAVE_PASSWORD: PASSWORD },
});
const established = async (): Promise<number> =>
  (await host.connections()).filter(({ State }) => State === 'established').length;
await waitFor(
  `${PEERS} established peers`,
  ESTABLISH_LIMIT_MS,
  async () => {
    if (!child.running()) return true;
    return (await established()) === PEERS;
  },
  POLL_INTERVAL_MS,
);
await holdFor(SETTLE_MS);
const count = await established();
if (count !== PEERS) throw new Error(`only ${count} of ${PEERS} peer connections were established`);
const report: RouterMemoryReport = { idle, hundredPeers: readProcessMemory(pid) };
console.log(JSON.stringify(report));
