/**
 * Tests NAT traversal. Hosts behind NATs connect directly where possible, and otherwise report why
 * they are relayed. See test/support/lab/homes.ts for the topology.
 *
 * @tools conntrack miniupnpd
 */
import assert from 'node:assert/strict';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { listAbsentHosts } from '../../../lib/health/host-health.ts';
import { reportDuration } from '../../support/durations.ts';
import { e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import {
  type Home,
  hostsBehindNat,
  mapPorts,
  type NatType,
  restartRouter,
} from '../../support/lab/homes.ts';
import { type Host, steppableClock } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { changeRule, Member, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PingStream, pingArguments } from '../../support/traffic/ping-stream.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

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
  'NATed hosts share names and rules, and recover from faults, while the only public host is off',
  ['conntrack'],
  async (lab) => {
    const { open, homes } = hostsBehindNat(lab, ['strict', 'strict']);
    const [server] = open;
    const home = homes[1] as Home;
    lab.hasDns = true;
    const [a, b] = homes.map(({ host }) => host) as [Host, Host];
    const options = { password: PASSWORD, args: NAMED_ARGS };
    const startHome = (host: Host) =>
      host.startRouter({ ...options, peers: [server.address], env: steppableClock(10_000) });
    await server.startRouter(options);
    for (const host of [a, b]) {
      await startHome(host);
      await host.waitEstablished(server);
    }
    const [web, other] = [await Member.attach(a, ['web']), await Member.attach(a, ['other'])];
    const db = await Member.attach(b, ['db'], [5432]);
    await waitFor('direct link', 30_000, async () => {
      return (await other.reaches(db.ipv4, 5432)) && (await lineAbout(a, b)).includes('direct');
    });

    lab.ip(server.netns, ['link set eth0 down']);
    await server.stopRouter('SIGKILL');
    /** Waits until a host reports exactly these hosts as absent, and therefore not OK. */
    const expectAbsent = async (host: Host, absent: readonly Host[]): Promise<void> => {
      await waitFor(`the absent hosts in the status of ${host.label}`, 70_000, async () => {
        const report = fromServedReport({ ...(await host.report()) });
        const listed = listAbsentHosts(report).map(({ nickname }) => nickname);
        return `${listed.sort()}` === `${absent.map(({ nickname }) => nickname)}`;
      });
      assert.doesNotMatch((await host.weave('status')).stdout, /^OK/);
    };
    for (const host of [a, b]) await expectAbsent(host, [server]);
    await changeRule(a, 'web db');
    const isEnforced = async (): Promise<boolean> =>
      (await web.reaches(db.ipv4, 5432)) && !(await other.reaches(db.ipv4, 5432));
    await waitForProtection('the new rule', 20_000, isEnforced);
    assert.equal((await a.api('GET', '/readyz')).status, 200);
    assert.match((await a.weave('rmpeer', b.name)).stderr, /is alive and still connected/);

    const expectRecovery = async (name: string): Promise<void> => {
      await b.weaveOk('dns-add', '10.36.0.250', '-h', `${name}.weave.local`);
      await waitFor(`the name ${name}`, 40_000, async () =>
        (await a.weaveOk('status', 'dns')).split('\n').some((line) => line.startsWith(`${name} `)),
      );
      await waitFor(`traffic ${name}`, 30_000, () => web.reaches(db.ipv4, 5432));
      assert.ok(!(await other.reaches(db.ipv4, 5432)), `the rule is not enforced ${name}`);
      await waitFor(`RTT and loss ${name}`, 20_000, async () =>
        /established .* direct through NAT .*rtt=[\d.]+ms loss=/.test(await lineAbout(a, b)),
      );
      for (const host of [a, b]) await expectAbsent(host, [server]);
    };
    await expectRecovery('without-server');

    // A veth passes a GSO batch as one packet, which the filter would take for an oversized one.
    for (const { netns } of [a, b]) lab.ip(netns, ['link set eth0 gso_max_segs 1']);
    lab.nft(
      home.router,
      `table ip narrow {
        chain line { type filter hook forward priority -10; meta length > 1300 drop; }
      }`,
    );
    const largePing = ['ping', '-c1', '-W1', '-s1348', db.ipv4];
    await waitFor('large frames on a narrow line', 60_000, async () => {
      return (await lab.exec(web.netns, largePing)).code === 0;
    });
    await expectRecovery('after-lower-mtu');

    const countOpened = async () => (await b.report()).WeaveNet?.counters['direct-links-opened'];
    const opened = (await countOpened()) ?? 0;
    b.router?.kill('SIGWINCH');
    await waitFor('a session with new keys', 30_000, async () => (await countOpened()) !== opened);
    await expectRecovery('after-clock-step');

    home.cutLine();
    await waitFor('the end of the session', 70_000, async () => {
      await web.reaches(db.ipv4, 5432);
      return !(await lineAbout(a, b)).includes('established');
    });
    await expectAbsent(a, [server, b]);
    home.flushNat();
    home.restoreLine();
    await expectRecovery('after-outage');

    for (const host of [a, b]) await host.stopRouter();
    for (const host of [a, b]) await startHome(host);
    await expectRecovery('after-restart');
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
