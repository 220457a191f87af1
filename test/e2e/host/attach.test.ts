/**
 * Tests attaching workloads to a real bridge: connectivity, idempotence, rollback, validation and
 * listing.
 */
import assert from 'node:assert/strict';
import childProcess, { type ChildProcess, spawn } from 'node:child_process';
import { mkdir, mkdtemp, rm, symlink, writeFile } from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { HostDeps } from '../../../host/linux/host-deps.ts';
import { parseCidr } from '../../../lib/core/ip.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { holdFor } from '../../support/wait.ts';
import { HostFixture, hasErrorCode, run } from './rig.ts';

const PLAIN = { multicastRoute: true };

const ready = (t: TestContext): boolean => requireNetns(t) && requireTool(t, 'nft');

/** Starts a process in the given network namespace. */
async function processIn(t: TestContext, netns: string): Promise<ChildProcess> {
  const child = spawn('ip', ['netns', 'exec', netns, 'sh', '-c', 'echo; exec sleep 60'], {
    stdio: ['ignore', 'pipe', 'ignore'],
  });
  t.after(() => child.kill('SIGKILL'));
  await new Promise((resolve) => child.stdout?.once('data', resolve));
  return child;
}

test('attached workloads are reachable and have the documented MTU, routes and sysctls', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up();
  assert.deepEqual(await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN), {
    cidrs: ['10.2.1.1/24'],
    changed: true,
  });
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  assert.equal(await rig.pings(a, '10.2.1.2'), true);
  assert.match(await run('ip', '-n', a, 'link', 'show', 'ethwe'), /mtu 1376 .*state UP/);
  assert.match(await run('ip', '-n', a, 'route'), /224\.0\.0\.0\/4 dev ethwe scope link/);
  assert.match(await rig.rules(a), /iifname "ethwe" ip saddr 10\.2\.1\.0\/24 accept/);
  const sysctl = (key: string): Promise<string> => rig.inside(a, 'cat', `/proc/sys/net/${key}`);
  assert.equal((await sysctl('ipv4/neigh/ethwe/base_reachable_time')).trim(), '5');
  assert.equal((await sysctl('ipv4/neigh/ethwe/delay_first_probe_time')).trim(), '2');
  assert.equal((await sysctl('ipv4/neigh/ethwe/ucast_solicit')).trim(), '1');
  assert.equal((await sysctl('ipv6/conf/ethwe/accept_ra')).trim(), '0');
});

test('a bridge inside a workload learns MAC addresses on the correct ports', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const outer = await rig.addNetns('outer');
  const inner = await rig.addNetns('inner');
  const network = await rig.up();
  await network.interfaceManager.attach(outer, ['10.2.1.1/24'], PLAIN);
  const commands = [
    `-n ${outer} link add br0 type bridge`,
    `-n ${outer} link set br0 up`,
    `-n ${outer} link set ethwe master br0`,
    `-n ${outer} link add port type veth peer name eth0 netns ${inner}`,
    `-n ${outer} link set port master br0 up`,
    `-n ${inner} addr add 10.2.1.2/24 dev eth0`,
    `-n ${inner} link set eth0 up`,
  ];
  for (const command of commands) await run('ip', ...command.split(' '));
  const mac = JSON.parse(await run('ip', '-n', inner, '-j', 'link', 'show', 'eth0'))[0].address;
  // The ARP request for an unused address is flooded to all ports.
  assert.equal(await rig.pings(inner, '10.2.1.9'), false);
  const entry = await run('bridge', '-n', outer, 'fdb', 'get', mac, 'br', 'br0');
  assert.match(entry, /dev port/);
});

test('attaching and detaching a workload spawns no child processes', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  const started = t.mock.method(childProcess, 'spawn');
  syncBuiltinESMExports();
  t.after(() => {
    started.mock.restore();
    syncBuiltinESMExports();
  });
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(a, ['10.2.1.2/24'], PLAIN);
  await network.interfaceManager.detach(a, ['10.2.1.1/24']);
  await network.interfaceManager.detach(a, []);
  assert.equal(started.mock.callCount(), 0);
  // Check that the mock works: host rules are applied by spawning `nft`.
  await network.expose('10.2.1.9/24', { masquerade: true });
  assert.ok(started.mock.callCount() > 0);
});

