/**
 * Calls the CNI plugin as a container runtime would, with the router running, stopped and killed.
 *
 *   pods ── [h1] ──── [h2] ── pods
 *
 * @suite ci
 * @tools cni-plugins
 */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { listSpooledRequests } from '../../../lib/api/io/cni-spool.ts';
import { e2e, e2eOnEitherPath, startMesh } from '../../support/e2e.ts';
import { addressOf, CniRuntime, type Pod, WEAVE_NET } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/16'];
/** Number of concurrent plugin calls. Each is a Node process that uses about 0.1 s of CPU time. */
const CONCURRENT_PODS = searchSize(25, 100);
const DEADLINE_MS = 60_000;
/** The IPv6 prefix derived from the IPAM range. */
const IPV6 = 'fd3b:e881:6955::';

const allocatedAddresses = async (host: Host): Promise<string[]> =>
  [...(await getAddressOwners(host)).keys()].sort();

async function inPod(host: Host, pod: Pod, ...argv: string[]): Promise<string> {
  const result = await host.lab.exec(pod.netns, argv);
  return result.stdout + result.stderr;
}

const reaches = async (host: Host, pod: Pod, address: string): Promise<boolean> =>
  (await host.lab.exec(pod.netns, ['ping', '-n', '-c', '1', '-W', '1', address])).code === 0;

const portsOf = async (host: Host): Promise<string> =>
  (await host.lab.exec(host.netns, ['ip', '-d', 'link', 'show', 'type', 'veth'])).stdout;

e2eOnEitherPath(
  'the CNI plugin handles ADD, CHECK and DEL for pods on two hosts',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await startMesh([h1, h2], { args: ARGS });
    const runtime1 = new CniRuntime(h1);
    const two = new CniRuntime(h2);
    const p1 = runtime1.pod('p1');
    const p2 = two.pod('p2');
    await runtime1.ok('STATUS', null);
    const added = await runtime1.ok('ADD', p1);
    const gateway = added.ips?.[0]?.gateway as string;
    assert.equal(added.cniVersion, '1.1.0');
    assert.equal(added.ips?.[0]?.interface, 1);
    assert.equal(added.interfaces?.[1]?.name, 'eth0');
    const gateway6 = added.ips?.[1]?.gateway;
    assert.deepEqual(added.routes, [
      { dst: '0.0.0.0/0', gw: gateway },
      { dst: '::/0', gw: gateway6 },
    ]);
    assert.match(
      await inPod(h1, p1, 'ip', 'route'),
      new RegExp(`^default via ${gateway} dev eth0`),
    );
    // The bridge has been exposed as the gateway, so it responds to pings.
    await waitFor('reply from the gateway', DEADLINE_MS, () => reaches(h1, p1, gateway));
    assert.deepEqual(await runtime1.ok('ADD', p1), added, 'a repeated ADD returns the same result');
    const other = addressOf(await two.ok('ADD', p2));
    await waitFor('reply from the other host', DEADLINE_MS, () => reaches(h1, p1, other));
    assert.match(await portsOf(h1), /hairpin on/);

    await runtime1.ok('CHECK', p1, { prevResult: added });
    const wrong = { ...added, ips: [{ address: '10.36.9.9/16', interface: 1 }] };
    assert.equal((await runtime1.call('CHECK', p1, { prevResult: wrong })).result?.code, 101);
    // An address that is in use is not allocated to another pod.
    const again = runtime1.pod('p3');
    assert.notEqual(addressOf(await runtime1.ok('ADD', again)), addressOf(added), SAFETY_VIOLATION);
    await runtime1.ok('DEL', again);
    await runtime1.ok('DEL', p1);
    await runtime1.ok('DEL', p1);
    assert.doesNotMatch(await inPod(h1, p1, 'ip', 'link'), /eth0/);
    assert.equal((await runtime1.call('CHECK', p1, { prevResult: added })).result?.code, 101);
    assert.deepEqual(await allocatedAddresses(h1), [gateway]);
    assert.doesNotMatch(await portsOf(h1), /alias cni:/);
  },
);

