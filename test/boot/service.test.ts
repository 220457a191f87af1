/**
 * Tests deploy/weave.service under a real systemd: start, reload, journal logging, watchdog and
 * stop.
 *
 * @suite explore
 * @tools systemd-nspawn
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { INSTALL_PROJECT_UNIT, Machine } from '../support/lab/machine.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 30_000;
const CONFIG = '/etc/weave/weave.yaml';

test('the router starts, reloads and stops under systemd, and the watchdog restarts it', async (t) => {
  if (!requireTun(t)) return;
  if (!['systemd-nspawn', 'debootstrap', 'nsenter'].every((tool) => requireTool(t, tool))) return;
  const machine = await Machine.boot(t, { hasProject: true });
  if (machine === null) return;
  const show = async (property: string): Promise<string> =>
    (await machine.ok(`systemctl show --value -p ${property} weave`)).trim();
  const journal = (options: string): Promise<string> =>
    machine.ok(`journalctl -t weave -o cat --no-pager ${options}`);
  const waitJournal = (pattern: RegExp): Promise<unknown> =>
    waitFor(`${pattern}`, DEADLINE_MS, async () => pattern.test(await journal('')));

  await machine.ok(`
    ${INSTALL_PROJECT_UNIT}
    install -D -m 600 /dev/null /etc/weave/password
    echo a-long-password-of-the-tests-5e1d > /etc/weave/password
    echo 'password-file: /etc/weave/password' > ${CONFIG}
    mkdir /etc/systemd/system/weave.service.d
    printf '[Service]\\nWatchdogSec=10\\n' > /etc/systemd/system/weave.service.d/test.conf
    systemctl daemon-reload`);

  // `systemctl start` blocks until the router reports that it is ready.
  await machine.ok('systemctl start weave');
  assert.match(await show('StatusText'), /^peer /);
  assert.match(await machine.ok('node /opt/weave-net/dist/cli/weave.js status'), /Service: router/);

  await machine.ok(
    `printf 'log-level: debug\\nport: 7000\\n' >> ${CONFIG}; systemctl reload weave`,
  );
  await waitJournal(/configuration reloaded/);
  // Changing the port requires a take-over to a new router process.
  await waitJournal(/starting a new process to apply.*port/);
  await waitFor('the new port', DEADLINE_MS, async () => {
    return (await machine.sh('ss -Htln sport = :7000')).stdout.includes(':7000');
  });
  assert.equal(await show('NRestarts'), '0');
  assert.doesNotMatch(await journal('-p warning'), /^(INFO|DEBU)/m);

  const refused = await machine.sh(`echo 'prot: 1' >> ${CONFIG}; systemctl reload weave`);
  assert.notEqual(refused.code, 0);
  assert.match(await journal('-p err'), /prot in .*: unknown option/);
  assert.equal(await show('ActiveState'), 'active');
  await machine.ok(`sed -i /prot/d ${CONFIG}`);

  const first = await show('MainPID');
  // Simulate a package upgrade by changing the version.
  await machine.ok(`
    sed 's/^/9./' /opt/weave-net/dist/version > /root/version
    mount --bind /root/version /opt/weave-net/dist/version
    systemctl reload weave`);
  await waitFor('the new version', DEADLINE_MS, async () => {
    const status = await machine.sh('node /opt/weave-net/dist/cli/weave.js status');
    return (await show('MainPID')) !== first && /Version: 9\./.test(status.stdout);
  });
  assert.equal(await show('ActiveState'), 'active');
  assert.equal(await show('NRestarts'), '0');

  const pid = await show('MainPID');
  await machine.ok(`kill -STOP ${pid}`);
  await waitFor('restart by the watchdog', 2 * DEADLINE_MS, async () => {
    const isNew = (await show('MainPID')) !== pid;
    return isNew && (await show('ActiveState')) === 'active' && (await show('NRestarts')) === '1';
  });
  await machine.ok('systemctl stop weave');
  assert.equal(await show('Result'), 'success');
  assert.match(await machine.ok('ip link show weave'), /state UP|UP/);
});