test('attaching a workload sends a gratuitous ARP, even if its bridge port is slow to come up', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up();
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  await rig.inside(a, 'nft', 'add table arp seen');
  const chain = 'add chain arp seen in { type filter hook input priority 0; }';
  await rig.inside(a, 'nft', chain);
  await rig.inside(a, 'nft', 'add rule arp seen in arp saddr ip 10.2.1.2 counter');
  await network.interfaceManager.attach(b, ['10.2.1.2/24'], PLAIN);
  assert.match(await rig.rules(a), /arp saddr ip 10\.2\.1\.2 counter packets [1-9]/);

  // A dormant port simulates a busy kernel that has not yet processed the carrier change.
  const port = [...(await rig.ip('link', 'show')).matchAll(/(\w+)@if/g)].at(-1)?.[1] ?? '';
  await rig.ip('link', 'set', port, 'mode', 'dormant', 'state', 'dormant');
  await rig.inside(a, 'nft', 'add rule arp seen in arp saddr ip 10.2.1.3 counter');
  await Promise.all([
    network.interfaceManager.attach(b, ['10.2.1.3/24'], PLAIN),
    holdFor(100).then(() => rig.ip('link', 'set', port, 'state', 'up')),
  ]);
  assert.match(await rig.rules(a), /arp saddr ip 10\.2\.1\.3 counter packets [1-9]/);
});

test('attaching a workload again adds any new addresses and keeps the existing ones', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  const none = { multicastRoute: false };
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], none);
  const before = await run('ip', '-n', a, 'link', 'show', 'ethwe');
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], none);
  await network.interfaceManager.attach(a, ['10.3.1.1/24', '10.2.1.1/24', '10.4.1.1/32'], none);
  assert.deepEqual(await rig.addresses(a, 'ethwe'), ['10.2.1.1/24', '10.3.1.1/24', '10.4.1.1/32']);
  assert.equal(await run('ip', '-n', a, 'link', 'show', 'ethwe'), before);
  assert.doesNotMatch(await run('ip', '-n', a, 'route'), /224\.0\.0\.0/);
  // Addresses are compared without their prefix length, and the existing CIDR is returned.
  assert.deepEqual(await network.interfaceManager.attach(a, ['10.2.1.1/16'], none), {
    cidrs: ['10.2.1.1/24'],
    changed: false,
  });
});

test('an attach request with an invalid address or target changes no interface', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  const ports = await rig.ip('link', 'show');
  const refuse = (target: string, cidrs: string[], code: string): Promise<void> =>
    assert.rejects(
      network.interfaceManager.attach(target, cidrs, PLAIN),
      hasErrorCode(code),
      `${target} ${cidrs}`,
    );
  for (const cidr of ['999.1.1.1/24', '10.2.1.1', '10.2.1.1/33', '', '10.2.1.1/24 dev lo']) {
    await refuse(a, [cidr], 'cidr-invalid');
  }
  for (const cidr of ['224.0.0.1/24', '127.0.0.1/8', '10.2.1.255/24', '9.9.9.9/0']) {
    await refuse(a, [cidr], 'address-unusable');
  }
  await refuse(a, [], 'address-missing');
  const good = ['10.2.1.1/24'];
  await refuse('no-such', good, 'target-not-found');
  await refuse('4194305', good, 'target-not-found');
  await refuse('some/path', good, 'target-invalid');
  await refuse('', good, 'target-invalid');
  await refuse('/run/netns/no-such', good, 'netns-not-found');
  await refuse('/etc/hostname', good, 'netns-invalid');
  await refuse('/proc/self/ns/uts', good, 'netns-invalid');
  await refuse(rig.host, good, 'host-netns');
  assert.equal(await rig.ip('link', 'show'), ports);
});

