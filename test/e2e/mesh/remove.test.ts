/**
 * Tests `weave remove` and `weave password rotate`, and follows the advice that they print.
 *
 *   [h1] … [h4] ── switch
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ByteWriter } from '../../../lib/core/bytes.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import {
  encodeSignedRecords,
  HOST_RECORD_TYPE,
  MAX_RECORD_VERSION,
} from '../../../mesh/records/signed-record.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

/** Time allowed for every host to disconnect from the removed host. */
const DROP_DEADLINE_MS = 5_000;
const KNOWN_DEADLINE_MS = 15_000;
const AGENT = join(projectRoot, 'test/support/traffic/gossip-agent.ts');

const passwordFile = (host: Host): string => join(host.folder, 'password');
const passwordOf = (host: Host): string => readFileSync(passwordFile(host), 'utf8').trim();

async function start(host: Host, peers: readonly Host[], password?: string): Promise<void> {
  if (password !== undefined) writeFileSync(passwordFile(host), `${password}\n`, { mode: 0o600 });
  const args = ['--password-file', passwordFile(host)];
  await host.startRouter({ args, peers: peers.map(({ address }) => address) });
}

async function startAll(hosts: readonly Host[]): Promise<void> {
  for (const host of hosts) await start(host, hosts.slice(0, hosts.indexOf(host)), PASSWORD);
  for (const host of hosts) await waitNeighbours(host, hosts);
}

const neighbours = async (host: Host): Promise<string[]> =>
  ((await host.report()).WeaveNet?.connections ?? [])
    .flatMap(({ peer, overlay }) => (peer === null || overlay === null ? [] : [peer]))
    .sort();

/** Waits until the host is connected to exactly these hosts. */
async function waitNeighbours(
  host: Host,
  hosts: readonly Host[],
  limitMs = KNOWN_DEADLINE_MS,
): Promise<void> {
  const wanted = hosts.filter((other) => other !== host).map(({ name }) => name);
  await waitFor(`${host.label} to connect to ${wanted}`, limitMs, async () => {
    const found = await neighbours(host);
    if (found.join() === wanted.sort().join()) return true;
    throw new Error(`it is connected with ${found}`);
  });
}

/**
 * Returns whether to copy a file. Skips sockets, locks and temporary files, which the running
 * router may rename.
 */
const isState = (path: string): boolean => !/(\.sock|\.new|\.next|lock)$/.test(path);

/** Copies the host's state directory. Returns a function that restores the copy. */
function copyDisk(host: Host): () => void {
  const copy = join(host.lab.folder, `copy-of-${host.label}`);
  cpSync(host.folder, copy, { recursive: true, filter: isState });
  return () => cpSync(copy, host.folder, { recursive: true });
}

/** Returns a join token from an admin. */
async function issueToken(admin: Host, ...options: string[]): Promise<string> {
  return /weave-\S+/.exec(await admin.weaveOk('join-token', ...options))?.[0] ?? '';
}

/** Joins a host whose router is not running. The caller must run `weave stop` at the end. */
async function joinAndLaunch(host: Host, admin: Host, token: string, range = ''): Promise<void> {
  // Without --config, the command would save its options in the test machine's /etc/weave.
  const config = join(host.folder, 'empty.yaml');
  writeFileSync(config, '');
  await host.weaveOk(
    ...['join', admin.address, token, '--name', host.name, '--nickname', host.nickname],
    ...['--socket', host.socketPath, '--docker-api=', `--ipalloc-range=${range}`, '--no-expose'],
    ...['--no-dns', '--db-prefix', `${host.folder}/db`, '--log-file', `${host.folder}/log`],
    ...['--password-file', passwordFile(host), '--config', config, '--lanes=0'],
    ...['--plugin-mesh-socket=', '--plugin-socket='],
  );
}

const promote = async (host: Host, admin: Host): Promise<string> =>
  await host.weaveOk('join', admin.address, await issueToken(admin, '--admin'));

