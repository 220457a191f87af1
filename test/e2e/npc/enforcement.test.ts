/**
 * Tests network policies on one node: enforcement, repair after external changes, persistence while
 * the API server or router is down, and reporting of dropped packets.
 *
 *   [a], [b] ── bridge of h1 ── weaver ── list, watch ── API server
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../../features/kubernetes/client/object-fields.ts';
import { PolicyEndpoints } from '../../../lib/api/network-policy-endpoints.ts';
import { sendToRouter } from '../../../workloads/cni/plugin/send-to-router.ts';
import { e2e } from '../../support/e2e.ts';
import { PolicyRouters } from '../../support/policies/kernel/routers.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const METRICS = "fetch('http://127.0.0.1:6781/metrics').then((r) => r.text()).then(console.log)";

e2e(
  'network policies stay enforced after a ruleset flush, an API server outage and a router restart',
  ['setpriv'],
  async (lab, t) => {
    const cluster = new PolicyRouters(lab, 1);
    const host = cluster.host(0);
    await cluster.startRouter(0);
    const a = await cluster.addPod('a', 0);
    const b = await cluster.addPod('b', 0);
    const ingress = (...rules: readonly object[]) =>
      cluster.isolate('b', { policyTypes: ['Ingress'], ingress: rules });
    const log = (): string => readFileSync(host.router?.logPath ?? '', 'utf8');
    const becomes = (ports: Readonly<Record<number, boolean>>) =>
      cluster.waitForReachability(a, b, ports);
    await becomes({ 80: true, 81: true });
    ingress();
    await becomes({ 80: false, 81: false });
    // Retry, because the first packet may be dropped before the router starts logging drops.
    await waitFor('a drop in the log', LIMIT_MS, async () => {
      await becomes({ 80: false, 81: false });
      return log().includes(`to ${b.ip}:80 blocked by Weave NPC`);
    });
    assert.match(log(), /blocked by Weave NPC.*shop\/a.*shop\/isolate-b/);
    const denied = await host.weaveOk('npc', 'explain', 'shop/a', 'shop/b', '80/udp');
    assert.match(denied, /isolate-b/);

    // Pod a's address stands in for another node's bridge address.
    const ipBlock = { cidr: '192.0.2.0/24', except: ['192.0.2.9/32'] };
    ingress({ from: [{ ipBlock }] });
    const putNode = (address: string): void => {
      const annotations = { [BRIDGE_ADDRESS_ANNOTATION]: a.ip };
      const status = { addresses: [{ type: 'InternalIP', address }] };
      cluster.put('nodes', { metadata: { name: 'far', annotations }, status } as never);
    };
    putNode('192.0.2.7');
    await becomes({ 80: true, 81: true });
    putNode('192.0.2.9');
    await becomes({ 80: false, 81: false });

    const from = [{ podSelector: { matchLabels: { app: 'a' } } }];
    const onlyPort80 = { from, ports: [{ protocol: 'UDP', port: 80 }] };
    const web = ingress(onlyPort80);
    await becomes({ 80: true, 81: false });

    // Another program flushes the ruleset. Nothing passes until the router has restored it.
    host.router?.kill('SIGSTOP');
    lab.nft(host.netns, 'flush ruleset\n');
    await becomes({ 80: false, 81: false });
    host.router?.kill('SIGCONT');
    const flushedMs = performance.now();
    await waitFor(
      'repair',
      LIMIT_MS,
      () => /restored nftables rules that another program had changed.*policies/.test(log()),
      20,
    );
    t.diagnostic(
      `flush ruleset was repaired after ${Math.round(performance.now() - flushedMs)} ms`,
    );
    await becomes({ 80: true, 81: false });
    const metrics = (await lab.exec(host.netns, [process.execPath, '-e', METRICS])).stdout;
    assert.match(metrics, /^weavenpc_repairs_total [1-9]/m);
    assert.match(metrics, /^weavenpc_enforcement_delay_seconds_count [1-9]/m);
    assert.match(metrics, /^weavenpc_blocked_connections_total\{[^}]*\} [1-9]/m);

    // An invalid policy is reported, and the others stay enforced.
    cluster.isolate('broken', {
      podSelector: { matchExpressions: [{ key: 'x', operator: 'Odd' }] },
    });
    await waitFor('the broken policy in the log', LIMIT_MS, () =>
      log().includes('shop/isolate-broken'),
    );
    assert.match(await host.weaveOk('status', 'npc'), /shop\/isolate-broken/);

    // Rules stay in place while the API server is down, and updates resume when it returns.
    cluster.setApi(false);
    await waitFor('the stale policies warning', LIMIT_MS, () =>
      log().includes('failed to watch nodes'),
    );
    await becomes({ 80: true, 81: false });
    cluster.setApi(true);
    cluster.remove('networkpolicies', web);
    await becomes({ 80: true, 81: true });

    // Rules stay in place while the router is stopped and while it starts again.
    ingress(onlyPort80);
    await becomes({ 80: true, 81: false });
    await host.stopRouter();
    await becomes({ 80: true, 81: false });
    cluster.setApi(false);
    await cluster.startRouter(0);
    assert.match(await host.weaveOk('status', 'npc'), /waiting for the cluster state/);
    await becomes({ 80: true, 81: false });
    cluster.setApi(true);
    await cluster.settled();
    await becomes({ 80: true, 81: false });

    // Only `weave reset` removes the rules.
    assert.equal((await host.api('POST', '/reset')).status, 200);
    const { stdout: left } = await lab.exec(host.netns, ['nft', 'list', 'tables']);
    assert.doesNotMatch(left, /weave-npc/);
  },
);

e2e(
  "a pod that reuses an IP address does not inherit the previous pod's conntrack entries",
  ['setpriv'],
  async (lab) => {
    const cluster = new PolicyRouters(lab, 1);
    // Freed addresses are reused last, so use a range with only six addresses, including the
    // gateway.
    const range = ['--ipalloc-range', '10.36.0.0/29', '--ipalloc-default-subnet', '10.36.0.0/29'];
    await cluster.startRouter(0, ['--expect-npc', ...range]);
    const a = await cluster.addPod('a', 0);
    const old = await cluster.addPod('old', 0);
    for (const name of ['b', 'c', 'd']) {
      cluster.put('pods', cluster.podObject(name, 0, ''));
      await cluster.attachOnly(name, 0);
    }
    // The kernel tracks connections only while a rule requires conntrack.
    const ports = [{ protocol: 'UDP', port: 80 }];
    cluster.isolate('old', { policyTypes: ['Ingress'], ingress: [{ ports }] });
    await cluster.waitForReachability(a, old, { 80: true, 81: false });
    await cluster.detachOnly(old, 0);
    const successor = await cluster.addPod('successor', 0);
    assert.equal(successor.ip, old.ip);
    await cluster.waitForReachability(a, successor, { 80: true });
    await waitFor('the flush in the log', LIMIT_MS, () => {
      const log = readFileSync(cluster.host(0).router?.logPath ?? '', 'utf8');
      return log.includes('flushed stale conntrack entries for reused addresses');
    });
  },
);

e2e('20 concurrent ADDs share their journal writes and nft runs', [], async (lab, t) => {
  const cluster = new PolicyRouters(lab, 1);
  const host = cluster.host(0);
  const names = Array.from({ length: 20 }, (_, n) => `p${n}`);
  for (const name of ['first', ...names]) cluster.put('pods', cluster.podObject(name, 0, ''));
  cluster.isolate('all', { podSelector: {} });
  await cluster.startRouter(0);
  await cluster.attachOnly('first', 0);
  await cluster.settled();
  const count = async () => {
    const { WeaveNet } = JSON.parse(await host.weaveOk('report'));
    const { rules } = JSON.parse((await host.api('GET', PolicyEndpoints.report.path)).body);
    return { writes: WeaveNet.ipam.saves, runs: rules.changeApplies + rules.fullApplies };
  };
  const before = await count();
  const add = { plugin: 'weave-net', command: 'ADD', ifName: 'eth0' } as const;
  const requests = names.map((name) => ({
    ...add,
    containerId: name,
    netns: `/run/netns/${lab.addNetns(name)}`,
    pod: `uid-${name}`,
    config: { cniVersion: '1.1.0', name: 'weave', type: 'weave-net' },
  }));
  // Stop the router until all requests are queued on its socket.
  host.router?.kill('SIGSTOP');
  const added = requests.map((request) => sendToRouter(host.socketPath, request, LIMIT_MS));
  await holdFor(50);
  host.router?.kill('SIGCONT');
  for (const reply of await Promise.all(added)) {
    assert.ok(reply !== null && 'result' in reply, JSON.stringify(reply));
  }
  const after = await count();
  const writes = after.writes - before.writes;
  const runs = after.runs - before.runs;
  t.diagnostic(`${writes} journal writes and ${runs} nft runs`);
  // The first address is written immediately, and the others together.
  assert.ok(writes >= 1 && writes <= 2, `${writes} journal writes`);
  // A run that ends while veth pairs are being created starts another, so 3 or 4 are usual.
  assert.ok(runs >= 1 && runs <= 7, `${runs} nft runs`);
});

e2e('network policies stay enforced while a new router takes over', ['setpriv'], async (lab, t) => {
  const cluster = new PolicyRouters(lab, 1);
  const host = cluster.host(0);
  await cluster.startRouter(0);
  const a = await cluster.addPod('a', 0);
  const b = await cluster.addPod('b', 0);
  await cluster.waitForReachability(a, b, { 80: true });
  cluster.isolate('b');
  await cluster.waitForReachability(a, b, { 80: false });
  const old = host.router;
  const marks: number[] = [];
  let isOver = false;
  const attack = (async () => {
    while (!isOver) {
      const [mark = 0] = cluster.marks(1);
      marks.push(mark);
      await a.plain.datagrams(b.ip, 80, [mark]);
      await holdFor(5);
    }
  })();
  await cluster.startRouter(0, ['--expect-npc', '--take-over']);
  await old?.ended;
  await cluster.settled();
  isOver = true;
  await attack;
  const seen = await b.raw.seen();
  assert.deepEqual(
    marks.filter((mark) => seen.has(mark)),
    [],
  );
  t.diagnostic(`${marks.length} datagrams were dropped`);
  // The new router enables traffic for pods that are added later.
  const later = await cluster.addPod('later', 0);
  await cluster.waitForReachability(a, later, { 80: true });
});

e2e(
  'new pods are refused while the router may not list ClusterNetworkPolicy objects',
  ['setpriv'],
  async (lab) => {
    const cluster = new PolicyRouters(lab, 1);
    const host = cluster.host(0);
    const api = cluster.api(0);
    api.forbidden = 'clusternetworkpolicies';
    await cluster.startRouter(0);
    const a = await cluster.addPod('a', 0);
    const b = await cluster.addPod('b', 0);
    await cluster.waitForReachability(a, b, { 80: true });

    api.installCrd('clusternetworkpolicies', 'v1beta1');
    await waitFor(
      'the enforcer to enter the waiting phase',
      LIMIT_MS,
      async () => (await cluster.phase(0)) === 'waiting',
    );
    await assert.rejects(
      cluster.addPod('refused', 0),
      /not allowed to list clusternetworkpolicies/,
    );
    await cluster.waitForReachability(a, b, { 80: true });
    const { stdout } = await host.weave('doctor');
    assert.match(stdout, /not ready: .*not allowed to list clusternetworkpolicies/);

    api.forbidden = null;
    await cluster.settled();
    await cluster.waitForReachability(a, await cluster.addPod('late', 0), { 80: true });
  },
);