test('an attach that fails partway through is rolled back', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  // A conflicting chain makes the nftables step fail after the veth pair has been created.
  await rig.inside(a, 'nft', 'add table ip weave');
  await rig.inside(a, 'nft', 'add map ip weave keep { type ipv4_addr : verdict ; }');
  const hook = 'type filter hook output priority 0 ;';
  await rig.inside(a, 'nft', `add chain ip weave input-ethwe { ${hook} }`);
  const before = await rig.ip('-o', 'link', 'show');
  await assert.rejects(
    network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN),
    hasErrorCode('nft-failed'),
  );
  assert.equal((await rig.ip('-o', 'link', 'show')).split('\n').length, before.split('\n').length);
  await assert.rejects(rig.addresses(a, 'ethwe'), /does not exist/);
  await rig.inside(a, 'nft', 'flush ruleset');
  await network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN);
  // On an existing interface, rollback removes only the new address.
  await rig.inside(a, 'nft', 'flush ruleset');
  await rig.inside(a, 'nft', 'add table ip weave');
  await rig.inside(a, 'nft', `add chain ip weave input-ethwe { ${hook} }`);
  await assert.rejects(
    network.interfaceManager.attach(a, ['10.3.1.1/24'], PLAIN),
    hasErrorCode('nft-failed'),
  );
  assert.deepEqual(await rig.addresses(a, 'ethwe'), ['10.2.1.1/24']);
});

test('attach and detach do not touch an interface that Weave Net did not create', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const b = await rig.addNetns('b');
  const network = await rig.up();
  // Test both a veth whose peer is not on the bridge and a TUN device.
  const pair = ['elsewhere', 'type', 'veth', 'peer', 'name', 'ethwe', 'netns', b];
  await rig.ip('link', 'add', ...pair);
  await run('ip', '-n', a, 'tuntap', 'add', 'dev', 'ethwe', 'mode', 'tun');
  await assert.rejects(
    network.interfaceManager.attach(b, ['10.2.1.1/24'], PLAIN),
    hasErrorCode('interface-foreign'),
  );
  await assert.rejects(
    network.interfaceManager.attach(a, ['10.2.1.1/24'], PLAIN),
    hasErrorCode('interface-foreign'),
  );
  await assert.rejects(network.interfaceManager.detach(a, []), hasErrorCode('link-not-found'));
  await run('ip', '-n', a, 'link', 'show', 'ethwe');
});

/**
 * Simulates a crash by failing every host operation, including rollback, once `steps.left` is used
 * up.
 */
function crashAfterSteps(deps: HostDeps, steps: { left: number }): HostDeps {
  const limited = <T extends object>(tool: T): T =>
    new Proxy(tool, {
      get: (target, name) => {
        const step = Reflect.get(target, name) as (...args: unknown[]) => unknown;
        return (...args: unknown[]) => {
          if (--steps.left < 0) throw new Error('killed');
          return step(...args);
        };
      },
    });
  const { ip, nft, sysctl } = deps;
  return { ...deps, ip: limited(ip), nft: limited(nft), sysctl: limited(sysctl) };
}

test('an attach that was interrupted by a router crash completes when it is retried', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  const snapshot = async (netns: string): Promise<string> => {
    const all = [await run('ip', '-n', netns, '-4', 'addr'), await run('ip', '-n', netns, 'route')];
    return [...all, await rig.rules(netns)].join('').replace(/ethwe@if\d+/g, 'ethwe');
  };
  let whole = '';
  let isKilled = true;
  let halfAttached = 0;
  for (let count = 0; isKilled; count++) {
    const netns = await rig.addNetns(`a${count}`);
    const steps = { left: Number.POSITIVE_INFINITY };
    const dying = rig.network({}, [], (deps) => crashAfterSteps(deps, steps));
    await dying.setUpBridge();
    steps.left = count;
    isKilled = await dying.interfaceManager.attach(netns, ['10.2.1.1/24'], PLAIN).then(
      () => false,
      () => true,
    );
    if ((await network.interfaceManager.identify(netns)).isHalfAttached) halfAttached += 1;
    await network.interfaceManager.attach(netns, ['10.2.1.1/24'], PLAIN);
    if (whole === '') whole = await snapshot(netns);
    assert.equal(await snapshot(netns), whole, `after ${count} steps`);
    await network.interfaceManager.detach(netns, []);
  }
  assert.match(whole, /10\.2\.1\.1\/24.*224\.0\.0\.0\/4/s);
  assert.ok(halfAttached > 2);
});

