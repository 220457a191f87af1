/**
 * Tests the last line printed by `weave launch` and `weave join`, which shows this host's address
 * and name.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { waitForOverlayAddress } from '../../../cli/after-launch.ts';
import { waitAndDescribeOverlayAddress } from '../../../cli/describe-overlay-address.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import { fake } from '../../support/context.ts';

const named = (number: number) => ({
  peer: `host${number}`,
  hostname: `p${number}.weave.local.`,
  address: `10.32.0.${number}`,
});
type Hosts = readonly ReturnType<typeof named>[];

/**
 * Runs `waitAndDescribeOverlayAddress` against a sequence of router states. The last state repeats
 * indefinitely.
 */
async function describe(
  states: readonly { own: string | null; isPending?: boolean; hosts?: Hosts; peers?: number }[],
  resolve: (name: string) => string | null = () => null,
): Promise<string | null> {
  let nowMs = 0;
  let calls = 0;
  const report = (): RouterStatusReport => {
    const {
      own,
      isPending = false,
      hosts = [],
      peers = 0,
    } = states[calls] ?? states.at(-1) ?? { own: null };
    calls += 1;
    return fake<RouterStatusReport>({
      localPeer: 'host1',
      connections: Array(peers).fill({ state: 'established' }),
      dns: {},
      hosts,
      ownAddress: { address: own, isPending },
    });
  };
  const context = {
    router: { report: async () => report() },
    host: {
      nowMs: () => nowMs,
      resolveIpv4: async (name: string) => resolve(name),
      sleep: async (ms: number) => {
        nowMs += ms;
      },
    },
  };
  return await waitAndDescribeOverlayAddress(
    context as unknown as Parameters<typeof waitAndDescribeOverlayAddress>[0],
  );
}

test('weave launch suggests a ping command only once the host has an address, a DNS name and a peer', async () => {
  const both = [named(1), named(2)];
  const states = [
    { own: null, isPending: true },
    { own: '10.32.0.1', peers: 1 },
    { own: '10.32.0.1', peers: 1, hosts: [named(1)] },
    { own: '10.32.0.1', peers: 1, hosts: both },
  ];
  assert.equal(
    await describe(states, () => '10.32.0.2'),
    'This host is 10.32.0.1, p1.weave.local. Try: ping p2.weave.local',
  );
  // If the name resolves to a different address on this host, the peer's IP address is suggested
  // instead.
  assert.match(
    (await describe(states, () => '192.0.2.7')) ?? '',
    /do not resolve .* Try: ping 10\.32\.0\.2$/,
  );
});

test('the launch summary says when the host has no peers or no overlay address yet', async () => {
  const alone = { own: '10.32.0.1', hosts: [named(1)] };
  assert.equal(await describe([alone]), 'This host is 10.32.0.1, p1.weave.local.');
  assert.equal(await describe([{ own: null }]), null);
  assert.match((await describe([{ own: null, isPending: true }])) ?? '', /no overlay address yet/);
});

test('weave join waits for a pending address, and fails if it does not arrive', async () => {
  for (const assignedAtMs of [5000, Infinity]) {
    let nowMs = 0;
    const report = async () => ({ ownAddress: { isPending: nowMs < assignedAtMs } });
    const sleep = async (ms: number): Promise<void> => {
      nowMs += ms;
    };
    const wait = waitForOverlayAddress(
      fake({ router: { report }, host: { nowMs: () => nowMs, sleep } }),
    );
    if (assignedAtMs === Infinity) await assert.rejects(wait, /no overlay address yet/);
    else await wait.then(() => assert.equal(nowMs, assignedAtMs));
  }
});
