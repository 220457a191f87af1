/**
 * Tests `weave remove`. A removed host must not be able to rejoin with any credentials that it had.
 *
 *   [h1] … [h4] ── switch
 */
import assert from 'node:assert/strict';
import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ByteWriter, toHex } from '../../../core/bytes.js';
import { parsePeerName } from '../../../core/peer-name.js';
import {
  encodeSignedRecords,
  HOST_RECORD_TYPE,
  MAX_RECORD_VERSION,
} from '../../../mesh/records/record.js';
import { e2e, PASSWORD } from '../../support/e2e.js';
import { type Host, ownRouter, type RouterKind } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { projectRoot } from '../../support/vectors.js';
import { waitFor } from '../../support/wait.js';

/** Time allowed for every host to disconnect from the removed host. */
const DROP_DEADLINE_MS = 5_000;
const KNOWN_DEADLINE_MS = 15_000;
const AGENT = join(projectRoot, 'dist/test/support/traffic/gossip-agent.js');

/** A router kind that lets a later `--name` option replace the default one. */
const renamed: RouterKind = {
  ...ownRouter,
  argv: (host, options) => {
    const words = ownRouter.argv(host, options);
    const at = words.indexOf('--name');
    return at === words.lastIndexOf('--name') ? words : words.toSpliced(at, 2);
  },
};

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
  ((await host.report()).WeaveNet?.Connections ?? [])
    .flatMap(({ Peer, Overlay }) => (Peer === null || Overlay === null ? [] : [Peer]))
    .sort();

/** Waits until the host is connected to exactly these hosts. */
async function waitNeighbours(
  host: Host,
  hosts: readonly Host[],
  limitMs = KNOWN_DEADLINE_MS,
): Promise<void> {
  const wanted = hosts.filter((other) => other !== host).map(({ name }) => name);
  await waitFor(`${host.label} is connected with ${wanted}`, limitMs, async () => {
    const found = await neighbours(host);
    if (found.join() === wanted.sort().join()) return true;
    throw new Error(`it is connected with ${found}`);
  });
}

/**
 * Returns whether to copy a file. Skips sockets, locks and temporary files, which the running
 * router may rename.
 */
const isState = (path: string): boolean => !/(\.sock|\.new|lock)$/.test(path);

/** Copies the host's state directory. Returns a function that restores the copy. */
function copyDisk(host: Host): () => void {
  const copy = join(host.lab.folder, `copy-of-${host.label}`);
  cpSync(host.folder, copy, { recursive: true, filter: isState });
  return () => cpSync(copy, host.folder, { recursive: true });
}

const refusalOf = async (host: Host): Promise<string> => {
  const codes = (await host.report()).WeaveNet?.Connections.map(({ ErrorCode }) => ErrorCode);
  return [...new Set(codes)].join();
};

e2e('a removed host cannot rejoin using a backup of its state', [], async (lab) => {
  const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
  const [h1, h2, stolen, off] = hosts;
  await startAll(hosts);
  const restore = copyDisk(stolen);
  await off.stopRouter();
  const unsure = await h1.weave('remove', '--yes', stolen.nickname);
  assert.match(unsure.stderr, /may have joined using credentials from host3: host2 .*, host4 /);
  const said = await h1.weaveOk('remove', '--yes', '--keep-new', stolen.nickname);
  assert.match(
    said,
    /^Removed host3; kept host2, host4, which .*; 2 of 3 hosts have the .*, and host4 will receive/,
  );
  for (const host of [h1, h2]) await waitNeighbours(host, [h1, h2], DROP_DEADLINE_MS);
  assert.match(await h2.weaveOk('status', 'members'), /host3\) .* removed by host1$/m);
  const newest = passwordOf(h1);
  assert.match(newest, /^weave3-/);
  assert.equal(passwordOf(h2), newest);
  assert.equal(passwordOf(stolen), PASSWORD, 'it has not learnt the new one');

  await stolen.stopRouter();
  restore();
  await start(stolen, [h1, h2, off]);
  await waitFor('refusal with its reason', KNOWN_DEADLINE_MS, async () =>
    /^removed/.test(await refusalOf(stolen)),
  );
  assert.match(await stolen.weaveOk('status'), /Warning: this host was removed from the network/);
  assert.match(
    (await stolen.weave('join-token')).stderr,
    /^this host was removed from the network/,
  );
  // A member that was offline during the removal dials both the removed host and the remaining
  // members.
  await start(off, [h1, h2, stolen]);
  for (const host of [h1, h2, off]) await waitNeighbours(host, [h1, h2, off]);
  assert.deepEqual(await neighbours(stolen), []);
  assert.equal(passwordOf(off), newest);
  assert.equal(passwordOf(stolen), PASSWORD);

  // The removed host can return only as a new member, using a join token.
  await stolen.stopRouter();
  const line = await h2.weaveOk('join-token');
  const token = /weave-\S+/.exec(line)?.[0] ?? '';
  const joined = await stolen.weave(
    ...['join', h2.address, token, '--name', stolen.name, '--socket', stolen.socketPath],
    ...['--docker-api=', '--ipalloc-range=', '--no-expose', '--no-dns'],
    ...['--db-prefix', `${stolen.folder}/db`, '--log-file', `${stolen.folder}/log`],
    ...['--password-file', passwordFile(stolen)],
  );
  assert.equal(joined.code, 0, joined.stderr);
  for (const host of hosts) await waitNeighbours(host, hosts);
  assert.equal(passwordOf(stolen), newest);
  await stolen.weaveOk('stop');
});

