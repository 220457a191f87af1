/**
 * Tests that hosts in homes and a cloud use every path that the underlay allows. They know only
 * the address in their join command. `npm run bench -- outages` measures the gaps.
 *
 * @tools conntrack dig
 */
import assert from 'node:assert/strict';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Internet, type Site } from '../../support/lab/sites.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';
import { issueToken, passwordFile, withPasswordFile } from './join-rig.ts';

const TOOLS = ['conntrack', 'dig'];
const DEADLINE_MS = 10_000;

const optionsOf = (host: Host): string[] => [
  ...withPasswordFile(host).filter((word) => !['--no-expose', '--no-dns'].includes(word)),
  `--name=${host.name}`,
];

function writeEtcFile({ lab, netns }: Host, name: string, text: string): void {
  const etc = `/etc/netns/${netns}`;
  mkdirSync(etc, { recursive: true });
  lab.onClose(() => rmSync(etc, { recursive: true, force: true }));
  writeFileSync(join(etc, name), text);
}

/** Replaces the test machine's resolver, whose address may be a private one. */
const usePublicResolver = (host: Host): void =>
  writeEtcFile(host, 'resolv.conf', 'nameserver 198.51.100.254\n');

async function foundNetwork(host: Host): Promise<void> {
  usePublicResolver(host);
  writeFileSync(join(host.lab.folder, 'empty.yaml'), '');
  writeFileSync(passwordFile(host), generateNetworkPassword(systemRandom), { mode: 0o600 });
  await host.weaveOk('launch', ...optionsOf(host));
}

async function joinCloud(host: Host, cloud: Site, peer = cloud.publicAddress()): Promise<void> {
  usePublicResolver(host);
  await host.weaveOk('join', peer, await issueToken(cloud.host), ...optionsOf(host));
}

const attach = (host: Host, name: string) => Workload.join(host, name, '--name', name);

const waitForTraffic = (from: Workload, to: Workload) =>
  waitFor(`traffic from ${from.label} to ${to.label}`, DEADLINE_MS, () => from.reaches(to.address));

const waitForName = (host: Host, { label, address }: Workload) =>
  waitFor(`the name ${label} on ${host.label}`, DEADLINE_MS, async () => {
    const dig = ['dig', '+short', '+tries=1', '-p6787', '@127.0.0.1', `${label}.weave.local`];
    return (await host.lab.exec(host.netns, dig)).stdout.trim() === address;
  });

/** Starts a workload, which an existing one must find and reach. That needs gossip and data. */
async function assertReachesNew(from: Workload, host: Host, name: string): Promise<void> {
  const to = await attach(host, name);
  await waitForName(from.host, to);
  await waitForTraffic(from, to);
}

/** Providers lock a server that sends packets to private addresses outside its own network. */
const assertNoPrivateProbes = (cloud: Site): void =>
  assert.deepEqual(cloud.listPrivateDestinations(), []);

e2e(
  'two hosts in a home keep working, and can restart, without the Internet',
  TOOLS,
  async (lab) => {
    const internet = new Internet(lab);
    const cloud = internet.addSite('cloud');
    const home = internet.addSite('strict', { size: 2 });
    const [a, b] = home.hosts as [Host, Host];
    await foundNetwork(cloud.host);
    for (const host of home.hosts) await joinCloud(host, cloud);
    // The workloads exchange no traffic before the outage, because that would open a path.
    const [web, db] = [await attach(a, 'web'), await attach(b, 'db')];
    await waitForName(a, db);
    await waitForName(b, web);

    home.cutLine();
    await waitForTraffic(web, db);
    await assertReachesNew(web, b, 'offline');
    for (const host of home.hosts) await host.weaveOk('stop');
    for (const host of home.hosts)
      await host.weaveOk('launch', ...optionsOf(host), cloud.publicAddress());
    await assertReachesNew(web, b, 'restarted');

    home.restoreLine();
    await assertReachesNew(web, cloud.host, 'online');
    assertNoPrivateProbes(cloud);
  },
);

