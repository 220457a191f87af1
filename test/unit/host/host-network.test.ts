/** Tests how the host's addresses and firewall survive failures, against the real kernel. */

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { TABLES } from '../../../host/firewall/layout.ts';
import { HostNetwork } from '../../../host/host-network.ts';
import { createHostDeps, type HostDeps } from '../../../host/linux/host-deps.ts';
import { NODE_VETH } from '../../../host/linux/interface-names.ts';
import type { ExposedAddressRecord } from '../../../host/routes/exposed-address-manager.ts';
import { WeaveError } from '../../../lib/core/errors.ts';
import { doubtAllFacts } from '../../../lib/core/facts.ts';
import { runAndCommit } from '../../../lib/core/io/commit-barrier.ts';
import type { Pace } from '../../../lib/core/io/follower.ts';
import { parseCidr } from '../../../lib/core/ip.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { fake } from '../../support/context.ts';
import { newHealth, testEnv } from '../../support/env.ts';
import {
  type HostOverrides,
  hostNetworkContext,
  memoryHostStore,
} from '../../support/fakes/host-store.ts';
import { problemLines } from '../../support/problems.ts';
import { requireNetns } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';
import { addNetns } from '../lib/sys/netns-lab.ts';

const EXPOSED = '10.2.1.100/24';

/** Creates a host. Tests inject failures by replacing the methods of `nft` and `ip`. */
function createHost(
  t: TestContext,
  stored: readonly ExposedAddressRecord[] = [],
  pace?: Pace,
  config: HostOverrides = {},
) {
  const netns = addNetns(t, 'h');
  const health = newHealth();
  const real = createHostDeps(
    {
      hostNetnsPath: netns.path,
      engines: createContainerEngines([]),
      ipv6Range: parseCidr('fd00:1:2::/64'),
    },
    testEnv({ health }),
  );
  const deps: HostDeps = { ...real, nft: { ...real.nft }, ip: { ...real.ip } };
  const scope = { isStopping: false };
  const context = hostNetworkContext(deps, { ...config, store: memoryHostStore(stored) });
  const network = new HostNetwork(context, scope, pace && { routes: pace, repairs: pace });
  t.after(async () => {
    await network.stop();
    real.netns.host.close();
  });
  return { netns, health, real, deps, network, scope };
}

test('exposing an address again does not add it while another interface uses its subnet', async (t) => {
  if (!requireNetns(t)) return;
  const stored = { cidr: EXPOSED, masquerade: true, automatic: false, open: false };
  const { netns, network } = createHost(t, [stored]);
  netns.ip('link', 'add', 'site', 'up', 'type', 'veth', 'peer', 'name', 'cable');
  netns.ip('addr', 'add', '10.2.1.7/24', 'dev', 'site');
  await network.setUp();
  await assert.rejects(network.expose(EXPOSED, { masquerade: false }), { code: 'network-taken' });
  assert.deepEqual((await network.bridgeState()).cidrs, []);
  assert.deepEqual(network.exposures(), [stored]);
});

test('a failure to add the derived IPv6 address removes the IPv4 address too', async (t) => {
  if (!requireNetns(t)) return;
  const { real, deps, network } = createHost(t);
  if (real.ipv6Mapping.range === null) return t.skip('IPv6 is disabled');
  await network.setUp();
  deps.ip.change = (netns, changes) => {
    for (const change of changes) {
      if ('addAddress' in change && change.addAddress.address.includes(':')) {
        throw new WeaveError('ip-failed', 'EACCES');
      }
      real.ip.change(netns, [change]);
    }
  };
  await assert.rejects(network.expose(EXPOSED, { masquerade: true }), { code: 'ip-failed' });
  assert.deepEqual((await network.bridgeState()).cidrs, []);
});

test('the DNS redirect is given up only if the kernel refuses it', async (t) => {
  if (!requireNetns(t)) return;
  const { real, deps, health, network } = createHost(t);
  await network.setUp();
  const redirect = (port: number) => {
    network.facts.dnsRedirect.value = { addresses: ['10.2.1.100'], port, clientPort: 53 };
    return network.settleFirewall();
  };
  const hasRedirect = (): boolean =>
    real.nft.listChains(real.netns.host).some(({ name }) => name === 'redirect-own-dns');

  // The incremental update and the replacement that follows it both fail.
  let failures = 2;
  deps.nft.apply = async (netns, script) => {
    if (failures-- > 0) throw new WeaveError('tool-failed', '"nft" was killed by SIGKILL');
    await real.nft.apply(netns, script);
  };
  await redirect(5353).catch(() => {});
  await network.reconcile();
  assert.equal(hasRedirect(), true);

  deps.nft.apply = (netns, script) =>
    real.nft.apply(netns, script.replaceAll(/dnat ip6? to \S+/g, 'jump missing'));
  await redirect(5354);
  assert.equal(hasRedirect(), false);
  assert.match(problemLines(health).join(), /rejected the rule that redirects port 53/);
});

