/**
 * Tests the behaviour described in the manual on machines that boot systemd and have the package
 * installed. Other suites only approximate the privileges of the systemd unit. After each scenario,
 * `weave doctor` must report no problems on either host.
 *
 *   w ── [p1] 192.0.2.1 ── gateway ── 198.51.100.2 [p2] ── w
 *
 * @tools aegis busybox firewalld iptables rpm systemd-nspawn ufw
 */
import assert from 'node:assert/strict';
import { copyFileSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import type { Problem } from '../../lib/core/problem.ts';
import { Machine } from '../support/lab/machine.ts';
import { providePackages } from '../support/lab/packages.ts';
import { requireTool } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { runOk } from '../support/shell.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 15_000;
const INTERVAL_MS = 1_000;
/**
 * How long to wait for a routing loop to show. Hosts that cannot reach each other disconnect within
 * five seconds.
 */
const ROUTED_MS = 8_000;
const SETTINGS = '/etc/weave/weave.yaml';
const NETWORKS = ['192.0.2', '198.51.100'];

type Scenario = (p1: Machine, p2: Machine) => Promise<unknown>;

/** Runs a command repeatedly until its output matches the pattern. */
const expectOutput = (machine: Machine, command: string, pattern: RegExp): Promise<string> =>
  waitFor(
    `${pattern} from ${command}`,
    DEADLINE_MS,
    async () => {
      const { stdout, stderr } = await machine.sh(command);
      assert.match(`${stdout}${stderr}`, pattern);
      return stdout || stderr;
    },
    INTERVAL_MS,
  );

const HEALTHY =
  /^(ok .*\n( +-> .*\n)?)*ok +hosts: 1 of 1 .*\n(ok .*\n( +-> .*\n)?)*\nNo faults found/;
const pings = (machine: Machine, name: string, inside = 'ip netns exec w') =>
  expectOutput(machine, `${inside} ping -c 1 -W 1 ${name}`, /1 received/);
const serve = (name: string, address: string): string =>
  `systemd-run --collect --unit ${name} busybox httpd -f -p ${address}`;

/** Waits for `weave doctor` to report the given finding, then runs every fix that it suggests. */
async function applyDoctorFixes(machine: Machine, finding: RegExp): Promise<void> {
  const json = await expectOutput(machine, 'weave doctor --output=json', finding);
  for (const { severity, fix } of (JSON.parse(json) as { problems: Problem[] }).problems) {
    if (severity !== 'warning' && severity !== 'fault') continue;
    // A firewall rule that needs the operator's decision is advised as text only.
    await machine.ok(fix?.command ?? fix?.text ?? assert.fail(`a finding has no fix: ${json}`));
  }
}

const GROUP = `import socket; s = socket.socket(type=socket.SOCK_DGRAM); group = ("239.1.2.3", 5000)`;
const LISTEN = `${GROUP}; s.bind(group); s.settimeout(5)
s.setsockopt(0, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group[0]) + bytes(4)); print(s.recv(9))`;
const SEND = `${GROUP}; import time
while True: s.sendto(b"hello", group); time.sleep(0.1)`;

const SCENARIOS: Readonly<Record<string, Scenario>> = {
  'the package includes alert rules and a dashboard, and the CLI explains usage errors': async (
    p1,
  ) => {
    await p1.ok('cd /usr/share/weave-net; test -s alerts.yaml && test -s dashboard.json');
    await expectOutput(p1, 'weave --version', /^weave 3/);
    await expectOutput(p1, 'weave statsu', /Did you mean status\?/);
    await expectOutput(
      p1,
      'weaver --check-config --ipalloc-range 224.0.0.0/8',
      /a multicast address/,
    );
    await expectOutput(p1, 'weaver --check-config 2001:db8::1:6783', /use \[2001:db8::1\]:6783/);
  },
  'hosts resolve each other, and workloads can omit the domain suffix': async (p1) => {
    await pings(p1, 'p2.weave.local', '');
    await pings(p1, 'w2');
    await expectOutput(p1, 'weave doctor p2', /No faults found/);
  },
  'weave rename updates the DNS name of the host': async (p1) => {
    await p1.ok('weave rename p2 db1');
    await pings(p1, 'db1.weave.local', '');
    await p1.ok('weave rename db1 p2');
    await pings(p1, 'p2.weave.local', '');
  },
  'multicast traffic reaches a workload on another host': async (p1, p2) => {
    await p1.ok(`systemd-run --collect --unit sender ip netns exec w python3 -c '${SEND}'`);
    await expectOutput(p2, `ip netns exec w python3 -c '${LISTEN}'`, /b'hello'/);
    await p1.ok('systemctl stop sender');
  },
  'a VM on the bridge gets an address by DHCP': async (p1) => {
    await p1.ok(`ip netns add vm; ip link add vnet0 type veth peer name eth0 netns vm
      ip link set vnet0 master weave up; ip -n vm link set eth0 up`);
    await expectOutput(
      p1,
      'ip netns exec vm busybox udhcpc -fnq -i eth0 -s /bin/true',
      /lease of 10\./,
    );
    await p1.ok('ip link del vnet0');
  },
  'weave doctor suggests a working fix when ufw blocks a service': async (p1) => {
    await p1.ok(`${serve('web', '8080')}; ufw allow 6783; ufw --force enable`);
    await applyDoctorFixes(p1, /blocks connections from the overlay to TCP port 8080/);
    await expectOutput(p1, 'weave doctor', HEALTHY);
    await p1.ok('systemctl stop web; ufw --force reset');
  },
  'weave doctor suggests a working fix when firewalld blocks a service': async (p1, p2) => {
    await p2.ok(`${serve('web', '8080')}; systemctl start firewalld`);
    await applyDoctorFixes(p2, /blocks connections from the overlay to TCP port 8080/);
    await expectOutput(p2, 'weave doctor', HEALTHY);
    await expectOutput(p1, 'ip netns exec w busybox wget -O- http://p2:8080/', /404/);
    await p2.ok('systemctl stop web firewalld');
  },
  'the router starts with a warning when the dashboard port is in use': async (p1) => {
    await p1.ok(`weave stop; ${serve('other', '127.0.0.1:6782')}`);
    await expectOutput(p1, 'ss -Hlnt', /:6782/);
    await p1.ok('weave launch');
    await expectOutput(p1, 'weave status', /failed to start the dashboard/);
    await p1.ok('systemctl stop other');
  },
  'a killed router is restarted and keeps its event history': async (p1) => {
    await expectOutput(p1, 'weave events', /p2 was admitted/);
    await p1.ok('systemctl kill --signal KILL weave');
    await expectOutput(p1, 'systemctl show -p NRestarts weave', /=1/);
    await expectOutput(p1, 'weave events', /p2 was admitted/);
    await pings(p1, 'w2');
  },
  'weave status warns that workloads have no default route after weave hide': async (p1) => {
    await p1.ok('weave hide');
    await expectOutput(p1, 'weave status', /no default route or DNS server/);
    await p1.ok('weave expose');
    await pings(p1, 'w2');
  },
  'a change to ipalloc-range is ignored while workloads have addresses': async (p1) => {
    await p1.ok(`cp ${SETTINGS} /root/before; echo 'ipalloc-range: 10.99.0.0/16' >> ${SETTINGS}
      systemctl reload weave`);
    await expectOutput(p1, 'weave status', /ignoring ipalloc-range 10\.99\.0\.0\/16/);
    await pings(p1, 'w2');
    await p1.ok(`cp /root/before ${SETTINGS}; systemctl reload weave`);
  },
  'peers stay connected when the default route points into the overlay': async (p1, p2) => {
    const exit = (await p2.ok('weave expose')).trim();
    await p1.ok(`ip route del default; sleep 4; ip route add default via ${exit} dev weave`);
    await setTimeout(ROUTED_MS);
    await pings(p1, 'w2');
    await p1.ok('ip route replace default via 192.0.2.254');
  },
  'weave bugreport output contains no secrets': async (p1) => {
    const report = await p1.ok(`cd /root; WEAVE_X=s3cr3t AWS_SECRET_ACCESS_KEY=s3cr3t \
      weave bugreport --file report >/dev/null; cat report`);
    assert.match(report, /p2/);
    const password = (await p1.ok('cat /etc/weave/password')).trim();
    assert.ok(!report.includes('s3cr3t') && !report.includes(password), SAFETY_VIOLATION);
  },
  'connections use fastdp when no password is set': async (p1, p2) => {
    // A member of an encrypted network stays encrypted until it is reset.
    for (const machine of [p2, p1]) await machine.ok('weave reset');
    await p1.ok('weave launch --password= && weave attach w');
    await p2.ok('weave launch --password= 192.0.2.1 && weave attach --name w2 w');
    await expectOutput(p1, 'weave status connections', /established +fastdp/);
    await pings(p1, 'w2');
  },
  'restored iptables rules are deduplicated, and weave reset removes them': async (p1, p2) => {
    await p2.ok('iptables -P FORWARD DROP');
    await expectOutput(p2, 'iptables -S FORWARD', /weave/);
    const once = await p2.ok('iptables -S');
    await p2.ok('iptables-save > /root/rules; iptables -F; iptables-restore -n < /root/rules');
    await p2.ok('iptables-restore -n < /root/rules');
    await waitFor('each rule once', DEADLINE_MS, async () => (await p2.ok('iptables -S')) === once);
    await p2.ok('weave reset');
    assert.doesNotMatch(await p2.ok('iptables-save; nft list ruleset; cat /etc/hosts'), /weave/);
    await expectOutput(p1, 'weave doctor', /No faults found/);
    await p2.ok('weave launch --password= 192.0.2.1');
  },
};

test('hosts installed from the package behave as the manual describes', async (t) => {
  const built = requireTool(t, 'busybox') ? await providePackages(t) : null;
  if (built === null) return;
  const p1 = await Machine.boot(t, built);
  const p2 = await Machine.boot(t, built);
  if (p1 === null || p2 === null) return;
  const settings = ['ip_forward=1', 'conf.all.send_redirects=0', 'conf.cable.send_redirects=0'];
  await runOk(['sysctl', '-w', ...settings.map((setting) => `net.ipv4.${setting}`)]);
  for (const [index, machine] of [p1, p2].entries()) {
    const network = NETWORKS[index];
    const number = index + 1;
    await runOk(['ip', 'address', 'add', `${network}.254/24`, 'dev', built.bridge]);
    copyFileSync('/bin/busybox', machine.fileOf('/usr/bin/busybox'));
    await machine.ok(`set -e
      systemd-id128 new > /etc/machine-id; hostname p${number}
      rm -f /etc/resolv.conf; echo nameserver ${network}.254 > /etc/resolv.conf
      ip addr add ${network}.${number}/24 dev host0; ip link set host0 up
      ip route add default via ${network}.254; ip netns add w
      dpkg --install /mnt/${built.deb}`);
  }
  await p1.ok('weave launch; weave attach w');
  await p2.ok(`${await p1.ok('weave join-token')}weave attach --name w2 w`);
  for (const [name, scenario] of Object.entries(SCENARIOS)) {
    await t.test(name, async () => {
      await scenario(p1, p2);
      for (const machine of [p1, p2]) await expectOutput(machine, 'weave doctor', HEALTHY);
    });
  }
});
