/**
 * Tests the ARP probes that check whether an address is in use, including when the bridge
 * disappears.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Scheduler } from '../../../../lib/core/io/scheduler.ts';
import { type Ip, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import type { ArpReply } from '../../../../lib/sys/ethernet/arp-probe.ts';
import {
  ArpAddressProber,
  type ArpProbeTransport,
} from '../../../../workloads/addresses/arp-address-prober.ts';
import { testContext } from '../../../support/context.ts';
import { newHealth, testEnv } from '../../../support/env.ts';
import { nextIp } from '../../../support/next-ip.ts';

const MAC = 0x0a0b0c0d0e0f as Mac;
const FIRST = parseIp('10.32.0.1');
const nextOf = (address: Ip) => (count: number) =>
  Array.from({ length: count }, (_, i) => nextIp(address, 1 + i));

function rig() {
  const state = { asked: [] as Ip[], used: new Set<Ip>(), isBroken: false, opened: 0 };
  const clock = { ms: 0 };
  let answers: ArpReply[] = [];
  const fail = (): void => {
    if (state.isBroken) throw new Error('ENXIO');
  };
  const openTransport = (): ArpProbeTransport => {
    state.opened++;
    return {
      probe: (address) => {
        fail();
        state.asked.push(address);
        if (state.used.has(address)) answers.push({ address, mac: MAC });
      },
      receive: () => {
        fail();
        return answers.splice(0);
      },
      close: () => {},
    };
  };
  const warnings: string[] = [];
  const health = newHealth({ ...silentLogger, warn: (text) => warnings.push(text) });
  const scheduler = new Scheduler(health);
  const context = testContext({
    host: {
      routes: {
        describeUnderlayOwner: (ip) => (ip === '192.0.2.7' ? 'this host (interface "eth0")' : null),
      },
    },
    env: testEnv({ clock: { nowMs: () => clock.ms, wallMs: () => 0 }, health, scheduler }),
  });
  const probes = new ArpAddressProber(context, openTransport, async (ms) => {
    clock.ms += Math.max(ms, 1);
  });
  const late = (answer: ArpReply): void => {
    answers = [answer];
    probes.collectReplies();
  };
  return { state, clock, probes, warnings, health, scheduler, late };
}

test('an address is considered free if its ARP probe gets no reply, and the next candidates are probed in parallel', async () => {
  const { state, clock, probes } = rig();
  const third = nextIp(FIRST, 2);
  state.used.add(third);
  assert.equal(await probes.findOwner(FIRST, nextOf(FIRST)), null);
  assert.equal(state.asked.length, 5);
  const beganMs = clock.ms;
  const second = nextIp(FIRST, 1);
  assert.equal(await probes.findOwner(second, nextOf(second)), null);
  assert.equal(await probes.findOwner(third, nextOf(third)), MAC);
  assert.ok(clock.ms === beganMs, 'without another wait');
  // Probe results expire.
  state.used.clear();
  clock.ms += 60_000;
  assert.equal(await probes.findOwner(third), null);
});

test('during a burst of IP allocations, each address is probed once with ARP, and the look-ahead is bounded', async () => {
  const { state, probes } = rig();
  for (let count = 0; count < 200; count++) {
    const address = nextIp(FIRST, count);
    await probes.findOwner(address, nextOf(address));
  }
  assert.equal(new Set(state.asked).size, state.asked.length, 'each address is probed once');
  assert.ok(state.asked.length < 400);
});

test('an ARP reply that arrives after the timeout is reported only if its address was probed', async () => {
  const { state, probes, late } = rig();
  const lateReplies: ArpReply[] = [];
  probes.onLateReply((answer) => lateReplies.push(answer));
  state.used.add(FIRST);
  assert.equal(await probes.findOwner(FIRST), MAC);
  const second = nextIp(FIRST, 1);
  assert.equal(await probes.findOwner(second), null);
  assert.deepEqual(lateReplies, []);
  late({ address: second, mac: MAC });
  late({ address: nextIp(FIRST, 9), mac: MAC });
  assert.deepEqual(
    lateReplies,
    [{ address: second, mac: MAC }],
    'only probed addresses are reported',
  );
});

test('a missing bridge raises one warning and does not block address allocation', async () => {
  const { state, probes, warnings } = rig();
  state.isBroken = true;
  assert.equal(await probes.findOwner(FIRST), null);
  assert.equal(await probes.findOwner(FIRST), null);
  assert.equal(warnings.length, 1);
  state.isBroken = false;
  state.used.add(FIRST);
  assert.equal(await probes.findOwner(FIRST), MAC);
});

test('the warning about ARP probes ends without another allocation', async (t) => {
  const { state, probes, health, scheduler } = rig();
  const every = t.mock.method(scheduler, 'every', () => () => {});
  state.isBroken = true;
  await probes.findOwner(FIRST);
  assert.equal(health.list().length, 1);
  state.isBroken = false;
  for (const call of every.mock.calls) call.arguments[2]?.();
  assert.deepEqual(health.list(), []);
});

test('a workload cannot request an underlay address of the host', async () => {
  const { state, probes } = rig();
  await assert.rejects(
    probes.expectUnused(parseCidr('192.0.2.7/24')),
    /^RequestError: cannot use 192\.0\.2\.7\/24: it is the address of this host \(interface "eth0"\)$/,
  );
  assert.deepEqual(state.asked, []);
  await probes.expectUnused(parseCidr('192.0.2.8/24'));
});

test('a workload that answers two overlapping pings is not reported as a duplicate of itself', async () => {
  const { probes, late } = rig();
  const lateReplies: ArpReply[] = [];
  probes.onLateReply((answer) => lateReplies.push(answer));
  assert.equal(await probes.findOwner(FIRST), null);
  const pings = [probes.ping(FIRST), probes.ping(FIRST)];
  for (const ping of pings) {
    late({ address: FIRST, mac: MAC });
    assert.equal((await ping)?.mac, MAC);
  }
  assert.deepEqual(lateReplies, []);
});

test('an address is not reported as free because an overlapping probe ended before the reply', async () => {
  const { probes, late } = rig();
  const owner = probes.findOwner(FIRST, () => [], 100);
  assert.deepEqual(await probes.findAllOwners(FIRST), []);
  late({ address: FIRST, mac: MAC });
  assert.equal(await owner, MAC);
});

test('an address is not reported as free because an overlapping probe began after the reply', async () => {
  const { probes, late } = rig();
  const owner = probes.findOwner(FIRST);
  late({ address: FIRST, mac: MAC });
  await probes.ping(FIRST);
  assert.equal(await owner, MAC);
});
