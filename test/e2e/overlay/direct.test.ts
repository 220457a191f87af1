/**
 * Tests NAT traversal. Hosts behind NATs connect directly where possible, and otherwise report why
 * they are relayed. See test/support/lab/homes.ts for the topology.
 *
 * @tools conntrack miniupnpd
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../../support/durations.js';
import { e2e, PASSWORD, startMesh } from '../../support/e2e.js';
import {
  type Home,
  hostsBehindNat,
  mapPorts,
  type NatType,
  restartRouter,
} from '../../support/lab/homes.js';
import type { Host } from '../../support/lab/host.js';
import type { Lab } from '../../support/lab/lab.js';
import { changeRule, Member, NAMED_ARGS } from '../../support/lab/named-hosts.js';
import { Workload } from '../../support/lab/workload.js';
import { PingStream, pingArguments } from '../../support/traffic/ping-stream.js';
import { holdFor, waitFor, waitForProtection } from '../../support/wait.js';

interface Fixture {
  readonly open: readonly [Host, Host];
  readonly homes: readonly [Home, Home];
  readonly workloads: readonly [Workload, Workload];
}

async function start(
  lab: Lab,
  kinds: readonly [NatType, NatType],
  prepare: (homes: readonly Home[]) => void = () => {},
): Promise<Fixture> {
  const { open, homes } = hostsBehindNat(lab, kinds);
  prepare(homes);
  const [a, b] = homes as readonly [Home, Home];
  await startMesh(open, { password: PASSWORD });
  const peers = open.map(({ address }) => address);
  for (const { host } of homes) {
    await host.startRouter({ password: PASSWORD, peers });
    for (const other of open) await host.waitEstablished(other);
  }
  const workloads = [
    await Workload.attach(a.host, 'w3', '10.40.0.3/16'),
    await Workload.attach(b.host, 'w4', '10.40.0.4/16'),
  ] as const;
  await waitFor('first reply', 20_000, () => workloads[0].reaches(workloads[1].address));
  return { open, homes: [a, b], workloads };
}

/** Returns the line of `weave status connections` for the other host. */
async function lineAbout(host: Host, other: Host): Promise<string> {
  const page = await host.weaveOk('status', 'connections');
  return page.split('\n').find((line) => line.includes(`(${other.nickname})`)) ?? '';
}

const MATRIX = [
  ['strict', 'strict', 'direct'],
  ['open', 'strict', 'direct'],
  ['random', 'open', 'direct'],
  ['server', 'strict', 'direct'],
  ['random', 'strict', 'uses a different port for each destination'],
  ['random', 'random', 'are each behind a NAT'],
] as const;

for (const [left, right, expected] of MATRIX) {
  e2e(
    `hosts behind "${left}" and "${right}" NATs communicate, and their status includes "${expected}"`,
    ['conntrack'],
    async (lab) => {
      const { homes, workloads } = await start(lab, [left, right]);
      const a = homes[0].host;
      const b = homes[1].host;
      for (const [host, other] of [
        [a, b],
        [b, a],
      ] as const) {
        await waitFor(`"${expected}"`, 60_000, async () => {
          await workloads[0].reaches(workloads[1].address);
          return (await lineAbout(host, other)).includes(expected);
        });
      }
      assert.ok(await workloads[0].reaches(workloads[1].address));
    },
  );
}

e2e(
  'traffic between NATed hosts resumes when a NAT or the relays restart',
  ['conntrack'],
  async (lab) => {
    const { open, homes, workloads } = await start(lab, ['strict', 'strict']);
    const a = homes[0].host;
    const b = homes[1].host;
    const isDirect = async (): Promise<boolean> => (await lineAbout(a, b)).includes('direct');
    await waitFor('direct link', 30_000, isDirect);
    assert.match(await a.weaveOk('trace', workloads[0].netns, workloads[1].address), /encrypted/);
    const [from, to] = workloads;
    const argv = pingArguments(to.address);
    const stream = new PingStream(a.lab.start(from.netns, argv, { label: 'ping' }));
    restartRouter(lab, homes[1], 30_000);
    await waitFor('loss of the direct link', 20_000, async () => {
      return (await a.report()).WeaveNet?.counters['direct-links-lost'] === 1;
    });
    await stream.waitForReply();
    await waitFor('direct link again', 60_000, isDirect);
    for (const host of open) await host.stopRouter();
    assert.ok(await workloads[0].reaches(workloads[1].address), 'without any relay');
    await startMesh(open, { password: PASSWORD });
    await waitFor('relay', 30_000, async () => (await a.connections()).length > 0);
    await stream.waitForReply();
    stream.stop();
    reportDuration('nat-restart-pause', stream.longestPauseMs());
  },
);

