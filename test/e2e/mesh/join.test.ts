/**
 * Tests `weave join` on real routers: roles, restarts, rejoining, reinstalled hosts and clones.
 *
 *   [h1] ── switch ── [h2]
 *             |
 *           [h3]
 */
import assert from 'node:assert/strict';
import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { listStateFiles } from '../../../api/io/state-files.js';
import { generateNetworkPassword } from '../../../core/crypto/network-password.js';
import { systemRandom } from '../../../sys/random.js';
import { e2e } from '../../support/e2e.js';
import type { Host } from '../../support/lab/host.js';
import type { Lab } from '../../support/lab/lab.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { Workload } from '../../support/lab/workload.js';
import { waitFor } from '../../support/wait.js';

const DEADLINE_MS = 25_000;
const RANGE = ['--ipalloc-range', '10.50.0.0/16'];

const passwordFile = (host: Host): string => join(host.folder, 'password');
const passwordOf = (host: Host): string => readFileSync(passwordFile(host), 'utf8').trim();
const hostKeyOf = (host: Host): string => readFileSync(join(host.folder, 'dbhost-key'), 'hex');
const nameOf = async (host: Host): Promise<string> => (await host.report()).Router.Name;

/** Returns the options that keep a router's files in the host's folder. The name is not set. */
const options = (host: Host): string[] => [
  ...['--socket', host.socketPath, '--nickname', host.nickname, '--no-expose', '--no-dns'],
  ...['--docker-api=', '--plugin-mesh-socket=', '--plugin-socket=', '--proxy=false', '--lanes=0'],
  '--config',
  join(host.lab.folder, 'empty.yaml'),
  ...['--db-prefix', join(host.folder, 'db'), '--log-file', join(host.folder, 'log')],
];
const withPasswordFile = (host: Host): string[] => [
  ...options(host),
  ...['--password-file', passwordFile(host)],
];

/** Creates the hosts, and founds a network with a generated password on the first one. */
async function foundNetwork(lab: Lab): Promise<[Host, Host, Host]> {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1] = hosts;
  writeFileSync(join(lab.folder, 'empty.yaml'), '');
  writeFileSync(passwordFile(h1), generateNetworkPassword(systemRandom), { mode: 0o600 });
  await h1.weaveOk('launch', ...withPasswordFile(h1), ...RANGE);
  return hosts;
}

async function issueToken(issuer: Host, ...flags: string[]): Promise<string> {
  return /weave-\S+/.exec(await issuer.weaveOk('join-token', ...flags))?.[0] ?? '';
}

/** Runs `weave join`, which must succeed, and returns its messages. */
async function joinWith(host: Host, issuer: Host, token: string): Promise<string> {
  const run = (...options: string[]) => host.weave('join', issuer.address, token, ...options);
  const isRunning = (await host.weave('report')).code === 0;
  const { code, stderr } = await run(...(isRunning ? [] : withPasswordFile(host)));
  assert.equal(code, 0, stderr);
  return stderr;
}

const isAdmin = async (host: Host): Promise<boolean> => (await host.weave('join-token')).code === 0;

const waitConnections = (host: Host, count: number): Promise<unknown> =>
  waitFor(`${count} connections of ${host.label}`, DEADLINE_MS, async () => {
    const established = (await host.connections()).filter(({ State }) => State === 'established');
    return established.length === count && established.every(({ Info }) => /^encrypted/.test(Info));
  });

const waitStatus = (host: Host, pattern: RegExp): Promise<unknown> =>
  waitFor(`${pattern} on ${host.label}`, DEADLINE_MS, async () => {
    const { stdout } = await host.weave('status');
    if (pattern.test(stdout)) return true;
    throw new Error(stdout);
  });

/** Waits until `weave doctor` fails with the given output. */
const waitFault = (host: Host, pattern: RegExp): Promise<unknown> =>
  waitFor(`${pattern} on ${host.label}`, DEADLINE_MS, async () => {
    const { code, stdout } = await host.weave('doctor');
    if (code === 1 && pattern.test(stdout)) return true;
    throw new Error(stdout);
  });