e2e('data follows a new address behind a strict NAT, before TCP reconnects', TOOLS, async (lab) => {
  const internet = new Internet(lab);
  const [cloud, home] = [internet.addSite('cloud'), internet.addSite('strict')];
  await foundNetwork(cloud.host);
  await joinCloud(home.host, cloud);
  const [web, db] = [await attach(home.host, 'web'), await attach(cloud.host, 'db')];
  await home.host.waitEstablished(cloud.host);
  await waitForTraffic(web, db);

  // Without TCP, a recovery by timeout and reconnection cannot pass, however long the test waits.
  lab.nft(
    home.router,
    'table ip no_tcp { chain through { type filter hook forward priority 0; ip protocol tcp drop; }; }',
  );
  home.changeAddress();
  await waitForTraffic(web, db);
  lab.nft(home.router, 'delete table ip no_tcp');
  await assertReachesNew(web, cloud.host, 'moved');
  assertNoPrivateProbes(cloud);
});

/** Checks that traffic between two homes stops passing through the cloud, and works without it. */
async function assertDirect(cloud: Site, a: Host, b: Host): Promise<void> {
  const [web, db] = [await attach(a, 'web'), await attach(b, 'db')];
  const countRelayedBytes = async (): Promise<number> => {
    const path = '/sys/class/net/wan/statistics/rx_bytes';
    return Number((await a.lab.exec(cloud.router, ['cat', path])).stdout);
  };
  const pings = { count: 20, intervalSeconds: 0.02, payloadBytes: 1000 };
  await waitForTraffic(web, db);
  await waitFor('traffic that bypasses the cloud', DEADLINE_MS, async () => {
    const before = await countRelayedBytes();
    const { received } = await web.ping(db.address, pings);
    return (await countRelayedBytes()) - before < (received * pings.payloadBytes) / 2;
  });
  cloud.cutLine();
  await waitForTraffic(web, db);
  assertNoPrivateProbes(cloud);
}

e2e('two DS-Lite homes talk directly although the cloud has only IPv4', TOOLS, async (lab) => {
  const internet = new Internet(lab);
  const cloud = internet.addSite('cloud');
  const a = internet.addSite('cgnat', { hasIpv6: true }).host;
  const b = internet.addSite('cgnat', { hasIpv6: true }).host;
  await foundNetwork(cloud.host);
  for (const host of [a, b]) await joinCloud(host, cloud);
  await assertDirect(cloud, a, b);
});

e2e('two homes talk directly although only one reaches the cloud over IPv6', TOOLS, async (lab) => {
  const internet = new Internet(lab);
  const cloud = internet.addSite('cloud', { hasIpv6: true });
  const a = internet.addSite('lenient', { hasIpv6: true }).host;
  const b = internet.addSite('lenient').host;
  await foundNetwork(cloud.host);
  const names = [cloud.ipv6Address(), cloud.publicAddress()].map((ip) => `${ip} cloud.test\n`);
  for (const host of [a, b]) {
    writeEtcFile(host, 'hosts', names.join(''));
    await joinCloud(host, cloud, 'cloud.test');
  }
  await assertDirect(cloud, a, b);
});

e2e('a cloud host that joined by a private address outlives the first one', TOOLS, async (lab) => {
  const internet = new Internet(lab);
  const [cloud, home] = [internet.addSite('cloud', { size: 2 }), internet.addSite('strict')];
  const [first, second] = cloud.hosts as [Host, Host];
  await foundNetwork(first);
  await joinCloud(home.host, cloud);
  await waitFor('the public address in the join command', DEADLINE_MS, async () =>
    (await first.weaveOk('join-token')).includes(`${first.address},${cloud.publicAddress()}`),
  );
  await joinCloud(second, cloud, first.address);
  const web = await attach(home.host, 'web');
  await home.host.waitEstablished(second, DEADLINE_MS);

  lab.ip(cloud.router, [`link set ${first.label} down`]);
  await assertReachesNew(web, second, 'db');
  await home.host.weaveOk('stop');
  await home.host.weaveOk('launch', ...optionsOf(home.host));
  await assertReachesNew(web, second, 'restarted');
  assertNoPrivateProbes(cloud);
});
