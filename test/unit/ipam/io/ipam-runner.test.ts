/**
 * Tests the runner that connects the allocator to the disk. State is saved before it is announced,
 * concurrent changes are batched, and failed writes are retried.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import type { IpamSnapshot, IpamStateDelta } from '../../../../ipam/allocator-types.ts';
import { IpamClient } from '../../../../ipam/io/ipam-client.ts';
import { IpamRunner, type IpamStore } from '../../../../ipam/io/ipam-runner.ts';
import type { ClockReadings } from '../../../../ipam/io/stall-detection.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import { type Cidr, type Ip, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { type Logger, silentLogger } from '../../../../lib/core/log.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import { toIpv4 } from '../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { Problem } from '../../../../lib/core/problem.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';
import { explainLocalMemberStatus } from '../../../../lib/health/connection-problems.ts';
import type { GossipData } from '../../../../mesh/gossip/gossip-channel.ts';
import { trackReaders } from '../../../support/fact-readers.ts';
import { nextIp } from '../../../support/next-ip.ts';
import { waitFor } from '../../../support/wait.ts';
import { ScriptedAllocator } from './scripted-machine.ts';

class SlowStore implements IpamStore {
  readonly saved: IpamSnapshot[] = [];
  readonly asides: string[] = [];
  failures = 0;
  #writes: (() => void)[] = [];

  load(): null {
    return null;
  }

  async save(change: IpamStateDelta): Promise<void> {
    const snapshot = change.snapshot();
    if (this.failures > 0) {
      this.failures -= 1;
      throw new Error('ENOSPC: no space left on device');
    }
    await new Promise<void>((resolve) => this.#writes.push(resolve));
    this.saved.push(snapshot);
  }

  setAside(reason: string): void {
    this.asides.push(reason);
  }

  async finishWrite(): Promise<void> {
    await waitFor('write', 1000, () => this.#writes.length > 0, 1);
    this.#writes.shift()?.();
    await turn();
  }

  get isWriting(): boolean {
    return this.#writes.length > 0;
  }
}

const readClocks = (): ClockReadings => ({ monotonicMs: 0, sinceBootMs: 0, wallMs: 0 });

function rig(log: Logger = silentLogger) {
  const allocator = new ScriptedAllocator();
  const store = new SlowStore();
  let nowMs = 0;
  const clock = { nowMs: () => nowMs++, wallMs: () => 0 };
  const runner = new IpamRunner({ allocator, store, clock, readClocks, log });
  const client = new IpamClient({ allocator, runner, clock });
  const sent: string[] = [];
  const broadcasts: GossipData[] = [];
  runner.start(null, [], {
    unicast: (_peer, payload) => sent.push(`unicast ${Buffer.from(payload)}`) > 0,
    broadcast: (data) => {
      sent.push('broadcast');
      broadcasts.push(data);
    },
    sendToRandomNeighbours: () => {},
  });
  const encode = (data: GossipData | null): string =>
    [...(data?.encode() ?? [])].map((bytes) => Buffer.from(bytes).toString()).join();
  return { machine: allocator, store, runner, client, sent, broadcasts, encode };
}

const SUBNET = parseCidr('10.32.0.0/12');
const any = (ident: string) => ({ ident, subnet: SUBNET, watched: true });

test("an allocation disturbs the readers of its workload's addresses", async () => {
  const { store, client } = rig();
  const disturbedBy = trackReaders({ addresses: () => client.lookup('a', SUBNET) });
  assert.deepEqual(
    disturbedBy(() => client.allocate(any('a'))),
    ['addresses'],
  );
  await store.finishWrite();
});

test('IP allocations complete only after they are saved, and those made during a disk write share the next write', async () => {
  const { store, client } = rig();
  const answers: Cidr[] = [];
  const note = async (ident: string): Promise<void> => {
    answers.push((await client.allocate(any(ident))).cidr);
  };
  const first = note('c1');
  await turn();
  assert.ok(store.isWriting);
  const rest = [note('c2'), note('c3')];
  await turn();
  assert.deepEqual(answers, []);
  await store.finishWrite();
  await first;
  assert.deepEqual([answers.length, store.saved.length], [1, 1]);
  await store.finishWrite();
  await Promise.all(rest);
  assert.deepEqual([answers.length, store.saved.length], [3, 2]);
  assert.equal(store.saved[1]?.owned.length, 3);
});

test('workload traffic is blocked until address conflicts have been saved and reported', async () => {
  const { machine, store, runner, client } = rig();
  const granted = client.allocate(any('c1'));
  await store.finishWrite();
  await granted;
  let told = 0;
  runner.onConflictCheckDone = (strays) => {
    told = strays.length;
  };
  machine.arrive('c1');
  runner.handlePeersChanged();
  await turn();
  assert.deepEqual([told, runner.isCheckingConflicts], [0, true]);
  await store.finishWrite();
  await waitFor('the conflict report', 1000, () => told === 1, 1);
  assert.equal(runner.isCheckingConflicts, false);
});

test('IPAM gossip sent during a disk write contains only state that has been saved', async () => {
  const { machine, store, runner, client, sent, broadcasts, encode } = rig();
  machine.send('ring update');
  const granted = client.allocate(any('c1'));
  await turn();
  assert.equal(encode(runner.channel.completeState()), 'state of 0');
  assert.deepEqual(sent, [], 'gossip waits for the disk write');
  await store.finishWrite();
  await granted;
  assert.deepEqual(sent, ['unicast ring update', 'broadcast']);
  assert.equal(encode(runner.channel.completeState()), 'state of 1');
  const more = client.allocate(any('c2'));
  await turn();
  // A broadcast queued earlier is encoded with the most recently saved state.
  assert.equal(encode(broadcasts[0] ?? null), 'state of 1');
  await store.finishWrite();
  await more;
  assert.equal(encode(broadcasts[0] ?? null), 'state of 2');
});

test('allocations wait while the disk is full and resume when a write succeeds', async () => {
  const errors: string[] = [];
  const { store, runner, client } = rig({ ...silentLogger, error: (text) => errors.push(text) });
  store.failures = 2;
  let granted = false;
  const request = client.allocate(any('c1')).then(() => {
    granted = true;
  });
  await waitFor('two failures', 5_000, () => runner.storeStatus().failures === 2);
  assert.match(
    client.listProblems().map(formatProblem).join(),
    /^cannot save address data \(ENOSPC.*free disk space/,
  );
  assert.deepEqual([granted, errors.length], [false, 1]);
  await waitFor('another attempt', 5_000, () => store.isWriting);
  await store.finishWrite();
  await request;
  assert.deepEqual(runner.storeStatus(), { saves: 1, failures: 2, error: null });
});

test('a pending allocation fails with the disk error after repeated write failures', async () => {
  const { store, runner, client } = rig();
  store.failures = 3;
  await assert.rejects(client.allocate(any('c1')), {
    httpStatus: 503,
    message: /cannot allocate an address because saving it to disk failed \(ENOSPC/,
  });
  await waitFor('another attempt', 10_000, () => store.isWriting);
  await store.finishWrite();
  assert.equal(runner.storeStatus().error, null);
});

test('freeing an address completes only after the change is saved', async () => {
  const { store, client } = rig();
  const granting = client.allocate(any('c1'));
  await store.finishWrite();
  const { cidr } = await granting;
  let freed = false;
  const freeing = client.free('c1', cidr.address).then(() => {
    freed = true;
  });
  await turn();
  assert.equal(freed, false);
  await store.finishWrite();
  await freeing;
  assert.deepEqual(store.saved.at(-1)?.owned, []);
  await assert.rejects(client.free('c1', cidr.address), { code: 'ipam-not-found' });
});

test('an aborted allocation request leaves no address allocated', async () => {
  const { machine, store, client } = rig();
  const gone = new AbortController();
  const request = client.allocate(any('c1'), { signal: gone.signal });
  gone.abort();
  // A caller whose signal is a timeout would use the released address if the request succeeded.
  await Promise.all([assert.rejects(request, { code: 'ipam-cancelled' }), store.finishWrite()]);
  assert.deepEqual(machine.list(), []);
  machine.holdBack = true;
  const cancelled = new AbortController();
  const waiting = client.allocate(any('c2'), { signal: cancelled.signal });
  cancelled.abort();
  const rejected = assert.rejects(waiting, (error) => {
    assert.ok(error instanceof RequestError);
    return error.code === 'ipam-cancelled';
  });
  await store.finishWrite();
  await rejected;
});

test('an address that answers an ARP probe is not allocated', async () => {
  const allocator = new ScriptedAllocator();
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const used = parseIp('10.32.0.1');
  const mac = 0x0a0b0c0d0e0f as Mac;
  const asked: Ip[] = [];
  const answers = new Map<Ip, () => void>();
  const prober = {
    findOwner: async (address: Ip, next: (count: number) => readonly Ip[]) => {
      asked.push(address, ...next(1));
      await new Promise<void>((resolve) => answers.set(address, resolve));
      return address === used ? mac : null;
    },
    expectUnused: async () => {
      throw new RequestError('address-in-use', 'an interface answers for it');
    },
  };
  const store = { load: () => null, save: async () => {}, setAside: () => {} };
  const runner = new IpamRunner({
    allocator,
    store,
    clock,
    readClocks,
    log: silentLogger,
  });
  const client = new IpamClient({ allocator, runner, clock, prober });
  runner.start(null, [], {
    unicast: () => true,
    broadcast: () => {},
    sendToRandomNeighbours: () => {},
  });
  const granted = client.allocate(any('c1'));
  await waitFor('the first address probe', 1000, () => answers.get(used), 1);
  answers.get(used)?.();
  const second = nextIp(used);
  await waitFor('the second address probe', 1000, () => answers.get(second), 1);
  assert.deepEqual(allocator.noted, [toIpv4(used)]);
  assert.equal(client.findOwner(used), null, 'the address was released');
  answers.get(second)?.();
  assert.equal((await granted).cidr.address, second);
  assert.deepEqual(asked, [used, second, second, nextIp(used, 2)]);
  // A claim for a specific address fails instead, unless the caller skips the probe.
  const cidr = { address: parseIp('10.32.7.7'), prefixLength: 12 };
  const request = { ident: 'c2', cidr, watched: true, optimistic: true };
  await assert.rejects(client.claim(request, { isUnused: true }), { code: 'address-in-use' });
  assert.equal(client.findOwner(cidr.address), null);
  assert.ok(await client.claim(request));
  // A late ARP reply is recorded only if the address is allocated on this host.
  client.recordUnmanaged({ address: second, mac });
  client.recordUnmanaged({ address: used, mac });
  assert.deepEqual(allocator.noted, [used, second].map(toIpv4));
});

test('an IP allocation made just before the host was suspended is redone after the host resumes', async () => {
  const allocator = new ScriptedAllocator();
  const store = new SlowStore();
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  let seconds = 0;
  const readTimes = (): ClockReadings => ({
    monotonicMs: 0,
    sinceBootMs: seconds * 1000,
    wallMs: 0,
  });
  const runner = new IpamRunner({
    allocator,
    store,
    clock,
    readClocks: readTimes,
    log: silentLogger,
  });
  const client = new IpamClient({ allocator, runner, clock });
  runner.start(null, [], {
    unicast: () => true,
    broadcast: () => {},
    sendToRandomNeighbours: () => {},
  });
  const granted = client.allocate(any('c1'));
  await turn();
  // The host is suspended during the write, so another peer may own the address by now.
  seconds = 100;
  await store.finishWrite();
  await waitFor('second decision', 1000, () => allocator.list().length === 1 && store.isWriting, 1);
  await store.finishWrite();
  if (store.isWriting) await store.finishWrite();
  assert.equal((await granted).cidr.address, parseIp('10.32.0.2'));
  assert.deepEqual(allocator.events, ['stall']);
  assert.equal(client.findOwner(parseIp('10.32.0.1')), null);
});

test('an unusable IPAM state file is renamed to a backup at startup', () => {
  const allocator = new ScriptedAllocator();
  const store = new SlowStore();
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const sender = { unicast: () => true, broadcast: () => {}, sendToRandomNeighbours: () => {} };
  const outcomes = ['other-peer', 'other-range', 'damaged', 'restored', 'empty'] as const;
  for (const outcome of outcomes) {
    allocator.outcome = outcome;
    const runner = new IpamRunner({ allocator, store, clock, readClocks, log: silentLogger });
    runner.start(null, [], sender);
    assert.equal(runner.channel.onGossip(new Uint8Array(), 1 as PeerName, 0), null);
  }
  assert.deepEqual(store.asides, outcomes.slice(0, 3));
});

test('a late rollback does not release an address that now belongs to another workload', async () => {
  const { store, client } = rig();
  const granted = client.allocate(any('new'));
  await store.finishWrite();
  const { cidr } = await granted;
  client.rollBack('former', cidr);
  assert.equal(client.findOwner(cidr.address), 'new');
});

/** Returns a client whose disk writes finish immediately, and whose claims all fail their probe. */
function rigWithFastDisk(
  allocator = new ScriptedAllocator(),
  explainRevocation = (): Problem | null => null,
): IpamClient {
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const store = { load: () => null, save: async () => {}, setAside: () => {} };
  const runner = new IpamRunner({ allocator, store, clock, readClocks, log: silentLogger });
  runner.start(null, [], {
    unicast: () => true,
    broadcast: () => {},
    sendToRandomNeighbours: () => {},
  });
  const prober = {
    findOwner: () => turn(null),
    expectUnused: async () => {
      await turn();
      throw new RequestError('address-in-use', 'an interface answers for it');
    },
  };
  return new IpamClient({ allocator, runner, clock, prober, explainRevocation });
}