/** Copies a host's state and password file, as cloning its disk would. */
function cloneDisk(from: Host, to: Host): void {
  const isState = (path: string): boolean =>
    path === from.folder || /^(password|db(?!.*(lock|\.new|\.next)$).*)$/.test(basename(path));
  cpSync(from.folder, to.folder, { recursive: true, filter: isState });
}

e2e(
  'a worker uses encryption without storing the password, and can be promoted to admin without a restart',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    writeFileSync(passwordFile(h2), 'the password of an earlier network\n', { mode: 0o600 });
    assert.match(await joinWith(h2, h1, await issueToken(h1)), /as a worker/);
    assert.equal(passwordOf(h2), '');
    assert.equal(await isAdmin(h2), false);
    for (const path of listStateFiles(join(h2.folder, 'db'))) {
      const content = readFileSync(path, 'latin1');
      const password = Buffer.from(passwordOf(h1));
      assert.ok(
        !content.includes(`${password}`) && !content.includes(password.toString('hex')),
        path,
      );
    }
    const w1 = await Workload.join(h1, 'w1');
    const w2 = await Workload.join(h2, 'w2');

    const launch = ['launch', ...RANGE, h1.address];
    await h2.weaveOk('stop');
    await h2.weaveOk(...launch, ...options(h2), '--password=', '--min-protocol-version=3');
    await waitConnections(h2, 1);
    await h2.weaveOk(...launch, ...withPasswordFile(h2), '--take-over');
    await waitFor('a reply after the take-over', DEADLINE_MS, () => w2.reaches(w1.address));
    assert.equal(passwordOf(h2), '');

    const key = hostKeyOf(h2);
    const token = await issueToken(h1, '--admin');
    const pings = w2.ping(w1.address, { count: 300, intervalSeconds: 0.01 });
    assert.match(await joinWith(h2, h1, token), /as an admin/);
    const { sent, received, output } = await pings;
    assert.equal(received, sent, output);
    assert.deepEqual(
      [await isAdmin(h2), passwordOf(h2), hostKeyOf(h2)],
      [true, passwordOf(h1), key],
    );
    assert.match(await joinWith(h2, h1, token), /nothing was changed/);
    const demotion = await h2.weave('join', h1.address, await issueToken(h1));
    assert.match(`${demotion.code} ${demotion.stderr}`, /^1 this host is an admin/);
  },
);

e2e(
  'weave join waits for its admin, picks a working address, and can be repeated in every state',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    const token = await issueToken(h1);
    const other = await issueToken(h1);
    const repeat = async (text: string, ...extra: string[]): Promise<boolean> => {
      const args = [`10.0.2.15,${h1.address}`, text, ...withPasswordFile(h2), ...extra];
      const result = JSON.parse(await h2.weaveOk('join', ...args, '--output=json'));
      assert.equal(result.role, 'worker');
      return result.changed;
    };
    await h1.weaveOk('stop');
    const twice = Promise.all([repeat(token, '--wait=2m'), repeat(token, '--wait=2m')]);
    const early = await h2.weave('join', h1.address, token, ...withPasswordFile(h2));
    assert.match(`${early.code} ${early.stderr}`, /^7 .*add --wait/s);
    await h1.weaveOk('launch', ...withPasswordFile(h1), ...RANGE);
    assert.deepEqual((await twice).sort(), [false, true]);
    assert.deepEqual((await h2.report()).Router.Targets, [h1.address]);
    const identity = [await nameOf(h2), hostKeyOf(h2)];

    assert.equal(await repeat(other), false);
    assert.deepEqual(
      [await repeat(token, '--mtu=1300'), await repeat(token, '--mtu=1300')],
      [true, false],
    );
    await h2.weaveOk('stop');
    await waitConnections(h1, 0);
    assert.equal(await repeat(other), true);
    const listed = JSON.parse(await h1.weaveOk('join-token', 'list', '--output=json'));
    assert.deepEqual(
      listed.tokens.map(({ uses }: { uses: number }) => uses),
      [1, 0],
    );

    await Promise.all([h1.weaveOk('stop'), h2.weaveOk('stop')]);
    assert.equal(await repeat(token), true);
    assert.equal((await h2.report()).IPAM?.Range, RANGE[1]);
    assert.deepEqual([await nameOf(h2), hostKeyOf(h2)], identity);
  },
);

