/**
 * Tests the life cycle of a real cluster: installation, documented commands, misconfiguration,
 * crashes, reboots, upgrades and removal. The tests share one cluster and run in order.
 *
 *   outside ── br0 ┬─ node-1: kubelet, containerd, kube-proxy, router
 *                  └─ node-2: likewise
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { after, test } from 'node:test';
import { CHART, Cluster, manifestText } from '../support/cluster/cluster.ts';
import { COREDNS_IMAGE, installDns, OUTSIDE } from '../support/cluster/dns.ts';
import { BUSYBOX_IMAGE, buildProgramImage } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { findProgram, requirePrograms } from '../support/cluster/programs.ts';
import {
  type CommandRunner,
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { rollOutInvalidSetting } from '../support/cluster/wrong-rollout.ts';
import { WRONG_SETTINGS } from '../support/cluster/wrong-settings.ts';
import { reportDuration } from '../support/durations.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const MANIFEST = manifestText('base/weave-net.yaml');

interface Fixture {
  readonly cluster: Cluster;
  readonly first: ClusterNode;
  readonly second: ClusterNode;
}

const coredns = findProgram('coredns');

let lab: Lab | null = null;
let fixture: Fixture | null = null;
/** Snapshot of each node before Weave Net was installed, by node name. */
const before = new Map<string, string>();
/** Uninstalls Weave Net with the tool that last installed it (kubectl or Helm). */
let uninstall = (cluster: Cluster): Promise<void> => cluster.delete(MANIFEST);
after(() => lab?.close());

/** Defines a test that uses the shared cluster. The first test to run starts the cluster. */
function step(
  name: string,
  body: (
    fixture: Fixture,
    log: (text: string) => void,
    skip: (reason: string) => void,
  ) => Promise<void>,
): void {
  test(name, async (t) => {
    const programs = requirePrograms(t);
    if (programs === null || !requireTun(t)) return;
    if (fixture === null && lab !== null) throw new Error('the cluster did not start');
    const activeLab = lab ?? new Lab();
    lab = activeLab;
    await activeLab.withLogsOnFailure(t, async () => {
      if (fixture === null) {
        const images = (folder: string): readonly string[] =>
          coredns === null ? [] : [buildProgramImage(folder, coredns, [COREDNS_IMAGE])];
        const differ = { bare: ['node-2'], nftables: ['node-2'] };
        const cluster = await Cluster.start(activeLab, programs, { nodes: 2, ...differ, images });
        const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
        for (const node of cluster.nodes) before.set(node.name, await snapshotNode(node));
        fixture = { cluster, first, second };
      }
      await body(
        fixture,
        (text) => t.diagnostic(text),
        (reason) => t.skip(reason),
      );
    });
  });
}

/**
 * Returns a text snapshot of a node's links, addresses, routes, firewall rules, sysctls and files.
 */
async function snapshotNode(node: ClusterNode): Promise<string> {
  const commands = [
    'ip -o link show | sed -E "s/^[0-9]+: //; s/@if[0-9]+//; s/ (qlen|state) [^ ]+//g"',
    'ip -o addr show | sed -E "s/^[0-9]+: //; s/valid_lft.*//"',
    'ip route show table all; ip -6 route show table all; ip rule show',
    // Include only Weave Net's rules, because other processes change their tables constantly.
    'nft list ruleset | grep -i -B3 weave',
    // Ignore loopback results, which exist for every pod regardless of the network plugin.
    'iptables-save -t nat | grep CNI-; find /var/lib/cni ! -type d ! -name "cni-loopback-*"',
    // kube-proxy sets route_localnet.
    'sysctl -a 2>/dev/null | grep -E "^net.(bridge|ipv4.(ip_forward|conf.(all|default)))" | ' +
      'grep -v route_localnet',
    // List only files, because Kubernetes creates the directories.
    'find /etc/cni /opt/cni /var/lib/weave /run/weave ! -type d | sort',
  ];
  const results = await Promise.all(commands.map((text) => node.exec(['sh', '-c', text])));
  return results.map(({ stdout }) => stdout).join('--\n');
}