test('retrying CNI ADD finishes attaching a pod, even if the alias of its bridge port has changed', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const { pods } = await rig.up();
  const ident = 'cni:weave:c1:eth0';
  const netns = `/run/netns/${a}`;
  const ifName = 'eth0';
  const plan = { ident, netns, ifName, addresses: [parseCidr('10.2.1.1/24')], routes: [] };
  const bandwidth = { ingress: null, egress: null };
  const attach = () =>
    pods.attach({ ...plan, bandwidth, pod: null, mac: null, mtu: null, hairpin: true });
  const port = (await attach()).interfaces[0]?.name ?? '';
  await run('ip', '-n', a, 'addr', 'flush', 'dev', 'eth0');
  await rig.ip('link', 'set', port, 'alias', 'uplink of c1');
  await attach();
  assert.deepEqual(await rig.addresses(a, 'eth0'), ['10.2.1.1/24']);
  assert.deepEqual(pods.attachmentIdents('cni:'), [ident]);
  await rig.ip('link', 'set', port, 'alias', 'uplink of c1');
  await pods.remove(ident);
  assert.doesNotMatch(await rig.ip('link', 'show'), /vethwepl/);
});

test("detaching a workload's last address deletes its interface", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  await assert.rejects(network.interfaceManager.detach(a, []), hasErrorCode('link-not-found'));
  await network.interfaceManager.attach(a, ['10.2.1.1/24', '10.2.1.2/24', '10.3.1.1/24'], PLAIN);
  await assert.rejects(
    network.interfaceManager.detach(a, ['10.2.1.1/16']),
    hasErrorCode('address-not-attached'),
  );
  // By default, the kernel deletes secondary addresses along with the subnet's primary address.
  assert.deepEqual(await network.interfaceManager.detach(a, ['10.2.1.1/24']), ['10.2.1.1/24']);
  assert.deepEqual(await rig.addresses(a, 'ethwe'), ['10.3.1.1/24', '10.2.1.2/24']);
  assert.deepEqual(await network.interfaceManager.detach(a, ['10.2.1.2/24']), ['10.2.1.2/24']);
  assert.doesNotMatch(await rig.rules(a), /10\.2\.1\.0/);
  assert.deepEqual(await network.interfaceManager.detach(a, ['10.3.1.1/24']), ['10.3.1.1/24']);
  await assert.rejects(rig.addresses(a, 'ethwe'), /does not exist/);
  assert.equal(await rig.rules(a), '');
  assert.doesNotMatch(await rig.ip('link', 'show'), /vethwepl/);
});

test('attach resolves a path, symlink or PID to the same network namespace', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const network = await rig.up();
  const dir = await mkdtemp(join(tmpdir(), 'weave-net-'));
  t.after(() => rm(dir, { recursive: true, force: true }));
  const odd = join(dir, 'a "quoted" name; with $(odd) signs');
  await mkdir(odd);
  await symlink(`/run/netns/${a}`, join(odd, 'ns'));
  const child = await processIn(t, a);
  await network.interfaceManager.attach(join(odd, 'ns'), ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(String(child.pid), ['10.2.1.1/24', '10.2.1.2/24'], PLAIN);
  await network.interfaceManager.attach(`/proc/${child.pid}/ns/net`, ['10.2.1.3/24'], PLAIN);
  const list = await network.attachments();
  assert.equal(list.length, 1);
  assert.equal(list[0]?.target, a);
  assert.deepEqual(list[0]?.cidrs, ['10.2.1.1/24', '10.2.1.2/24', '10.2.1.3/24']);
  await writeFile(join(odd, 'file'), '');
  const wrong = network.interfaceManager.attach(join(odd, 'file'), ['10.2.1.4/24'], PLAIN);
  await assert.rejects(wrong, hasErrorCode('netns-invalid'));
});

