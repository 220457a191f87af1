/**
 * Tests that a host stays on the overlay when sysctls are read-only, or its disk is full or
 * read-only.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *
 * @tools systemd-analyze
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { run, runSync } from '../../support/shell.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 20_000;

/** Runs the router with a read-only /proc/sys, as in an unprivileged container. */
const withReadOnlySysctls: RouterKind = {
  argv: (host, options) => [
    ...['unshare', '-m', '--propagation=slave', 'sh', '-c'],
    'mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys && exec "$@"',
    ...['sh', ...ownRouter.argv(host, options)],
  ],
  env: ownRouter.env,
};

e2e('the router runs and logs a warning when /proc/sys is read-only', ['unshare'], async (lab) => {
  const kinds = [withReadOnlySysctls, ownRouter];
  const hosts = switchedHosts(lab, 2, { kinds }).hosts as [Host, Host];
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('first reply', DEADLINE_MS, () => w1.reaches(w2.address));
  const status = await hosts[0].weaveOk('status');
  assert.match(status, /Warning: failed to set sysctls \(EROFS\): .*base_reachable_time/);
});

e2e(
  'a full or read-only disk blocks new allocations but not existing traffic',
  ['mount'],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const disk = join(h1.folder, 'disk');
    mkdirSync(disk);
    runSync(['mount', '-t', 'tmpfs', '-o', 'size=512k', 'tmpfs', disk]);
    lab.onClose(() => void runSync(['umount', '--lazy', disk]));
    const range = ['--ipalloc-range', '10.36.0.0/16'];
    const options = { password: PASSWORD, args: [...range, '--db-prefix', join(disk, 'db')] };
    await h1.startRouter(options);
    await h2.startRouter({ password: PASSWORD, args: range, peers: [h1.address] });
    await h1.waitEstablished(h2);
    const w1 = await Workload.join(h1, 'w1');
    const w2 = await Workload.join(h2, 'w2');
    await waitFor('first reply', DEADLINE_MS, () => w1.reaches(w2.address));

    const restart = async (): Promise<void> => {
      await h1.stopRouter();
      await h1.startRouter(options);
      await h1.waitEstablished(h2);
      await waitFor('reply after the restart', DEADLINE_MS, () => w1.reaches(w2.address));
    };
    const ballast = join(disk, 'ballast');
    assert.match((await run(['dd', 'if=/dev/zero', `of=${ballast}`])).stderr, /No space left/);
    // The journal's last page may have room for a few more entries.
    await waitFor('allocation to fail with 503', 2 * DEADLINE_MS, async () => {
      return (await h1.api('POST', `/ip/c${randomUUID()}`)).status === 503;
    });
    const refused = await h1.weave('attach', lab.addNetns('w3'));
    assert.equal(refused.code, 1);
    assert.match(
      refused.stderr,
      /cannot allocate an address because saving it to disk failed .*ENOSPC/,
    );
    const name = await h1.weave('dns-add', '10.36.9.9', '-h', 'nine.weave.local');
    assert.equal(name.code, 1);
    assert.match(
      name.stderr,
      /the change is in effect; it could not be saved, so a restart would undo it .*ENOSPC/,
    );
    assert.match((await h1.weave('connect', '198.51.100.77')).stderr, /restart would undo it/);
    assert.match(
      await h1.weaveOk('status'),
      /Warning: .* cannot be saved and will be lost on restart: .*ENOSPC/,
    );
    assert.ok(await w1.reaches(w2.address, secondsUnderLoad(2)));
    await restart();

    rmSync(ballast);
    await waitFor('allocation to recover', DEADLINE_MS, async () => {
      return (await h1.api('POST', `/ip/c${randomUUID()}`)).status === 200;
    });
    await h1.stopRouter();
    runSync(['mount', '-o', 'remount,ro', disk]);
    await restart();
    const again = await h1.weave('attach', lab.addNetns('w5'));
    assert.match(again.stderr, /saving it to disk failed .*EROFS/);
  },
);
