/** The last line of `weave launch` and `weave join` says only what is true. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Report } from '../../../api/report.js';
import { describeThisHost } from '../../../cli/describe-this-host.js';

const named = (number: number) => ({
  Peer: `host${number}`,
  Hostname: `p${number}.weave.local.`,
  Address: `10.32.0.${number}`,
});
type Hosts = readonly ReturnType<typeof named>[];

/** @param scenes what the router reports, one after the other; the last one stays. */
async function describe(
  scenes: readonly { own: string | null; isComing?: boolean; hosts?: Hosts; peers?: number }[],
  resolve: (name: string) => string | null = () => null,
): Promise<string | null> {
  let nowMs = 0;
  let calls = 0;
  const report = (): Report => {
    const {
      own,
      isComing = false,
      hosts = [],
      peers = 0,
    } = scenes[calls] ?? scenes.at(-1) ?? { own: null };
    calls += 1;
    return {
      Router: { Name: 'host1', Connections: Array(peers).fill({ State: 'established' }) },
      DNS: {},
      WeaveNet: { Hosts: hosts, OwnAddress: { Address: own, IsComing: isComing } },
    } as unknown as Report;
  };
  const context = {
    router: { report: async () => report() },
    host: {
      nowMs: () => nowMs,
      resolve: async (name: string) => resolve(name),
      sleep: async (ms: number) => {
        nowMs += ms;
      },
    },
  };
  return await describeThisHost(context as unknown as Parameters<typeof describeThisHost>[0]);
}

test('it waits for address, name and another host, and tries the name first', async () => {
  const both = [named(1), named(2)];
  const scenes = [
    { own: null, isComing: true },
    { own: '10.32.0.1', peers: 1 },
    { own: '10.32.0.1', peers: 1, hosts: [named(1)] },
    { own: '10.32.0.1', peers: 1, hosts: both },
  ];
  assert.equal(
    await describe(scenes, () => '10.32.0.2'),
    'This host is 10.32.0.1, p1.weave.local. Try: ping p2.weave.local',
  );
  // Programs of this host don't find the name, or find something else.
  assert.match((await describe(scenes, () => '192.0.2.7')) ?? '', /Try: ping 10\.32\.0\.2$/);
});

test('a host alone, one that gets no address, and one whose address does not come', async () => {
  const alone = { own: '10.32.0.1', hosts: [named(1)] };
  assert.equal(await describe([alone]), 'This host is 10.32.0.1, p1.weave.local.');
  assert.equal(await describe([{ own: null }]), null);
  assert.match((await describe([{ own: null, isComing: true }])) ?? '', /no overlay address yet/);
});
