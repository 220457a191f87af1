/**
 * Tests `weave launch` on a host where the systemd unit is installed: options, environment
 * variables, reboots, failed launches and reset.
 *
 * @suite explore
 * @tools systemd-nspawn
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { INSTALL_PROJECT_UNIT, Machine } from '../support/lab/machine.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const UNIT = '/etc/systemd/system/weave.service';
const SETTINGS = '/etc/weave/weave.yaml';

test('weave launch configures the systemd service, and the settings persist across a reboot', async (t) => {
  if (!requireTun(t)) return;
  if (!['systemd-nspawn', 'debootstrap', 'nsenter'].every((tool) => requireTool(t, tool))) return;
  const machine = await Machine.boot(t, { hasProject: true });
  if (machine === null) return;
  const state = async (verb: string): Promise<string> =>
    (await machine.sh(`systemctl ${verb} weave`)).stdout.trim();
  await machine.ok(`
    ln -s /opt/weave-net/dist/cli/weave.js /usr/bin/weave
    printf '[Service]\\nExecStart=/usr/bin/docker attach weave\\n' > ${UNIT}
    mkdir -p /etc/weave /srv/files
    echo a-long-password-of-the-tests-5e1d > /srv/files/pw
    systemctl daemon-reload`);
  const foreign = await machine.sh('weave launch');
  assert.match(
    foreign.stderr,
    /was installed by another version of Weave Net, such as Weave Net 2/,
  );

  await machine.ok(`${INSTALL_PROJECT_UNIT}; systemctl daemon-reload`);
  await machine.ok(
    'cd /srv/files && WEAVE_MTU=1300 WEAVE_PORT=7000 weave launch --password-file pw --no-dns',
  );
  assert.equal(await machine.ok('cat /sys/class/net/weave/mtu'), '1300\n');
  assert.match(await machine.ok('ss -Htln'), /:7000 /);
  assert.match(await machine.ok('weave status'), /Encryption: enabled/);
  assert.equal(await state('is-enabled'), 'enabled');

  await machine.reboot();
  assert.match(await machine.ok('weave status'), /Encryption: enabled/);
  assert.match(await machine.ok('ss -Htln'), /:7000 /);

  const repeat = async (options: string): Promise<boolean[]> => {
    const result = JSON.parse(await machine.ok(`weave launch --output json ${options}`));
    return [result.changed, result.restarted];
  };
  assert.deepEqual(await repeat('--port 7000 --password-file /srv/files/pw'), [false, false]);
  assert.deepEqual(await repeat('--log-level warning'), [true, false]);
  await machine.ok('systemctl stop weave; systemctl start --no-block weave');
  assert.deepEqual(await repeat('--conn-limit 50'), [true, true]);
  await machine.ok('systemctl disable weave');
  assert.deepEqual(await repeat('--conn-limit 50'), [true, false]);
  assert.equal(await state('is-enabled'), 'enabled');

  const before = await machine.ok(`weave stop; cat ${SETTINGS}`);
  const failed = await machine.sh('weave launch --db-prefix=/usr/share/nowhere/');
  assert.match(failed.stderr, /start weave.service failed: [\s\S]*code=state-unwritable/);
  assert.equal(await state('is-active'), 'inactive', 'not tried again and again');
  assert.equal(await machine.ok(`cat ${SETTINGS}`), before);

  // Manual edits and `weave launch` share the same configuration file.
  await machine.ok(`sed -i 's/mtu: 1300.*/mtu: 1200/' ${SETTINGS}`);
  const again = await machine.sh('weave launch');
  assert.match(again.stderr, /These settings from .*weave\.yaml also apply: .*no-dns: true/);
  assert.equal(await machine.ok('cat /sys/class/net/weave/mtu'), '1200\n');
  await machine.ok('weave launch --take-over --no-discovery');
  await waitFor('the new settings', 30_000, async () => {
    const { stdout } = await machine.sh(`weave report -f '{{.Router.PeerDiscovery}}'`);
    return stdout === 'false';
  });
  await machine.ok(`
    mkdir -p /etc/systemd/system/weave.service.d
    printf '[Service]\\nEnvironment=WEAVE_PORT=7001\\n' > /etc/systemd/system/weave.service.d/a.conf
    systemctl daemon-reload; systemctl restart weave`);
  assert.match(
    await machine.ok('weave status'),
    /port in \S+ has no effect because WEAVE_PORT overrides it/,
  );
  await machine.ok('rm -r /etc/systemd/system/weave.service.d; systemctl daemon-reload');
  await machine.ok('weave reset');
  assert.equal(await state('is-enabled'), 'disabled');
  assert.equal(await machine.ok(`cat ${SETTINGS}`), 'mtu: 1200\n');
  const args = ['--nickname=my "host"\\', '--hostname-match=^aws-(.*)$', '--dns-ttl=7'];
  await machine.ok(`weave launch --password= --no-restart ${args.map((w) => `'${w}'`).join(' ')}`);
  const report = await machine.ok(`weave report -f '{{.Router.NickName}} {{.DNS.TTL}}'`);
  assert.equal(report, `${encodeURIComponent('my "host"\\')} 7`);
  assert.match(await machine.ok('weave status'), /Encryption: disabled/);
  assert.equal(await state('is-enabled'), 'disabled');
});
