/**
 * Tests port security for pods against the real kernel: which ports are isolated, and what state
 * survives a restart.
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { HostFacts } from '../../../host/facts.ts';
import { createHostDeps } from '../../../host/linux/host-deps.ts';
import { type NftTool, nftTool } from '../../../host/linux/nft-tool.ts';
import type { HostConfig } from '../../../host/options.ts';
import { PortSecurity } from '../../../host/port-security.ts';
import { BRIDGE_PORT_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import { systemClock } from '../../../lib/core/clock.ts';
import { SysError, WeaveError } from '../../../lib/core/errors.ts';
import { doubtAllFacts } from '../../../lib/core/facts.ts';
import { parseCidr, parseIp } from '../../../lib/core/ip.ts';
import { formatMac, parseMac } from '../../../lib/core/mac.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { newHealth, testEnv } from '../../support/env.ts';
import { hostNetworkContext } from '../../support/fakes/host-store.ts';
import { createTableReconciler } from '../../support/fakes/nftables.ts';
import { Lab } from '../../support/lab/lab.ts';
import { problemLines } from '../../support/problems.ts';
import { requireNetns } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';

const pod = (number: number) => ({
  name: `vethwepl${number}`,
  mac: parseMac(`02:00:00:00:00:0${number}`),
  addresses: [parseIp(`10.32.0.${number}`)],
  pod: `default/pod-${number}`,
});
const FIRST = pod(1);
const SECOND = pod(2);

class Fixture {
  readonly #lab: Lab;
  readonly #netns: string;
  #stop = async (): Promise<void> => {};
  /** Waits until the kernel has the rules for the current facts. */
  commit = async (): Promise<void> => {};
  facts = new HostFacts();
  skippedMs = 0;
  /** The frames that each port has sent, of which a new sample is taken every second. */
  readonly frames = new Map<string, number>();
  readonly health = newHealth();
  repairs = 0;
  podSources: HostConfig['podSources'] = [];

  constructor(t: TestContext) {
    this.#lab = Lab.forTest(t);
    this.#netns = this.#lab.addNetns('ports');
    this.ip('link add weave up mtu 1376 type bridge');
    for (const { name } of [FIRST, SECOND]) this.ip(`link add ${name} type veth`);
    t.after(() => this.#stop());
  }

  /**
   * Simulates a router restart. `overrides` replaces nftables operations in order to inject
   * failures.
   */
  async start(overrides: Partial<NftTool> = {}): Promise<PortSecurity> {
    await this.#stop();
    const clock = { ...systemClock, nowMs: () => systemClock.nowMs() + this.skippedMs };
    const deps = createHostDeps(
      { hostNetnsPath: `/run/netns/${this.#netns}`, engines: createContainerEngines([]) },
      testEnv({ health: this.health, clock }),
    );
    let samples = 0;
    const readPortTraffic = () => ({
      atMs: ++samples * 1000,
      ports: new Map([...this.frames].map(([name, frames]) => [name, { frames, bytes: 0 }])),
    });
    const netns = { ...deps.netns, readPortTraffic };
    const adapted = { ...deps, netns, nft: { ...deps.nft, ...overrides } };
    const reconciler = createTableReconciler(adapted);
    this.commit = () => reconciler.commit();
    this.facts = new HostFacts();
    this.#stop = async () => {
      deps.env.scheduler.stop();
      await reconciler.stop();
      deps.netns.host.close();
    };
    const context = hostNetworkContext(adapted, {
      portSecurity: true,
      expectNpc: true,
      podSources: this.podSources,
    });
    const security = new PortSecurity(context, { reconciler, facts: this.facts }, () => {
      this.repairs += 1;
    });
    await security.setUp(async () => []);
    return security;
  }

  ip(command: string): void {
    this.#lab.ip(this.#netns, [command]);
  }

  /** Connects a pod, and returns a function that pings the bridge from an address of its choice. */
  addPod({ name, mac }: typeof FIRST): (source: string) => Promise<boolean> {
    const lab = this.#lab;
    const netns = lab.addNetns('pod');
    // A real pod is down until `add` returns. An earlier frame would mark it as another workload.
    lab.sysctl(netns, 'net/ipv6/conf/default/disable_ipv6', '1');
    this.ip(`link del ${name}`);
    lab.addVethPair({ netns, device: 'eth0' }, { netns: this.#netns, device: name }, 1376);
    lab.ip(netns, [`link set eth0 address ${formatMac(mac)}`, 'route add default dev eth0']);
    lab.ip(this.#netns, [
      `link set ${name} master weave`,
      ...['addr add 10.32.0.9/12 dev weave', 'route add default dev weave'],
    ]);
    return async (source) => {
      lab.ip(netns, [`addr replace ${source} dev lo`, 'neigh flush dev eth0']);
      const argv = ['ping', '-c1', '-W0.5', '-I', source, '10.32.0.9'];
      return (await lab.exec(netns, argv)).code === 0;
    };
  }

  async table(): Promise<string> {
    const argv = ['nft', '-s', 'list', 'table', 'bridge', BRIDGE_PORT_NFT_TABLE];
    return (await this.#lab.exec(this.#netns, argv)).stdout;
  }
}

/** Returns null if the test is skipped. */
const createFixture = (t: TestContext): Fixture | null => (requireNetns(t) ? new Fixture(t) : null);

test('a new pod stays isolated until its bridge port is unblocked, even across a router restart', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const hooks = async (): Promise<boolean> => /priority -249/.test(await fixture.table());
  let security = await fixture.start();
  assert.equal(await hooks(), false);
  await security.add(FIRST);
  await security.add(SECOND);
  assert.equal(await hooks(), true);
  const [first] = security.ports() ?? [];
  assert.ok(first);
  // A different pod reuses the port name.
  await security.delete(FIRST.name);
  await security.add({ ...FIRST, pod: 'default/another' });
  security.openPorts([first]);
  assert.equal(security.report().isolated, 2);
  security.openPorts((security.ports() ?? []).filter(({ name }) => name === SECOND.name));
  const known = (): unknown =>
    (security.ports() ?? []).map((port) => `${port.pod} ${port.isClosed}`).sort();
  assert.deepEqual(known(), ['default/another true', 'default/pod-2 false']);
  await fixture.commit();
  security = await fixture.start();
  assert.deepEqual(known(), ['default/another true', 'default/pod-2 false']);
  assert.deepEqual(security.addressesByPort().get(SECOND.name), SECOND.addresses);
  security.openPorts(security.ports() ?? []);
  await fixture.commit();
  assert.equal(await hooks(), false);
  // The first pod was deleted while the router was down.
  fixture.ip(`link del ${FIRST.name}`);
  security = await fixture.start();
  assert.deepEqual(known(), ['default/pod-2 false']);
  assert.equal(fixture.repairs, 0);
});