test('a repeated allocation does not return the address that its aborted predecessor released', async () => {
  const client = rigWithFastDisk();
  const gone = new AbortController();
  const first = client.allocate(any('c1'), { signal: gone.signal }).catch(() => null);
  const second = client.allocate(any('c1'));
  gone.abort();
  await first;
  assert.equal(client.findOwner((await second).cidr.address), 'c1');
});

test('a repeated claim does not succeed while the ARP probe of the first is pending', async () => {
  const client = rigWithFastDisk();
  const cidr = parseCidr('10.32.7.7/12');
  const request = { ident: 'c1', cidr, watched: true, optimistic: false };
  const expectRefusal = (): Promise<void> =>
    assert.rejects(client.claim(request, { isUnused: true }), { code: 'address-in-use' });
  await Promise.all([expectRefusal(), expectRefusal()]);
  assert.equal(client.findOwner(cidr.address), null);
});

test('an allocation fails if its address is released before the reply', async () => {
  const client = rigWithFastDisk();
  const granted = client.allocate(any('c1'));
  client.rollBack('c1', { address: parseIp('10.32.0.1') });
  await assert.rejects(granted, { code: 'address-released' });
  assert.deepEqual(client.list(), []);
});

test('a removed host keeps its addresses, refuses new ones, and says how to rejoin', async () => {
  let revocation: Problem | null = null;
  const allocator = new ScriptedAllocator();
  const client = rigWithFastDisk(allocator, () => revocation);
  const { cidr } = await client.allocate(any('old'));
  const claim = { ident: 'old', cidr, watched: true, optimistic: false };
  const refusal = { code: 'not-a-member', message: /was removed .*'weave join-token' on an admin/ };

  const inFlight = client.allocate(any('early'));
  revocation = explainLocalMemberStatus({ status: 'removed', isEphemeral: false });
  await assert.rejects(inFlight, refusal);
  assert.deepEqual(await client.allocate(any('old')), { cidr, fresh: false });
  assert.equal(await client.claim(claim), false);
  // The allocator of a host that is cut off may never answer.
  allocator.holdBack = true;
  await assert.rejects(client.allocate(any('new')), refusal);
  await assert.rejects(client.claim({ ...claim, cidr: parseCidr('10.32.7.7/12') }), refusal);
  assert.deepEqual(
    client.list().map(({ ident }) => ident),
    ['old'],
  );
  assert.deepEqual(client.listProblems(), [revocation]);
});
