/**
 * Tests the compatibility guarantee in docs/development/releasing.md: the current code
 * interoperates with the last release, and can load its state.
 *
 *   web ── [h1: last release, then upgraded] ── [h2: this code] ── db
 *                          └──── [h3: last release] ────┘
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { WEAVER } from '../../support/bundles.ts';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../../support/lab/host.ts';
import { changeRule, NAMED_ARGS, startNamed, undoRule } from '../../support/lab/named-hosts.ts';
import { requirePreviousRelease } from '../../support/lab/previous-release.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { secondsUnderLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const LIMIT_MS = 30_000;

/** Checks that every workload resolves and pings every other workload by name. */
async function allReachEachOther(workloads: Readonly<Record<string, Workload>>): Promise<void> {
  const all = Object.entries(workloads);
  assert.equal(new Set(all.map(([, { address }]) => address)).size, all.length, SAFETY_VIOLATION);
  for (const [source, from] of all) {
    for (const [name, { address }] of all.filter(([other]) => other !== source)) {
      await waitFor(`reply from ${name} to ${source}`, LIMIT_MS, async () => {
        const { stdout } = await from.exec(['ping', '-4nc1', '-W1', `${name}.weave.local`]);
        return stdout.includes(`bytes from ${address}:`);
      });
    }
  }
}

e2e(
  'the previous release interoperates with the current code and can be upgraded in place',
  [],
  async (lab, t) => {
    const release = await requirePreviousRelease(t);
    if (release === null) return;
    t.diagnostic(`testing against ${release.name}`);
    const upgraded = new Set<Host>();
    const old: RouterKind = {
      argv: (host, options) =>
        ownRouter
          .argv(host, options)
          .map((word) => (word === WEAVER && !upgraded.has(host) ? release.weaver : word)),
      env: ownRouter.env,
    };
    const { hosts } = switchedHosts(lab, 3, { kinds: [old, ownRouter, old] });
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    const attach = (host: Host, name: string): Promise<Workload> => {
      host.givesGateway = true;
      return Workload.join(host, name, '--name', name);
    };
    await startNamed(hosts, { password: PASSWORD });
    assert.match(readFileSync(`/proc/${h1.router?.pid}/maps`, 'utf8'), /weave-net\/release-/);
    const web = await attach(h1, 'web');
    const db = await attach(h2, 'db');
    const mail = await attach(h3, 'mail');
    await allReachEachOther({ web, db, mail });

    // Each version enforces a rule that was added on the other.
    await changeRule(h1, 'web db');
    await changeRule(h2, 'web mail');
    await waitForProtection('both rules', LIMIT_MS, async () => {
      return !(await mail.reaches(db.address)) && !(await db.reaches(mail.address));
    });
    for (const { address } of [db, mail])
      assert.ok(await web.reaches(address, secondsUnderLoad(2)));

    const keyOf = async (host: Host) => (await host.report()).WeaveNet?.members?.fingerprint;
    const key = await keyOf(h1);
    const before = h1.router;
    assert.ok(key);
    upgraded.add(h1);
    // No peers are given, so the new router must load them from the old state.
    h1.spawnRouter({ password: PASSWORD, args: [...NAMED_ARGS, '--take-over'] });
    await before?.ended;
    await waitFullMesh(hosts);
    assert.equal(await keyOf(h1), key);
    assert.match(await h1.weaveOk('allow'), /^web -> db .*\nweb -> mail /m);
    await undoRule(h1, 'web db');
    await undoRule(h3, 'web mail');
    await allReachEachOther({ web, db, mail, later: await attach(h1, 'later') });
  },
);