test('the DNS redirect is tried again after the kernel has refused it', async (t) => {
  if (!requireNetns(t)) return;
  const { real, deps, health, network } = createHost(t);
  await network.setUp();
  deps.nft.apply = (netns, script) =>
    real.nft.apply(netns, script.replaceAll(/dnat ip6? to \S+/g, 'jump missing'));
  network.facts.dnsRedirect.value = { addresses: ['10.2.1.100'], port: 5353, clientPort: 53 };
  await network.settleFirewall();
  assert.match(problemLines(health).join(), /redirects port 53/);
  deps.nft.apply = real.nft.apply;
  t.mock.method(real.env.clock, 'nowMs', () => performance.now() + 60_000);
  doubtAllFacts();
  await network.settleFirewall();
  assert.deepEqual(problemLines(health), []);
  assert.ok(real.nft.listChains(real.netns.host).some(({ name }) => name === 'redirect-own-dns'));
});

test('routing rules that failed to install are retried without a route change', async (t) => {
  if (!requireNetns(t)) return;
  const { netns, deps, health, network } = createHost(t);
  await network.setUp();
  await network.expose(EXPOSED, { masquerade: false });
  netns.ip('route', 'add', 'default', 'via', '10.2.1.1');
  t.mock.method(deps.ip, 'syncUnderlayRoutes', () => assert.fail('busy'), { times: 1 });
  network.routes.setPeerPorts([443]);
  assert.match(problemLines(health).join(), /failed to install routing rules/);
  await network.reconcile();
  assert.match(netns.ip('rule'), /dport 443 /);
  assert.doesNotMatch(problemLines(health).join(), /failed to install routing rules/);
});

test('a deleted bridge and a reloaded firewall are repaired unasked', async (t) => {
  if (!requireNetns(t)) return;
  const { netns, real, network } = createHost(t, [], { delayMs: 10, intervalMs: 10 });
  await network.setUp();
  await network.expose(EXPOSED, { masquerade: true });
  netns.ip('link', 'del', 'weave');
  await waitFor('the address', 10_000, () => netns.ip('addr').includes(EXPOSED));
  await waitFor('the route', 10_000, () =>
    /dev weave table \d+/.test(netns.ip('route', 'show', 'table', 'all')),
  );
  const chain = 'chain forward { type filter hook forward priority 0; policy drop; }';
  await real.nft.apply(real.netns.host, `table ip other { ${chain}; }`);
  await waitFor('the accept rules', 10_000, () =>
    real.nft
      .listChains(real.netns.host)
      .some(({ table, name }) => table === 'other' && name.includes('weave')),
  );
});

test('an interface forwards only while it is filtered, until the global switch changes', async (t) => {
  if (!requireNetns(t)) return;
  const { netns, real, deps, network } = createHost(t);
  const { sysctl, nft } = real;
  const { host } = real.netns;
  const setGlobalSwitch = (value: string) =>
    withNetns(netns.path, () => writeFileSync('/proc/sys/net/ipv4/ip_forward', value));
  const forwards = () => sysctl.read(host, 'net/ipv4/conf/lan/forwarding') === '1';
  const isFiltered = () => nft.listChains(host).some(({ name }) => name === 'outside-to-outside');
  setGlobalSwitch('0');
  netns.ip('link', 'add', 'lan', 'up', 'type', 'veth', 'peer', 'name', 'cable');
  await network.setUp();
  deps.nft.apply = (netns, script) =>
    script.includes('outside-to-outside')
      ? Promise.reject(new Error('no memory'))
      : nft.apply(netns, script);
  network.facts.forwardingDevices.provide(() => ['lan']);
  await assert.rejects(network.settleFirewall(), /no memory/);
  assert.deepEqual([network.forwardsIpv4, forwards()], [true, false]);
  deps.nft.apply = nft.apply;
  await network.settleFirewall();
  assert.deepEqual([forwards(), isFiltered()], [true, true]);
  setGlobalSwitch('1');
  await waitFor('the end of the filter', 10_000, () => !isFiltered());
  setGlobalSwitch('0');
  await waitFor('forwarding', 10_000, forwards);
  assert.equal(isFiltered(), true);
});

