/** A machine that was cloned or restored while it ran notices so, and once. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SnapshotWatch } from '../../../../router/peers/snapshot-watch.js';
import { testEnv } from '../../../support/env.js';

const NOTICE = 'random: crng reseeded due to virtual machine fork';
const HOUR = 3_600_000;
/** In which the hardware clock is read. */
const ROUNDS = 4;

function watched(has: { readonly log: boolean; readonly hardware: boolean }) {
  const machine = { nowMs: 1_000, wallMs: 1.7e12, hardwareMs: 1.7e12, texts: [] as string[] };
  let copies = 0;
  const clock = { nowMs: () => machine.nowMs, wallMs: () => machine.wallMs };
  const watch = new SnapshotWatch(
    { env: testEnv({ clock }), onCopied: () => void copies++ },
    {
      openLog: () => {
        if (!has.log) throw new Error('EPERM');
        return { next: () => machine.texts.shift() ?? null, close: () => {} };
      },
      hardwareMs: () => {
        if (!has.hardware) throw new Error('ENOENT');
        return Math.floor(machine.hardwareMs / 1_000) * 1_000;
      },
    },
  );
  watch.start();
  /** @param ahead by how many milliseconds a clock goes further. @returns copies noticed. */
  const look = (ahead: { readonly wall?: number; readonly hardware?: number } = {}): number => {
    const before = copies;
    machine.wallMs += ahead.wall ?? 0;
    machine.hardwareMs += ahead.hardware ?? 0;
    for (let round = 0; round < ROUNDS; round++) {
      for (const name of ['nowMs', 'wallMs', 'hardwareMs'] as const) machine[name] += 500;
      watch.look();
    }
    return copies - before;
  };
  return { machine, watch, look };
}

test('the kernel tells of a copy; the clocks that show it later tell of no second one', () => {
  const { machine, watch, look } = watched({ log: true, hardware: true });
  machine.texts.push('eth0: link is up', NOTICE, 'eth0: link is down');
  assert.equal(look(), 1);
  assert.equal(look({ hardware: HOUR }), 0);
  assert.equal(look({ wall: HOUR }), 0, 'the guest agent sets the clock');
  machine.texts.push(`usb 1-1: Product: ${NOTICE}`);
  assert.equal(look(), 0, 'devices have names of their own choice');
  for (let i = 0; i < 3; i++) {
    machine.texts.push(NOTICE);
    assert.equal(look({ hardware: HOUR, wall: HOUR }), 1, 'all signs at once');
  }
  watch.stop();
});

test('without a word of the hypervisor, the hardware clock tells', () => {
  const { watch, look } = watched({ log: true, hardware: true });
  for (let i = 0; i < 3; i++) {
    assert.equal(look({ hardware: HOUR }), 1);
    assert.equal(look({ wall: HOUR }), 0);
    assert.equal(look(), 0);
  }
  assert.equal(look({ wall: HOUR, hardware: HOUR }), 1, 'after a suspension both');
  assert.equal(look(), 0);
  watch.stop();
});

test('with nothing else, the system clock tells; corrections of the time are no sign', () => {
  const { watch, look } = watched({ log: false, hardware: false });
  for (let i = 0; i < 100; i++) assert.equal(look({ wall: i % 2 === 0 ? 900 : -400 }), 0);
  assert.equal(look({ wall: -HOUR }), 0);
  assert.equal(look({ wall: 60_000 }), 1);
  assert.equal(look(), 0);
  watch.stop();
});

test('a clock that was set hides no later copy', () => {
  const { machine, watch, look } = watched({ log: true, hardware: true });
  assert.equal(look({ wall: 20_000 }), 1, 'a time server, after the start');
  machine.texts.push(NOTICE);
  assert.equal(look(), 1);
  watch.stop();
  const silent = watched({ log: false, hardware: true });
  assert.equal(silent.look({ wall: 20_000 }), 1);
  assert.equal(silent.look({ hardware: HOUR }), 1, 'another pause than the one that it awaits');
  silent.watch.stop();
});

test('clocks that are set again and again interrupt nothing', () => {
  const { watch, look } = watched({ log: false, hardware: true });
  assert.equal(look({ hardware: -HOUR }), 0);
  assert.equal(look({ hardware: HOUR / 2 }), 1);
  assert.equal(look({ hardware: HOUR / 2 }), 0, 'hwclock --systohc');
  for (let i = 0; i < 5; i++) {
    assert.equal(look({ wall: -HOUR }), 0);
    assert.equal(look({ wall: HOUR }), 0, 'two time servers that disagree');
    for (let still = 0; still < 30; still++) assert.equal(look({ hardware: -2_000 }), 0);
    assert.equal(look({ hardware: 60_000 }), 0, 'Linux sets a clock that stands still');
  }
  watch.stop();
});