e2e('a host that was removed while it was stopped does not count as joined', [], async (lab) => {
  const [h1, h2] = await foundNetwork(lab);
  const token = await issueToken(h1, '--uses=5');
  await joinWith(h2, h1, token);
  const key = hostKeyOf(h2);
  await h2.weaveOk('stop');
  await h1.weaveOk('remove', '--yes', '--force', h2.nickname);
  const { code, stderr } = await h2.weave('join', h1.address, token, ...withPasswordFile(h2));
  assert.match(`${code} ${stderr}`, /^1 .*no longer valid/s);
  await joinWith(h2, h1, await issueToken(h1));
  assert.notEqual(hostKeyOf(h2), key);
});

e2e('a worker with corrupt state refuses to start until it joins again', [], async (lab) => {
  const [h1, h2] = await foundNetwork(lab);
  await joinWith(h2, h1, await issueToken(h1));
  await h2.weaveOk('stop');
  writeFileSync(join(h2.folder, 'dbmembers.json'), '{');
  for (const password of [['--password='], ['--password-file', passwordFile(h2)]]) {
    const { code, stderr } = await h2.weave('launch', ...options(h2), ...password);
    assert.equal(code, 1);
    assert.match(stderr, /belongs to an encrypted network, but .* is missing or corrupt/);
  }
  assert.equal(passwordOf(h2), '');
  await joinWith(h2, h1, await issueToken(h1));
});

e2e(
  'a removed host rejoins with a new key without being stopped, and keeps its workloads',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    const reusable = await issueToken(h1, '--uses=5');
    await joinWith(h2, h1, reusable);
    const w1 = await Workload.join(h1, 'w1');
    const w2 = await Workload.join(h2, 'w2');
    const name = await nameOf(h2);
    const key = hostKeyOf(h2);
    await h1.weaveOk('remove', '--yes', name);
    await waitConnections(h1, 0);
    await waitStatus(h2, /Warning: this host was removed from the network/);
    const advice = /this host was removed from the network.*'weave join-token'/s;
    assert.match((await h2.api('POST', '/ip/late')).body, advice);
    assert.match((await h2.weave('ipam', 'check')).stdout, advice);
    assert.match((await h2.weave('join', h1.address, reusable)).stderr, /no longer valid/);
    assert.equal(hostKeyOf(h2), key);

    await joinWith(h2, h1, await issueToken(h1));
    await waitFor('a reply', DEADLINE_MS, () => w1.reaches(w2.address));
    assert.equal(await nameOf(h2), name);
    assert.notEqual(hostKeyOf(h2), key);
  },
);

e2e(
  'a demoted admin ignores its old password, and becomes an admin again when it reloads with the new password',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--admin'));
    await h1.weaveOk('password', 'rotate', '--yes');
    const warning = /is not the current network password and is ignored/;
    await waitStatus(h2, warning);
    await h2.weaveOk('stop');
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE, h1.address);
    await waitConnections(h2, 1);
    await waitStatus(h2, warning);
    assert.equal(await isAdmin(h2), false);

    writeFileSync(passwordFile(h2), passwordOf(h1));
    const pid = (await h2.report()).WeaveNet?.Process.Pid ?? assert.fail();
    process.kill(pid, 'SIGHUP');
    await waitFor('the promotion', DEADLINE_MS, () => isAdmin(h2));
    assert.equal((await h2.report()).WeaveNet?.Process.Pid, pid);
    assert.doesNotMatch(await h2.weaveOk('status'), warning);
  },
);

e2e(
  'one admin token merges a network that split when two admins rotated the password',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--admin'));
    await joinWith(h3, h1, await issueToken(h1));
    await waitConnections(h3, 2);
    h1.block(h2, h3);
    for (const host of [h2, h3]) host.block(h1);
    await Promise.all([h1, h2].map((host) => host.weave('password', 'rotate', '--yes', '--force')));
    assert.notEqual(passwordOf(h1), passwordOf(h2));
    for (const host of [h1, h2, h3]) host.heal();
    await waitConnections(h1, 0);

    await joinWith(h2, h1, await issueToken(h1, '--admin'));
    assert.equal(passwordOf(h2), passwordOf(h1));
    await waitConnections(h3, 2);
  },
);

