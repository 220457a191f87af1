/** Tests that the problems of the drop log and of conntrack end with their causes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ConntrackFlusher } from '../../../../host/filter/conntrack-flusher.ts';
import { DroppedPacketReader } from '../../../../host/filter/dropped-packet-reader.ts';
import { type Ip, parseIp } from '../../../../lib/core/ip.ts';
import { Conntrack } from '../../../../lib/sys/netlink/conntrack.ts';
import { testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';

test('the warning about the drop log ends when enforcement ends', () => {
  const env = testEnv();
  const deps = { env, onPacket: () => {}, onLost: () => {} };
  // Only one socket can read a group, so at least the second reader fails.
  const readers = [1, 2].map(() => new DroppedPacketReader(60_086, 160, deps));
  for (const reader of readers) reader.poll();
  const problems = problemLines(env.health);
  for (const reader of readers) reader.close();
  assert.match(problems.join(), /^cannot log dropped connections/);
  assert.deepEqual(env.health.list(), []);
});

test('a failed conntrack flush is reported and repeated until it succeeds', (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const env = testEnv();
  let isFailing = true;
  const flushed: Ip[] = [];
  t.mock.method(Conntrack.prototype, 'deleteEntries', (addresses: ReadonlySet<Ip>) => {
    if (isFailing) throw new Error('no buffer space');
    return flushed.push(...addresses);
  });
  const flusher = new ConntrackFlusher(env);
  t.after(() => flusher.close());
  flusher.flush(new Set([parseIp('10.32.0.1')]));
  t.mock.timers.tick(2000);
  assert.match(problemLines(env.health).join(), /conntrack entries .* no buffer space/);
  isFailing = false;
  t.mock.timers.tick(5000);
  assert.deepEqual([flushed, env.health.list()], [['10.32.0.1'], []]);
});
