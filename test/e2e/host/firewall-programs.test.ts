/**
 * Tests Debian's ufw and firewalld in their default configurations, which deny inbound traffic.
 * Workloads must still be able to query the host's DNS server and reach each other.
 *
 *   workload 10.2.1.1 ── bridge weave 10.2.1.100 [host: dnsmasq, firewall]
 *
 * @tools dig dnsmasq firewalld ufw
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';
import { HostFixture } from './rig.ts';

const HOST_ADDRESS = '10.2.1.100';
const START_MS = 20_000;

/** Starts a process on the host, and kills it when the test ends. */
function start(t: TestContext, rig: HostFixture, argv: readonly string[], env = {}): void {
  const child = spawn('ip', ['netns', 'exec', rig.host, ...argv], {
    stdio: 'ignore',
    env: { ...process.env, ...env },
  });
  t.after(() => child.kill('SIGKILL'));
}

function folderFor(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'firewall-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  return folder;
}

/** Enables ufw on a copy of /etc/ufw, so that it does not start at the test machine's next boot. */
async function startUfw(t: TestContext, rig: HostFixture): Promise<void> {
  const folder = folderFor(t);
  cpSync('/etc/ufw', folder, { recursive: true });
  const script = `mount --bind ${folder} /etc/ufw && ufw --force enable`;
  await rig.inside(rig.host, 'unshare', '--mount', 'sh', '-c', script);
}

/** Starts firewalld with a private D-Bus daemon. */
async function startFirewalld(t: TestContext, rig: HostFixture): Promise<void> {
  const folder = folderFor(t);
  const bus = `unix:path=${folder}/bus`;
  const policy = '<allow send_destination="*" eavesdrop="true"/><allow eavesdrop="true"/>';
  writeFileSync(
    `${folder}/bus.conf`,
    `<busconfig><listen>${bus}</listen><auth>EXTERNAL</auth>
     <policy context="default">${policy}<allow own="*"/></policy></busconfig>`,
  );
  start(t, rig, ['dbus-daemon', `--config-file=${folder}/bus.conf`, '--nofork']);
  const options = ['--nofork', '--nopid', '--system-config', folder];
  await waitFor('the D-Bus socket', START_MS, () =>
    rig.inside(rig.host, 'test', '-S', `${folder}/bus`).then(() => true),
  );
  start(t, rig, ['firewalld', ...options], { DBUS_SYSTEM_BUS_ADDRESS: bus });
  await waitFor('the firewalld rules', START_MS, async () =>
    (await rig.rules()).includes('reject with icmpx'),
  );
}

for (const [name, tools, startFirewall] of [
  ['ufw', ['ufw'], startUfw],
  ['firewalld', ['firewalld', 'dbus-daemon'], startFirewalld],
] as const) {
  test(`workloads can use DNS and IPv6 when ${name} is enabled`, async (t) => {
    if (
      !requireNetns(t) ||
      !['nft', 'dnsmasq', 'dig', ...tools].every((tool) => requireTool(t, tool))
    )
      return;
    const rig = await HostFixture.create(t);
    const workload = await rig.addNetns('a');
    await startFirewall(t, rig);
    start(t, rig, ['dnsmasq', '-k', '-C', '/dev/null', '--no-resolv', '--address=/web/10.2.1.9']);
    const network = await rig.up();
    await network.interfaceManager.attach(workload, ['10.2.1.1/24'], { multicastRoute: true });
    await network.expose(`${HOST_ADDRESS}/24`, { masquerade: true });
    for (const transport of ['+notcp', '+tcp']) {
      const ask = ['dig', '+short', '+tries=1', '+time=2', transport, `@${HOST_ADDRESS}`, 'web'];
      const answer = await waitFor(`reply over ${transport}`, START_MS, () =>
        rig.inside(workload, ...ask),
      );
      assert.equal(answer, '10.2.1.9\n');
    }
    assert.equal(await rig.pings(workload, HOST_ADDRESS), true);
    // IPv6 between workloads must work although the host has no route to their prefix.
    const other = await rig.addNetns('b');
    await network.interfaceManager.attach(other, ['10.2.1.2/24'], { multicastRoute: true });
    for (const [number, netns] of [workload, other].entries()) {
      const address = `fd00::${number + 1}/64`;
      await rig.inside(netns, 'ip', 'address', 'add', address, 'dev', 'ethwe', 'nodad');
    }
    assert.equal(await rig.pings(workload, 'fd00::2'), true);
    await network.tearDown();
    assert.doesNotMatch(await rig.rules(), /weave-net/);
  });
}