e2e(
  'a reinstalled host replaces a member only with a token that names that member',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1));
    const name = await nameOf(h2);
    // The bridge survives, so the host derives the same peer name again.
    const reinstall = async (): Promise<void> => {
      await h2.weaveOk('stop');
      await waitConnections(h1, 0);
      for (const path of listStateFiles(join(h2.folder, 'db'))) rmSync(path);
    };
    await reinstall();
    assert.match(await joinWith(h2, h1, await issueToken(h1)), /takes the name/);
    assert.notEqual(await nameOf(h2), name);
    await reinstall();
    await joinWith(h2, h1, await issueToken(h1, '--replace', h2.nickname));
    assert.equal((await h2.report()).Router.NickName, h2.nickname);
    assert.equal(await nameOf(h2), name);
  },
);

e2e(
  "a cloned worker obtains its own certificate with the original host's reusable join token",
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--uses=2'));
    const name = await nameOf(h2);
    cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitConnections(h3, 2);
    assert.notEqual(await nameOf(h3), name);
    assert.deepEqual([await nameOf(h2), await isAdmin(h3)], [name, false]);
    assert.equal((await h3.report()).Router.NickName, h3.nickname);
  },
);

e2e(
  'a cloned worker without a reusable token needs weave join, which works whether its router is running or stopped',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1));
    const name = await nameOf(h2);
    cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitStatus(h3, /has no certificate.*join/s);
    await joinWith(h3, h1, await issueToken(h1));
    await waitConnections(h3, 2);

    await h3.weaveOk('stop');
    cloneDisk(h2, h3);
    assert.match(await joinWith(h3, h1, await issueToken(h1, '--admin')), /takes the name/);
    await waitConnections(h3, 2);
    assert.deepEqual([await nameOf(h2), await isAdmin(h2), await isAdmin(h3)], [name, false, true]);
  },
);

e2e(
  'a clone on identical hardware keeps its key and allocates nothing until it joins again',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1));
    const w2 = await Workload.join(h2, 'w2');
    const { stdout } = await lab.exec(h2.netns, ['ip', '-o', 'link', 'show', 'eth0']);
    const mac = /link\/ether (\S+)/.exec(stdout)?.[1];
    lab.ip(h3.netns, [`link add spare address ${mac} type veth peer name spare netns ${h1.netns}`]);
    cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitStatus(h3, /peer name and host key.*join-token/s);
    await waitFor('the pause', DEADLINE_MS, async () =>
      /ipam_held\{reason="cloned"\} 1/.test((await h3.api('GET', '/metrics')).body),
    );
    assert.equal(hostKeyOf(h3), hostKeyOf(h2));

    await h3.weaveOk('stop');
    await joinWith(h3, h1, await issueToken(h1));
    const w3 = await Workload.join(h3, 'w3');
    assert.notEqual(w3.address, w2.address);
    await waitFor('a reply', DEADLINE_MS, () => w3.reaches(w2.address));
  },
);

e2e(
  'a removed admin that is given the new password returns with a new key and its old name',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--admin'));
    const name = await nameOf(h2);
    const key = hostKeyOf(h2);
    const w1 = await Workload.join(h1, 'w1');
    const w2 = await Workload.join(h2, 'w2');
    await h2.weaveOk('stop');
    await h1.weaveOk('remove', '--yes', '--force', name);
    writeFileSync(passwordFile(h2), passwordOf(h1));
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE, h1.address);
    await waitFor('a reply', DEADLINE_MS, () => w1.reaches(w2.address));
    assert.equal(await nameOf(h2), name);
    assert.notEqual(hostKeyOf(h2), key);
  },
);

e2e(
  'a running host rejects a join token for another network without consuming the token',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    writeFileSync(passwordFile(h2), 'the password of another network\n', { mode: 0o600 });
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE);
    const token = await issueToken(h1);
    const { code, stderr } = await h2.weave('join', h1.address, token);
    assert.equal(code, 1);
    assert.match(stderr, /in another network; run 'weave stop' first/);
    assert.equal(passwordOf(h2), 'the password of another network');
    await h2.weaveOk('stop');
    await joinWith(h2, h1, token);
    assert.equal(await isAdmin(h2), false);
  },
);

