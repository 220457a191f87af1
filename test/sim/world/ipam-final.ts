/**
 * Final assertions for IPAM simulations: the hosts converge on one ring, and every address can
 * still be allocated.
 */
import assert from 'node:assert/strict';
import { formatIpv4 } from '../../../lib/core/numeric-ipv4.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';
import type { IpamWorld } from './ipam-world.ts';

const MINUTE = 60_000;
/** Number of concurrent allocation requests per host. */
const CONCURRENT_REQUESTS = 6;

/** Returns whether all running hosts have the same ring and every owner in it is running. */
function isSettled(world: IpamWorld): boolean {
  const views = world.up.map((host) => {
    const { entries, pauseReason: held, stranded, duplicates } = host.status();
    const waiting = stranded.length - duplicates.length;
    const ring = entries.map(({ token, peer }) => `${token} ${peer}`);
    return `${ring.join()} ${held} ${waiting > 0}`;
  });
  const [first] = world.up;
  if (first === undefined || new Set(views).size > 1) return false;
  const owners = first.status().owners;
  const living = new Set(world.up.map(({ name }) => name));
  return owners.length > 0 && owners.every(({ peer }) => living.has(peer));
}

/** Lets the network converge, then allocates every address to prove that none was leaked. */
export function expectNoLeakedAddresses(world: IpamWorld): void {
  expectIpamConverged(world);
  expectAllUsable(world);
}

/**
 * Heals the network, restarts stopped hosts and removes dead ones. Throws unless all hosts then
 * converge on one ring.
 */
export function expectIpamConverged(world: IpamWorld): void {
  world.loss = 0;
  for (const host of world.hosts) host.crashAfter = null;
  world.heal();
  for (const host of world.hosts) if (!host.isUp && !host.dead) world.start(host);
  const [remover] = world.up;
  assert.ok(remover !== undefined);
  for (let round = 0; round < 20 && !isSettled(world); round++) {
    for (const host of world.hosts) if (host.dead) remover.takeOver(host.name);
    // The ring is created only when a host first requests an address.
    if (remover.status().entries.length === 0 && remover.waiting.size === 0) remover.allocate();
    world.run(MINUTE, 20_000);
  }
  // Cancel requests that are still pending, as real clients would after a timeout.
  for (const host of world.up) {
    for (const id of [...host.waiting.keys()]) host.allocator?.cancel(id, world.nowMs);
    host.drain();
  }
  if (!isSettled(world)) {
    const seen = world.up.map(
      (host) => `host${host.name}: ${ipamCheckLines(host.allocator, world.nowMs)}`,
    );
    throw new Error(`did not converge: ${seen.join(' | ')}`);
  }
}

/** Asserts that every address except the first and last in the range can be allocated. */
function expectAllUsable(world: IpamWorld): void {
  const usable = world.addresses - 2;
  const inUse = (): number => {
    const all = world.up.flatMap(({ workloads }) => [...workloads.keys()]);
    return new Set(all).size;
  };
  let idle = 0;
  for (; inUse() < usable && idle < 6;) {
    const before = inUse();
    for (const host of world.up) {
      for (let i = host.waiting.size; i < CONCURRENT_REQUESTS; i++) host.allocate();
    }
    world.run(20_000, 20_000);
    idle = inUse() === before ? idle + 1 : 0;
  }
  const { universe } = world.options;
  const unused: string[] = [];
  for (let address = universe.address + 1; address <= universe.address + usable; address++) {
    const isUsed = world.up.some(({ workloads }) => workloads.has(address as never));
    if (!isUsed) unused.push(formatIpv4(address as never));
  }
  const seen = world.up.map(
    (host) => `host${host.name}: ${ipamCheckLines(host.allocator, world.nowMs)}`,
  );
  assert.deepEqual(unused, [], `lost addresses; ${seen.slice(0, 3).join(' | ')}`);
}
