/** What the kernel says is told apart from what programs write to its log. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { KernelLog, kernelText } from '../../../sys/kernel-log.js';

test('only records of the kernel have a text', () => {
  const text = 'random: crng reseeded due to virtual machine fork';
  assert.equal(kernelText(`5,1234,39394339,-;${text}\n`), text);
  assert.equal(kernelText(`6,1,2,-,caller=T1;${text}\n SUBSYSTEM=usb\n`), text);
  assert.equal(kernelText(`13,1234,39394339,-;${text}\n`), null);
  assert.equal(kernelText('6,1,2,-;a;b\n'), 'a;b');
  assert.equal(kernelText(''), null);
});

test('reading begins at the end of the log, and never waits', (t) => {
  let log: KernelLog;
  try {
    log = new KernelLog();
    writeFileSync('/dev/kmsg', 'weave-net test of the kernel log\n');
  } catch (error) {
    t.skip(`needs /dev/kmsg: ${error}`);
    return;
  }
  // The kernel may write at any time, but not without end.
  const texts: string[] = [];
  for (let text = log.next(); text !== null; text = log.next()) texts.push(text);
  assert.ok(texts.length < 1_000);
  assert.ok(!texts.some((text) => text.includes('weave-net test')));
  log.close();
});

test('another file in place of the log is refused, as it would never end', () => {
  for (const path of ['/dev/null', '/dev/zero', '/proc/self/stat']) {
    assert.throws(() => new KernelLog(path), /not the kernel log/);
  }
});
