/**
 * Tests that a host with a guest, a rule and a route works after a reboot without any command being
 * typed. Both machines run systemd-resolved, and the underlay has an MTU of 1280.
 *
 *   web1 (systemd-nspawn) ── [p1] 192.0.2.1 ── bridge ── 192.0.2.2 [p2]
 *                             │
 *                          printer 192.168.7.9
 *
 * @tools aegis busybox rpm systemd-nspawn
 */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { providePackages } from '../support/lab/packages.ts';
import { requireTool } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
const INTERVAL_MS = 1_000;
const GUEST = '/var/lib/machines/web1';
const PRINTER = '192.168.7.9';

/** Configures the underlay with systemd-networkd, as on a typical server. */
const underlayFiles = (number: number) => ({
  '/etc/hostname': `p${number}\n`,
  '/etc/systemd/network/10-host0.network': `[Match]
Name=host0
[Link]
MTUBytes=1280
[Network]
Address=192.0.2.${number}/24
`,
});

/** A guest that gets its address by DHCP, and serves HTTP on ports 80 and 81. */
const GUEST_FILES = {
  '/etc/systemd/nspawn/web1.nspawn': `[Exec]
Boot=no
ProcessTwo=yes
Parameters=/usr/bin/busybox sh /start
PrivateUsers=no
KillSignal=SIGKILL
[Network]
Bridge=weave
`,
  // Without this, systemd could hide a failed start by trying again.
  '/etc/systemd/system/systemd-nspawn@.service.d/once.conf': '[Service]\nRestart=no\n',
  [`${GUEST}/etc/os-release`]: 'ID=busybox\n',
  [`${GUEST}/www/index.html`]: 'hello\n',
  [`${GUEST}/lease`]: `#!/usr/bin/busybox sh
[ "$1" != bound ] || busybox ip address add $ip/$mask dev $interface
`,
  [`${GUEST}/start`]: `busybox ip link set host0 up
busybox udhcpc -fq -i host0 -x hostname:web1 -s /lease
busybox httpd -h /www -p 81
exec busybox httpd -f -h /www -p 80
`,
};

const OTHER_FILES = {
  // This unit has the ordering of libvirtd, and fails if the bridge does not exist.
  '/etc/systemd/system/hypervisor.service': `[Unit]
After=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link show weave
[Install]
WantedBy=multi-user.target
`,
  '/etc/systemd/system/printer.service': `[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip netns add printer
ExecStart=ip link add lan up type veth peer name eth0 netns printer
ExecStart=ip address add 192.168.7.1/24 dev lan
ExecStart=ip -n printer address add ${PRINTER}/24 dev eth0
ExecStart=ip -n printer link set eth0 up
[Install]
WantedBy=multi-user.target
`,
};

function writeFiles(machine: Machine, files: Readonly<Record<string, string>>): void {
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(machine.fileOf(path)), { recursive: true });
    writeFileSync(machine.fileOf(path), text, { mode: text.startsWith('#!') ? 0o755 : 0o644 });
  }
}

/** Runs a command repeatedly until its output matches the pattern, and returns the match. */
const expectOutput = (machine: Machine, command: string, pattern: RegExp) =>
  waitFor(
    `${pattern} from ${command}`,
    DEADLINE_MS,
    async () => {
      const { stdout, stderr } = await machine.sh(command);
      assert.match(`${stdout}${stderr}`, pattern);
      return pattern.exec(`${stdout}${stderr}`);
    },
    INTERVAL_MS,
  );

const fetchFromGuest = (port: number): string =>
  `curl --silent --show-error --max-time 3 http://web1.weave.local:${port}/`;

