/** Tests waiting for the first peer connection after launch. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { waitForFirstPeerConnection } from '../../../cli/after-launch.ts';
import type { CommandContext } from '../../../cli/command-interface.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import { RouterUnreachableError } from '../../../lib/api/transport.ts';
import { fake } from '../../support/context.ts';

function hostWhere(report: (nowMs: number) => RouterStatusReport) {
  let nowMs = 0;
  const notes: string[] = [];
  const context = {
    router: { report: async () => report(nowMs) },
    host: {
      nowMs: () => nowMs,
      sleep: async (ms: number) => {
        nowMs += ms;
      },
    },
    printNote: (text: string) => notes.push(text),
  } as unknown as CommandContext;
  return { notes, context };
}

const connectedReport = (info: string, errorCode: string | null) =>
  fake<RouterStatusReport>({
    encryption: true,
    connections: [{ state: 'established', info, attributes: {}, nickname: 'host7', errorCode }],
  });

test('a first connection over TCP is described in one plain sentence', async () => {
  const report = connectedReport('sleeve ::1(host7) (over TCP: no UDP datagrams)', 'over-tcp');
  const { notes, context } = hostWhere(() => report);
  await waitForFirstPeerConnection(context, 5000);
  assert.deepEqual(notes, ['Connected to host7, encrypted, over TCP because UDP is blocked.']);
});

test('the wait for the first peer connection survives a router restart, but fails if the router stays down', async () => {
  const report = connectedReport('sleeve ::1(host7)', null);
  const away = new RouterUnreachableError('refused', ['/run/weave/weave.sock']);
  const { notes, context } = hostWhere((nowMs) => {
    if (nowMs < 1000) throw away;
    return report;
  });
  assert.equal(await waitForFirstPeerConnection(context, 5000), null);
  assert.match(notes.join(), /^Connected to host7/);
  const dead = hostWhere(() => {
    throw away;
  });
  await assert.rejects(waitForFirstPeerConnection(dead.context, 5000), away);
});
