/**
 * Tests `weave join` on hosts that were removed, were reinstalled or have expired.
 *
 *   [h1] ── switch ── [h2]
 *             |
 *           [h3]
 */
import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { listStateFiles } from '../../../lib/api/io/state-files.ts';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';
import {
  DEADLINE_MS,
  foundNetwork,
  hostKeyOf,
  issueToken,
  joinWith,
  nameOf,
  passwordFile,
  passwordOf,
  RANGE,
  waitConnections,
  waitStatus,
  withPasswordFile,
} from './join-rig.ts';

/** Waits until `weave doctor` fails with the given output. */
const waitFault = (host: Host, pattern: RegExp): Promise<unknown> =>
  waitFor(`${pattern} on ${host.label}`, DEADLINE_MS, async () => {
    const { code, stdout } = await host.weave('doctor');
    if (code === 1 && pattern.test(stdout)) return true;
    throw new Error(stdout);
  });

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
    await waitStatus(h2, /Fault: this host was removed from the network/);
    const advice = /this host was removed from the network.*'weave join-token'/s;
    assert.match((await h2.api('POST', '/ip/late')).body, advice);
    assert.match((await h2.weave('ipam', 'check')).stdout, advice);
    assert.match((await h2.weave('join', h1.address, reusable)).stderr, /no longer valid/);
    assert.equal(hostKeyOf(h2), key);

    await joinWith(h2, h1, await issueToken(h1));
    assert.doesNotMatch(await h2.weaveOk('status'), /this host was removed/);
    await waitFor('a reply', DEADLINE_MS, () => w1.reaches(w2.address));
    assert.equal(await nameOf(h2), name);
    assert.notEqual(hostKeyOf(h2), key);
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
  'an ephemeral host that was cut off expires, and rejoins with its name and free addresses',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    const members = async () => (await h1.report()).WeaveNet?.members;
    const waitExpiries = (count: number): Promise<unknown> =>
      waitFor(`${count} expiries`, 2 * DEADLINE_MS, async () => {
        const removed = (await members())?.removed ?? [];
        return removed.filter(({ reason }) => reason === 'expired').length === count;
      });
    assert.match((await h1.weave('join-token', '--ephemeral', '--admin')).stderr, /only workers/);
    const token = await issueToken(h1, '--ephemeral', '--remove-after=15s');
    await joinWith(h2, h1, await issueToken(h1, '--ephemeral'));
    await joinWith(h3, h1, token);
    await waitConnections(h3, 2);
    const listed = await h2.weaveOk('status', 'members');
    assert.match(listed, /ephemeral \(removed if absent for 30 min/);
    assert.doesNotMatch(listed, / absent,/);

    const [kept, moved] = [await Workload.join(h3, 'kept'), await Workload.join(h3, 'moved')];
    const [name, key] = [await nameOf(h3), hostKeyOf(h3)];
    h1.block(h2, h3);
    h3.block(h1, h2);
    await waitFault(h1, /FAULT +membership: .* has lost all other hosts/);
    lab.ip(h1.netns, ['link set eth0 down']);
    await waitFault(h3, /FAULT +to host1: /);
    assert.match(await h1.weaveOk('status', 'members'), /\(host3\) .* worker +absent, /);
    await waitFault(h1, /FAULT +underlay: this host's own link is down/);
    lab.ip(h1.netns, ['link set eth0 up']);
    h1.heal();
    await waitExpiries(1);
    await waitFor('the release of its addresses', DEADLINE_MS, async () =>
      (await h1.report()).WeaveNet?.ipam?.owners.every(({ peer }) => peer !== name),
    );
    const heir = await Workload.attach(h1, 'heir', moved.cidr);

    // The host learns of its expiry from another worker, before it can reach the issuer.
    h3.heal();
    h3.block(h1);
    await waitFault(h3, /FAULT .*this ephemeral host expired/);
    assert.match((await h3.weave('expose', 'net:10.50.7.0/24')).stderr, /expired/);
    h3.heal();
    await waitFor('a new key', 2 * DEADLINE_MS, () => hostKeyOf(h3) !== key);
    await waitConnections(h1, 2);
    await waitStatus(h3, RegExp(`renumbered .*: \\S+ ${moved.address} -> [\\d.]+(;|$)`, 'm'));
    await waitFor('a reply', DEADLINE_MS, () => heir.reaches(kept.address));
    const { Name, NickName } = (await h3.report()).Router;
    assert.deepEqual([Name, NickName], [name, 'host3']);

    // A stopped router keeps its membership, and is no fault. A host that is reset does not wait.
    await h2.weaveOk('stop');
    await waitConnections(h1, 1);
    await waitFor('no problems', DEADLINE_MS, async () => {
      assert.deepEqual((await h1.report()).WeaveNet?.problems, []);
      return true;
    });
    await h2.weaveOk('launch', ...withPasswordFile(h2), ...RANGE, h1.address);
    await waitConnections(h1, 2);
    await h2.weaveOk('reset');
    await waitExpiries(2);

    await h3.weaveOk('join', h1.address, await issueToken(h1));
    const timeouts = (await members())?.hosts.map((host) => host.removeAfterSeconds);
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
    assert.equal((await h3.report()).WeaveNet?.members?.isEphemeral, true);
    for (const repeated of [ephemeral, token]) {
      assert.match((await h3.weave('join', h1.address, repeated)).stderr, /nothing was changed/);
    }
  },
);
