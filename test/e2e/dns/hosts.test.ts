/**
 * Tests that hosts automatically get an overlay address and name, and can reach each other by name.
 *
 *   [h1] ── switch ── [h2], each with its own /etc/hosts
 *
 * @tools dnsmasq socat
 */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 20_000;
const INITIAL_HOSTS_FILE = '127.0.0.1\tlocalhost\n';

const hostsFile = (host: Host): string => join(host.folder, 'etc/hosts');

async function start(host: Host, peers: readonly string[] = []): Promise<void> {
  const args = ['--no-expose=false', '--ipalloc-range=10.32.0.0/16', '--host-root', host.folder];
  await host.startRouter({ password: PASSWORD, args, peers });
}

/** Waits for the name to appear in the host's /etc/hosts, and returns its address. */
function addressOf(host: Host, name: string): Promise<string> {
  return waitFor(`${name} on ${host.label}`, DEADLINE_MS, async () => {
    const line = new RegExp(`^(\\S+)\\t${name}\\.weave\\.local kept-by`, 'm');
    return line.exec(readFileSync(hostsFile(host), 'utf8'))?.[1];
  });
}

async function waitForInitialHostsFile(host: Host): Promise<void> {
  await waitFor(`the initial hosts file on ${host.label}`, DEADLINE_MS, () => {
    assert.equal(readFileSync(hostsFile(host), 'utf8'), INITIAL_HOSTS_FILE);
    return true;
  });
}

async function expectPing(host: Host, address: string): Promise<void> {
  await waitFor(`reply from ${address} to ${host.label}`, DEADLINE_MS, async () => {
    return (await host.lab.exec(host.netns, ['ping', '-c1', '-W1', address])).code === 0;
  });
}

function prepare(hosts: readonly Host[]): void {
  for (const host of hosts) {
    mkdirSync(join(host.folder, 'etc'));
    writeFileSync(hostsFile(host), INITIAL_HOSTS_FILE);
  }
}

e2e('two hosts resolve each other by name, including after a reboot', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  prepare(hosts);
  await start(h1);
  await start(h2, [h1.address]);
  const host1Address = await addressOf(h2, 'host1');
  const two = await addressOf(h1, 'host2');
  await expectPing(h2, host1Address);
  await expectPing(h1, two);
  const status = await h2.weaveOk('status');
  assert.match(
    status,
    new RegExp(`Hosts: ${host1Address} +host1\\.weave\\.local\n +${two} +host2.*this host`),
  );
  for (const host of hosts) {
    await host.stopRouter('SIGKILL');
    lab.ip(host.netns, ['link del weave']);
  }
  await start(h1);
  await start(h2, [h1.address]);
  await expectPing(h2, host1Address);
  assert.equal(await addressOf(h1, 'host2'), two);
  // `weave hide` removes the host's name from all hosts, and persists across restarts.
  await h2.weaveOk('hide');
  await waitFor('removal of host2 from the hosts file', DEADLINE_MS, async () => {
    return !readFileSync(hostsFile(h1), 'utf8').includes('host2');
  });
  await waitForInitialHostsFile(h2);
  await h2.stopRouter();
  await start(h2, [h1.address]);
  await h2.waitEstablished(h1);
  assert.deepEqual((await h2.report()).WeaveNet?.ownAddress, {
    address: null,
    isPending: false,
    error: null,
  });
  await h1.api('POST', '/stop');
  await h1.router?.ended;
  assert.equal(readFileSync(hostsFile(h1), 'utf8'), INITIAL_HOSTS_FILE);
});

e2e(
  'a name on the LAN keeps its address when a member has the same name',
  ['dnsmasq'],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { underlay: '4' });
    const [h1, h2] = hosts as [Host, Host];
    prepare(hosts);
    const folder = `/etc/netns/${h2.netns}`;
    mkdirSync(folder, { recursive: true });
    symlinkSync(hostsFile(h2), `${folder}/hosts`);
    writeFileSync(`${folder}/resolv.conf`, `nameserver ${h1.address}\nsearch corp.test\n`);
    const server = [
      '--no-daemon',
      '--no-resolv',
      '--no-hosts',
      '--conf-file=/dev/null',
      '--local=/#/',
    ];
    const record = `--host-record=host1.corp.test,${h1.address}`;
    lab.start(h1.netns, ['dnsmasq', ...server, record], { label: 'name server' });
    await start(h1);
    await start(h2, [h1.address]);
    const inside = await addressOf(h2, 'host1');
    const { stdout } = await lab.exec(h2.netns, ['getent', 'ahostsv4', 'host1']);
    assert.equal(stdout.split(' ')[0], h1.address);
    await h2.weaveOk('connect', '--replace', 'host1');
    const advice = /use the peer's underlay address/;
    assert.match((await h2.weave('connect', 'host1.weave.local')).stderr, advice);
    assert.match(
      (await h2.weave('doctor', 'host1')).stdout,
      /^ok +host host1: a Weave router responds/m,
    );
    await addressOf(h2, 'host2');
    for (const name of ['host1.weave.local', 'host2']) {
      assert.match((await h2.weave('doctor', name)).stdout, /the host is a member of this network/);
    }
    // A killed router leaves its entries in /etc/hosts.
    await h2.stopRouter('SIGKILL');
    await start(h2, ['host1']);
    // h1 redials too, and its connection may be the one that is kept, so the port can vary.
    assert.equal((await h2.waitEstablished(h1)).Address.split(':')[0], h1.address);
    assert.ok(!(await h2.weaveOk('status', 'connections')).includes(inside));
  },
);