/** Waits until the output of a command matches, and returns that output. */
async function waitForOutput(host: Host, command: string, pattern: RegExp): Promise<string> {
  let output = '';
  await waitFor(`'weave ${command}' on ${host.label}`, KNOWN_DEADLINE_MS, async () => {
    output = await host.weaveOk(...command.split(' '));
    assert.match(output, pattern);
    return true;
  });
  return output;
}

e2e('a removed admin cannot rejoin using a backup of its state', [], async (lab) => {
  const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
  const [h1, h2, stolen, off] = hosts;
  await startAll(hosts);
  const restore = copyDisk(stolen);
  await off.stopRouter();
  await waitNeighbours(h1, [h1, h2, stolen]);
  // Until the other hosts have announced the closed links, host4 seems reachable through them.
  await waitFor('host4 to leave the topology', KNOWN_DEADLINE_MS, async () =>
    ((await h1.report()).Router.Peers ?? []).every(({ Name }) => Name !== off.name),
  );
  const { code, stdout, stderr } = await h1.weave('remove', '--yes', stolen.nickname);
  assert.equal(code, 0, stderr);
  assert.match(
    stderr,
    /These entries will be kept \(newest first\):\n.*\n.* host4 .*\n.* host2 .*\n/,
  );
  assert.ok(
    stdout.startsWith(`Removed host3.\nThe new password is in ${passwordFile(h1)}.`),
    stdout,
  );
  assert.match(stdout, /^host4, host2 are now workers\./m);
  assert.match(stdout, /^Warning: host4 is an unreachable admin\./m);
  assert.doesNotMatch(stdout, /no other host has confirmed/);
  for (const host of [h1, h2]) await waitNeighbours(host, [h1, h2], DROP_DEADLINE_MS);
  assert.match(await h2.weaveOk('status', 'members'), /host3\) .* revoked +removed by host1$/m);
  const status = await h2.weaveOk('status');
  assert.match(status, /Role: worker since host1 took the network over or changed its password/);
  // The only warning is about the former password, which is still in the password file.
  assert.doesNotMatch(status, /(Fault|Warning): (?!the password in \S+ is not the current)/);
  await waitForOutput(
    h2,
    'events',
    /host1 changed the network password\n.*host3 was removed by host1/,
  );
  const newest = passwordOf(h1);
  assert.match(newest, /^weave3-/);
  for (const host of [h2, stolen]) assert.notEqual(passwordOf(host), newest);

  await stolen.stopRouter();
  restore();
  await start(stolen, [h1, h2, off]);
  await waitForOutput(stolen, 'status', /Fault: .*this host was removed from the network/);
  // An admin that was offline during the removal dials the removed host as well as the others.
  await start(off, [h1, h2, stolen]);
  for (const host of [h1, h2, off]) await waitNeighbours(host, [h1, h2, off]);
  await waitNeighbours(stolen, [], DROP_DEADLINE_MS);
  assert.equal((await off.report()).WeaveNet?.members?.role, 'worker');

  await promote(h2, h1);
  assert.equal(passwordOf(h2), newest);
  // The removed host can return only as a new member, using a join token.
  await stolen.stopRouter();
  await joinAndLaunch(stolen, h2, await issueToken(h2));
  for (const host of hosts) await waitNeighbours(host, hosts);
  assert.notEqual(passwordOf(stolen), newest);
  await stolen.weaveOk('stop');
});