e2e(
  'an admin expires ephemeral hosts unless it is cut off, and an expired host can repeat its join',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    const members = async () => (await h1.report()).WeaveNet?.Members;
    const waitExpiries = (count: number): Promise<unknown> =>
      waitFor(`${count} expiries`, 2 * DEADLINE_MS, async () => {
        const removed = (await members())?.Removed ?? [];
        return removed.filter(({ Reason }) => Reason === 'expired').length === count;
      });
    assert.match((await h1.weave('join-token', '--ephemeral', '--admin')).stderr, /only workers/);
    const token = await issueToken(h1, '--ephemeral', '--remove-after=5s', '--uses=2');
    await joinWith(h2, h1, await issueToken(h1, '--ephemeral'));
    await joinWith(h3, h1, token);
    await waitConnections(h3, 2);
    const listed = await h2.weaveOk('status', 'members');
    assert.match(listed, /ephemeral \(removed if absent for 30 min/);
    assert.doesNotMatch(listed, / absent,/);

    await h3.weaveOk('expose');
    h1.block(h2, h3);
    h3.block(h1, h2);
    await waitStatus(h1, /not removing absent ephemeral hosts/);
    await waitFault(h1, /FAULT +membership: .* has lost all other hosts/);
    await waitFault(h3, /FAULT +to host1: /);
    assert.match(await h1.weaveOk('status', 'members'), /\(host3\) .* worker +absent, /);
    lab.ip(h1.netns, ['link set eth0 down']);
    await waitFault(h1, /FAULT +underlay: this host's own link is down/);
    lab.ip(h1.netns, ['link set eth0 up']);
    assert.deepEqual((await members())?.Removed, []);
    h1.heal();
    await waitExpiries(1);
    assert.match(await h1.weaveOk('report'), /"Reason": *"expired"/);
    const name = await nameOf(h3);
    await waitFor('the release of its addresses', DEADLINE_MS, async () =>
      (await h1.report()).WeaveNet?.Ipam?.Owners.every(({ Peer }) => Peer !== name),
    );

    h3.heal();
    await waitStatus(h3, /this ephemeral host expired/);
    await waitFault(h3, /FAULT .*this ephemeral host expired/);
    assert.match((await h3.weave('expose', 'net:10.50.7.0/24')).stderr, /expired/);
    const key = hostKeyOf(h3);
    await h3.weaveOk('join', h1.address, token);
    await waitConnections(h1, 2);
    assert.notEqual(hostKeyOf(h3), key);

    // A stopped router keeps its membership, and is no fault. A host that is reset does not wait.
    await h2.weaveOk('stop');
    await waitConnections(h1, 1);
    await waitFor('no problems', DEADLINE_MS, async () => {
      assert.deepEqual((await h1.report()).WeaveNet?.Problems, []);
      return true;
    });
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE, h1.address);
    await waitConnections(h1, 2);
    await h2.weaveOk('reset');
    await waitExpiries(2);

    await h3.weaveOk('join', h1.address, await issueToken(h1));
    const timeouts = (await members())?.Hosts.map((host) => host.RemoveAfterSeconds);
    assert.deepEqual(timeouts, [null, null]);

    // The way back needs a new key, so the join fails until its advice has been followed.
    const removal = ['remove', '--keep-token', await nameOf(h3)];
    const ephemeral = await issueToken(h1, '--ephemeral');
    const refused = await h3.weave('join', h1.address, ephemeral);
    assert.equal(refused.code, 1);
    assert.match(refused.stderr, RegExp(`still a permanent worker.*'weave ${removal.join(' ')}'`));
    await h1.weaveOk(...removal, '--yes');
    await waitStatus(h3, /this host was removed/);
    await h3.weaveOk('join', h1.address, ephemeral);
    assert.equal((await h3.report()).WeaveNet?.Members?.IsEphemeral, true);
    for (const repeated of [ephemeral, token]) {
      assert.match((await h3.weave('join', h1.address, repeated)).stderr, /nothing was changed/);
    }
  },
);