test("the wait for a pod's port succeeds only once the kernel passes its traffic", async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const security = await fixture.start();
  assert.equal(await security.waitUntilOpen('not-a-pod', 60_000), true);
  await security.add(FIRST);
  assert.equal(await security.waitUntilOpen(FIRST.name, 10), false);
  const opened = security.waitUntilOpen(FIRST.name, 60_000);
  security.openPorts(security.ports() ?? []);
  assert.equal(await opened, true);
  assert.doesNotMatch(await fixture.table(), /priority -249/);
  assert.equal(await security.waitUntilOpen(FIRST.name, 60_000), true, 'a repeated ADD');
  await security.add(SECOND);
  const deleted = security.waitUntilOpen(SECOND.name, 10);
  await security.delete(SECOND.name);
  assert.equal(await deleted, false);
});

test('the firewall rules of existing pods are left unchanged if startup fails with EMFILE', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  await (await fixture.start()).add(FIRST);
  const before = await fixture.table();
  const listElements = (): never => {
    throw new SysError('socket', 24, 'EMFILE');
  };
  await assert.rejects(fixture.start({ listElements }), { code: 'EMFILE' });
  assert.equal(await fixture.table(), before);
});

/** Returns a fake `nft` that fails with `error` on scripts that match `pattern`. */
const refusing = (pattern: RegExp, error: string): Partial<NftTool> => ({
  apply: async (_, script) => {
    if (pattern.test(script)) throw new WeaveError('nft-failed', `nft: /dev/stdin:11: ${error}`);
  },
});

for (const [version, error] of [
  ['0.9.3', 'Error: syntax error, unexpected string'],
  ['0.9.8', 'Error: can not use variable sized data types (integer) in concat expressions'],
] as const) {
  test(`port security falls back to simpler rules on nft ${version}, which cannot match ICMP payloads`, async (t) => {
    const fixture = createFixture(t);
    if (fixture === null) return;
    const security = await fixture.start(refusing(/typeof|@th|vlan id/, error));
    assert.notEqual(security.ports(), null);
    assert.deepEqual(problemLines(fixture.health), []);
  });
}

