/**
 * Tests the container entrypoint on a Kubernetes node: initial setup, and take-over between pods.
 *
 *   API server, [h1 node-a] 198.51.100.1 ── switch
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import { INJECTS_ERRORS } from '../../support/lab/crashes.ts';
import type { Host } from '../../support/lab/host.ts';
import { ipamSummary } from '../../support/lab/ipam.ts';
import {
  followAdviceToStartOver,
  KUBE_PASSWORD,
  KubeNode,
  logOf,
} from '../../support/lab/kube-node.ts';
import type { BackgroundProcess } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const REFUSES_LEGACY = /min-protocol-version\W+3/;
const CONFLIST = 'etc/cni/net.d/10-weave.conflist';

/** Returns how many times this pod has set up the node's network. */
const networksIn = (pod: BackgroundProcess): number =>
  logOf(pod).split('node network is ready').length - 1;

e2e(
  "a router pod sets up the node's network and hands it over to a replacement pod",
  ['pkill'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    api.patchRefusals = 2;
    const node = new KubeNode(h1, 'node-a', api.url);
    // A table left by an earlier run with network policies enabled.
    lab.nft(h1.netns, 'add table inet weave-npc\nadd chain inet weave-npc forward');
    // A table left by a later version, before a rollback.
    lab.nft(h1.netns, 'table inet weave-later { chain c { type filter hook input priority 0; }; }');
    const data = { password: Buffer.from(KUBE_PASSWORD).toString('base64') };
    api.put('secrets', { metadata: { name: 'weave-password' }, data } as never);
    const old = node.start({
      LABEL: 'old',
      PASSWORD_SECRET: 'kube-system/weave-password/password',
    });
    const patch = await waitFor('the node condition', LIMIT_MS, () => api.patches[0]);
    assert.equal(patch.path, '/api/v1/nodes/node-a/status');
    assert.equal(patch.type, 'application/strategic-merge-patch+json');
    assert.equal(patch.authorization, 'Bearer token-1');
    const [condition] = JSON.parse(patch.body).status.conditions;
    assert.equal(condition.type, 'NetworkUnavailable');
    assert.equal(condition.status, 'False');
    // Setup must be complete before the node condition is patched.
    assert.ok(node.has(CONFLIST));
    for (const plugin of ['opt/cni/bin/weave-net', 'opt/cni/bin/weave-ipam']) {
      assert.equal(statSync(join(node.root, plugin)).mode & 0o777, 0o755, plugin);
    }
    const address = await node.bridgeAddress();
    assert.match(address, /^10\.44\.\d+\.\d+\/16$/);
    assert.match(logOf(old), /is not allowed to patch nodes\/status/);
    await waitFor('removal of the weave-npc rules', LIMIT_MS, async () => {
      const { stdout } = await lab.exec(h1.netns, ['nft', 'list', 'tables']);
      return stdout.includes('weave-ports') && !stdout.includes('weave-npc');
    });

    const report = async (): Promise<string> =>
      (await h1.api('GET', '/report', '', { Accept: 'application/json' })).body;
    const advice = (await report()).match(/nft delete table [^']+/g) ?? [];
    assert.deepEqual([...new Set(advice)], ['nft delete table inet weave-later']);
    await lab.exec(h1.netns, ['sh', '-c', `${advice[0]}`]);
    await waitFor(
      'the end of the warning',
      LIMIT_MS,
      async () => !/weave-later/.test(await report()),
    );

    // The entrypoint restarts a crashed router itself, avoiding the kubelet's backoff. It does not
    // need the API server to read the password again.
    await waitFor('readiness', LIMIT_MS, () => node.readiness('old') === 'ok');
    api.down();
    // Match only this network namespace, because the test machine may run its own router.
    const kill = 'pkill -KILL -x weaver --ns $$ --nslist net';
    // The second crash is that of a router which has not been able to make the pod ready.
    for (let crashes = 0; crashes < 2; crashes += 1) {
      assert.equal((await lab.exec(h1.netns, ['sh', '-c', kill])).code, 0);
      await waitFor('the router to be ready again', LIMIT_MS, async () => {
        return (await h1.api('GET', '/readyz').catch(() => null))?.status === 200;
      });
    }
    api.up();
    await waitFor('the old pod to restart its router', LIMIT_MS, () => networksIn(old) === 2);
    assert.ok(old.running());

    // An administrator's edits to the CNI configuration are preserved.
    const edited = JSON.stringify({ cniVersion: '1.0.0', name: 'edited', plugins: [] });
    writeFileSync(join(node.root, CONFLIST), edited);
    const next = node.start({ LABEL: 'next', ...INJECTS_ERRORS });
    await waitFor("the new pod's network to be ready", LIMIT_MS, () => networksIn(next) === 1);
    await waitFor('the old pod to enter standby', LIMIT_MS, () =>
      logOf(old).includes('waiting on standby'),
    );
    assert.ok(old.running(), 'the old pod waits for the kubelet to stop it');
    assert.equal(await node.bridgeAddress(), address);
    assert.equal(readFileSync(join(node.root, CONFLIST), 'utf8'), edited);
    old.kill('SIGTERM');
    assert.equal(await old.ended, 0);
    assert.equal((await h1.api('GET', '/readyz')).status, 200);
    assert.doesNotMatch(logOf(next), new RegExp(KUBE_PASSWORD));
    // A new cluster refuses Weave Net 2 at every start, even at one without the API server.
    const starts = `${logOf(old)}${logOf(next)}`.match(/configuration loaded.*/g) ?? [];
    assert.ok(starts.length >= 4);
    for (const line of starts) assert.match(line, REFUSES_LEGACY);

    // An uncaught error restarts the router, but not its process.
    const readPid = async () => JSON.parse(await report()).WeaveNet.pid;
    const pid = await readPid();
    process.kill(pid, 'SIGWINCH');
    await waitFor('the restart within the pod', LIMIT_MS, () => networksIn(next) === 2);
    await waitFor('readiness', LIMIT_MS, () => node.readiness('next') === 'ok');
    assert.deepEqual([await readPid(), await node.bridgeAddress()], [pid, address]);

    // The DaemonSet controller deletes an unready pod before its replacement has started.
    const metadata = { name: 'next', namespace: 'kube-system', deletionTimestamp: 'now' };
    api.put('pods', { metadata });
    api.put('pods', { metadata: { name: 'last', namespace: 'kube-system' } });
    next.kill('SIGTERM');
    await waitFor('the "is being replaced" log line', LIMIT_MS, () =>
      logOf(next).includes('is being replaced'),
    );
    assert.equal((await h1.api('GET', '/readyz')).status, 200);
    const last = node.start({ LABEL: 'last', IPALLOC_RANGE: '10.45.0.0/16' });
    assert.equal(await next.ended, 0);
    assert.match(logOf(last), /taking over from the running router/);
    await followAdviceToStartOver(last, api);
    // The route to the old range is removed, because no pod uses its gateway any more.
    await waitFor('removal of the previous range', LIMIT_MS, async () => {
      const { stdout } = await lab.exec(h1.netns, ['ip', 'route', 'show', 'dev', 'weave']);
      return stdout.includes('10.45.0.0/16') && !stdout.includes('10.44.0.0/16');
    });
    api.remove('pods', { metadata });
    last.kill('SIGTERM');
    assert.equal(await last.ended, 0);

    const removal = node.start({ LABEL: 'removal' }, 'uninstall');
    assert.equal(await removal.ended, 0);
    assert.ok(!node.has(CONFLIST) && !node.has('opt/cni/bin/weave-net'));
    assert.ok(!existsSync(join(h1.folder, 'dbstate.json')));
    const links = await lab.exec(h1.netns, ['ip', '-o', 'link', 'show']);
    assert.doesNotMatch(links.stdout, /weave|vethwe/);
  },
);

e2e(
  'the old router pod takes over the node again if its replacement crashes',
  ['pgrep'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const node = new KubeNode(h1, 'node-a', api.url);
    const old = node.start({ LABEL: 'old' });
    await waitFor('readiness', LIMIT_MS, () => node.readiness('old') === 'ok');
    // The dry run before the take-over must accept a setting that needs a cluster.
    const next = node.start({ LABEL: 'next', WEAVE_POD_SOURCES: 'net/vpn=10.8.0.0/24' });
    await waitFor('the old pod to enter standby', LIMIT_MS, () =>
      logOf(old).includes('waiting on standby'),
    );
    await waitFor("the new pod's network to be ready", LIMIT_MS, () => networksIn(next) === 1);
    // The standby pod must stay ready, or the DaemonSet controller would delete it.
    assert.equal(node.readiness('old'), 'ok');
    await lab.exec(h1.netns, ['sh', '-c', `kill -9 ${next.pid} $(pgrep -P ${next.pid})`]);
    await waitFor('the old pod to restart its router', LIMIT_MS, () => networksIn(old) === 2);
    assert.match(
      logOf(old),
      /restarting the router in this pod reason="the replacement router has exited"/,
    );
  },
);

e2e(
  'the old router pod keeps running if its replacement has the wrong password, but no peer can hold back a correct one',
  [],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    await h2.startRouter({ password: KUBE_PASSWORD, args: ['--ipalloc-range', '10.44.0.0/16'] });
    const node = new KubeNode(h1, 'node-a', api.url);
    const old = node.start({ LABEL: 'old', KUBE_PEERS: h2.address });
    await waitFor('readiness', LIMIT_MS, () => node.readiness('old') === 'ok');
    const wrong = node.start({
      LABEL: 'wrong',
      KUBE_PEERS: h2.address,
      WEAVE_PASSWORD: 'another password',
      // The dry run uses the same fast clock, and needs several seconds on a busy machine.
      ...fasterClock(3),
    });
    assert.equal(await wrong.ended, 1);
    assert.match(
      logOf(wrong),
      /take-over aborted, and the current router keeps running: cannot connect to/,
    );
    assert.equal(node.readiness('wrong'), 'the router is starting');
    assert.ok(old.running());
    assert.equal(node.readiness('old'), 'ok');
    assert.equal((await h1.api('GET', '/readyz')).status, 200);

    // Simulate a pod without hostNetwork, or one that is configured with another node's name.
    const addresses = [{ type: 'InternalIP', address: h2.address }];
    api.put('nodes', { metadata: { name: 'node-b' }, status: { addresses } } as never);
    const lost = node.start({ LABEL: 'lost', KUBE_PEERS: h2.address, HOSTNAME: 'node-b' });
    await waitFor('the readiness failure reason', LIMIT_MS, () =>
      node.readiness('lost').startsWith('this pod is not on the host network of node "node-b"'),
    );
    lost.kill('SIGTERM');
    assert.ok(old.running());

    // The only neighbour keeps its session, but rejects new connections.
    lab.nft(
      h2.netns,
      `table inet veto {
        chain input { type filter hook input priority 0; tcp flags syn tcp dport 6783 reject; }
      }`,
    );
    const next = node.start({ LABEL: 'next', KUBE_PEERS: h2.address });
    await waitFor('the take-over', LIMIT_MS, () =>
      /taking over from the running/.test(logOf(next)),
    );
    assert.doesNotMatch(logOf(next), /is delayed/);
  },
);

e2e('a node that moves to another cluster discards its old network state', [], async (lab, t) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  const api = KubernetesApi.start({ netns: h1.netns });
  t.after(() => api.down());
  api.put('nodes', { metadata: { name: 'node-a' } });
  const cluster = (uid: string) => ({ metadata: { name: 'kube-system', uid } });
  api.put('namespaces', cluster('first'));
  const node = new KubeNode(h1, 'node-a', api.url);
  const former = node.start({ WEAVE_EXPOSE_IP: '10.44.7.7/16' });
  await waitFor('the first node condition', LIMIT_MS, () => api.patches[0]);
  const listed = join(h1.folder, 'dbcluster.json');
  await waitFor('the cluster state file', LIMIT_MS, () => existsSync(listed));
  former.kill('SIGTERM');
  await former.ended;
  assert.equal(await node.bridgeAddress(), '10.44.7.7/16');
  api.remove('namespaces', cluster('first'));
  api.put('namespaces', cluster('second'));
  for (const record of api.list('configmaps')) api.remove('configmaps', record);

  // With pods running, startup does not wait for the API server, and the check is deferred to the
  // next start.
  const stored = (): string => readFileSync(listed, 'utf8');
  const before = stored();
  await lab.exec(h1.netns, ['ip', 'link', 'add', 'vethwepl1', 'type', 'bridge']);
  api.down();
  const hasty = node.start({ LABEL: 'hasty' });
  await waitFor('the failed check in the log', LIMIT_MS, () =>
    logOf(hasty).includes('failed to check whether'),
  );
  api.up();
  await waitFor('the stored state to change', LIMIT_MS, () => stored() !== before);
  hasty.kill('SIGTERM');
  await hasty.ended;
  await lab.exec(h1.netns, ['ip', 'link', 'delete', 'vethwepl1']);

  // The API server is unreachable, as it is before kube-proxy has started.
  api.down();
  const shown = api.patches.length;
  const moved = node.start({ LABEL: 'moved' });
  await waitFor('the pod to wait for the API server or become ready', LIMIT_MS, () =>
    /waiting for the API server|ready/.test(logOf(moved)),
  );
  api.up();
  // The hasty router has served the new cluster with the ring that this one discards.
  await followAdviceToStartOver(moved, api);
  await waitFor('a new node condition', LIMIT_MS, () => api.patches[shown]);
  assert.match(logOf(moved), /previously belonged to another network/);
  // The old address may belong to another node in the new cluster.
  assert.notEqual(await node.bridgeAddress(), '10.44.7.7/16');
  await waitFor('the new cluster in the state file', LIMIT_MS, () => stored().includes('second'));
});

