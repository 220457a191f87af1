/**
 * Tests `weave join` on real routers: roles, restarts, repeated joins and other networks.
 *
 *   [h1] ── switch ── [h2]
 *             |
 *           [h3]
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { listStateFiles } from '../../../lib/api/io/state-files.ts';
import { e2e } from '../../support/e2e.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';
import {
  DEADLINE_MS,
  foundNetwork,
  hostKeyOf,
  isAdmin,
  issueToken,
  joinWith,
  nameOf,
  options,
  passwordFile,
  passwordOf,
  RANGE,
  waitConnections,
  waitStatus,
  withPasswordFile,
} from './join-rig.ts';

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
        `${SAFETY_VIOLATION}: ${path}`,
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
    const token = await issueToken(h1, '--grant=db', '--grant=network:shop_*');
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
    assert.deepEqual((await twice).sort(), [false, true], SAFETY_VIOLATION);
    for (const host of [h2, h1])
      assert.match(
        await host.weaveOk('status', 'members'),
        /worker .*may run db network:shop_\*\n/,
      );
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
  'a demoted admin ignores its old password, and becomes an admin again when it reloads with the new password',
  [],
  async (lab) => {
    const [h1, h2] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--admin'));
    const oldPassword = passwordOf(h2);
    await h1.weaveOk('password', 'rotate', '--yes');
    const warning = /is not the current network password and is ignored/;
    await waitFor('an empty password file', DEADLINE_MS, () => passwordOf(h2) === '');
    await h2.weaveOk('stop');
    writeFileSync(passwordFile(h2), oldPassword);
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE, h1.address);
    await waitConnections(h2, 1);
    await waitStatus(h2, warning);
    assert.equal(await isAdmin(h2), false);

    writeFileSync(passwordFile(h2), passwordOf(h1));
    const pid = (await h2.report()).WeaveNet?.pid ?? assert.fail();
    process.kill(pid, 'SIGHUP');
    await waitFor('the promotion', DEADLINE_MS, () => isAdmin(h2));
    assert.equal((await h2.report()).WeaveNet?.pid, pid);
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