e2e('removing a worker keeps the password, and only an admin can do it', [], async (lab) => {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [admin, worker, stolen] = hosts;
  await start(admin, [], PASSWORD);
  const token = await issueToken(admin, '--uses', '3');
  for (const host of [worker, stolen]) await joinAndLaunch(host, admin, token);
  for (const host of hosts) await waitNeighbours(host, hosts);
  for (const command of ['remove --yes host2', 'password rotate --yes', 'rmpeer host2']) {
    const { stderr } = await stolen.weave(...command.split(' '));
    assert.match(stderr, /host3 is a worker\. Run this command on an admin: host1\./);
  }
  await waitForOutput(admin, 'events', /host3 was admitted as a worker by host1/);

  const { stdout, stderr } = await admin.weave('remove', '--yes', stolen.nickname);
  assert.match(stderr, /joined with the same token.*\n.*\n.* worker .* host2 /);
  const id = /^Removed host3\.\nRevoked the join token (\w+)\. .*--ttl 1h --uses 3'\.\n$/.exec(
    stdout,
  )?.[1];
  assert.ok(id, stdout);
  assert.match(await admin.weaveOk('join-token', 'list'), /worker +revoked .* 2\/3 +host2$/m);
  assert.match(await admin.weaveOk('join-token', 'revoke', id), /already revoked/);
  assert.equal(passwordOf(admin), PASSWORD);
  for (const host of [admin, worker]) await waitNeighbours(host, [admin, worker], DROP_DEADLINE_MS);
  await waitForOutput(stolen, 'status', /Fault: this host was removed from the network/);
  await waitForOutput(worker, 'events', /host3 was removed by host1/);
  // `weave reset` sends this request, which needs no admin.
  assert.equal((await worker.api('DELETE', '/peer')).status, 204);
  for (const host of [worker, stolen]) await host.weaveOk('stop');
});

e2e(
  'removing three dead hosts out of five frees their addresses on every host',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 5).hosts as [Host, Host, Host, Host, Host];
    const [h1, h2, ...dead] = hosts;
    const launch = async (host: Host): Promise<void> => {
      await host.startRouter({
        args: ['--password-file', passwordFile(host), '--ipalloc-range', '10.32.0.0/24'],
        peers: hosts.filter((other) => other !== host).map(({ address }) => address),
      });
    };
    const owners = async (host: Host): Promise<string[]> =>
      ((await host.report()).WeaveNet?.ipam?.owners ?? []).map(({ peer }) => peer).sort();
    const waitForgotten = (host: Host) =>
      waitFor(`${host.label} to forget the removed hosts`, KNOWN_DEADLINE_MS, async () => {
        assert.deepEqual(await owners(host), [h1.name, h2.name]);
        assert.deepEqual((await host.report()).Router.Targets?.length, 1);
        for (const view of [[], ['ipam'], ['connections'], ['peers']])
          assert.doesNotMatch(
            await host.weaveOk('status', ...view),
            /host[345]|unreachable|failed/,
          );
        return true;
      });
    for (const host of hosts) writeFileSync(passwordFile(host), PASSWORD, { mode: 0o600 });
    await Promise.all(hosts.map(launch));
    for (const host of hosts) await waitNeighbours(host, hosts);
    for (const host of hosts)
      assert.equal((await host.api('POST', `/ip/${host.label}`)).status, 200);
    await waitFor('five owners', KNOWN_DEADLINE_MS, async () => (await owners(h2)).length === 5);
    for (const host of dead) await host.stopRouter('SIGKILL');

    // The first removal rotates the password, which makes the others workers. h2 misses the last.
    for (const host of dead) {
      if (host === dead.at(-1)) await h2.stopRouter('SIGKILL');
      await h1.weaveOk('remove', '--yes', host.nickname);
      await waitFor('the release', KNOWN_DEADLINE_MS, async () => {
        return !(await owners(h1)).includes(host.name);
      });
    }
    await launch(h2);
    for (const host of [h1, h2]) await waitForgotten(host);
    for (const host of [h1, h2]) await host.stopRouter();
    await Promise.all([h1, h2].map(launch));
    for (const host of [h1, h2]) await waitForgotten(host);

    // A host that joins again under its peer name keeps its new addresses during an outage.
    const [back] = dead;
    await joinAndLaunch(back, h1, await issueToken(h1), '10.32.0.0/24');
    assert.equal((await back.api('POST', '/ip/new')).status, 200);
    await back.weaveOk('stop');
    await waitNeighbours(h1, [h1, h2]);
    assert.match(await h1.weaveOk('status', 'ipam'), /host3/);
    assert.deepEqual(await owners(h1), [h1.name, h2.name, back.name]);
  },
);