test("a stopping router's rules stay as they are, apart from the DNS redirect", async (t) => {
  if (!requireNetns(t)) return;
  const { real, network, scope } = createHost(t);
  await network.setUp();
  network.facts.dnsRedirect.value = { addresses: ['10.2.1.100'], port: 5353, clientPort: 53 };
  await network.settleFirewall();
  assert.equal(network.redirectsDns, true);
  const fingerprint = () => real.nft.fingerprint(real.netns.host, TABLES.host);
  const before = fingerprint();
  scope.isStopping = true;
  network.facts.lans.provide(() => ({
    offeredLans: [parseCidr('192.168.7.0/24')],
    reachedLans: [],
  }));
  await network.settleFirewall();
  assert.equal(fingerprint(), before);
  await network.removeDnsRedirect();
  assert.ok(!real.nft.listChains(real.netns.host).some(({ name }) => name === 'redirect-own-dns'));
});

test('a stopping router exposes no address, because its rules would lack it', async (t) => {
  if (!requireNetns(t)) return;
  const { network, scope } = createHost(t);
  await network.setUp();
  scope.isStopping = true;
  await assert.rejects(network.expose(EXPOSED, { masquerade: true }), { code: 'stopping' });
  assert.deepEqual((await network.bridgeState()).cidrs, []);
});

test("an attach fails if the kernel rejects the filter for the container's other interfaces", async (t) => {
  if (!requireNetns(t)) return;
  const { netns, deps, network } = createHost(t);
  const container = addNetns(t, 'c');
  const addPort = (name: string, master: string) => {
    const peer = ['peer', 'name', name, 'netns', container.path];
    netns.ip('link', 'add', name, 'master', master, 'type', 'veth', ...peer);
  };
  netns.ip('link', 'add', 'docker0', 'type', 'bridge');
  addPort('veth1', 'docker0');
  await network.setUp();
  deps.nft.apply = () => Promise.reject(new Error('no memory'));
  const attach = () => {
    addPort('vethwepl1', 'weave');
    return network.filterAttachedContainers();
  };
  await assert.rejects(runAndCommit('attach', attach), /previous rules \(no memory\)/);
});

test("the node veth's reverse path filter is restored after another program has set it", async (t) => {
  if (!requireNetns(t)) return;
  const kubernetes = fake<NonNullable<HostOverrides['kubernetes']>>({ isSecondNetwork: false });
  const { netns, real, network } = createHost(t, [], undefined, { kubernetes });
  const key = `net/ipv4/conf/${NODE_VETH.exit}/rp_filter`;
  const isLoose = () => real.sysctl.read(real.netns.host, key) === '2';
  // The real check would load a kernel module.
  t.mock.method(network, 'ensureBridgeNetfilter', () => {});
  await network.setUp();
  network.facts.nodeRoutes.value = { routes: [], sources: [] };
  await network.settleFirewall();
  // Let the events of the new veth pass, each of which would cause a repair too.
  await delay(1500);
  assert.ok(isLoose());
  withNetns(netns.path, () => writeFileSync(`/proc/sys/${key}`, '1'));
  await waitFor('the loose filter', 5000, isLoose);
});

test('a firewall probe between an IPv4 and an IPv6 address is rejected', async (t) => {
  if (!requireNetns(t)) return;
  const { network } = createHost(t);
  await network.setUp();
  const ports = { fromPort: 1024, toPort: 80, protocol: 'tcp' } as const;
  await assert.rejects(
    network.probeFirewall([{ from: '10.2.1.1', to: 'fd00::1', ...ports }]),
    /different address families/,
  );
});

test('a peer on port 65535 does not prevent the underlay routing rules', async (t) => {
  if (!requireNetns(t)) return;
  const { netns, health, network } = createHost(t);
  await network.setUp();
  await network.expose(EXPOSED, { masquerade: false });
  netns.ip('route', 'add', 'default', 'via', '10.2.1.1');
  network.routes.setPeerPorts([443, 65_535]);
  assert.match(netns.ip('rule'), /dport 443 /);
  assert.doesNotMatch(problemLines(health).join(), /failed to install routing rules/);
});

test('the transit rules use the conntrack mark on a kernel without labels, and warn', async (t) => {
  if (!requireNetns(t)) return;
  const { real, deps, health, network } = createHost(t);
  let applied = '';
  deps.nft.apply = async (netns, script) => {
    if (script.includes('ct label')) throw new Error('Operation not supported');
    await real.nft.apply(netns, script);
    applied += script;
  };
  await network.setUp();
  await network.expose(EXPOSED, { masquerade: true });
  assert.match(applied, /ct mark set ct mark \| 128/);
  assert.equal(problemLines(health).length, 1);
  assert.match(problemLines(health).join(), /forged replies.*CONFIG_NF_CONNTRACK_LABELS/);
});