e2e('after a boot, a node refuses packets for pods while its router waits', [], async (lab, t) => {
  const [h1, uplink] = switchedHosts(lab, 2, { underlay: '4' }).hosts as [Host, Host];
  const api = KubernetesApi.start({ netns: h1.netns });
  t.after(() => api.down());
  api.put('nodes', { metadata: { name: 'node-a' } });
  const node = new KubeNode(h1, 'node-a', api.url);
  const former = node.start({});
  const rules = join(h1.folder, 'dbboot-rules');
  await waitFor('the saved rules', LIMIT_MS, () => readFileSync(rules, 'utf8').includes('10.44.'));
  former.kill('SIGTERM');
  await former.ended;
  const shell = (script: string) => lab.exec(h1.netns, ['sh', '-c', script]);
  await shell(`nft flush ruleset; for link in weave vethwe-tap vethwe-node-tx; do ip link del $link; done
    while ip rule del protocol 87; do :; done; ip route replace default via ${uplink.address}`);
  lab.ip(uplink.netns, ['addr add 10.44.9.9/32 dev lo']);
  const leaks = async (): Promise<boolean> => (await shell('ping -c1 -W1 10.44.9.9')).code === 0;
  await waitFor('the leak', LIMIT_MS, leaks);

  api.down();
  const pod = node.start({ LABEL: 'booted' });
  await waitFor('the wait', LIMIT_MS, () => logOf(pod).includes('waiting for the API server'));
  assert.equal(await leaks(), false, SAFETY_VIOLATION);
  api.up();
  await waitFor('the end of the boot rules', LIMIT_MS, async () => {
    return networksIn(pod) === 1 && !(await shell('nft list tables')).stdout.includes('weave-boot');
  });
  assert.equal(await leaks(), false, SAFETY_VIOLATION);
});