e2e(
  'the CNI plugin gives a pod its requested IP address, MAC address and second interface',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    await h1.weaveOk('expose');
    const runtime = new CniRuntime(h1);
    const p1 = runtime.pod('p1');
    const p2 = runtime.pod('p2');
    const requested = { ips: ['10.36.5.5'], mac: '02:00:00:36:05:05' };
    const capabilities = { ips: true, mac: true };
    const added = await runtime.ok('ADD', p1, { capabilities, runtimeConfig: requested });
    assert.equal(added.ips?.[0]?.address, '10.36.5.5/16');
    assert.equal(added.interfaces?.[1]?.mac, requested.mac);
    assert.match(await inPod(h1, p1, 'ip', 'addr'), /02:00:00:36:05:05[\s\S]*10\.36\.5\.5\/16/);
    const taken = await runtime.call('ADD', p2, { runtimeConfig: { ips: ['10.36.5.5'] } });
    assert.match(taken.result?.msg ?? '', /10\.36\.5\.5.*already owned/);

    // `weave expose` makes the router reconcile its workloads.
    await h1.weaveOk('expose');
    const second = { CNI_IFNAME: 'net1', CNI_ARGS: 'IgnoreUnknown=1;IP=10.36.5.6' };
    const { result } = await runtime.call('ADD', p1, { name: 'second' }, second);
    assert.equal(result?.ips?.[0]?.address, '10.36.5.6/16');
    assert.equal(result?.routes, undefined, 'the default route stays with eth0');
    assert.match(await inPod(h1, p1, 'ip', 'route'), /^default via \S+ dev eth0\s*$/m);
  },
);

e2e(
  'CNI ADD applies valid subnet, gateway, route, hairpin and version settings and rejects invalid ones',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    await h1.weaveOk('expose');
    const runtime = new CniRuntime(h1);
    const p1 = runtime.pod('p1');
    const ipam = {
      subnet: '10.36.7.0/24',
      gateway: '10.36.8.1',
      routes: [{ dst: '10.99.0.0/16' }],
    };
    const old = await runtime.ok('ADD', p1, { cniVersion: '0.2.0', ipam, hairpinMode: false });
    assert.deepEqual(old, {
      cniVersion: '0.2.0',
      ip4: { ip: '10.36.7.1/24', gateway: '10.36.8.1', routes: [{ dst: '10.99.0.0/16' }] },
      ip6: { ip: `${IPV6}a24:701/120` },
      dns: {},
    });
    // The gateway is outside the subnet, so it needs a link-scope route.
    const routes = await inPod(h1, p1, 'ip', 'route');
    assert.match(routes, /^10\.36\.8\.1 dev eth0 scope link/m);
    assert.match(routes, /^10\.99\.0\.0\/16 via 10\.36\.8\.1/m);
    assert.doesNotMatch(routes, /default/);
    lab.ip(p1.netns, ['link set eth0 down', 'link set eth0 up']);
    await waitFor('the routes to return after a link flap', 10_000, async () => {
      return (await inPod(h1, p1, 'ip', 'route')) === routes;
    });
    assert.doesNotMatch(await portsOf(h1), /hairpin on[^\n]*\n[^\n]*alias cni:/);
    const p2 = runtime.pod('p2');
    const none = await runtime.ok('ADD', p2, { cniVersion: '0.4.0', ipam: { routes: [] } });
    assert.doesNotMatch(await inPod(h1, p2, 'ip', 'route'), /default/);
    assert.equal(none.routes, undefined);
    const held = await allocatedAddresses(h1);

    const p3 = runtime.pod('p3');
    const refusals: readonly (readonly [number, object, Record<string, string>])[] = [
      [1, { cniVersion: '9.0.0' }, {}],
      [2, { vlan: 7 }, {}],
      [7, { bridge: 'other' }, {}],
      [7, { ipam: { subnet: 'x' } }, {}],
      [7, { ipam: { type: 'no-such-plugin' } }, {}],
      [4, {}, { CNI_NETNS: '/run/netns/no-such-one' }],
      [4, {}, { CNI_NETNS: `/run/netns/${h1.netns}` }],
      [4, {}, { CNI_IFNAME: 'name/of/a/path' }],
      [4, {}, { CNI_CONTAINERID: '' }],
      [4, {}, { CNI_COMMAND: 'NONSENSE' }],
      [100, { ipam: { subnet: '192.168.77.0/24' } }, {}],
    ];
    for (const [code, config, env] of refusals) {
      const { exitCode, result } = await runtime.call('ADD', p3, { ...config }, env);
      assert.deepEqual([exitCode, result?.code], [1, code], JSON.stringify([config, env, result]));
    }
    // The plugin neither takes over nor deletes an interface that it did not create.
    lab.ip(p3.netns, ['link add eth0 type veth peer name other']);
    assert.equal((await runtime.call('ADD', p3)).result?.code, 100);
    await runtime.ok('DEL', p3);
    assert.match(await inPod(h1, p3, 'ip', 'link'), /eth0/);
    assert.deepEqual(await allocatedAddresses(h1), held, 'nothing leaked');
  },
);

