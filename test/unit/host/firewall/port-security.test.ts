/**
 * Tests port security for pods against the real kernel: which ports are isolated, and what state
 * survives a restart.
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { NftTableManager } from '../../../../host/firewall/nft-table-manager.ts';
import { PortSecurity } from '../../../../host/firewall/port-security.ts';
import { EMPTY_BRIDGE_SNAPSHOT } from '../../../../host/firewall/port-security-rules.ts';
import { createHostDeps } from '../../../../host/linux/host-deps.ts';
import { type NftTool, nftTool } from '../../../../host/linux/nft-tool.ts';
import type { HostConfig } from '../../../../host/options.ts';
import { BRIDGE_PORT_NFT_TABLE } from '../../../../lib/api/host-resource-names.ts';
import { SysError, WeaveError } from '../../../../lib/core/errors.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { formatMac, parseMac } from '../../../../lib/core/mac.ts';
import { createContainerEngines } from '../../../../workloads/registry/container-inspector.ts';
import { newHealth, testEnv } from '../../../support/env.ts';
import { hostNetworkContext } from '../../../support/fakes/host-store.ts';
import { Lab } from '../../../support/lab/lab.ts';
import { problemLines } from '../../../support/problems.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { waitFor } from '../../../support/wait.ts';

const pod = (number: number) => ({
  name: `vethwepl${number}`,
  mac: parseMac(`02:00:00:00:00:0${number}`),
  addresses: [parseIp(`10.32.0.${number}`)],
  pod: `default/pod-${number}`,
});
const FIRST = pod(1);
const SECOND = pod(2);
const BOTH = new Set([FIRST.name, SECOND.name]);

class Fixture {
  readonly #t: TestContext;
  readonly #lab: Lab;
  readonly #netns: string;
  #writer: NftTableManager | null = null;
  readonly health = newHealth();
  repairs = 0;
  podSources: HostConfig['podSources'] = [];

  constructor(t: TestContext) {
    this.#t = t;
    this.#lab = Lab.forTest(t);
    this.#netns = this.#lab.addNetns('ports');
    t.after(() => this.#writer?.stop());
  }

  /**
   * Simulates a router restart. `overrides` replaces nftables operations in order to inject
   * failures.
   */
  async start(
    present: ReadonlySet<string>,
    overrides: Partial<NftTool> = {},
  ): Promise<PortSecurity> {
    await this.#writer?.stop();
    const deps = createHostDeps(
      { hostNetnsPath: `/run/netns/${this.#netns}`, engines: createContainerEngines([]) },
      testEnv({ health: this.health }),
    );
    this.#t.after(() => deps.netns.host.close());
    const adapted = { ...deps, nft: { ...deps.nft, ...overrides } };
    this.#writer = new NftTableManager(adapted);
    const context = hostNetworkContext(adapted, {
      portSecurity: true,
      expectNpc: true,
      podSources: this.podSources,
    });
    const security = new PortSecurity(context, this.#writer, () => {
      this.repairs += 1;
    });
    await security.setUp(present, async () => []);
    return security;
  }

  /** Connects a pod, and returns a function that pings the bridge from an address of its choice. */
  addPod({ name, mac }: typeof FIRST): (source: string) => Promise<boolean> {
    const lab = this.#lab;
    const netns = lab.addNetns('pod');
    lab.addVethPair({ netns, device: 'eth0' }, { netns: this.#netns, device: name }, 1376);
    lab.ip(netns, [`link set eth0 address ${formatMac(mac)}`, 'route add default dev eth0']);
    lab.ip(this.#netns, [
      ...['link add weave up type bridge', `link set ${name} master weave`],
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
  let security = await fixture.start(new Set());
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
  security = await fixture.start(BOTH);
  assert.deepEqual(known(), ['default/another true', 'default/pod-2 false']);
  assert.deepEqual(security.addressesByPort().get(SECOND.name), SECOND.addresses);
  security.openPorts(security.ports() ?? []);
  assert.equal(await hooks(), false);
  // The first pod was deleted while the router was down.
  security = await fixture.start(new Set([SECOND.name]));
  assert.deepEqual(known(), ['default/pod-2 false']);
  assert.equal(fixture.repairs, 0);
});

test("the wait for a pod's port succeeds only once the kernel passes its traffic", async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  const security = await fixture.start(new Set());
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
  await (await fixture.start(new Set())).add(FIRST);
  const before = await fixture.table();
  const listElements = (): never => {
    throw new SysError('socket', 24, 'EMFILE');
  };
  await assert.rejects(fixture.start(BOTH, { listElements }), { code: 'EMFILE' });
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
    const security = await fixture.start(new Set(), refusing(/typeof|@th|vlan id/, error));
    assert.notEqual(security.ports(), null);
    assert.deepEqual(problemLines(fixture.health), []);
  });
}

test('a pod cannot start without isolation while nftables updates are failing', async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  let isRefusing = false;
  const security = await fixture.start(new Set(), {
    apply: async (netns, script) => {
      if (isRefusing) throw new WeaveError('nft-failed', 'nft: out of memory');
      await nftTool.apply(netns, script);
    },
  });
  isRefusing = true;
  await security.reconcile(BOTH, { ...EMPTY_BRIDGE_SNAPSHOT, mtu: 1400 });
  await assert.rejects(security.add(FIRST), /out of memory/);
  assert.deepEqual(
    fixture.health.list().map(({ code }) => code),
    ['protection-failed'],
  );
  isRefusing = false;
  const notifications: unknown[] = [];
  security.onPortsChanged = () => void notifications.push(security.ports());
  await security.add(FIRST);
  assert.deepEqual(fixture.health.list(), []);
  assert.match(await fixture.table(), new RegExp(`"${FIRST.name}"`));
  assert.deepEqual(
    notifications,
    [[{ ...FIRST, isClosed: true }]],
    'the policy listener is notified of the port',
  );
});

test('an unexpected nftables error is reported instead of causing a fallback to simpler rules', async (t) => {
  const error = 'Error: Could not process rule: Operation not supported';
  const fixture = createFixture(t);
  if (fixture === null) return;
  const security = await fixture.start(new Set(), refusing(/./, error));
  assert.equal(problemLines(fixture.health).length, 1);
  assert.equal(security.ports(), null);
});

test("a pod's dropped sources are listed, and its further ranges survive a restart until they are withdrawn", async (t) => {
  const fixture = createFixture(t);
  if (fixture === null) return;
  fixture.podSources = [{ pod: 'net/vpn', range: parseCidr('10.8.0.0/24') }];
  let security = await fixture.start(new Set());
  const pingFrom = fixture.addPod(FIRST);
  await security.add(FIRST);
  security.openPorts(security.ports() ?? []);
  const dropped = () =>
    security.droppedSources().map(({ port, address }) => `${port.name} ${address}`);
  await security.namePods(new Map([[FIRST.pod, 'net/other']]));
  assert.equal(await pingFrom('10.8.0.2'), false);
  assert.deepEqual(dropped(), [`${FIRST.name} 10.8.0.2`]);
  await security.namePods(new Map([[FIRST.pod, 'net/vpn']]));
  assert.deepEqual(dropped(), []);
  security = await fixture.start(BOTH);
  await waitFor('a reply', 20_000, () => pingFrom('10.8.0.2'));
  fixture.podSources = [];
  security = await fixture.start(BOTH);
  assert.equal(await pingFrom('10.8.0.2'), false);
});
