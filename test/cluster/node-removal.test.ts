/**
 * Tests that deleting a Node removes it from the network without disturbing the other nodes.
 *
 *   control plane ──┬─ node-1: pod a
 *                   ├─ node-2: pod b
 *                   └─ node-3: deleted while its router keeps running
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { readyPods, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 150_000;
/** The number of replies to wait for after the rotation. They take longer than its 5 s timeout. */
const TRAILING_REPLIES = 400;

test('deleting a Node removes it from the network, and the other nodes lose no packets', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 3 });
    const [first, second, deleted] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([webPod('a', first), webPod('b', second)]);
    const pods = await readyPods(cluster, ['a', 'b']);
    const startPing = async (from: ClusterNode, pod: string): Promise<PingStream> => {
      const address = pods.get(pod)?.status.podIP ?? '';
      const stream = new PingStream(from.start(pingArguments(address), `ping-${from.name}`));
      await waitFor(`replies to ${from.name}`, LIMIT_MS, () => stream.answered().length > 100);
      return stream;
    };
    const system = (...args: string[]): Promise<string> =>
      cluster.kubectlOk('-n', 'kube-system', ...args);
    const password = async (): Promise<string> =>
      atob(await system('get', 'secret', 'weave-password', '-o', 'jsonpath={.data.password}'));
    const logOf = async (node: ClusterNode): Promise<string> =>
      await system('logs', await cluster.podOn(node), 'weave');
    const [fromFirst, fromSecond, fromDeleted] = await Promise.all([
      startPing(first, 'b'),
      startPing(second, 'a'),
      startPing(deleted, 'a'),
    ]);
    const kept = [fromFirst, fromSecond].map((stream) => ({
      stream,
      skipped: stream.answered().length,
    }));
    const before = await password();
    assert.match(before, /^weave3-/);

    // Without its kubelet, the node neither registers again nor stops its router.
    deleted.stopPart('kubelet');
    await cluster.kubectlOk('delete', 'node', deleted.name);
    const deletedMs = Date.now();
    await waitFor('the new password', LIMIT_MS, async () => (await password()) !== before);
    t.diagnostic(`rotated after ${((Date.now() - deletedMs) / 1000).toFixed(0)} s`);
    assert.ok(fromDeleted.countSince(deletedMs + 30_000) > 0, 'the deleted node was still running');
    for (const node of [first, second]) {
      await waitFor(`the new password on ${node.name}`, LIMIT_MS, async () =>
        /rotated the password|read the new network password/.test(await logOf(node)),
      );
    }
    const rotatedMs = Date.now();
    for (const { stream } of kept) {
      await waitFor(
        'more replies',
        LIMIT_MS,
        () => stream.countSince(rotatedMs) > TRAILING_REPLIES,
      );
    }
    assert.equal(fromDeleted.countSince(rotatedMs + 1000), 0, 'the deleted node is cut off');

    // A manual rotation works on either node, which shows that both are admins again.
    for (const node of [first, second]) {
      const previous = await password();
      const rotate = ['exec', await cluster.podOn(node), '--', 'weave', 'password', 'rotate'];
      await system(...rotate, '--yes');
      assert.notEqual(await password(), previous);
      const sinceMs = Date.now();
      await waitFor(
        'more replies',
        LIMIT_MS,
        () => fromFirst.countSince(sinceMs) > TRAILING_REPLIES,
      );
    }
    for (const { stream, skipped } of kept) {
      stream.stop();
      const answered = new Set(stream.answered().slice(skipped));
      const sent = Math.max(...answered) - Math.min(...answered) + 1;
      t.diagnostic(
        `${answered.size} of ${sent} answered; longest pause ${stream.longestPause(deletedMs).ms} ms`,
      );
      assert.equal(answered.size, sent);
    }
    assert.equal(fromDeleted.countSince(rotatedMs + 1000), 0, 'the deleted node stays out');
  });
});
