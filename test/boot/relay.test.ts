/**
 * Tests deploy/unprivileged-relay.conf from the Debian package, with the commands in the manual.
 * p1 and p3 cannot reach each other directly.
 *
 *   [p1] admin ── [p2] unprivileged relay ── [p3]
 *
 * @tools aegis rpm systemd-nspawn
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { buildNextVersion, providePackages } from '../support/lab/packages.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const manual = readFileSync(join(projectRoot, 'spec/behaviour/paths.md'), 'utf8');
const SET_UP = /^ +useradd .*?try-restart weave$/ms.exec(manual)?.[0] ?? 'false';
const DROP_IN = '/etc/systemd/system/weave.service.d/unprivileged-relay.conf';
/** A unit that gives /dev/net/tun the mode that udev would, without changing the test machine's. */
const TUN_UNIT = `[Unit]
Before=weave.service
[Service]
Type=oneshot
ExecStart=sh -c "umount /dev/net/tun && rm /dev/net/tun && mknod -m 666 /dev/net/tun c 10 200"
[Install]
WantedBy=multi-user.target`;
const MAIN_PID = '$(systemctl show --value -p MainPID weave)';

const expectOutput = (machine: Machine, command: string, pattern: RegExp) =>
  waitFor(
    `${pattern} from ${command}`,
    45_000,
    async () => {
      const { stdout, stderr } = await machine.sh(command);
      assert.match(`${stdout}${stderr}`, pattern);
      return true;
    },
    1000,
  );

test('a relay runs as an unprivileged user with only NET_ADMIN and NET_RAW', async (t) => {
  const built = await providePackages(t);
  if (built === null) return;
  const boot = () => Machine.boot(t, built);
  const p1 = await boot();
  const relay = await boot();
  const p3 = await boot();
  if (p1 === null || relay === null || p3 === null) return;
  const connect = (id: number): string =>
    `ip address add 192.0.2.${id}/24 dev host0; ip link set host0 up`;
  for (const [index, machine] of [p1, relay, p3].entries()) {
    await machine.ok(`set -e
      systemd-id128 new > /etc/machine-id
      echo p${index + 1} > /etc/hostname; hostname -F /etc/hostname
      systemctl restart systemd-journald
      ${connect(index + 1)}
      dpkg --install /mnt/${built.deb}`);
  }
  await relay.ok(
    `echo '${TUN_UNIT}' > /etc/systemd/system/tun.service; systemctl enable --now tun`,
  );
  await p1.ok('weave launch');
  await relay.ok(`set -e\n${SET_UP}`);
  assert.match((await relay.sh('weave launch')).stderr, /unprivileged relay must be a worker/);
  // A compromised relay could leave this link for root's commands to follow.
  await relay.ok('ln -s /root/victim /var/lib/weave/weavepending-join.json.new');
  for (const machine of [relay, p3]) await machine.ok(await p1.ok('weave join-token'));
  await relay.ok('test ! -e /root/victim');
  await p3.ok('weave connect 192.0.2.2; ip route add blackhole 192.0.2.1; systemctl restart weave');
  const address = (await p1.ok('weave expose --closed')).trim();
  const expectRelaying = async (): Promise<void> => {
    await expectOutput(p3, `ping -c 1 -W 1 ${address}`, /1 received/);
    const status = await relay.ok(`cat /proc/${MAIN_PID}/status`);
    assert.match(status, /^Uid:\s+[1-9]/m);
    for (const set of ['Eff', 'Bnd'])
      assert.match(status, new RegExp(`^Cap${set}:\\s+0+3000$`, 'm'));
  };
  await expectRelaying();

  await t.test(
    'weave status and weave doctor work, and weave attach explains why it cannot',
    async () => {
      assert.match(await relay.ok('weave status'), /Encryption: enabled/);
      // The manual says that doctor cannot test this host's firewall. Every other check passes.
      const onlyUnknown =
        /^(ok .*\n( +-> .*\n)?)+UNKNOWN +packet filter: .*CAP_BPF.*\n\n1 check could not/;
      await expectOutput(relay, 'weave doctor', onlyUnknown);
      const { stderr } = await relay.sh('ip netns add web; weave attach web');
      assert.match(stderr, /is an unprivileged relay/);
    },
  );

  await t.test('it survives a restart, an upgrade and a reboot', async () => {
    assert.equal(await relay.ok('weave stop 2>&1'), '');
    await relay.ok('weave launch && systemctl restart weave');
    await expectRelaying();
    await buildNextVersion(built.packages, built.deb);
    await relay.ok('dpkg --install /mnt/weave-net_9.deb');
    await expectOutput(relay, 'weave status', /Version: 9\./);
    await expectRelaying();
    assert.equal(await relay.ok('systemctl show --value -p NRestarts weave'), '0\n');
    await relay.reboot();
    await relay.ok(connect(2));
    await expectRelaying();
  });

  await t.test('a host can switch to root, and back once it has no workloads', async () => {
    const restart = 'systemctl daemon-reload; systemctl reset-failed; systemctl restart weave';
    const disable = `mv ${DROP_IN} /root/off; ${restart}`;
    const enable = `mv /root/off ${DROP_IN}; ${restart}`;
    await relay.ok(`${disable} && ip netns add db && weave attach db`);
    assert.notEqual((await relay.sh(enable)).code, 0);
    await expectOutput(relay, 'journalctl -t weave', /relay cannot have workloads/);
    await relay.ok(`${disable} && weave detach db`);
    await relay.ok(enable);
    await expectRelaying();
    await relay.ok('weave reset && test ! -e /sys/class/net/weave');
  });

  await t.test('an admin refuses to start with the drop-in', async () => {
    assert.notEqual((await p1.sh(SET_UP)).code, 0);
    await expectOutput(p1, 'journalctl -t weave', /relay must be a worker/);
  });
});