e2e(
  'while the router is down, CNI DEL is queued and CNI ADD asks the runtime to retry',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    const runtime = new CniRuntime(h1);
    const p1 = runtime.pod('p1');
    const p2 = runtime.pod('p2');
    const p3 = runtime.pod('p3');
    const kept = await runtime.ok('ADD', p1);
    await runtime.ok('ADD', p2);
    const added = await runtime.ok('ADD', p3);
    await h1.stopRouter('SIGKILL');
    await runtime.ok('DEL', p2);
    await runtime.ok('DEL', p2);
    await runtime.ok('DEL', p3);
    lab.removeNetns(p3.netns);
    assert.equal((await runtime.call('ADD', p2)).result?.code, 11);
    assert.equal((await runtime.call('STATUS', null)).result?.code, 50);
    const folder = join(h1.folder, 'cni');
    assert.equal(listSpooledRequests(folder).length, 2);
    await h1.startRouter({ args: ARGS });
    assert.equal(listSpooledRequests(folder).length, 0);
    assert.doesNotMatch(await inPod(h1, p2, 'ip', 'link'), /eth0/);
    const gateway = kept.ips?.[0]?.gateway as string;
    assert.deepEqual(await allocatedAddresses(h1), [addressOf(kept), gateway].sort());
    await runtime.ok('CHECK', p1, { prevResult: kept });
    assert.notEqual(added.ips, undefined);
    // The runtime may still delete pods after Weave Net has been uninstalled.
    await h1.stopRouter('SIGKILL');
    rmSync(folder, { recursive: true });
    await runtime.ok('DEL', p1);
    assert.equal(existsSync(folder), false);
  },
);

/** Simulates a reboot by changing the boot ID in a state file. */
function simulateReboot(path: string): void {
  const { schema, state } = JSON.parse(readFileSync(path, 'utf8'));
  const present = readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim();
  assert.match(state.bootId, new RegExp(`^${present} `));
  const text = JSON.stringify({
    ...state,
    bootId: state.bootId.replace(present, 'an earlier one'),
  });
  const sha256 = createHash('sha256').update(text).digest('hex');
  writeFileSync(path, `{"schema":${schema},"sha256":"${sha256}","state":${text}}`);
}

e2e('addresses of pods that did not survive a reboot are released', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ args: ARGS });
  const runtime = new CniRuntime(h1);
  const p1 = runtime.pod('p1');
  const p2 = runtime.pod('p2');
  const gateway = (await runtime.ok('ADD', p1)).ips?.[0]?.gateway as string;
  const kept = addressOf(await runtime.ok('ADD', p2));
  await h1.stopRouter('SIGKILL');
  lab.removeNetns(p1.netns);
  await h1.startRouter({ args: ARGS });
  assert.equal(
    (await allocatedAddresses(h1)).length,
    3,
    'the address is kept because the runtime may restart the pod',
  );
  await h1.stopRouter('SIGKILL');
  simulateReboot(join(h1.folder, 'dbworkloads.json'));
  await h1.startRouter({ args: ARGS });
  assert.deepEqual(await allocatedAddresses(h1), [gateway, kept].sort());
});