test('concurrent attach requests do not interfere, even for namespaces with similar names', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const network = await rig.up();
  const names = await Promise.all(
    [1, 2, 3, 4, 5, 6].map((n) => rig.addNetns(`same-long-name-${n}`)),
  );
  const cidr = (n: number): string => `10.2.1.${n + 1}/24`;
  await Promise.all(
    names.map(async (name, n) => {
      // AddressAssigner passes on the requests for one workload in turn.
      await network.interfaceManager.attach(name, [cidr(n)], PLAIN);
      await network.interfaceManager.attach(name, [cidr(n)], PLAIN);
    }),
  );
  const list = await network.attachments();
  assert.deepEqual(list.map((entry) => entry.target).sort(), [...names].sort());
  assert.equal(await rig.pings(names[0] as string, '10.2.1.6'), true);
  await Promise.all(names.map((name) => network.interfaceManager.detach(name, [])));
  assert.deepEqual(await network.attachments(), []);
});

test('a workload accepts multicast only from its own subnets', async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const [a, b, c] = await Promise.all(['a', 'b', 'c'].map((label) => rig.addNetns(label)));
  const network = await rig.up();
  await network.interfaceManager.attach(a as string, ['10.2.1.1/24'], PLAIN);
  await network.interfaceManager.attach(b as string, ['10.2.1.2/24'], PLAIN);
  await network.interfaceManager.attach(c as string, ['10.3.1.3/24'], PLAIN);
  for (const netns of [b, c] as string[]) {
    await rig.inside(netns, 'sysctl', '-q', 'net.ipv4.icmp_echo_ignore_broadcasts=0');
  }
  const ping = ['ping', '-n', '-c2', '-i0.2', '-W1', '224.0.0.1'];
  const answer = await rig.inside(a as string, ...ping).catch((error: Error) => String(error));
  assert.match(answer, /from 10\.2\.1\.2/);
  assert.match(await rig.rules(c as string), /iifname "ethwe" counter packets [1-9].* drop/);
});

test("attaching a container through the container engine's API requires the container to be running", async (t) => {
  if (!ready(t)) return;
  const rig = await HostFixture.create(t);
  const a = await rig.addNetns('a');
  const child = await processIn(t, a);
  const { createServer } = await import('node:http');
  const dir = await mkdtemp(join(tmpdir(), 'weave-net-'));
  t.after(() => rm(dir, { recursive: true, force: true }));
  const pids: Record<string, number> = { c1: child.pid as number, ended: 0, gone: 4194303 };
  const server = createServer((request, response) => {
    const id = /^\/containers\/([^/]+)\/json$/.exec(request.url ?? '')?.[1] ?? '';
    response.statusCode = id in pids ? 200 : 404;
    response.end(JSON.stringify({ Id: id, State: { Pid: pids[id] }, Config: {} }));
  });
  await new Promise<void>((resolve) => server.listen(join(dir, 'engine.sock'), resolve));
  t.after(() => server.close());
  const engineSockets = [join(dir, 'absent.sock'), join(dir, 'engine.sock')];
  const network = rig.network({}, engineSockets);
  await network.setUp();
  await network.interfaceManager.attach('c1', ['10.2.1.1/24'], PLAIN);
  const attach = (id: string) => network.interfaceManager.attach(id, ['10.2.1.2/24'], PLAIN);
  await assert.rejects(attach('ended'), hasErrorCode('container-not-running'));
  await assert.rejects(attach('gone'), /Container gone died/);
  await assert.rejects(attach('other'), hasErrorCode('target-not-found'));
});