e2e('a pod that cannot start gives advice that works on a node', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  writeFileSync(join(h1.folder, 'dbstate.json'), '{"schema":1000}');
  const pod = new KubeNode(h1, 'node-a', 'http://127.0.0.1:1').start({});
  await pod.ended;
  assert.match(logOf(pod), /install that version again, or .* delete its \/var\/lib\/weave/);
});

e2e(
  'the CNI configuration is not installed until network policies are enforced',
  [],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    api.forbidden = 'networkpolicies';
    // Occupy the metrics port, as the weave-npc container of an older version would.
    const older = KubernetesApi.start({ netns: h1.netns, port: 6781 });
    t.after(() => older.down());
    const node = new KubeNode(h1, 'node-a', api.url);
    const pod = node.start({
      EXPECT_NPC: '1',
      WEAVE_EXPOSE_IP: '10.44.7.7/16',
      // This address is already in use, which must not prevent the node from becoming ready.
      WEAVE_METRICS_ADDR: new URL(api.url).host,
    });
    await waitFor('the "policies are not enforced" log line', LIMIT_MS, () =>
      logOf(pod).includes('policies are not enforced'),
    );
    assert.equal(node.has(CONFLIST), false);
    api.forbidden = null;
    await waitFor('the CNI configuration', LIMIT_MS, () => node.has(CONFLIST));
    assert.equal(await node.bridgeAddress(), '10.44.7.7/16');
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    assert.equal(api.watchCount, 4, 'one watch per resource kind');
    await waitFor('the warning', LIMIT_MS, () =>
      /failed to start the metrics listener: .* another program uses this address/.test(logOf(pod)),
    );
    older.down();
    const read = "fetch('http://127.0.0.1:6781/metrics').then((r) => r.text()).then(console.log)";
    await waitFor('the metrics', LIMIT_MS, async () => {
      const { stdout } = await lab.exec(h1.netns, [process.execPath, '-e', read]);
      return stdout.includes('weavenpc_');
    });
  },
);

