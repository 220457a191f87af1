/**
 * Measures how IP allocation latency depends on the number of addresses already allocated. The
 * allocator runs without a network, but stores its state on disk. As in the router, each request
 * waits until its allocation has been written to disk.
 */
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Allocator } from '../../ipam/allocator.ts';
import { IpamClient } from '../../ipam/io/ipam-client.ts';
import { IpamRunner } from '../../ipam/io/ipam-runner.ts';
import { readClocks } from '../../ipam/io/stall-detection.ts';
import { systemClock } from '../../lib/core/clock.ts';
import { silentLogger } from '../../lib/core/log.ts';
import { parseIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { systemRandom } from '../../lib/sys/random.ts';
import { IpamFileStore } from '../../workloads/addresses/ipam-store.ts';
import { median } from '../report/statistics.ts';

const UNIVERSE = parseIpv4Cidr('10.32.0.0/12');
const SIZES = [500, 10_000, 100_000];
const ROUNDS = 5;
const TIMED = 200;
/**
 * The number of concurrent allocation requests that are used to fill the allocator before the
 * measurement starts.
 */
const CONCURRENCY = 5_000;

export interface AllocationLatency {
  readonly addresses: number;
  /** The median latency of an allocation. */
  readonly allocateMs: number;
  readonly releaseMs: number;
}

/**
 * Measures the latency of allocating and releasing an IP address, with one allocator for each
 * number of addresses in SIZES. The measurements alternate between the allocators, so that a spike
 * in background load affects them all equally.
 */
export async function measureAllocationLatency(): Promise<AllocationLatency[]> {
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-bench-ipam-'));
  const directory = temporary.path;
  const tables = [];
  for (const size of SIZES) {
    const { runner, client } = startAllocator(join(directory, `${size}-`));
    await fill(client, size);
    tables.push({ size, runner, client, allocateMs: [] as number[], releaseMs: [] as number[] });
  }
  for (let round = 0; round < ROUNDS; round++) {
    for (const { client, allocateMs, releaseMs } of tables) {
      for (let i = 0; i < TIMED; i++) {
        const beganMs = performance.now();
        await client.allocate({ ident: 'timed', subnet: null, watched: true });
        const allocatedMs = performance.now();
        await client.freeAll('timed');
        allocateMs.push(allocatedMs - beganMs);
        releaseMs.push(performance.now() - allocatedMs);
      }
    }
  }
  for (const { runner } of tables) await runner.stop();
  return tables.map(({ size, allocateMs, releaseMs }) => ({
    addresses: size,
    allocateMs: median(allocateMs) ?? Number.NaN,
    releaseMs: median(releaseMs) ?? Number.NaN,
  }));
}

function startAllocator(dbPrefix: string): { runner: IpamRunner; client: IpamClient } {
  const localPeer = 1 as PeerName;
  const allocator = new Allocator(
    {
      localPeer,
      nickname: 'host1',
      uid: 1n,
      universe: UNIVERSE,
      defaultSubnet: UNIVERSE,
      init: { mode: 'seed', peers: [localPeer] },
      reclaimAfterMs: null,
    },
    {
      random: systemRandom,
      mesh: {
        peers: () => [],
        uidOf: () => 0n,
        isReachable: () => false,
        targetCount: () => 0,
        isCloned: () => false,
        isAbsenceExpected: () => false,
        admitsLegacyPeers: () => true,
      },
    },
  );
  const log = silentLogger;
  const store = new IpamFileStore({ dbPrefix }, { log });
  const runner = new IpamRunner({ allocator, store, clock: systemClock, readClocks, log });
  runner.start(null, [], {
    unicast: () => true,
    broadcast: () => {},
    sendToRandomNeighbours: () => {},
  });
  return { runner, client: new IpamClient({ allocator, runner, clock: systemClock }) };
}

async function fill(client: IpamClient, addresses: number): Promise<void> {
  for (let next = 0; next < addresses;) {
    const batch: Promise<unknown>[] = [];
    for (; next < addresses && batch.length < CONCURRENCY; next++) {
      batch.push(client.allocate({ ident: `c${next}`, subnet: null, watched: true }));
    }
    await Promise.all(batch);
  }
}
