/** Tests reading /dev/kmsg and distinguishing kernel messages from those written by user space. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { KernelLog, parseKernelLogRecord } from '../../../../lib/sys/kernel-log.ts';

test('kernel log records written by user space are ignored', () => {
  const text = 'random: crng reseeded due to virtual machine fork';
  assert.equal(parseKernelLogRecord(`5,1234,39394339,-;${text}\n`), text);
  assert.equal(parseKernelLogRecord(`6,1,2,-,caller=T1;${text}\n SUBSYSTEM=usb\n`), text);
  assert.equal(parseKernelLogRecord(`13,1234,39394339,-;${text}\n`), null);
  assert.equal(parseKernelLogRecord('6,1,2,-;a;b\n'), 'a;b');
  assert.equal(parseKernelLogRecord(''), null);
});

test('the kernel log reader starts at the end of the log and never blocks', (t) => {
  let log: KernelLog;
  try {
    log = new KernelLog();
    writeFileSync('/dev/kmsg', 'weave-net test of the kernel log\n');
  } catch (error) {
    t.skip(`needs /dev/kmsg: ${error}`);
    return;
  }
  // The kernel may log messages at any time, but the number must be small.
  const texts: string[] = [];
  for (let text = log.readNextMessage(); text !== null; text = log.readNextMessage())
    texts.push(text);
  assert.ok(texts.length < 1_000);
  assert.ok(!texts.some((text) => text.includes('weave-net test')));
  log.close();
});

test('the kernel log reader rejects a file that is not /dev/kmsg', () => {
  for (const path of ['/dev/null', '/dev/zero', '/proc/self/stat']) {
    assert.throws(() => new KernelLog(path), /not the kernel log/);
  }
});
