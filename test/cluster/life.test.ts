/**
 * The life of a real cluster: installed, asked as guides say, updated, broken, crashed, rebooted
 * and cleaned up. One cluster for all tests, which follow each other.
 *
 *   outside ── br0 ┬─ node-1: kubelet, containerd, kube-proxy, router
 *                  └─ node-2: likewise
 *
 * @tools busybox cni-plugins iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync } from 'node:fs';
import { after, test } from 'node:test';
import { CHART, Cluster, manifestText } from '../support/cluster/cluster.js';
import { COREDNS_IMAGE, installDns, OUTSIDE } from '../support/cluster/dns.js';
import { buildProgramImage } from '../support/cluster/images.js';
import type { ClusterNode } from '../support/cluster/node.js';
import { findProgram, requirePrograms } from '../support/cluster/programs.js';
import { ask, inPod, readyPods, serviceOf, WEB_PORT, webPod } from '../support/cluster/web.js';
import { rollOutWrong } from '../support/cluster/wrong-rollout.js';
import { WRONG_SETTINGS } from '../support/cluster/wrong-settings.js';
import { Lab } from '../support/lab/lab.js';
import { requireTun } from '../support/requirements.js';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.js';
import { underLoad, waitFor } from '../support/wait.js';

const LIMIT_MS = 120_000;
const MANIFEST = manifestText('base/weave-net.yaml');
/** How long traffic between nodes may pause while the router of one is replaced, or fails. */
const UPDATE_PAUSE_MS = 3000;
const CRASH_PAUSE_MS = 2000;

interface Stage {
  readonly cluster: Cluster;
  readonly first: ClusterNode;
  readonly second: ClusterNode;
}

const coredns = findProgram('coredns');

let lab: Lab | null = null;
let stage: Stage | null = null;
/** What each host was like before anything of ours ran there. */
const before = new Map<string, string>();
/** As it was installed last. */
let uninstall = (cluster: Cluster): Promise<void> => cluster.delete(MANIFEST);
after(() => lab?.close());

/** The first step starts the cluster. */
function step(
  name: string,
  body: (
    stage: Stage,
    log: (text: string) => void,
    skip: (reason: string) => void,
  ) => Promise<void>,
): void {
  test(name, async (t) => {
    const programs = requirePrograms(t);
    if (programs === null || !requireTun(t)) return;
    if (stage === null && lab !== null) throw new Error('the cluster did not start');
    const ours = lab ?? new Lab();
    lab = ours;
    await ours.explain(t, async () => {
      if (stage === null) {
        const images = (folder: string): readonly string[] =>
          coredns === null ? [] : [buildProgramImage(folder, coredns, [COREDNS_IMAGE])];
        const differ = { bare: ['node-2'], nftables: ['node-2'] };
        const cluster = await Cluster.start(ours, programs, { nodes: 2, ...differ, images });
        const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
        for (const node of cluster.nodes) before.set(node.name, await traces(node));
        stage = { cluster, first, second };
      }
      await body(
        stage,
        (text) => t.diagnostic(text),
        (reason) => t.skip(reason),
      );
    });
  });
}

/** Links, addresses, routes, rules, settings and files of a host, as text. */
async function traces(node: ClusterNode): Promise<string> {
  const commands = [
    'ip -o link show | sed -E "s/^[0-9]+: //; s/@if[0-9]+//; s/ (qlen|state) [^ ]+//g"',
    'ip -o addr show | sed -E "s/^[0-9]+: //; s/valid_lft.*//"',
    'ip route show table all; ip -6 route show table all; ip rule show',
    // Other programs of a node change their own tables all the time.
    'nft list ruleset | grep -i -B3 weave',
    // Every pod has a loopback interface, whatever its network.
    'iptables-save -t nat | grep CNI-; find /var/lib/cni ! -type d ! -name "cni-loopback-*"',
    // kube-proxy sets route_localnet.
    'sysctl -a 2>/dev/null | grep -E "^net.(bridge|ipv4.(ip_forward|conf.(all|default)))" | ' +
      'grep -v route_localnet',
    // Kubernetes made the folders.
    'find /etc/cni /opt/cni /var/lib/weave /run/weave ! -type d | sort',
  ];
  const results = await Promise.all(commands.map((text) => node.exec(['sh', '-c', text])));
  return results.map(({ stdout }) => stdout).join('--\n');
}