/**
 * Sends an HTTP request from a pod, to the service port by default. Returns the name of the pod
 * that responds, or an empty string if there is no response.
 */
async function askFrom(
  { cluster }: Fixture,
  pod: string,
  address: string,
  port?: number,
): Promise<string> {
  return (await queryWebServer(inPod(cluster, pod), address, port)).by;
}

/** Returns the zombie processes whose parent is a Weave Net process, as `NAME of PARENT`. */
async function zombies(node: ClusterNode): Promise<readonly string[]> {
  const script = `for f in /proc/[0-9]*/stat; do
    read -r _ name state parent _ < $f && [ $state = Z ] && echo "$name of $(cat /proc/$parent/comm)"
  done`;
  const { stdout } = await node.exec(['sh', '-c', script]);
  return stdout.split('\n').filter((line) => / of (tini|node|weave)/.test(line));
}

/** Starts a continuous ping from the first node to a pod on the second node. */
async function pingAcross({ cluster, first }: Fixture, label: string): Promise<PingStream> {
  const address = (await readyPods(cluster, ['b'])).get('b')?.status.podIP ?? '';
  const stream = new PingStream(first.start(pingArguments(address), label));
  await waitFor('answers', LIMIT_MS, () => stream.answered().length > 10);
  return stream;
}

step(
  'the manifests install a pod network with working services and policies',
  async (current, log) => {
    const { cluster, first, second } = current;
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
      ...[webService('b'), webService('alone'), webService('for-b'), isolation, forB],
    ]);
    const pods = await readyPods(cluster, ['a', 'b', 'alone', 'for-b']);
    const reach = (from: string, to: string): Promise<string> =>
      askFrom(current, from, pods.get(to)?.status.podIP ?? '', WEB_PORT);
    await waitFor('a reaches b', LIMIT_MS, async () => (await reach('a', 'b')) === 'b');
    assert.equal(await reach('b', 'a'), 'a');
    const serviceAddress = (name: string): Promise<string> =>
      cluster.kubectlOk('get', 'service', name, '-o', 'jsonpath={.spec.clusterIP}');
    assert.equal(await askFrom(current, 'a', await serviceAddress('b')), 'b');
    // Services preserve the client's source address, so policies still apply.
    assert.equal(await askFrom(current, 'b', await serviceAddress('for-b')), 'for-b');
    assert.equal(await askFrom(current, 'a', await serviceAddress('for-b')), '', SAFETY_VIOLATION);
    // An isolated pod can reach itself, both directly and through its service. Other pods cannot
    // reach it.
    assert.equal(await reach('alone', 'alone'), 'alone');
    assert.equal(await askFrom(current, 'alone', await serviceAddress('alone')), 'alone');
    assert.equal(await reach('a', 'alone'), '', SAFETY_VIOLATION);
    assert.equal(await askFrom(current, 'a', await serviceAddress('alone')), '', SAFETY_VIOLATION);
    assert.equal(await reach('alone', 'a'), '', SAFETY_VIOLATION);
  },
);

step('a service with externalTrafficPolicy Local preserves the client address', async (current) => {
  const { cluster, second } = current;
  const ports = [{ port: 80, targetPort: WEB_PORT, nodePort: 30080 }];
  const spec = { type: 'NodePort', externalTrafficPolicy: 'Local', selector: { app: 'b' }, ports };
  await cluster.apply([{ apiVersion: 'v1', kind: 'Service', metadata: { name: 'entry' }, spec }]);
  const answer = await waitFor('a response from the NodePort service', LIMIT_MS, async () => {
    const answer = await queryWebServer((argv) => cluster.run(argv), second.address, 30080);
    return answer.by === 'b' && answer;
  });
  assert.equal(answer.client, cluster.address);
});

