/**
 * Tests joins when the only admin is behind NAT, with the commands that are printed.
 *
 *   [home] ── NAT ──┬── NAT ── [third]
 *               [server]
 */

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { problemsOf } from '../../../lib/health/problem-list.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { e2e } from '../../support/e2e.ts';
import { hostsBehindNat } from '../../support/lab/homes.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';
import {
  DEADLINE_MS,
  isAdmin,
  passwordFile,
  passwordOf,
  waitConnections,
  withPasswordFile,
} from './join-rig.ts';

function createHosts(lab: Lab) {
  const {
    open: [server, gateway],
    homes,
  } = hostsBehindNat(lab, ['strict', 'strict']);
  const [home, third] = homes.map(({ host }) => host) as [Host, Host];
  lab.ip(server.netns, [`route add default via ${gateway.address}`]);
  writeFileSync(join(lab.folder, 'empty.yaml'), '');
  for (const host of [server, home])
    writeFileSync(passwordFile(host), generateNetworkPassword(systemRandom), { mode: 0o600 });
  return { server, home, third };
}

/** The router's options. Each host allocates an address for itself, as it does by default. */
const optionsOf = (host: Host): string[] =>
  withPasswordFile(host).filter((word) => word !== '--no-expose');
const launch = (host: Host) => host.weaveOk('launch', ...optionsOf(host));

/** Returns the arguments of the command that `weave join-token` prints. */
async function invite(issuer: Host, ...flags: string[]): Promise<[string, string, string]> {
  const { peer, token } = JSON.parse(await issuer.weaveOk('join-token', '--output=json', ...flags));
  return ['join', peer, token];
}

const waitUntilListening = (host: Host) =>
  waitFor('the waiting host', DEADLINE_MS, async () =>
    (await host.lab.exec(host.netns, ['ss', '-ltn'])).stdout.includes(':6783'),
  );

async function assertHealthy(...hosts: Host[]): Promise<void> {
  for (const host of hosts) {
    await waitFor(`no problems on ${host.label}`, DEADLINE_MS, async () => {
      const report = await host.report();
      assert.deepEqual(problemsOf(fromServedReport(report)), []);
      return report.Router.Peers?.length === hosts.length;
    });
    assert.doesNotMatch(await host.weaveOk('status'), /warning/i);
  }
}

e2e(
  'an admin at home dials a waiting server, through which a third host then joins',
  [],
  async (lab) => {
    const { server, home, third } = createHosts(lab);
    // All hosts of the lab derive the same name, and a clash would need a second connection.
    await home.weaveOk('launch', ...optionsOf(home), '--name=02:00:00:00:00:03');
    const joining = server.weave(...(await invite(home)), ...optionsOf(server));
    await waitUntilListening(server);
    lab.nft(
      server.netns,
      `table ip probes { chain out { type filter hook output priority 0; ip daddr 192.168.0.0/16 counter; }; }
    table ip once { chain in { type filter hook input priority 0; tcp dport 6783 tcp flags syn limit rate over 1/hour burst 1 packets drop; }; }`,
    );
    await home.weaveOk('connect', server.address);
    // The server has joined, but has no peer to dial and cannot be dialled yet.
    const ipam = await waitFor('an address request', DEADLINE_MS, async () => {
      const { IPAM } = await server.report();
      return Boolean(IPAM?.Paxos?.Quorum || IPAM?.Entries?.length) && IPAM;
    });
    assert.deepEqual(
      ipam.Entries ?? [],
      [],
      `${SAFETY_VIOLATION}: the server divided the range alone`,
    );
    lab.nft(server.netns, 'delete table ip once');
    const { code, stderr } = await joining;
    assert.equal(code, 0, stderr);
    assert.match(stderr, /^ +weave connect 198\.51\.100\.1$.*as a worker/ms);

    const command = await invite(home);
    assert.equal(command[1], `${home.address},${server.address}`);
    await home.weaveOk('stop');
    const offline = await third.weave(...command, ...optionsOf(third));
    assert.match(
      `${offline.code} ${offline.stderr}`,
      /^7 .*issued the token is not connected; start it/,
    );
    await launch(home);
    await waitConnections(server, 1);
    await server.weaveOk('stop');
    await launch(server);
    await waitConnections(server, 1);
    const wrong = await third.weave(
      'join',
      command[1],
      `weave-${'A'.repeat(54)}`,
      ...optionsOf(third),
    );
    assert.match(`${wrong.code} ${wrong.stderr}`, /^1 .*token is unknown.*get a new token/);
    await third.weaveOk(...command, ...optionsOf(third));
    await assertHealthy(home, server, third);
    assert.equal((await invite(home))[1], command[1]);
    const probes = await lab.exec(server.netns, ['nft', 'list table ip probes']);
    assert.match(probes.stdout, /counter packets 0 /);

    // A removed server needs a new key, and thus a second connection from the admin.
    await home.weaveOk('remove', '--yes', server.nickname);
    await server.weaveOk('stop');
    const returning = server.weaveOk(...(await invite(home)), ...optionsOf(server));
    await waitUntilListening(server);
    await home.weaveOk('connect', server.address);
    await returning;
  },
);

e2e(
  'a server that founded the network becomes a worker, and forwards returns and promotions',
  [],
  async (lab) => {
    const { server, home, third } = createHosts(lab);
    await launch(server);
    const oldPassword = passwordOf(server);
    const spare = await invite(server, '--admin');
    await home.weaveOk(...(await invite(server, '--hand-over')), ...optionsOf(home));
    await assertHealthy(home, server);
    assert.deepEqual(
      [await isAdmin(home), await isAdmin(server), passwordOf(server)],
      [true, false, ''],
    );
    assert.notEqual(passwordOf(home), oldPassword);
    assert.ok(
      !readFileSync(join(server.folder, 'dbmembers.json'), 'utf8').includes(passwordOf(home)),
    );
    assert.match((await third.weave(...spare, ...optionsOf(third))).stderr, /password has changed/);

    await third.weaveOk(
      ...(await invite(home, '--ephemeral', '--remove-after=3s')),
      ...optionsOf(third),
    );
    const waitForMembers = (count: number) =>
      waitFor(
        `${count} members`,
        DEADLINE_MS,
        async () => (await home.report()).WeaveNet?.members?.hosts.length === count,
      );
    await third.weaveOk('stop');
    await waitForMembers(2);
    await third.weaveOk('launch', ...optionsOf(third), server.address);
    await waitForMembers(3);
    await assertHealthy(home, server, third);

    for (const host of [third, server]) {
      await host.weaveOk(...(await invite(home, '--admin')));
      assert.ok(await isAdmin(host));
    }
    await assertHealthy(home, server, third);
  },
);