test('a pod cannot start without isolation while nftables updates are failing', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  let isRefusing = false;
  const security = await fixture.start({
    apply: async (netns, script) => {
      if (isRefusing) throw new WeaveError('nft-failed', 'nft: out of memory');
      await nftTool.apply(netns, script);
    },
  });
  isRefusing = true;
  fixture.ip('link set weave mtu 1400');
  await assert.rejects(fixture.commit());
  await assert.rejects(security.add(FIRST), /out of memory/);
  assert.deepEqual(
    fixture.health.list().map(({ code }) => code),
    ['protection-failed'],
  );
  isRefusing = false;
  await security.add(FIRST);
  assert.deepEqual(fixture.health.list(), []);
  assert.match(await fixture.table(), new RegExp(`"${FIRST.name}"`));
  assert.deepEqual(security.ports(), [{ ...FIRST, isClosed: true }]);
});

test('an unexpected nftables error is reported instead of causing a fallback to simpler rules', async (t) => {
  const error = 'Error: Could not process rule: Operation not supported';
  const fixture = createFixture(t);
  if (fixture === null) return;
  const security = await fixture.start(refusing(/./, error));
  assert.equal(problemLines(fixture.health).length, 1);
  assert.equal(security.ports(), null);
  await assert.doesNotReject(security.add(FIRST), 'pods start on a kernel without bridge tables');
});

test('a pod waits for its rules if the first accepted transaction is already in progress', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const [retry, release] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  let attempts = 0;
  const security = await fixture.start({
    apply: async (netns, script) => {
      if (++attempts === 1) throw new WeaveError('nft-failed', 'nft: out of memory');
      retry.resolve();
      await release.promise;
      await nftTool.apply(netns, script);
    },
  });
  await retry.promise;
  const inKernel = security.add(FIRST).then(() => security.addressesByPort().get(FIRST.name));
  release.resolve();
  assert.deepEqual(await inKernel, FIRST.addresses);
  assert.deepEqual(security.ports(), [{ ...FIRST, isClosed: true }]);
});

test("a pod's dropped sources are listed, and its further ranges survive a restart until they are withdrawn", async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  fixture.podSources = [{ pod: 'net/vpn', range: parseCidr('10.8.0.0/24') }];
  const pingFrom = fixture.addPod(FIRST);
  let security = await fixture.start();
  await security.add(FIRST);
  security.openPorts(security.ports() ?? []);
  const dropped = () =>
    security.droppedSources().map(({ port, address }) => `${port.name} ${address}`);
  fixture.facts.podNames.value = new Map([[FIRST.pod, 'net/other']]);
  await fixture.commit();
  assert.equal(await pingFrom('10.8.0.2'), false);
  assert.deepEqual(dropped(), [`${FIRST.name} 10.8.0.2`]);
  fixture.facts.podNames.value = new Map([[FIRST.pod, 'net/vpn']]);
  await fixture.commit();
  assert.deepEqual(dropped(), []);
  security = await fixture.start();
  await waitFor('a reply', 20_000, () => pingFrom('10.8.0.2'));
  fixture.podSources = [];
  security = await fixture.start();
  assert.equal(await pingFrom('10.8.0.2'), false);
});

test('a port is forgotten when its interface disappears', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const security = await fixture.start();
  await security.add(FIRST);
  fixture.ip(`link del ${FIRST.name}`);
  await waitFor('the removal', 20_000, async () => !(await fixture.table()).includes(FIRST.name));
  assert.deepEqual(security.ports(), []);
});

test('a flooding port stays blocked through a change of the rules, until its penalty ends', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const scripts: string[] = [];
  const security = await fixture.start({
    apply: (netns, script) => nftTool.apply(netns, script).finally(() => scripts.push(script)),
  });
  const closed = async (): Promise<string | undefined> => {
    await fixture.commit();
    const set = /set closed \{[^}]*\}/.exec(await fixture.table())?.[0];
    return set
      ?.match(/vethwepl\d"( timeout 10s)?/g)
      ?.sort()
      .join();
  };
  await security.add(FIRST);
  security.openPorts(security.ports() ?? []);
  await security.add(SECOND);
  for (const frames of [0, 1e9]) {
    for (const { name } of [FIRST, SECOND]) fixture.frames.set(name, frames);
    security.checkTraffic();
  }
  assert.equal(await closed(), 'vethwepl1" timeout 10s,vethwepl2"', 'a new pod gets no timeout');
  assert.equal(scripts.length, 1, 'elements are changed over netlink');
  fixture.ip('link set weave mtu 1300');
  assert.equal(await closed(), 'vethwepl1" timeout 10s,vethwepl2"');
  // One script ends the penalty, deletes an element that has a comment, and removes the hooks.
  fixture.skippedMs = 10_000;
  fixture.ip('link set weave mtu 1290');
  fixture.ip(`link del ${SECOND.name}`);
  doubtAllFacts();
  assert.equal(await closed(), undefined);
  assert.doesNotMatch(await fixture.table(), /priority -249/);
  assert.deepEqual(
    scripts.map((script) => script.includes('delete table')),
    [true, false, false],
  );
});
