/**
 * Tests that a running VM detects being cloned or restored from a snapshot, exactly once per event.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Scheduler } from '../../../../lib/core/io/scheduler.ts';
import { VmCloneDetector } from '../../../../router/peers/clone-detection.ts';
import { fake, testContext } from '../../../support/context.ts';

const NOTICE = 'random: crng reseeded due to virtual machine fork';
const HOUR = 3_600_000;
/** Number of polls per step, enough for the hardware clock to be read. */
const ROUNDS = 4;

function watched(has: {
  readonly log: boolean;
  readonly hardware: boolean;
  readonly events?: boolean;
}) {
  const machine = { nowMs: 1_000, wallMs: 1.7e12, hardwareMs: 1.7e12, texts: [] as string[] };
  let copies = 0;
  const clock = { nowMs: () => machine.nowMs, wallMs: () => machine.wallMs };
  const intervalsMs: number[] = [];
  const scheduler = fake<Scheduler>({
    every: (intervalMs) => {
      intervalsMs.push(intervalMs);
      return () => {};
    },
  });
  const listeners = new Map<'log' | 'clock', () => void>();
  const watchSource = (source: 'log' | 'clock') => (_pauseMs: number, listener: () => void) => {
    if (has.events === false) throw new Error('EMFILE');
    listeners.set(source, listener);
    return () => {};
  };
  const watch = new VmCloneDetector(testContext({ env: { clock, scheduler } }), {
    watchClockSteps: watchSource('clock'),
    openKernelLog: () => {
      if (!has.log) throw new Error('EPERM');
      return {
        readNextMessage: () => machine.texts.shift() ?? null,
        watch: watchSource('log'),
        close: () => {},
      };
    },
    readHardwareClockMs: () => {
      if (!has.hardware) throw new Error('ENOENT');
      return Math.floor(machine.hardwareMs / 1_000) * 1_000;
    },
  });
  /**
   * Advances time, jumps the clocks forward by the milliseconds in `ahead`, and returns the number
   * of clones detected.
   */
  const poll = (ahead: { readonly wall?: number; readonly hardware?: number } = {}): number => {
    const before = copies;
    machine.wallMs += ahead.wall ?? 0;
    machine.hardwareMs += ahead.hardware ?? 0;
    for (let round = 0; round < ROUNDS; round++) {
      for (const name of ['nowMs', 'wallMs', 'hardwareMs'] as const) machine[name] += 500;
      if (watch.poll() !== null) copies++;
    }
    return copies - before;
  };
  return { machine, poll, watch, listeners, intervalsMs };
}

test('a kernel message and a clock step are detected without waiting for the periodic poll', () => {
  const { machine, watch, listeners, intervalsMs } = watched({ log: true, hardware: false });
  const events: string[] = [];
  watch.start((event) => events.push(event));
  machine.wallMs += HOUR;
  listeners.get('clock')?.();
  assert.deepEqual(events, ['pause']);
  machine.texts.push(NOTICE);
  listeners.get('log')?.();
  assert.deepEqual(events, ['pause', 'fork']);
  assert.deepEqual(intervalsMs, [1000]);
});

test('the detectors are polled twice a second if events are unavailable', () => {
  const { watch, intervalsMs } = watched({ log: true, hardware: true, events: false });
  watch.start(() => {});
  assert.deepEqual(intervalsMs, [500]);
});

test('a VM cloning event is reported only once, even if both the kernel log and a clock jump indicate it', () => {
  const { machine, poll } = watched({ log: true, hardware: true });
  machine.texts.push('eth0: link is up', NOTICE, 'eth0: link is down');
  assert.equal(poll(), 1);
  assert.equal(poll({ hardware: HOUR }), 0);
  assert.equal(poll({ wall: HOUR }), 0, 'the guest agent sets the clock');
  machine.texts.push(`usb 1-1: Product: ${NOTICE}`);
  assert.equal(poll(), 0, 'a device name cannot spoof the kernel message');
  for (let i = 0; i < 3; i++) {
    machine.texts.push(NOTICE);
    assert.equal(poll({ hardware: HOUR, wall: HOUR }), 1, 'all indicators together');
  }
});

test('VM cloning is detected from a hardware clock jump if the hypervisor does not signal it', () => {
  const { poll } = watched({ log: true, hardware: true });
  for (let i = 0; i < 3; i++) {
    assert.equal(poll({ hardware: HOUR }), 1);
    assert.equal(poll({ wall: HOUR }), 0);
    assert.equal(poll(), 0);
  }
  assert.equal(poll({ wall: HOUR, hardware: HOUR }), 1, 'both clocks jump after a suspend');
  assert.equal(poll(), 0);
});

test('a large system clock jump is treated as a sign of VM cloning if no other signal is available', () => {
  const { poll } = watched({ log: false, hardware: false });
  for (let i = 0; i < 100; i++) assert.equal(poll({ wall: i % 2 === 0 ? 900 : -400 }), 0);
  assert.equal(poll({ wall: -HOUR }), 0);
  assert.equal(poll({ wall: 60_000 }), 1);
  assert.equal(poll(), 0);
});

test('VM cloning is still detected after the system clock has been stepped', () => {
  const { machine, poll } = watched({ log: true, hardware: true });
  assert.equal(poll({ wall: 20_000 }), 1, 'an NTP step after startup');
  machine.texts.push(NOTICE);
  assert.equal(poll(), 1);
  const silent = watched({ log: false, hardware: true });
  assert.equal(silent.poll({ wall: 20_000 }), 1);
  assert.equal(silent.poll({ hardware: HOUR }), 1, 'a jump that does not match the earlier step');
});

test('repeated clock adjustments are not mistaken for VM cloning', () => {
  const { poll } = watched({ log: false, hardware: true });
  assert.equal(poll({ hardware: -HOUR }), 0);
  assert.equal(poll({ hardware: HOUR / 2 }), 1);
  assert.equal(poll({ hardware: HOUR / 2 }), 0, 'hwclock --systohc');
  for (let i = 0; i < 5; i++) {
    assert.equal(poll({ wall: -HOUR }), 0);
    assert.equal(poll({ wall: HOUR }), 0, 'two time servers that disagree');
    for (let still = 0; still < 30; still++) assert.equal(poll({ hardware: -2_000 }), 0);
    assert.equal(poll({ hardware: 60_000 }), 0, 'Linux sets a stalled hardware clock');
  }
});