e2e(
  'two hosts that started separately get distinct overlay addresses once connected',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    prepare(hosts);
    for (const host of hosts) await start(host);
    const before = [await addressOf(h1, 'host1'), await addressOf(h2, 'host2')];
    assert.equal(before[0], before[1]);
    await h2.weaveOk('connect', h1.address);
    await waitFor('two addresses', DEADLINE_MS, async () => {
      const own = [await addressOf(h1, 'host1'), await addressOf(h2, 'host2')];
      const others = [await addressOf(h2, 'host1'), await addressOf(h1, 'host2')];
      return own[0] !== own[1] && own.join() === others.join();
    });
    await expectPing(h2, await addressOf(h2, 'host1'));
  },
);

e2e(
  'a host does not take an overlay address that would break an existing underlay connection',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    prepare(hosts);
    // Simulate an SSH session with a corporate network that is behind the default route.
    lab.ip(h2.netns, ['addr add 10.32.7.7/32 dev lo']);
    lab.ip(h1.netns, [`route add default via ${h2.address}`]);
    const serve = ['socat', 'TCP-LISTEN:22,bind=10.32.7.7,fork', 'PIPE'];
    lab.start(h2.netns, serve, { label: 'server' });
    const call = () => lab.exec(h1.netns, ['bash', '-c', 'echo > /dev/tcp/10.32.7.7/22']);
    await waitFor('the server to listen', DEADLINE_MS, async () => (await call()).code === 0);
    const session = ['bash', '-c', 'exec 3<>/dev/tcp/10.32.7.7/22; sleep 1000'];
    lab.start(h1.netns, session, { label: 'session' });
    await waitFor('the TCP connection', DEADLINE_MS, async () => {
      return (await lab.exec(h1.netns, ['ss', '-Htn', 'dst', '10.32.7.7'])).stdout !== '';
    });
    await start(h1);
    await waitFor('the underlay overlap warning', DEADLINE_MS, async () => {
      return (await h1.weaveOk('status')).includes('10.32.7.7 is in use on the underlay');
    });
    assert.equal((await call()).code, 0);
    // An explicit `weave expose` overrides the check.
    assert.match(await h1.weaveOk('expose'), /^10\.32\.0\.1$/m);
  },
);

e2e('--no-expose removes an overlay address that was assigned automatically', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 1);
  const [host] = hosts as [Host];
  prepare(hosts);
  await start(host);
  await addressOf(host, 'host1');
  await host.stopRouter();
  const args = ['--no-expose', '--ipalloc-range=10.32.0.0/16', '--host-root', host.folder];
  await host.startRouter({ password: PASSWORD, args });
  const show = ['ip', '-4', '-o', 'address', 'show', 'dev', 'weave'];
  await waitFor('the address to be removed', DEADLINE_MS, async () => {
    return (await lab.exec(host.netns, show)).stdout === '';
  });
  await waitForInitialHostsFile(host);
});

e2e(
  'workloads can be attached while the MTU of the bridge is too low for IPv6',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 1);
    const [host] = hosts as [Host];
    prepare(hosts);
    await start(host);
    const own = await addressOf(host, 'host1');
    const attachAndPing = async (name: string): Promise<void> => {
      const netns = lab.addNetns(name);
      await host.weaveOk('attach', netns);
      assert.equal((await lab.exec(netns, ['ping', '-c1', '-W5', '-s2000', own])).code, 0);
    };
    lab.ip(host.netns, ['link set weave mtu 1192']);
    await attachAndPing('before');
    await waitFor('the warning', DEADLINE_MS, async () => {
      return /no IPv6 overlay address .*--mtu=1280/.test(await host.weaveOk('status'));
    });
    await host.stopRouter();
    await start(host);
    await attachAndPing('after');
  },
);