test('an nspawn container, an access rule and a LAN route work after a reboot without manual intervention', async (t) => {
  const built = requireTool(t, 'busybox') ? await providePackages(t) : null;
  if (built === null) return;
  const p1 = await Machine.boot(t, built);
  const p2 = await Machine.boot(t, built);
  if (p1 === null || p2 === null) return;
  const machines = [p1, p2];
  for (const [index, machine] of machines.entries()) {
    writeFiles(machine, underlayFiles(index + 1));
    await machine.ok(`set -e
      systemd-id128 new > /etc/machine-id; hostname p${index + 1}
      sysctl -w net.ipv4.ip_forward=0
      ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
      systemctl enable --now systemd-networkd systemd-resolved
      dpkg --install /mnt/${built.deb}`);
    await expectOutput(machine, 'ip address show host0', /192\.0\.2\./);
  }
  await p1.ok('weave launch');
  await p2.ok(await p1.ok('weave join-token'));

  await t.test(
    'the command that weave ping suggests for a small path MTU lowers the MTU of workloads',
    async () => {
      for (const machine of machines) {
        await machine.ok('ip netns add old; weave attach old');
        const advice = await expectOutput(
          machine,
          `weave ping ${machine === p1 ? 'p2' : 'p1'} --sweep || true`,
          /lower the workload MTU, run '(.*)' on all hosts/,
        );
        await machine.ok(advice?.[1] ?? 'false');
        await expectOutput(machine, 'ip -n old link show ethwe', /mtu 1280/);
        await expectOutput(machine, 'weave doctor', /^(?![\s\S]*MTU)[\s\S]*1 of 1 other hosts/);
        await machine.ok('weave detach old; ip netns delete old');
      }
    },
  );

  writeFiles(p1, { ...GUEST_FILES, ...OTHER_FILES });
  mkdirSync(p1.fileOf(`${GUEST}/usr/bin`), { recursive: true });
  copyFileSync('/bin/busybox', p1.fileOf(`${GUEST}/usr/bin/busybox`));
  await p1.ok(`set -e
    systemctl daemon-reload
    systemctl enable --now machines.target systemd-nspawn@web1 hypervisor printer`);
  // The admin is opened to workers, so that only the rule for the guest can close its port 81.
  await p1.ok('weave allow any-worker any-admin');
  await expectOutput(p2, fetchFromGuest(81), /hello/);
  await p1.ok('set -e; weave allow p2 web1:80; weave route add 192.168.7.0/24');

  await Promise.all(machines.map((machine) => machine.reboot()));

  await t.test('containers and VMs that start at boot can attach to the bridge', async () => {
    const { stdout } = await p1.sh('systemctl is-active systemd-nspawn@web1 hypervisor');
    assert.equal(stdout, 'active\nactive\n');
    assert.doesNotMatch(await p1.ok('journalctl --boot --no-pager'), /ordering cycle/);
  });
  await t.test(
    'after a reboot, the container is reachable by name, but only on the allowed port',
    async () => {
      await expectOutput(p2, fetchFromGuest(80), /hello/);
      assert.match((await p2.sh(fetchFromGuest(81))).stderr, /timed out|Failed to connect/);
    },
  );
  await t.test('the LAN route carries traffic after a reboot', async () => {
    await expectOutput(p2, `ping -c 1 -W 1 ${PRINTER}`, /1 received/);
  });
  await t.test(
    'a lowered MTU survives a reboot, and full-size IPv6 packets get through',
    async () => {
      assert.equal(await p1.ok('cat /sys/class/net/weave/mtu'), '1280\n');
      await p1.ok('ip netns add w; weave attach --name w w');
      const [, ipv6] = / (\S+)\/\d+\s*$/.exec(await p1.ok('weave ps w')) ?? [];
      await expectOutput(p2, `ping -6 -c 1 -W 1 -M do -s 1232 ${ipv6}`, /1 received/);
    },
  );
  await t.test('the host does not resolve unqualified names to overlay addresses', async () => {
    for (const name of ['web1', 'w']) assert.equal((await p2.sh(`getent hosts ${name}`)).code, 2);
    assert.doesNotMatch(await p2.ok('cat /etc/hosts'), /\sp1\s/);
  });
  await t.test('split DNS is restored when systemd-resolved loses its settings', async () => {
    for (const next of ['true', 'systemctl restart systemd-resolved']) {
      await p2.ok(`resolvectl revert weave; ${next}`);
      await expectOutput(p2, 'getent ahostsv4 web1.weave.local', /^10\./);
    }
  });
  await t.test('stopping the router removes the split DNS settings', async () => {
    for (const command of ['systemctl stop weave', 'weave stop']) {
      await p2.ok('systemctl start weave');
      await expectOutput(p2, 'resolvectl status weave', /DNS Servers[\s\S]*~weave\.local/);
      await p2.ok(command);
      assert.doesNotMatch(await p2.ok('resolvectl status weave'), /DNS Servers|weave\.local/);
    }
  });
  await t.test('a client of an exit node boots blocked, even if its router fails', async () => {
    const send = "bash -c 'echo secret > /dev/udp/203.0.113.80/9'";
    writeFiles(p2, {
      '/etc/systemd/network/10-host0.network.d/gateway.conf': '[Network]\nGateway=192.0.2.1\n',
      '/etc/systemd/system/weave.service.d/fail.conf':
        '[Service]\nExecStartPre=test ! -e /fail\nRestart=no\n',
      '/etc/systemd/system/systemd-networkd.service.d/order.conf':
        '[Service]\nExecStartPre=+nft list table ip weave-exit\nRestart=no\n',
    });
    await p1.ok('weave route add default');
    await p2.ok('weave launch');
    await expectOutput(p2, 'weave route use p1', /^(?![\s\S]*bypasses).*goes through/);
    await p2.ok('systemctl enable nftables; touch /fail');
    await p2.reboot();
    await expectOutput(p2, 'ip route', /default via/);
    assert.match((await p2.sh(send)).stderr, /not permitted/);
    assert.doesNotMatch(await p2.ok('journalctl --boot --no-pager'), /ordering cycle/);
    await p2.ok('rm /fail; systemctl start weave');
    await expectOutput(p2, `${send} && ip route get 203.0.113.80`, /dev weave/);
  });
});
