/**
 * Network policies on one node: they take effect and go, foreign changes are repaired, rules
 * outlive the API server and the router, drops are explained.
 *
 *   [a], [b] ── bridge of h1 ── weaver ── list, watch ── API server
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../../kubernetes/client/bridge-address.js';
import { e2e } from '../../support/e2e.js';
import { PolicyRouters } from '../../support/policies/kernel/routers.js';
import { holdFor, waitFor } from '../../support/wait.js';

const LIMIT_MS = 60_000;
const METRICS = "fetch('http://127.0.0.1:6781/metrics').then((r) => r.text()).then(console.log)";

e2e(
  'policies in force, repaired, and kept without API server and router',
  ['setpriv'],
  async (lab, t) => {
    const stage = new PolicyRouters(lab, 1);
    const host = stage.host(0);
    await stage.startRouter(0);
    const [a, b] = [await stage.addPod('a', 0), await stage.addPod('b', 0)];
    const ingress = (...rules: readonly object[]) =>
      stage.isolate('b', { policyTypes: ['Ingress'], ingress: rules });
    const log = (): string => readFileSync(host.router?.logPath ?? '', 'utf8');
    const becomes = (ports: Readonly<Record<number, boolean>>) => stage.becomes(a, b, ports);
    await becomes({ 80: true, 81: true });
    ingress();
    await becomes({ 80: false, 81: false });
    // One packet may be dropped before the router listens for drops.
    await waitFor('a drop in the log', LIMIT_MS, async () => {
      await becomes({ 80: false, 81: false });
      return log().includes(`to ${b.ip}:80 blocked by Weave NPC`);
    });
    assert.match(log(), /blocked by Weave NPC.*shop\/a.*shop\/isolate-b/);
    const denied = await host.weaveOk('npc', 'explain', 'shop/a', 'shop/b', '80/udp');
    assert.match(denied, /isolate-b/);

    // The address of [a] stands for that of another node's bridge.
    const ipBlock = { cidr: '192.0.2.0/24', except: ['192.0.2.9/32'] };
    ingress({ from: [{ ipBlock }] });
    const putNode = (address: string): void => {
      const annotations = { [BRIDGE_ADDRESS_ANNOTATION]: a.ip };
      const status = { addresses: [{ type: 'InternalIP', address }] };
      stage.put('nodes', { metadata: { name: 'far', annotations }, status } as never);
    };
    putNode('192.0.2.7');
    await becomes({ 80: true, 81: true });
    putNode('192.0.2.9');
    await becomes({ 80: false, 81: false });

    const from = [{ podSelector: { matchLabels: { app: 'a' } } }];
    const onlyPort80 = { from, ports: [{ protocol: 'UDP', port: 80 }] };
    const web = ingress(onlyPort80);
    await becomes({ 80: true, 81: false });

    // Somebody flushes everything.
    const flushedMs = performance.now();
    lab.nft(host.netns, 'flush ruleset\n');
    await waitFor('repair', LIMIT_MS, () => /restored network policy rules/.test(log()), 20);
    t.diagnostic(
      `flush ruleset was repaired after ${Math.round(performance.now() - flushedMs)} ms`,
    );
    await becomes({ 80: true, 81: false });
    const metrics = (await lab.exec(host.netns, [process.execPath, '-e', METRICS])).stdout;
    assert.match(metrics, /^weavenpc_repairs_total [1-9]/m);
    assert.match(metrics, /^weavenpc_blocked_connections_total\{[^}]*\} [1-9]/m);

    // An object that can't be used is named; the rest stays enforced.
    stage.isolate('broken', { podSelector: { matchExpressions: [{ key: 'x', operator: 'Odd' }] } });
    await waitFor('the problem', LIMIT_MS, () => log().includes('shop/isolate-broken'));
    assert.match(await host.weaveOk('status', 'npc'), /shop\/isolate-broken/);

    // Without API server the rules stay; what changed meanwhile comes with it.
    stage.setApi(false);
    await waitFor('the absence', LIMIT_MS, () =>
      log().includes('network policies are not being updated'),
    );
    await becomes({ 80: true, 81: false });
    stage.setApi(true);
    stage.remove('networkpolicies', web);
    await becomes({ 80: true, 81: true });

    // The rules outlive the router, and its start opens no window.
    ingress(onlyPort80);
    await becomes({ 80: true, 81: false });
    await host.stopRouter();
    await becomes({ 80: true, 81: false });
    stage.setApi(false);
    await stage.startRouter(0);
    assert.match(await host.weaveOk('status', 'npc'), /waiting for the cluster state/);
    await becomes({ 80: true, 81: false });
    stage.setApi(true);
    await stage.settled();
    await becomes({ 80: true, 81: false });

    // Only `weave reset` removes them.
    assert.equal((await host.api('POST', '/reset')).status, 200);
    const { stdout: left } = await lab.exec(host.netns, ['nft', 'list', 'tables']);
    assert.doesNotMatch(left, /weave-npc/);
  },
);

e2e('a new pod does not inherit the connections of its address', ['setpriv'], async (lab) => {
  const stage = new PolicyRouters(lab, 1);
  // Freed addresses rest while others are free: here are six, one of them for the gateway.
  const range = ['--ipalloc-range', '10.36.0.0/29', '--ipalloc-default-subnet', '10.36.0.0/29'];
  await stage.startRouter(0, ['--expect-npc', ...range]);
  const [a, old] = [await stage.addPod('a', 0), await stage.addPod('old', 0)];
  for (const name of ['b', 'c', 'd']) await stage.attachOnly(name, 0);
  // The kernel tracks connections only while a rule asks for them.
  const ports = [{ protocol: 'UDP', port: 80 }];
  stage.isolate('old', { policyTypes: ['Ingress'], ingress: [{ ports }] });
  await stage.becomes(a, old, { 80: true, 81: false });
  await stage.detachOnly(old, 0);
  const successor = await stage.addPod('successor', 0);
  assert.equal(successor.ip, old.ip);
  await stage.becomes(a, successor, { 80: true });
  const log = readFileSync(stage.host(0).router?.logPath ?? '', 'utf8');
  assert.match(log, /flushed stale conntrack entries for reused addresses/);
});

e2e('while another router takes over, policies hold', ['setpriv'], async (lab, t) => {
  const stage = new PolicyRouters(lab, 1);
  const host = stage.host(0);
  await stage.startRouter(0);
  const [a, b] = [await stage.addPod('a', 0), await stage.addPod('b', 0)];
  await stage.becomes(a, b, { 80: true });
  stage.isolate('b');
  await stage.becomes(a, b, { 80: false });
  const old = host.router;
  const marks: number[] = [];
  let isOver = false;
  const attack = (async () => {
    while (!isOver) {
      const [mark = 0] = stage.marks(1);
      marks.push(mark);
      await a.plain.datagrams(b.ip, 80, [mark]);
      await holdFor(5);
    }
  })();
  await stage.startRouter(0, ['--expect-npc', '--take-over']);
  await old?.ended;
  await stage.settled();
  isOver = true;
  await attack;
  const seen = await b.raw.seen();
  assert.deepEqual(
    marks.filter((mark) => seen.has(mark)),
    [],
  );
  t.diagnostic(`${marks.length} datagrams were dropped`);
  // Pods that come later are opened by the new one.
  const later = await stage.addPod('later', 0);
  await stage.becomes(a, later, { 80: true });
});
