/**
 * Tests that the installed router is the one that runs, now and after a reboot, or else that the
 * package manager and `weave status` say so. The steps build on each other. p1 starts from a clone.
 *
 *   [p1] 192.0.2.1 ──── 192.0.2.2 [p2]
 *
 * @tools aegis systemd-nspawn
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readPackageVersion } from '../../lib/core/io/package-file.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { INSTALL_PROJECT_UNIT, Machine } from '../support/lab/machine.ts';
import { buildNextVersion, providePackages } from '../support/lab/packages.ts';
import type { ServedReport } from '../support/served-report.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
const VERSION = readPackageVersion(import.meta.url);
const CLONE = '/opt/weave-net';
const SETTINGS = '/etc/weave/weave.yaml';
/** Makes the router exit during startup if this file exists, as a faulty release would. */
const FAULT = '/etc/weave/fault';
const FAULTY = `if (process.argv.includes('--take-over') && (await import('node:fs')).existsSync('${FAULT}'))
  { console.error('<3>injected fault'); process.exit(1); }`;

const connect = (id: number): string =>
  `hostname p${id}; ip address add 192.0.2.${id}/24 dev host0; ip link set host0 up`;

test('what is installed is what runs', async (t) => {
  const built = await providePackages(t);
  if (built === null) return;
  const p1 = await Machine.boot(t, { ...built, hasProject: true });
  const p2 = await Machine.boot(t, { ...built, hasProject: true });
  if (p1 === null || p2 === null) return;
  await buildNextVersion(built.packages, built.deb, { prologue: FAULTY });
  const install = `dpkg --install /mnt/${built.deb}`;
  const installNext = 'dpkg --install /mnt/weave-net_9.deb';

  const report = async (machine = p1): Promise<ServedReport> =>
    JSON.parse(await machine.ok(`${CLONE}/weave report`));
  const pid = async (): Promise<number | undefined> => (await report()).WeaveNet?.pid;
  const problems = async (machine = p1): Promise<readonly Problem[]> =>
    ((await report(machine)).WeaveNet?.problems ?? []).filter(({ subject }) =>
      /^(installation|configuration)/.test(subject),
    );
  const unitState = async (machine = p1): Promise<string> =>
    (
      await machine.sh('echo $(systemctl is-active weave; systemctl is-enabled weave)')
    ).stdout.trim();
  const reachesPeer = () =>
    waitFor('a reply from p2', DEADLINE_MS, () => p1.ok('ping -c 1 -W 1 p2.weave.local'));
  const expectService = async (version: string): Promise<void> => {
    const { Version, WeaveNet } = await report();
    assert.equal(Version, version);
    assert.equal(await p1.ok('systemctl show --value -p MainPID weave'), `${WeaveNet?.pid}\n`);
    assert.equal(await unitState(), 'active enabled');
    assert.deepEqual(await problems(), []);
  };
  /** Checks that status and doctor show this problem and only `also`, and returns its fix. */
  const expectProblem = async (
    code: string,
    machine = p1,
    also: string[] = [],
  ): Promise<string> => {
    const [problem, ...others] = await problems(machine);
    assert.deepEqual([problem?.code, others.map((other) => other.code)], [code, also]);
    for (const command of ['status', 'doctor']) {
      const { stdout } = await machine.sh(`${CLONE}/weave ${command}`);
      assert.ok(stdout.includes(problem?.message ?? ''), stdout);
    }
    return problem?.fix?.command ?? 'false';
  };
  const identity = (): Promise<string> =>
    p1.ok(`${CLONE}/weave report -f '{{.Router.Name}} {{.Router.NickName}} {{.IPAM.Range}}'
      ${CLONE}/weave report -f '{{.WeaveNet.members.fingerprint}} {{.WeaveNet.ownAddress.address}}'
      cat /sys/class/net/weave/mtu /etc/weave/password ${SETTINGS}`);

  await p1.ok(`systemd-id128 new > /etc/machine-id; ${connect(1)}`);
  await p2.ok(`systemd-id128 new > /etc/machine-id; ${connect(2)}`);
  await p1.ok(`${CLONE}/weave launch --nickname=first --mtu=1300 --ipalloc-range=10.77.0.0/16`);
  await p2.ok(
    (await p1.ok(`${CLONE}/weave join-token`)).replace(/\| .*join/, `| ${CLONE}/weave join`),
  );
  await reachesPeer();
  const before = await identity();

  await t.test(
    'a clone without a package gets a warning that it will not start at boot',
    async () => {
      await expectProblem('not-at-boot');
      const { stdout, code } = await p1.sh(`${CLONE}/weave doctor`);
      assert.match(stdout, /^warning +installation: the router will not start at boot/m);
      assert.equal(code, 0);
    },
  );

  await t.test('a rebuilt clone is reported until its router is replaced', async () => {
    await p2.ok(`echo 3.0.1 > /root/version; mount --bind /root/version ${CLONE}/dist/version`);
    await p2.ok(`${CLONE}/${await expectProblem('version-differs', p2, ['not-at-boot'])}`);
    assert.equal((await report(p2)).Version, '3.0.1');
    await p2.ok(`echo 3.0.2 > /root/version; ${CLONE}/weave launch`);
    assert.equal((await report(p2)).Version, '3.0.2');
    await expectProblem('not-at-boot', p2);
  });

  await t.test(
    'installing and removing the package in a chroot leaves the host alone',
    async () => {
      const running = await pid();
      // The image shares the host's network and /run, as it does with many image builders.
      const files = await p1.ok(`set -e; mkdir /run/image; cd /run/image; mount -t tmpfs image .
      cd /run/image; mkdir -p etc proc dev run usr/bin usr/sbin usr/lib var/lib/dpkg
      cp -a /bin /sbin /lib* .
      cp -t usr/bin $(which sh mkdir grep rm systemctl dirname readlink)
      for path in /proc /dev /run /usr/lib/*-linux-gnu /usr/lib64; do
        if [ -d $path ]; then mkdir -p .$path; mount --bind $path .$path; fi
      done
      dpkg --root=$PWD --force-depends --install /mnt/${built.deb} >&2
      find etc var -type f ! -path '*/dpkg*' -printf '%p %s\\n'
      dpkg --root=$PWD --purge weave-net >&2
      cd /; umount -l /run/image`);
      assert.equal(files, 'etc/weave/password 0\n', 'the image has no identity');
      assert.equal(await pid(), running);
    },
  );

  await t.test(
    'a failed adoption fails the installation, and the router keeps running',
    async () => {
      const running = await pid();
      const { code, stderr } = await p1.sh(`touch ${FAULT}; ${installNext}`);
      assert.equal(code, 1);
      assert.match(stderr, /is installed, but failed to start\. 3\S+ is still running/);
      assert.equal(await pid(), running);
      await p1.ok('test -S /run/weave/weave.sock');
      await expectProblem('outside-service');
    },
  );

  await t.test('the package adopts the router, which is the same after a reboot', async () => {
    await p1.ok(`ip netns add web; weave attach web; ${install}`);
    await expectService(VERSION);
    assert.equal(JSON.parse(await p1.ok('weave launch --output=json')).changed, false);
    assert.equal(await identity(), before);
    await waitFor('a reply to the workload', DEADLINE_MS, () =>
      p1.ok('ip netns exec web ping -c 1 -W 1 p2.weave.local'),
    );
    await p1.reboot();
    await p1.ok(connect(1));
    await reachesPeer();
    await expectService(VERSION);
    assert.equal(await identity(), before);
  });

  await t.test('reinstalling the same package does not restart the router', async () => {
    const running = await pid();
    await p1.ok(install);
    assert.equal(await pid(), running);
  });

  await t.test('a failed upgrade is an error and a fault, until it is rolled back', async () => {
    const running = await pid();
    const { code, stderr } = await p1.sh(installNext);
    assert.equal(code, 1);
    assert.match(stderr, /injected fault/);
    await expectProblem('upgrade-failed');
    assert.equal((await p1.sh('weave doctor')).code, 1);
    assert.equal((await p1.sh('weave launch')).code, 1);
    await p1.ok(install);
    await expectService(VERSION);
    assert.equal(await pid(), running);
  });

  await t.test('the advice completes a failed upgrade once the cause is gone', async () => {
    assert.equal((await p1.sh(installNext)).code, 1);
    await p1.ok(`rm ${FAULT}; ${await expectProblem('upgrade-failed')}`);
    await waitFor('the new version', DEADLINE_MS, () =>
      expectService(`9.${VERSION}`).then(() => true),
    );
    await p1.ok('dpkg --configure --pending');
  });

  await t.test('a downgrade or an upgrade has taken effect when dpkg exits', async () => {
    await p1.ok(install);
    await expectService(VERSION);
    await p1.ok(installNext);
    await expectService(`9.${VERSION}`);
    assert.equal(await p1.ok('systemctl show --value -p NRestarts weave'), '0\n');
  });

  await t.test('a rollback restarts a service that the faulty version left failing', async () => {
    await p1.sh(`touch ${FAULT}; systemctl restart weave`);
    await p1.ok(install);
    await expectService(VERSION);
  });

  await t.test('whatever prevents a start at boot is reported, with a working fix', async () => {
    for (const cause of [
      'systemctl disable weave',
      'systemctl disable weave; systemctl mask weave',
    ]) {
      await p1.ok(cause);
      await p1.ok(await expectProblem('not-at-boot'));
      await expectService(VERSION);
    }
    await p1.ok(`echo 'prot: 1' >> ${SETTINGS}`);
    await expectProblem('config-invalid');
    await p1.ok(`sed -i /^prot/d ${SETTINGS}`);
    await expectService(VERSION);
  });

  await t.test(
    "a unit that starts a clone instead of the package's router is reported",
    async () => {
      await p1.ok(`${INSTALL_PROJECT_UNIT}
      systemctl daemon-reload; systemctl reenable weave; systemctl restart weave`);
      await p1.ok(await expectProblem('not-at-boot'));
      await expectService(VERSION);
    },
  );

  await t.test('a stopped router stays stopped during an upgrade, and starts at boot', async () => {
    await p1.ok(`rm ${FAULT}; weave stop; ${installNext}`);
    assert.equal(await unitState(), 'inactive enabled');
    await p1.reboot();
    await p1.ok(connect(1));
    await reachesPeer();
    await expectService(`9.${VERSION}`);
    assert.equal(await identity(), before);
  });

  await t.test('a router with unsaved options is not adopted until they are saved', async () => {
    await p2.ok(`${CLONE}/weave stop; systemd-run node ${CLONE}/dist/router/main.js --dns-ttl=7`);
    await waitFor('the router', DEADLINE_MS, () => report(p2));
    assert.match(await p2.ok(install), /the running router was not replaced/);
    assert.equal(await expectProblem('outside-service', p2), 'false');
    await p2.ok(`echo 'dns-ttl: 7' >> ${SETTINGS}`);
    await p2.ok(await expectProblem('outside-service', p2));
    assert.equal(await unitState(p2), 'active enabled');
    assert.deepEqual(await problems(p2), []);
    await reachesPeer();
  });

  await t.test('the service does not undo a take-over by a clone, which is reported', async () => {
    await p1.ok(`cp -p /etc/weave/password /root; cp ${SETTINGS} /root/settings
      echo 'password-file: /root/password' >> ${SETTINGS}
      systemd-run node ${CLONE}/dist/router/main.js --take-over`);
    await waitFor('the take-over', DEADLINE_MS, async () => (await report()).Version === VERSION);
    await waitFor(
      'the end of the service',
      DEADLINE_MS,
      async () => !(await unitState()).startsWith('deactivating'),
    );
    assert.equal(await unitState(), 'inactive enabled');
    const [invalid, outside] = await problems();
    assert.deepEqual([outside?.code, outside?.fix?.command], ['outside-service', null]);
    assert.match(
      invalid?.message ?? '',
      /\/root\/password is not accessible to the systemd service/,
    );
    await p1.ok(`cp /root/settings ${SETTINGS}; systemctl disable weave; weave launch`);
    await expectService(`9.${VERSION}`);
  });

  await t.test('after a removal or a purge, a new installation waits for a launch', async () => {
    // The only admin of p2 cannot be removed without a question, so it starts a network of its own.
    assert.match(await p1.ok('! dpkg --remove weave-net 2>&1'), /Weave Net was not removed/);
    await p1.ok('weave reset --yes && weave launch');
    for (const action of ['remove', 'purge']) {
      await p1.ok(`dpkg --${action} weave-net && ${install}`);
      assert.equal(await unitState(), 'inactive disabled');
      await p1.ok('weave launch');
      await expectService(VERSION);
      assert.equal((await report()).Router.Encryption, true);
    }
  });
});
