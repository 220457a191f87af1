/** Tests running code inside another network namespace. */
import assert from 'node:assert/strict';
import { readlinkSync } from 'node:fs';
import { test } from 'node:test';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { addNetns } from './netns-lab.ts';

test('withNetns restores the original namespace after the callback, even if it throws', (t) => {
  if (!requireNetns(t)) return;
  const own = (): string => readlinkSync('/proc/thread-self/ns/net');
  const netns = addNetns(t, 'n');
  const before = own();
  const inside = withNetns(netns.path, own);
  assert.notEqual(inside, before);
  assert.equal(own(), before);
  const failing = (): never => {
    throw new Error('inside');
  };
  assert.throws(() => withNetns(netns.path, failing), /inside/);
  assert.equal(own(), before);
  assert.throws(() => withNetns(netns.path, async () => {}), { code: 'netns-async' });
  assert.throws(() => withNetns('/etc/hostname', own), { code: 'EINVAL' });
  assert.equal(own(), before);
});
