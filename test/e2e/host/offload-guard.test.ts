/**
 * Sends the offload requests of hostile-workload.test.ts across a bridge, with and without the
 * guard. It starts no router, so that debian-kernel.test.ts can run it on an emulated CPU.
 *
 * @safety
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BpfOffloadGuard } from '../../../host/linux/offload-guard.ts';
import { setSocketBufferSizes } from '../../../lib/sys/socket-options.ts';
import { testEnv } from '../../support/env.ts';
import { netnsHandle } from '../../support/fakes/netns-handle.ts';
import { Lab } from '../../support/lab/lab.ts';
import { requireBpf } from '../../support/requirements.ts';
import { runSync } from '../../support/shell.ts';
import { listOffloadRequests } from '../../support/traffic/offload-requests.ts';
import {
  collectMarks,
  ETH_P_ALL,
  packetSocket,
  sendOffloaded,
} from '../../support/traffic/packet-sockets.ts';
import { waitFor } from '../../support/wait.ts';

const PORT = { index: 50, name: 'port0' };
const REQUESTS = listOffloadRequests(
  { mac: '02:00:00:00:00:01', ip: '10.36.0.1', ipv6: 'fe80::1' },
  { mac: '02:00:00:00:00:02', ip: '10.36.0.2', ipv6: 'fe80::2' },
);

test('the guard drops every hostile offload request, and no harmless one', async (t) => {
  if (!requireBpf(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  const netns = lab.addNetns('host');
  lab.ip(netns, [
    'link add weave up type bridge',
    `link add ${PORT.name} index ${PORT.index} master weave up type veth peer name sender`,
    'link add port1 master weave up type veth peer name receiver',
    'link set sender up',
    'link set receiver up',
  ]);
  const listPorts = (): string => runSync(['bridge', '-n', netns, 'link']);
  await waitFor('both ports', 10_000, () => /forwarding.*forwarding/s.test(listPorts()));
  const capture = packetSocket(lab, netns, 'receiver', ETH_P_ALL);
  setSocketBufferSizes(capture, 1 << 22, 0);
  const frames = REQUESTS.map(({ bytes }) => bytes);
  const harmless = REQUESTS.filter(({ isHarmless }) => isHarmless).map(({ mark }) => mark);
  const listLeaks = async (): Promise<string[]> => {
    sendOffloaded(lab, { netns, device: 'sender' }, frames);
    const marks = await collectMarks(capture, harmless);
    const leaks = REQUESTS.filter(({ isHarmless, mark }) => !isHarmless && marks.includes(mark));
    return leaks.map(({ label }) => label);
  };

  const unguarded = await listLeaks();
  // hostile-workload.test.ts cannot send these to the guard on a kernel that corrects them.
  const correctable = REQUESTS.filter(({ correction }) => correction !== null);
  assert.deepEqual(
    correctable.map(({ label }) => label).filter((label) => !unguarded.includes(label)),
    [],
  );
  t.diagnostic(`without the guard, ${unguarded.length} hostile frames pass`);
  const host = netnsHandle(`/run/netns/${netns}`);
  new BpfOffloadGuard(host, testEnv()).attach(PORT);
  assert.deepEqual(await listLeaks(), []);
});