/** @param port of a service unless given. @returns the name of who answers; empty: nobody. */
async function askFrom(
  { cluster }: Stage,
  pod: string,
  address: string,
  port?: number,
): Promise<string> {
  return (await ask(inPod(cluster, pod), address, port)).by;
}

/** @returns the parents of processes of ours that have ended and that nobody has waited for. */
async function zombies(node: ClusterNode): Promise<readonly string[]> {
  const script = `for f in /proc/[0-9]*/stat; do
    read -r _ name state parent _ < $f && [ $state = Z ] && echo "$name of $(cat /proc/$parent/comm)"
  done`;
  const { stdout } = await node.exec(['sh', '-c', script]);
  return stdout.split('\n').filter((line) => / of (tini|node|weave)/.test(line));
}

/** Pings a pod of the other node from the first one. */
async function pingAcross({ cluster, first }: Stage, label: string): Promise<PingStream> {
  const address = (await readyPods(cluster, ['b'])).get('b')?.status.podIP ?? '';
  const stream = new PingStream(first.start(pingArguments(address), label));
  await waitFor('answers', LIMIT_MS, () => stream.answered().length > 10);
  return stream;
}

step('the manifests make a network for pods', async (now, log) => {
  const { cluster, first, second } = now;
  const startedMs = performance.now();
  await cluster.apply(MANIFEST);
  await cluster.waitRollout();
  log(`ready after ${((performance.now() - startedMs) / 1000).toFixed(0)} s`);
  const isolation = {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: { name: 'alone' },
    spec: { podSelector: { matchLabels: { app: 'alone' } }, policyTypes: ['Ingress', 'Egress'] },
  };
  const forB = {
    ...isolation,
    metadata: { name: 'for-b' },
    spec: {
      podSelector: { matchLabels: { app: 'for-b' } },
      ingress: [{ from: [{ podSelector: { matchLabels: { app: 'b' } } }] }],
    },
  };
  await cluster.apply([
    ...[webPod('a', first), webPod('b', second), webPod('alone', first), webPod('for-b', first)],
    ...[serviceOf('b'), serviceOf('alone'), serviceOf('for-b'), isolation, forB],
  ]);
  const pods = await readyPods(cluster, ['a', 'b', 'alone', 'for-b']);
  const reach = (from: string, to: string): Promise<string> =>
    askFrom(now, from, pods.get(to)?.status.podIP ?? '', WEB_PORT);
  await waitFor('a reaches b', LIMIT_MS, async () => (await reach('a', 'b')) === 'b');
  assert.equal(await reach('b', 'a'), 'a');
  const serviceAddress = (name: string): Promise<string> =>
    cluster.kubectlOk('get', 'service', name, '-o', 'jsonpath={.spec.clusterIP}');
  assert.equal(await askFrom(now, 'a', await serviceAddress('b')), 'b');
  // Services do not hide who asks.
  assert.equal(await askFrom(now, 'b', await serviceAddress('for-b')), 'for-b');
  assert.equal(await askFrom(now, 'a', await serviceAddress('for-b')), '');
  // An isolated pod reaches itself, directly and by its own service, and nobody else reaches it.
  assert.equal(await reach('alone', 'alone'), 'alone');
  assert.equal(await askFrom(now, 'alone', await serviceAddress('alone')), 'alone');
  assert.equal(await reach('a', 'alone'), '');
  assert.equal(await askFrom(now, 'a', await serviceAddress('alone')), '');
  assert.equal(await reach('alone', 'a'), '');
});

step('services with the policy Local show pods who asks from outside', async (now) => {
  const { cluster, second } = now;
  const ports = [{ port: 80, targetPort: WEB_PORT, nodePort: 30080 }];
  const spec = { type: 'NodePort', externalTrafficPolicy: 'Local', selector: { app: 'b' }, ports };
  await cluster.apply([{ apiVersion: 'v1', kind: 'Service', metadata: { name: 'door' }, spec }]);
  const answer = await waitFor('answer of the door', LIMIT_MS, async () => {
    const answer = await ask((argv) => cluster.run(argv), second.address, 30080);
    return answer.by === 'b' && answer;
  });
  assert.equal(answer.client, cluster.address);
});