for (const hasPods of [false, true]) {
  const title = `a node ${hasPods ? 'with' : 'without'} pods creates no ring while the nodes are not listed`;
  e2e(title, [], async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    const annotations = { 'weave-net/pod-range': '10.44.0.0/16' };
    const record = { metadata: { name: 'weave-net', namespace: 'kube-system', annotations } };
    api.put('configmaps', record);
    for (const name of ['node-a', 'node-b']) api.put('nodes', { metadata: { name } });
    api.forbidden = 'nodes';
    if (hasPods) await lab.exec(h1.netns, ['ip', 'link', 'add', 'vethwepl1', 'type', 'bridge']);
    const pod = new KubeNode(h1, 'node-a', api.url).start(fasterClock(8));
    await waitFor('the first request', LIMIT_MS, () => logOf(pod).includes('failed to watch'));
    // Running pods need their router, so it starts without the list.
    if (hasPods) await waitFor('the router', LIMIT_MS, () => ipamSummary(h1));
    else await holdFor(4_000);
    const isFounded = () => logOf(pod).includes('founded the network');
    assert.ok(!isFounded(), SAFETY_VIOLATION);
    api.forbidden = null;
    // A node with pods does not take its cluster for a new one.
    if (!hasPods) await waitFor('the founding', LIMIT_MS, isFounded);
    else await waitFor('the advice', LIMIT_MS, () => logOf(pod).includes('start over with'));
    assert.equal(isFounded(), !hasPods, SAFETY_VIOLATION);
    assert.equal(REFUSES_LEGACY.test(logOf(pod)), !hasPods);
  });
}