step('pods resolve service names and external names', async (current, _log, skip) => {
  const { cluster } = current;
  if (coredns === null || lab === null) {
    skip('requires coredns');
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

/** Changes the routers' environment as the guide does, and waits for the rollout. */
async function setEnv(cluster: Cluster, ...settings: string[]): Promise<void> {
  await cluster.kubectlOk('-n', 'kube-system', 'set', 'env', 'ds/weave-net', ...settings);
  await cluster.waitRollout();
}

async function weaveOn(cluster: Cluster, node: ClusterNode, ...args: string[]): Promise<string> {
  const exec = ['exec', '-n', 'kube-system', await cluster.podOn(node), '--'];
  return (await cluster.kubectl(...exec, 'weave', ...args)).stdout;
}

step('metrics and further pod sources are refused until an admin allows them', async (current) => {
  const { cluster, first, second } = current;
  // The test network has public addresses.
  const scrape = (from: CommandRunner): Promise<string[]> =>
    Promise.all(
      [6781, 6782].map(async (port) => {
        const request = `printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n'; sleep 2`;
        const { stdout } = await from([
          'sh',
          '-c',
          `(${request}) | busybox nc -w 5 ${first.address} ${port}`,
        ]);
        return stdout.split(' ')[1] ?? '';
      }),
    );
  const outside: CommandRunner = (argv) => cluster.run(argv);
  assert.deepEqual(await scrape(outside), ['403', '403'], SAFETY_VIOLATION);
  for (const from of [inPod(cluster, 'a'), inPod(cluster, 'b'), second.exec.bind(second)])
    assert.deepEqual(await scrape(from), ['200', '200']);

  const client = '10.8.0.2';
  const command = ['sh', '-c', `busybox ip addr add ${client}/32 dev lo && exec sleep 3600`];
  const securityContext = { capabilities: { add: ['NET_ADMIN'] } };
  const containers = [{ name: 'vpn', image: BUSYBOX_IMAGE, command, securityContext }];
  const spec = { nodeName: first.name, terminationGracePeriodSeconds: 0, containers };
  await cluster.apply(
    ['vpn', 'rogue'].map((name) => ({ apiVersion: 'v1', kind: 'Pod', metadata: { name }, spec })),
  );
  const pods = await readyPods(cluster, ['vpn', 'rogue', 'b']);
  const addressOf = (name: string): string => pods.get(name)?.status.podIP ?? '';
  const reachesB = async (pod: string): Promise<boolean> => {
    await second.exec(['ip', 'route', 'replace', `${client}/32`, 'via', addressOf(pod)]);
    const ping = ['busybox', 'ping', '-c2', '-W2', '-I', client, addressOf('b')];
    return (await inPod(cluster, pod)(ping)).code === 0;
  };
  const isExplained = async (pod: string): Promise<boolean> => {
    const text = new RegExp(`pod default/${pod} are dropped.*${client}`);
    const events = await cluster.kubectlOk('describe', 'pod', pod);
    return text.test(events) && text.test(await weaveOn(cluster, first, 'status'));
  };
  assert.ok(!(await reachesB('vpn')), SAFETY_VIOLATION);
  await waitFor('the explanation', LIMIT_MS, () => isExplained('vpn'));

  await setEnv(
    cluster,
    `WEAVE_METRICS_ALLOW=${cluster.address}/32`,
    'WEAVE_POD_SOURCES=default/vpn=10.8.0.0/24',
  );
  assert.deepEqual(await scrape(outside), ['200', '200']);
  await waitFor("the gateway's client", LIMIT_MS, () => reachesB('vpn'));
  assert.ok(!(await reachesB('rogue')), SAFETY_VIOLATION);
  await waitFor('the explanation', LIMIT_MS, () => isExplained('rogue'));
  assert.doesNotMatch(await weaveOn(cluster, first, 'status'), /default\/vpn/);
  await second.exec(['ip', 'route', 'delete', `${client}/32`]);
  await cluster.kubectlOk('delete', 'pod', 'vpn', 'rogue');
});

step('WeaveDNS is off until it is turned on beside CoreDNS', async (current, _log, skip) => {
  const { cluster, second } = current;
  if (coredns === null) return skip('requires coredns');
  assert.doesNotMatch(await weaveOn(cluster, second, '--local', 'status'), /Service: dns/);
  await setEnv(cluster, 'EXTRA_ARGS=--no-dns=false');
  await weaveOn(cluster, second, 'dns-add', '192.0.2.44', '-h', 'printer.weave.local');
  const path = 'jsonpath={.items[*].metadata.annotations.weave-net/bridge-address}';
  const servers = await cluster.kubectlOk('get', 'nodes', '-o', path);
  const system = (...args: string[]) => cluster.kubectlOk('-n', 'kube-system', ...args);
  const before = await system('get', 'configmap', 'coredns', '-o', 'jsonpath={.data.Corefile}');
  const Corefile = `${before}\nweave.local:53 {\n  forward . ${servers}\n}\n`;
  await system('patch', 'configmap', 'coredns', '-p', JSON.stringify({ data: { Corefile } }));
  await system('rollout', 'restart', 'deployment/coredns');
  const resolves = async (pod: string, name: string, address: string): Promise<boolean> =>
    (await inPod(cluster, pod)(['nslookup', name])).stdout.includes(`Address: ${address}`);
  for (const pod of ['a', 'b']) {
    await waitFor('the new name', LIMIT_MS, () =>
      resolves(pod, 'printer.weave.local', '192.0.2.44'),
    );
    await waitFor('other names', LIMIT_MS, () => resolves(pod, OUTSIDE.name, OUTSIDE.address));
  }
  assert.match(await weaveOn(cluster, second, '--local', 'status'), /Service: dns/);
});

step('commands from the Weave Net 2 documentation still work', async ({ cluster, first }) => {
  const pod = await cluster.podOn(first);
  const inPod = (...argv: string[]): Promise<string> =>
    cluster.kubectlOk('exec', '-n', 'kube-system', pod, '--', ...argv);
  const weave = (...args: string[]): Promise<string> =>
    inPod('/home/weave/weave', '--local', ...args);
  assert.match(await weave('status'), /Service: router/);
  assert.match(await weave('status', 'connections'), /established/);
  assert.match(await weave('status', 'ipam'), /node-2/);
  assert.match(await weave('ps', '--legacy'), /weave:expose/);
  assert.match(await weave('ps', '--legacy'), /^default\/alone /m);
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

// This test covers one setting. cluster/newcomer.test.ts covers all of them.
step(
  'a rollout with an invalid setting stops at the first node, whose router keeps running',
  async ({ cluster }) => {
    const setting = WRONG_SETTINGS['IPALLOC_RANGE'];
    assert.ok(typeof setting === 'object');
    await rollOutInvalidSetting(cluster, setting);
  },
);

step(
  'an ipBlock rule matches traffic from a node by its Kubernetes node address',
  async (current) => {
    const { cluster, first, second } = current;
    const address = (await readyPods(cluster, ['alone'])).get('alone')?.status.podIP ?? '';
    const reaches = async (node: ClusterNode): Promise<boolean> =>
      (await queryWebServer((argv) => node.exec(argv), address, WEB_PORT)).by === 'alone';
    assert.ok(await reaches(first), 'its own node');
    assert.ok(!(await reaches(second)), SAFETY_VIOLATION);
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
  },
);

step('a killed router restarts without a container restart', async (current, log) => {
  const { cluster, first } = current;
  const ping = await pingAcross(current, 'ping-crash');
  const pod = await cluster.podOn(first);
  assert.equal((await first.exec(['pkill', '-KILL', '-x', 'weaver'])).code, 0);
  const last = ping.answered().at(-1) ?? 0;
  await waitFor('traffic', LIMIT_MS, () => (ping.answered().at(-1) ?? 0) > last + 500);
  ping.stop();
  log(`no answer for ${ping.longestPauseMs()} ms`);
  reportDuration('router-crash-pause', ping.longestPauseMs());
  assert.equal(await cluster.podOn(first), pod);
  // Every child is a zombie until its parent gets to run, but a leaked one never disappears.
  await waitFor('the zombies to be reaped', LIMIT_MS, async () => {
    assert.deepEqual(await zombies(first), []);
    return true;
  });
  const pods = await cluster.pods('kube-system', 'name=weave-net');
  const containers = pods.flatMap(({ status }) => status.containerStatuses ?? []);
  assert.ok(containers.every(({ restartCount }) => restartCount === 0));
});

step('pods wait for the router to be ready after a node reboot', async (current) => {
  const { cluster, first } = current;
  const before = await cluster.containersOn(first);
  await first.powerOff();
  await first.boot();
  await cluster.waitReboot(first, before);
  const address = (await readyPods(cluster, ['a', 'b'])).get('a')?.status.podIP ?? '';
  await waitFor('b reaches a', LIMIT_MS, async () => {
    return (await askFrom(current, 'b', address, WEB_PORT)) === 'a';
  });
});

step('a Helm upgrade and rollback take over running routers', async (current, log, skip) => {
  const { cluster } = current;
  if (findProgram('helm') === null) {
    skip('requires helm');
    return;
  }
  const system = (kind: string, args: readonly string[], path: string): Promise<string> =>
    cluster.kubectlOk('get', kind, '-n', 'kube-system', ...args, '-o', `jsonpath=${path}`);
  const password = (): Promise<string> => system('secret', ['weave-password'], '{.data}');
  /** Checks that each node's new router replaced a running one, instead of starting after it. */
  const assertTakenOver = async (mtu: number): Promise<void> => {
    await cluster.waitRollout();
    const pods = ['-l', 'name=weave-net'];
    const mtus = await system('pods', pods, '{..env[?(@.name=="WEAVE_MTU")].value}');
    assert.equal(mtus, `${mtu} ${mtu}`);
    const logs = await cluster.kubectlOk('logs', '-n', 'kube-system', ...pods, '--tail=-1');
    assert.equal(logs.match(/taking over from the running router/g)?.length, 2, logs);
  };
  await cluster.delete(MANIFEST);
  await cluster.helmOk('install', CHART, '--set-string', 'env.WEAVE_MTU=1300');
  await cluster.waitRollout();
  const created = await password();
  assert.match(created, /password/);
  // The pods being pinged were created before the Helm installation.
  const ping = await pingAcross(current, 'ping-update');
  await cluster.helmOk('upgrade', CHART, '--set-string', 'env.WEAVE_MTU=1310');
  await assertTakenOver(1310);
  await ping.waitForReply();
  await cluster.helmOk('rollback');
  await assertTakenOver(1300);
  await ping.waitForReply();
  ping.stop();
  log(`no answer for ${ping.longestPauseMs()} ms`);
  reportDuration('helm-upgrade-pause', ping.longestPauseMs());
  assert.equal(await password(), created, 'the first node had filled it in');
  uninstall = () => cluster.helmOk('uninstall', '--wait');
});

step('uninstalling removes all state from the nodes, including hostPort rules', async (current) => {
  const { cluster, first } = current;
  await cluster.apply([webPod('entry', first, { hostPort: 18_080 })]);
  await readyPods(cluster, ['entry']);
  assert.match(await snapshotNode(first), /CNI-HOSTPORT-DNAT .*18080/);
  // Follow the uninstall steps in docs/kubernetes.md.
  await uninstall(cluster);
  await cluster.finishUninstall();
  const nodes = await cluster.kubectlOk('get', 'nodes', '-o', 'yaml');
  assert.doesNotMatch(nodes, /WeaveIsUp|weave-net\/bridge-address/);
  for (const node of cluster.nodes) {
    assert.equal(await snapshotNode(node), before.get(node.name), node.name);
    assert.deepEqual(readdirSync(node.path('/var/lib/weave')), []);
  }
});

step('a reinstall restarts the pods that the uninstall has detached', async (current) => {
  const { cluster } = current;
  await cluster.apply(MANIFEST);
  await cluster.waitRollout();
  await waitFor('two old pods to reach each other', LIMIT_MS, async () => {
    const { podIP = '' } = (await cluster.pods('default', 'app=entry'))[0]?.status ?? {};
    return (await askFrom(current, 'b', podIP, WEB_PORT)) === 'entry';
  });
});