step('pods look up services and names outside of the cluster', async (now, _log, skip) => {
  const { cluster } = now;
  if (coredns === null || lab === null) {
    skip('needs the program coredns');
    return;
  }
  await installDns(cluster, { program: coredns, folder: lab.folder });
  const address = await cluster.kubectlOk(
    'get',
    'service',
    'b',
    '-o',
    'jsonpath={.spec.clusterIP}',
  );
  const names: readonly (readonly [string, string])[] = [
    ['b.default.svc.cluster.local', address],
    [OUTSIDE.name, OUTSIDE.address],
  ];
  for (const pod of ['a', 'b']) {
    for (const [name, expected] of names) {
      await waitFor(`${name} in ${pod}`, LIMIT_MS, async () => {
        const { stdout } = await cluster.kubectl('exec', pod, '--', 'nslookup', name);
        return stdout.includes(`Address: ${expected}`);
      });
    }
  }
});

step('commands of guides for Weave Net 2 work', async ({ cluster, first }) => {
  const pod = await cluster.podOn(first);
  const inPod = (...argv: string[]): Promise<string> =>
    cluster.kubectlOk('exec', '-n', 'kube-system', pod, '--', ...argv);
  const weave = (...words: string[]): Promise<string> =>
    inPod('/home/weave/weave', '--local', ...words);
  assert.match(await weave('status'), /Service: router/);
  assert.match(await weave('status', 'connections'), /established/);
  assert.match(await weave('status', 'ipam'), /node-2/);
  assert.match(await weave('ps'), /weave:expose/);
  assert.match(await weave('ps'), /^default\/alone /m);
  assert.match(
    await weave('trace', 'default/a', 'default/b', '8080/tcp'),
    /default\/b.* on node-2/,
  );
  assert.match(await weave('status', 'npc'), /Status: enforcing/);
  const logs = await cluster.kubectlOk('logs', '-n', 'kube-system', pod, 'weave');
  assert.match(logs, /node network is ready/);
  const onHost = async (text: string): Promise<string> =>
    (await first.exec(['sh', '-c', text])).stdout;
  assert.match(await onHost('ip addr show weave'), /inet 10\.\d+\.\d+\.\d+\/12/);
  assert.match(await onHost('ip route | grep weave'), /10\.32\.0\.0\/12 dev weave/);
  const get = (place: string): Promise<string> =>
    onHost(`busybox wget -q -O - http://127.0.0.1:${place}`);
  assert.match(await get('6784/status'), /Service: router/);
  assert.match(await get('6782/metrics'), /weave_connections/);
  assert.match(await get('6781/metrics'), /weavenpc_/);
});

// All settings: `cluster/newcomer.test.ts`.
step('a wrong setting stops at the first node, whose router goes on', async ({ cluster }) => {
  const setting = WRONG_SETTINGS['IPALLOC_RANGE'];
  assert.ok(typeof setting === 'object');
  await rollOutWrong(cluster, setting);
});

step('a policy admits nodes by the addresses that the cluster shows', async (now) => {
  const { cluster, first, second } = now;
  const address = (await readyPods(cluster, ['alone'])).get('alone')?.status.podIP ?? '';
  const reaches = async (node: ClusterNode): Promise<boolean> =>
    (await ask((argv) => node.exec(argv), address, WEB_PORT)).by === 'alone';
  assert.ok(await reaches(first), 'its own node');
  assert.ok(!(await reaches(second)));
  const ipBlock = { cidr: `${second.address}/32` };
  const policy = {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: { name: 'node' },
    spec: {
      podSelector: { matchLabels: { app: 'alone' } },
      ingress: [{ from: [{ ipBlock }] }],
    },
  };
  await cluster.apply([policy]);
  await waitFor('the other node', LIMIT_MS, () => reaches(second));
  await cluster.kubectlOk('delete', 'networkpolicy', 'node');
});