e2e(
  'NATed hosts with a direct link keep their names and rules while the only public host is off',
  [],
  async (lab) => {
    const { open, homes } = hostsBehindNat(lab, ['strict', 'strict']);
    const [server] = open;
    lab.hasDns = true;
    const [a, b] = homes.map(({ host }) => host) as [Host, Host];
    const options = { password: PASSWORD, args: NAMED_ARGS };
    await server.startRouter(options);
    for (const host of [a, b]) {
      await host.startRouter({ ...options, peers: [server.address] });
      await host.waitEstablished(server);
    }
    const [web, other] = [await Member.attach(a, ['web']), await Member.attach(a, ['other'])];
    const replica = await Member.attach(a, ['replica', 'web']);
    const db = await Member.attach(b, ['db'], [5432]);
    await changeRule(server, 'web db:5432');
    const isEnforced = async (): Promise<boolean> =>
      (await web.reaches(db.ipv4, 5432)) && !(await other.reaches(db.ipv4, 5432));
    const resolves = async (name: string): Promise<boolean> =>
      (await a.weaveOk('status', 'dns')).split('\n').some((line) => line.startsWith(`${name} `));
    const isWarning = async (host: Host): Promise<boolean> =>
      (await host.weave('status')).stdout.includes('only a direct path through NAT is left');
    await waitForProtection('the rule', 20_000, isEnforced);
    await waitFor('direct link', 30_000, async () => (await lineAbout(a, b)).includes('direct'));

    lab.ip(server.netns, ['link set eth0 down']);
    await server.stopRouter('SIGKILL');
    for (const host of [a, b]) await waitFor('the warning', 70_000, () => isWarning(host));
    // Outlast the five seconds for which an unreachable host's names are kept.
    await holdFor(7_000);
    for (const { netns } of [web, db]) lab.ip(netns, ['neigh flush all']);
    assert.ok(await resolves('db'));
    assert.equal((await a.api('GET', '/readyz')).status, 200);
    await waitForProtection('the rule without the public host', 3_000, isEnforced);
    assert.match(await lineAbout(a, b), /direct through NAT rtt=[\d.]+ms loss=/);
    assert.match((await a.weave('rmpeer', b.name)).stderr, /reachable over a direct link/);
    assert.ok(await replica.reaches(db.ipv4, 5432, 5000));
    await a.weaveOk('dns-remove', replica.netns, '-h', 'web.weave.local');
    await waitForProtection(
      'the loss of a name that the other host cannot learn',
      5_000,
      async () => !(await replica.reaches(db.ipv4, 5432)) && (await isEnforced()),
    );
    await b.weaveOk('dns-add', '10.36.0.250', '-h', 'later.weave.local');

    lab.ip(server.netns, ['link set eth0 up']);
    await server.startRouter(options);
    await waitFor('the new name', 40_000, () => resolves('later'));
    await waitFor('the end of the warning', 10_000, async () => !(await isWarning(a)));
    assert.ok(await isEnforced());
  },
);

e2e(
  'a port mapping on the NAT gateway allows a direct inbound connection',
  ['miniupnpd'],
  async (lab) => {
    const { homes, workloads } = await start(lab, ['random', 'random'], ([home]) => {
      mapPorts(lab, home as Home);
    });
    const a = homes[0].host;
    const b = homes[1].host;
    await waitFor('connection', 60_000, async () => {
      await workloads[0].reaches(workloads[1].address);
      return (await b.connections()).some(
        ({ Address, State }) => Address === '198.51.100.103:6783' && State === 'established',
      );
    });
    assert.doesNotMatch(await lineAbout(a, b), /relayed/);
  },
);