e2e('removing a worker revokes its token even while the issuer is stopped', [], async (lab) => {
  const [issuer, other, worker] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  await startAll([issuer, other]);
  const token = await issueToken(issuer, '--uses', '9');
  const unrelated = await issueToken(issuer);
  await joinAndLaunch(worker, issuer, token);
  await waitForOutput(other, 'status members', /host3/);
  await issuer.stopRouter();
  assert.match(await other.weaveOk('remove', '--yes', 'host3'), /Revoked the join token .* host1/);
  await start(issuer, [other], PASSWORD);
  assert.match((await worker.weave('join', issuer.address, token)).stderr, /an admin revoked it/);
  await worker.weaveOk('join', issuer.address, unrelated);
  await worker.weaveOk('stop');
});

e2e('--since drops a second host that an attacker joined with the password', [], async (lab) => {
  const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
  const [h1, h2, stolen, second] = hosts;
  await startAll([h1, h2, stolen]);
  const since = new Date().toISOString();
  await start(second, [h2], passwordOf(stolen));
  for (const host of hosts) await waitNeighbours(host, hosts);
  await waitForOutput(h1, 'events', /host4 became an admin by using the password/);
  const { code, stderr } = await h1.weave('remove', '--yes', '--since', since, stolen.nickname);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /will be dropped:\n.*\n.* host4 .*\nThese entries will be kept/);
  for (const host of [h1, h2]) await waitNeighbours(host, [h1, h2]);
  assert.match(await h2.weaveOk('status', 'members'), /host4\) .* revoked +removed by host1$/m);
});

e2e('after concurrent rotations, one join by admin token merges the two sides', [], async (lab) => {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, h2, h3] = hosts;
  await startAll(hosts);
  await h1.stopRouter();
  await h2.weaveOk('password', 'rotate', '--yes');
  for (const host of [h2, h3]) await host.stopRouter();
  await start(h1, [h2, h3]);
  assert.match(await h1.weaveOk('password', 'rotate', '--yes'), /no other host has confirmed/);
  await start(h2, [h1]);
  await start(h3, [h1, h2]);
  for (const host of [h1, h2]) {
    await waitForOutput(host, 'status', /another network password is in use .*join-token --admin/);
  }
  await promote(h2, h1);
  for (const host of hosts) await waitNeighbours(host, hosts, 60_000);
  assert.equal(passwordOf(h2), passwordOf(h1));
  for (const host of hosts)
    assert.doesNotMatch(await host.weaveOk('status'), /(another|different) network/);
});

e2e(
  'a rotation keeps a host even if an attacker forges a record saying that it left',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
    const [h1, h2, off, attacker] = hosts;
    const members = [h1, h2, off];
    await startAll(members);
    await off.stopRouter();
    const hasLeft = new ByteWriter().u64be(1n).u8(2).finish();
    const page = { origin: parsePeerName(off.name), recordType: HOST_RECORD_TYPE.host, number: 0 };
    const [payload] = encodeSignedRecords([
      { ...page, version: MAX_RECORD_VERSION, content: hasLeft, signature: null },
    ]);
    const argv = [process.execPath, AGENT, h1.address, 'records', (payload as Uint8Array).toHex()];
    const { code, stderr } = await lab.exec(attacker.netns, argv, {
      env: { WEAVE_PASSWORD: PASSWORD },
    });
    assert.equal(code, 0, stderr);
    await waitFor('the forged record to be rejected', KNOWN_DEADLINE_MS, async () => {
      return (await h1.report()).WeaveNet?.counters['records-forged'] === 1;
    });
    // `weave forget` on another member does not exclude the host either.
    await h2.weaveOk('forget', off.address);
    assert.match(
      await h1.weaveOk('password', 'rotate', '--yes'),
      /host3 is unreachable, and will learn of the change when it reconnects/,
    );
    await start(off, [h1]);
    for (const host of members) await waitNeighbours(host, members);
  },
);