step('a killed router is back at once, in the same container', async (now, log) => {
  const { cluster, first } = now;
  const ping = await pingAcross(now, 'ping-crash');
  const pod = await cluster.podOn(first);
  assert.equal((await first.exec(['pkill', '-KILL', '-x', 'weaver'])).code, 0);
  const last = ping.answered().at(-1) ?? 0;
  await waitFor('traffic', LIMIT_MS, () => (ping.answered().at(-1) ?? 0) > last + 500);
  ping.stop();
  log(`no answer for ${ping.longestPauseMs()} ms`);
  assert.ok(ping.longestPauseMs() <= underLoad(CRASH_PAUSE_MS));
  assert.equal(await cluster.podOn(first), pod);
  assert.deepEqual(await zombies(first), []);
  const pods = await cluster.pods('kube-system', 'name=weave-net');
  const containers = pods.flatMap(({ status }) => status.containerStatuses ?? []);
  assert.ok(containers.every(({ restartCount }) => restartCount === 0));
});

step('after a reboot pods wait for the router', async (now, log) => {
  const { cluster, first } = now;
  const before = await cluster.containersOn(first);
  await first.powerOff();
  const conflist = first.path('/etc/cni/net.d/10-weave.conflist');
  assert.ok(existsSync(conflist));
  await first.boot();
  await waitFor('the wait', LIMIT_MS, () => !existsSync(conflist));
  const startedMs = performance.now();
  await waitFor('the router', LIMIT_MS, () => existsSync(conflist));
  log(`the kubelet waited for ${((performance.now() - startedMs) / 1000).toFixed(1)} s`);
  await cluster.waitReboot(first, before);
  const address = (await readyPods(cluster, ['a', 'b'])).get('a')?.status.podIP ?? '';
  await waitFor('b reaches a', LIMIT_MS, async () => {
    return (await askFrom(now, 'b', address, WEB_PORT)) === 'a';
  });
});

step(
  'Helm installs it again; updates interrupt traffic only for a moment',
  async (now, log, skip) => {
    const { cluster } = now;
    if (findProgram('helm') === null) {
      skip('needs the program helm');
      return;
    }
    const system = (kind: string, words: readonly string[], path: string): Promise<string> =>
      cluster.kubectlOk('get', kind, '-n', 'kube-system', ...words, '-o', `jsonpath=${path}`);
    const password = (): Promise<string> => system('secret', ['weave-password'], '{.data}');
    const mtu = (): Promise<string> =>
      system('pods', ['-l', 'name=weave-net'], '{..env[?(@.name=="WEAVE_MTU")].value}');
    await cluster.delete(MANIFEST);
    await cluster.helmOk('install', CHART, '--set-string', 'env.WEAVE_MTU=1300');
    await cluster.waitRollout();
    const created = await password();
    assert.match(created, /password/);
    // Its pods are older than the installation.
    const ping = await pingAcross(now, 'ping-update');
    await cluster.helmOk('upgrade', CHART, '--set-string', 'env.WEAVE_MTU=1310');
    await cluster.waitRollout();
    assert.equal(await mtu(), '1310 1310');
    await cluster.helmOk('rollback');
    await cluster.waitRollout();
    assert.equal(await mtu(), '1300 1300');
    ping.stop();
    log(`no answer for ${ping.longestPauseMs()} ms`);
    assert.ok(ping.longestPauseMs() <= underLoad(UPDATE_PAUSE_MS));
    assert.equal(await password(), created, 'the first node had filled it in');
    uninstall = () => cluster.helmOk('uninstall', '--wait');
  },
);

step('nothing is left on a node, not even of a pod with a port of the host', async (now) => {
  const { cluster, first } = now;
  await cluster.apply([webPod('door', first, { hostPort: 18_080 })]);
  await readyPods(cluster, ['door']);
  assert.match(await traces(first), /CNI-HOSTPORT-DNAT .*18080/);
  // As docs/kubernetes.md says.
  await uninstall(cluster);
  const last = manifestText('uninstall.yaml');
  await cluster.apply(last);
  await cluster.waitRollout('weave-net-uninstall');
  await cluster.delete(last);
  for (const node of cluster.nodes) {
    assert.equal(await traces(node), before.get(node.name), node.name);
    assert.deepEqual(readdirSync(node.path('/var/lib/weave')), []);
  }
});