e2e(
  'a host removed on one side of a partition is also removed on the other side when the partition heals',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
    const [h1, h2, h3, stolen] = hosts;
    await startAll(hosts);
    const halves = [
      [h1, h2],
      [h3, stolen],
    ] as const;
    for (const host of halves[0]) host.block(...halves[1]);
    for (const host of halves[1]) host.block(...halves[0]);
    for (const half of halves) for (const host of half) await waitNeighbours(host, half, 90_000);
    await h1.weaveOk('remove', '--yes', '--keep-new', stolen.name);
    await h3.weaveOk('password', 'rotate');
    assert.deepEqual(await neighbours(h3), [stolen.name], 'h3 has not heard of it');
    for (const host of hosts) host.heal();
    const left = [h1, h2, h3];
    for (const host of left) await waitNeighbours(host, left, 60_000);
    assert.deepEqual(await neighbours(stolen), []);
    await waitFor('one password for all', KNOWN_DEADLINE_MS, () =>
      Promise.resolve(new Set(left.map(passwordOf)).size === 1),
    );
    assert.notEqual(passwordOf(stolen), passwordOf(h1));
  },
);

e2e(
  'an attacker can neither rejoin with a cloned disk nor keep a second host hidden from weave remove',
  [],
  async (lab) => {
    const kinds = [ownRouter, ownRouter, ownRouter, renamed];
    const hosts = switchedHosts(lab, 5, { kinds }).hosts as [Host, Host, Host, Host, Host];
    const [h1, h2, member, stolen, second] = hosts;
    const inside = [h1, h2, member, stolen];
    await startAll(inside);
    // The attacker joins a second host using only the password file.
    await start(second, [h2], passwordOf(stolen));
    for (const host of hosts) await waitNeighbours(host, hosts);
    const disk = join(lab.folder, 'disk-of-the-member');
    cpSync(member.folder, disk, { recursive: true, filter: isState });
    const unsure = await h1.weave('remove', '--yes', stolen.nickname);
    assert.match(unsure.stderr, /may have joined using credentials from host4: .*host5 /);
    await h1.weaveOk('remove', '--yes', '--keep-new', stolen.nickname, second.nickname);
    const stay = [h1, h2, member];
    for (const host of stay) await waitNeighbours(host, stay);
    const newest = passwordOf(h1);
    assert.equal(passwordOf(second), PASSWORD, 'it has not learnt the new one');

    // The attacker also has a copy of a remaining member's disk.
    await stolen.stopRouter();
    cpSync(disk, stolen.folder, { recursive: true });
    const args = ['--password-file', passwordFile(stolen), '--name', member.name];
    const copy = stolen.spawnRouter({ args, peers: [h1.address, h2.address, member.address] });
    assert.equal(await copy.ended, 1, 'its name belongs to the member, which is running');
    assert.notEqual(passwordOf(stolen), newest);
    for (const host of stay) await waitNeighbours(host, stay);
  },
);

e2e(
  'a removed host cannot split the network by connecting to a member that is unaware of the removal',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 5).hosts as [Host, Host, Host, Host, Host];
    const [h1, h2, h3, off, stolen] = hosts;
    await startAll(hosts);
    await off.stopRouter();
    await h1.weaveOk('remove', '--yes', '--keep-new', stolen.name);
    const there = [h1, h2, h3];
    for (const host of there) await waitNeighbours(host, there);
    for (const host of there) host.block(off, stolen);
    await start(off, [stolen]);
    await waitNeighbours(off, [off, stolen]);
    // The returning member still trusts the removed host, which now tries to remove all the others.
    const others = there.map(({ name }) => name);
    await stolen.weaveOk('remove', '--yes', '--keep-new', ...others);
    await waitFor('the member to follow it', KNOWN_DEADLINE_MS, async () =>
      /removed by host5/.test(await off.weaveOk('status', 'members')),
    );
    for (const host of hosts) host.heal();
    const stay = [...there, off];
    for (const host of stay) await waitNeighbours(host, stay, 60_000);
    assert.deepEqual(await neighbours(stolen), []);
    assert.equal(passwordOf(off), passwordOf(h1));
  },
);

e2e(
  'a host still receives the rotated password after an attacker forges a record saying that it left',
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
    const argv = [process.execPath, AGENT, h1.address, 'book', toHex(payload as Uint8Array)];
    const { code, stderr } = await lab.exec(attacker.netns, argv, {
      env: { WEAVE_PASSWORD: PASSWORD },
    });
    assert.equal(code, 0, stderr);
    await waitFor('the refusal', KNOWN_DEADLINE_MS, async () => {
      return (await h1.report()).WeaveNet?.Counters['records-forged'] === 1;
    });
    // `weave forget` on another member does not exclude the host either.
    await h2.weaveOk('forget', off.address);
    assert.match(
      await h1.weaveOk('password', 'rotate', '--yes'),
      /host3 will receive it when it reconnects/,
    );
    await start(off, [h1]);
    for (const host of members) await waitNeighbours(host, members);
    assert.equal(passwordOf(off), passwordOf(h1));
  },
);