e2e(
  'CNI GC releases the addresses of concurrently added pods that the runtime no longer lists',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    const runtime = new CniRuntime(h1);
    const pods = Array.from({ length: CONCURRENT_PODS }, (_, index) => runtime.pod(`p${index}`));
    const results = await Promise.all(pods.map((pod) => runtime.ok('ADD', pod)));
    const addresses = results.map(addressOf);
    assert.equal(new Set(addresses).size, CONCURRENT_PODS, SAFETY_VIOLATION);
    const first = pods[0] as Pod;
    const last = addresses.at(-1) as string;
    await waitFor('reply between pods', DEADLINE_MS, () => reaches(h1, first, last));
    // The runtime reports only the first ten attachments as valid.
    const valid = pods.slice(0, 10).map(({ id }) => ({ containerID: id, ifname: 'eth0' }));
    await runtime.ok('GC', null, { 'cni.dev/valid-attachments': valid });
    const gateway = results[0]?.ips?.[0]?.gateway as string;
    assert.deepEqual(await allocatedAddresses(h1), [...addresses.slice(0, 10), gateway].sort());
    assert.equal((await portsOf(h1)).match(/alias cni:/g)?.length, 10);
    // DEL also succeeds for garbage-collected pods. Deleting only ten of them keeps the test fast.
    await Promise.all(pods.slice(0, 20).map((pod) => runtime.ok('DEL', pod)));
    assert.deepEqual(await allocatedAddresses(h1), [gateway]);
    assert.doesNotMatch(await portsOf(h1), /alias cni:/);
  },
);

e2e(
  'the weave-ipam and weave-net CNI plugins can each be used without the other',
  [],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    await h1.startRouter({ args: ARGS });
    const runtime = new CniRuntime(h1);
    if (!existsSync('/usr/lib/cni/host-local')) {
      t.skip('needs the reference plugins in /usr/lib/cni');
      return;
    }
    const program = join(h1.folder, 'weave-ipam');
    symlinkSync(WEAVE_NET, program);
    const addresses = new CniRuntime(h1, [process.execPath, program]);
    const p0 = runtime.pod('p0');
    const granted = await addresses.ok('ADD', p0, { ipam: { subnet: '10.36.9.0/24' } });
    assert.deepEqual(granted.ips, [{ address: '10.36.9.1/24' }, { address: `${IPV6}a24:901/120` }]);
    assert.deepEqual(await allocatedAddresses(h1), ['10.36.9.1']);
    await addresses.ok('CHECK', p0);
    await addresses.ok('DEL', p0);
    await addresses.ok('DEL', p0);
    assert.deepEqual(await allocatedAddresses(h1), []);

    const dataDir = join(h1.folder, 'host-local');
    mkdirSync(dataDir);
    const ranges = [[{ subnet: '10.77.0.0/24' }], [{ subnet: 'fd77::/64' }]];
    const routes = [{ dst: '0.0.0.0/0' }, { dst: '::/0' }];
    const config = { cniVersion: '1.0.0', ipam: { type: 'host-local', ranges, routes, dataDir } };
    const p1 = runtime.pod('p1');
    await h1.weaveOk('expose', '10.77.0.1/24');
    lab.ip(h1.netns, ['addr add fd77::1/64 dev weave nodad']);
    const added = await runtime.ok('ADD', p1, config);
    assert.match(addressOf(added), /^10\.77\.0\.\d+$/);
    assert.deepEqual(added.routes, routes);
    assert.match(await inPod(h1, p1, 'ip', '-6', 'route'), /^default via fd77::1 dev eth0/m);
    for (const gateway of ['10.77.0.1', 'fd77::1']) {
      await waitFor(`reply from ${gateway}`, DEADLINE_MS, () => reaches(h1, p1, gateway));
    }
    const files = (): string[] =>
      readdirSync(join(dataDir, 'weave')).filter((n) => /^10\./.test(n));
    assert.equal(files().length, 1);
    // If ADD fails after host-local has allocated an address, the address is released.
    const taken = runtime.pod('taken');
    lab.ip(taken.netns, ['link add eth0 type veth peer name other']);
    assert.equal((await runtime.call('ADD', taken, config)).exitCode, 1);
    assert.equal(files().length, 1);
    await h1.stopRouter('SIGTERM');
    await runtime.ok('DEL', p1, config);
    assert.equal(files().length, 0);
    await h1.startRouter({ args: ARGS });
    assert.doesNotMatch(await inPod(h1, p1, 'ip', 'link'), /eth0/);
    assert.doesNotMatch(
      readFileSync(h1.router?.logPath as string, 'utf8'),
      /failed to replay spooled CNI requests/,
    );
  },
);
