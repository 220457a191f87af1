/**
 * Tests that root on a worker cannot change rules or rename another host's workload, and that rules
 * survive a password rotation, the loss of the membership records, and a later version's syntax.
 *
 *   web, evil ── [h1, admin] ── [h2] ── db, cache
 *                       └─ [h3] ─┘
 *
 * @safety
 * @suite ci
 */

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { Attacker } from '../../support/lab/attacker.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  changeRule,
  demoteOtherAdmins,
  Member,
  NAMED_ARGS,
  startNamed,
} from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { holdFor, underLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const PORT = 5432;

const waitForRefusal = (from: Member, to: Member): Promise<boolean> =>
  waitForProtection(
    `connections to ${to.ipv4} to be blocked`,
    10_000,
    async () => !(await from.reaches(to.ipv4, PORT)),
  );

/** Sends datagrams to the targets until the returned function is called. */
function startProbing(from: Member, targets: readonly Member[]): () => void {
  const timer = setInterval(() => {
    for (const { ipv4 } of targets) from.send(ipv4, PORT, 'intrusion');
  }, 5).unref();
  return () => clearInterval(timer);
}

e2e("a worker cannot change rules or rename another host's workload", [], async (lab) => {
  const { hosts } = switchedHosts(lab, 3);
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  await startNamed(hosts, { password: PASSWORD });
  const web = await Member.attach(h1, ['web']);
  const evil = await Member.attach(h1, ['evil'], [PORT]);
  const db = await Member.attach(h2, ['db'], [PORT]);
  const cache = await Member.attach(h2, ['cache'], [PORT]);
  // While h3 is still an admin, it gives one of h2's workloads a protected name.
  await h3.weaveOk('dns-add', cache.ipv4, '-h', 'db.weave.local');
  await changeRule(h1, 'any public');
  const added = await h3.weave('allow', 'web', 'db');
  assert.deepEqual([added.code, added.stderr], [0, '']);
  for (const target of [db, cache]) await waitForRefusal(evil, target);
  const stopProbing = startProbing(evil, [db, cache]);
  await demoteOtherAdmins(h1, [h2, h3]);

  for (const args of [
    ['any', 'db'],
    ['--remove', 'web', 'db'],
  ]) {
    const { code, stderr } = await h3.weave('allow', ...args);
    assert.equal(code, 1);
    assert.match(stderr, /host3 is a worker\. Run this command on an admin: host1\./);
  }
  assert.match(
    await h2.weaveOk('allow'),
    /^web -> db \(added by host3\)\nany -> public \(added by host1\)\n/,
  );

  await h3.weaveOk('dns-add', db.ipv4, '-h', 'public.weave.local');
  await h3.weaveOk('dns-add', evil.ipv4, '-h', 'db.weave.local');
  await waitFor('the forged name', 10_000, async () =>
    (await h2.weaveOk('status', 'dns')).includes('public'),
  );
  await holdFor(1500);
  assert.ok(
    await db.reaches(evil.ipv4, PORT, underLoad(5000)),
    'a forged name does not isolate a workload',
  );

  await h2.stopRouter();
  await h2.startRouter({ args: NAMED_ARGS, password: PASSWORD, peers: [h1.address] });
  await waitFor('the allowed source', 20_000, () => web.reaches(cache.ipv4, PORT));
  await holdFor(4000);

  // Not even an admin's name opens a protected workload, until the workload's host confirms it.
  await h1.weaveOk('dns-add', db.ipv4, '-h', 'public.weave.local');
  await holdFor(1500);
  stopProbing();
  assert.deepEqual([...db.heard, ...cache.heard], []);
  const advice = `dns-add ${db.ipv4} -h public.weave.local`;
  await waitFor('the warning', 10_000, async () => (await h1.weaveOk('allow')).includes(advice));
  assert.match((await h1.weave('trace', evil.ipv4, db.ipv4, `${PORT}`)).stdout, /is refused/);
  await h2.weaveOk(...advice.split(' '));
  await waitFor('the confirmed name', 10_000, () => evil.reaches(db.ipv4, PORT));
});

e2e(
  'access rules stay in force after the membership records are corrupted or the password is replaced',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    await startNamed(hosts, { password: PASSWORD });
    const web = await Member.attach(h1, ['web']);
    const db = await Member.attach(h2, ['db'], [PORT]);
    const evil = await Member.attach(h2, ['evil']);
    await changeRule(h1, 'web db');
    await waitForRefusal(evil, db);
    const stopProbing = startProbing(evil, [db]);
    await h1.stopRouter();
    assert.match((await h2.weave('allow', 'nobody', 'nas')).stderr, /no other host has confirmed/);
    await changeRule(h2, 'nobody nas', 'remove');

    const options = { args: NAMED_ARGS, password: PASSWORD };
    const waitForWarning = (host: Host, isExpected: boolean) =>
      waitFor('the status', 20_000, async () => {
        return (await host.weaveOk('status')).includes("'weave allow web db'") === isExpected;
      });
    await h2.stopRouter();
    writeFileSync(`${h2.folder}/db${StateFileName.members}`, 'corrupt');
    await h2.startRouter(options);
    await waitForWarning(h2, true);

    await h2.stopRouter();
    const changed = { ...options, password: `new-${PASSWORD}` };
    await h1.startRouter(changed);
    await h2.startRouter({ ...changed, peers: [h1.address] });
    await waitFor('the allowed source', 20_000, () => web.reaches(db.ipv4, PORT));
    await holdFor(3000);
    await waitForWarning(h1, true);
    await h1.weaveOk('allow', 'web', 'db');
    for (const host of hosts) await waitForWarning(host, false);
    stopProbing();
    assert.deepEqual([...db.heard], []);
  },
);

e2e("a later version's rule allows nothing, and opens nothing", [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  await startNamed(hosts, { password: PASSWORD });
  const web = await Member.attach(h2, ['web']);
  const evil = await Member.attach(h2, ['evil'], [PORT]);
  const db = await Member.attach(h2, ['db'], [PORT]);
  const cache = await Member.attach(h2, ['cache'], [PORT]);
  await changeRule(h2, 'web cache');
  await changeRule(h2, 'web db');
  await waitForRefusal(evil, db);
  const stopProbing = startProbing(evil, [db, cache]);
  await h1.stopRouter();
  const laterAdmin = new Attacker(h1);
  const session = await laterAdmin.present(h2);
  assert.equal(await session.outcome(), 'admitted');
  const rule = (text: string, isActive = true) =>
    ({ type: 'rule', text, version: 2, isActive, author: laterAdmin.identity.name }) as const;
  const waitForOthers = async (): Promise<void> => {
    for (const { ipv4 } of [evil, cache])
      await waitFor('an unaffected workload', 10_000, () => web.reaches(ipv4, PORT));
  };

  session.publish(laterAdmin.sign([rule('web [db]', false), rule('web@host2 [db]')]));
  await waitForRefusal(web, db);
  await waitForOthers();
  assert.match((await h2.weave('status')).stdout, /a rule for db needs a newer version/);

  session.publish(laterAdmin.sign([rule('deny web [tag:secret]')]));
  await Promise.all([evil, cache].map((target) => waitForRefusal(web, target)));
  assert.match(await h2.weaveOk('allow'), /^nobody -> any \(in place of a newer version's rule/m);
  await h2.weaveOk('allow', '--yes', '--remove', 'nobody', 'any');
  await waitForOthers();
  stopProbing();
  assert.deepEqual([...db.heard, ...cache.heard], []);
});
