/**
 * Follows docs/home-and-cloud.md. No node has a public address on its interface, both homes
 * use the same LAN addresses, and their lines have the MTU of PPPoE. The Dockerfile builds the
 * image.
 *
 *   gateway ─┬─ 1:1 NAT 198.51.100.1 ── node-1 10.0.0.4      the control plane
 *            ├─ NAT 198.51.100.2 ─────┬─ node-2 192.168.1.2
 *            │                        └─ node-4 192.168.1.3
 *            └─ NAT 198.51.100.3 ─────── node-3 192.168.1.2
 *
 * @tools buildah busybox conntrack iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { copyFileSync, cpSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import type { Ip } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { Cluster, isReady, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import { COREDNS_IMAGE, installDns } from '../support/cluster/dns.ts';
import { buildDockerfile, buildProgramImage } from '../support/cluster/images.ts';
import {
  addHomeLan,
  addLan,
  GATEWAY_NUMBER,
  type Lan,
  NETWORKS,
} from '../support/cluster/networks.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { buildExtras, findProgram, requirePrograms } from '../support/cluster/programs.ts';
import {
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { runSync } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 20_000;
const ROLLOUT_LIMIT_MS = 300_000;
const PUBLIC_IP = '198.51.100.1';
const CLOUD_IP = '10.0.0.4';
const METRICS_IMAGE = 'gcr.io/k8s-staging-metrics-server/metrics-server:master';
const MANIFEST = manifestText('base/weave-net.yaml');
const GUIDE = readFileSync(join(projectRoot, 'docs/home-and-cloud.md'), 'utf8');
const DETAILS = readFileSync(join(projectRoot, 'spec/behaviour/kubernetes.md'), 'utf8');

const eventually = <T>(what: string, probe: () => Promise<T | false>): Promise<T> =>
  waitFor(what, LIMIT_MS, probe, KUBECTL_INTERVAL_MS);

/** Adds a cloud network with 1:1 NAT and hairpinning. At first, only TCP port 6443 is open. */
function addCloudLan(lab: Lab, netns: string): Lan {
  lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
  lab.sysctl(netns, 'net/bridge/bridge-nf-call-iptables', '0');
  lab.nft(
    netns,
    `table ip cloud {
      chain in {
        type nat hook prerouting priority -100; ip daddr ${PUBLIC_IP} dnat to ${CLOUD_IP}
      }
      chain out {
        type nat hook postrouting priority 100; ip saddr ${CLOUD_IP} snat to ${PUBLIC_IP}
      }
      chain firewall {
        type filter hook forward priority 0
        ip daddr ${CLOUD_IP} ct state new tcp dport != 6443 drop
      }
    }`,
  );
  const host = (n: number): Ip => (n === GATEWAY_NUMBER ? '10.0.0.1' : CLOUD_IP) as Ip;
  return addLan(lab, netns, [{ ...NETWORKS[4], host }]);
}

/** Adds a home on a PPPoE line, whose router clamps the TCP MSS. */
function addDslLan(lab: Lab, netns: string): Lan {
  lab.ip(netns, ['link set eth0 mtu 1492']);
  lab.nft(
    netns,
    `table ip dsl {
      chain clamp {
        type filter hook forward priority 0
        tcp flags & syn == syn tcp option maxseg size set 1452
      }
    }`,
  );
  const host = (n: number): Ip => `192.168.1.${n === GATEWAY_NUMBER ? 1 : n === 4 ? 3 : 2}` as Ip;
  return addHomeLan(lab, netns, host);
}

async function importImage(node: ClusterNode, archive: string): Promise<void> {
  const command = ['ctr', '-n', 'k8s.io', 'images', 'import', '--local', archive];
  const { code, stderr } = await node.exec(command, { timeoutMs: 6 * LIMIT_MS });
  assert.equal(code, 0, stderr);
}

/** Replaces the API server's process with kubeadm's static pod, which has the guide's volume. */
async function moveApiServerIntoPod(lab: Lab, cluster: Cluster, node: ClusterNode): Promise<void> {
  const generated = dirname(cluster.kubeconfig);
  const manifest = join(generated, 'manifests/kube-apiserver.yaml');
  const { image } = parse(readFileSync(manifest, 'utf8')).spec.containers[0];
  await importImage(
    node,
    buildProgramImage(lab.folder, findProgram('kube-apiserver') ?? '', [image]),
  );
  cpSync(join(generated, 'pki'), node.path('/etc/kubernetes/pki'), { recursive: true });
  await cluster.stopApiServer();
  copyFileSync(manifest, node.path('/etc/kubernetes/manifests/kube-apiserver.yaml'));
  await eventually('the static pod', () => cluster.kubectlOk('get', '--raw', '/readyz'));
}

/** Returns a webhook that runs on the given node, and refuses every Secret labelled `checked`. */
function webhookObjects(lab: Lab, node: ClusterNode): object[] {
  const [key, cert] = [join(lab.folder, 'hook.key'), join(lab.folder, 'hook.crt')];
  runSync([
    ...['openssl', 'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1'],
    ...['-nodes', '-subj', '/CN=hook', '-addext', 'subjectAltName=DNS:hook.default.svc'],
    ...['-keyout', key, '-out', cert],
  ]);
  const tls = { key: readFileSync(key, 'utf8'), cert: readFileSync(cert, 'utf8') };
  const script = `require('https').createServer(${JSON.stringify(tls)}, async (request, reply) => {
    const { apiVersion, kind, request: { uid } } = await require('stream/consumers').json(request);
    const response = { uid, allowed: false, status: { message: 'refused at home' } };
    reply.setHeader('content-type', 'application/json');
    reply.end(JSON.stringify({ apiVersion, kind, response }));
  }).listen(${WEB_PORT});`;
  const [image] = /weave-net:\d\S+/.exec(MANIFEST) ?? [];
  const containers = [{ name: 'hook', image, command: ['node', '-e', script] }];
  const webhook = {
    name: 'hook.example.org',
    admissionReviewVersions: ['v1'],
    sideEffects: 'None',
    objectSelector: { matchLabels: { checked: 'true' } },
    rules: [
      { apiGroups: [''], apiVersions: ['v1'], operations: ['CREATE'], resources: ['secrets'] },
    ],
    clientConfig: {
      service: { namespace: 'default', name: 'hook', port: 80 },
      caBundle: readFileSync(cert, 'base64'),
    },
  };
  return [
    { ...webPod('hook', node), spec: { nodeName: node.name, containers } },
    webService('hook'),
    {
      apiVersion: 'admissionregistration.k8s.io/v1',
      kind: 'ValidatingWebhookConfiguration',
      metadata: { name: 'hook' },
      webhooks: [webhook],
    },
  ];
}

const KUBELET_RULE = 'INPUT -i weave -p tcp --dport 10250 -j ACCEPT';

/** Returns the iptables commands for the guide's table of ports, on top of ufw's defaults. */
const guideFirewall = (isPublic: boolean): string[] => [
  ...[
    ...['-i lo', '-p icmp', '-m conntrack --ctstate ESTABLISHED,RELATED'],
    ...['-p tcp --dport 6783', '-p udp --dport 6783', ...(isPublic ? ['-p tcp --dport 6443'] : [])],
  ].map((match) => `-A INPUT ${match} -j ACCEPT`),
  ...[`-A ${KUBELET_RULE}`, '-P INPUT DROP', '-P FORWARD DROP'],
];

async function iptables(node: ClusterNode, commands: readonly string[]): Promise<void> {
  const script = commands.map((command) => `iptables ${command}`).join('\n');
  const { code, stderr } = await node.exec(['sh', '-ec', script]);
  assert.equal(code, 0, stderr);
}

/** Runs a `weave` command on the node itself, which works without the pod network. */
async function weave(node: ClusterNode, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await node.exec([join(projectRoot, 'weave'), ...args]);
  return stdout + stderr;
}

const problemsOn = async (node: ClusterNode): Promise<readonly Problem[]> =>
  JSON.parse(await weave(node, 'report')).WeaveNet.problems;

test('a cloud VM and nodes in two homes form one cluster', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t) || !requireTool(t, 'buildah')) return;
  const coredns = findProgram('coredns');
  if (coredns === null) return t.skip('requires coredns');
  buildExtras('metrics-server');
  const metricsServer = findProgram('metrics-server');
  if (metricsServer === null) return t.skip('requires Go, to build metrics-server');
  const lab = Lab.forTest(t);
  const lans = new Map<number, Lan>();
  const routerOf = (number: number): string => lans.get(number)?.netns ?? assert.fail();
  const [, configuration = ''] = /```yaml\n(.*?)```/s.exec(GUIDE) ?? [];
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, {
      nodes: 1,
      spares: 3,
      productImage: await buildDockerfile(lab.folder),
      controlPlaneOnNode: true,
      clusterConfiguration: parse(configuration.replaceAll('PUBLIC_IP', PUBLIC_IP)),
      images: (folder) => [buildProgramImage(folder, coredns, [COREDNS_IMAGE])],
      lanOf: (number, addRouter) => {
        const addSite = number === 1 ? addCloudLan : addDslLan;
        const lan = (number === 4 && lans.get(2)) || addSite(lab, addRouter());
        lans.set(number, lan);
        return lan;
      },
    });
    const nodes = [...cluster.nodes, ...cluster.spares];
    const [cloud, two, three, four] = nodes as [ClusterNode, ClusterNode, ClusterNode, ClusterNode];
    /** Runs a subtest, and prints each node's view if it fails. */
    const check = (title: string, run: () => Promise<void>) =>
      t.test(title, () =>
        run().catch(async (error) => {
          t.diagnostic((await cluster.kubectl('get', 'pods', '-A', '-o', 'wide')).stdout);
          for (const node of nodes) t.diagnostic(await weave(node, 'status', 'connections'));
          throw error;
        }),
      );
    const readyRouters = async (): Promise<number> =>
      (await cluster.pods('kube-system', 'name=weave-net')).filter(isReady).length;
    const bridgeOf = ({ name }: ClusterNode): Promise<string> => {
      const path = 'jsonpath={.metadata.annotations.weave-net/bridge-address}';
      return cluster.kubectlOk('get', 'node', name, '-o', path);
    };
    /** Checks that a node reports the homes' overlapping addresses, and nothing else. */
    const assertOnlyOverlap = (node: ClusterNode, problems: readonly Problem[]): void => {
      const shared =
        "a node's address is ambiguous: 192.168.1.2 is shared by node-2, node-3, so pods on other nodes are refused";
      const remote = '; 192.168.1.3 is in a local subnet, but leads pods to node-4 at another site';
      const expected = [node === three ? shared + remote : shared];
      assert.deepEqual(
        problems.map(({ message }) => message),
        expected,
      );
    };
    const expectOnlyOverlap = async (): Promise<void> => {
      for (const node of nodes) {
        await eventually(`the expected problems on ${node.name}`, async () => {
          assertOnlyOverlap(node, await problemsOn(node));
          return true;
        });
      }
    };

    await moveApiServerIntoPod(lab, cluster, cloud);
    await cluster.apply(MANIFEST);
    await eventually('the first router', async () => (await readyRouters()) === 1);
    await installDns(cluster, { program: coredns, folder: lab.folder });
    await Promise.all([two, four].map((node) => node.boot()));

    await check('a home waits while port 6783 is closed, and every node reports it', async () => {
      await eventually('a connection on the LAN', async () =>
        /192\.168\.1\.3:\d+ +established/.test(await weave(two, 'status', 'connections')),
      );
      // Two of three nodes are a majority, which would have divided the range within this time.
      await holdFor(5_000);
      assert.deepEqual([await bridgeOf(two), await bridgeOf(four)], ['', '']);
      await eventually('a problem with the public address', async () =>
        (await problemsOn(two)).some(({ subject }) => subject.includes(PUBLIC_IP)),
      );
      await three.boot();
      await eventually('a problem with each home node', async () => {
        const subjects = (await problemsOn(cloud)).map(({ subject }) => subject).sort();
        assert.deepEqual(subjects, ['host/node-2', 'host/node-3', 'host/node-4']);
        return true;
      });
      const pod = await cluster.podOn(cloud);
      assert.match(await cluster.kubectlOk('-n', 'kube-system', 'logs', pod), /network is ready/);
    });

    lab.nft(routerOf(1), 'insert rule ip cloud firewall tcp dport 6783 accept');
    await eventually('all routers', async () => (await readyRouters()) === nodes.length);
    const names = ['one', 'two', 'three', 'four'];
    await cluster.apply([
      ...nodes.flatMap((node, index) => [
        webPod(names[index] ?? '', node),
        webService(names[index] ?? ''),
      ]),
      ...webhookObjects(lab, three),
    ]);
    const pods = await readyPods(cluster, names);
    const ipOf = (name: string): string => pods.get(name)?.status.podIP ?? '';
    const ask = (from: string, to: string, port = WEB_PORT) =>
      queryWebServer(inPod(cluster, from), to, port);

    await check(
      'kubectl logs and exec reach each node, although two have one address',
      async () => {
        for (const node of nodes) {
          const router = ['-n', 'kube-system', await cluster.podOn(node), '-c', 'weave'];
          const log = await eventually('the log', () => cluster.kubectlOk('logs', ...router));
          assert.match(log, new RegExp(`node network is ready.*${node.name}`));
          assert.match(
            await cluster.kubectlOk('exec', ...router, '--', 'weave', 'status'),
            new RegExp(`Name: \\S+\\(${node.name}\\)`),
          );
        }
      },
    );

    await check('kubectl top shows every node, with metrics-server in a home', async () => {
      await importImage(two, buildProgramImage(lab.folder, metricsServer, [METRICS_IMAGE]));
      const manifests = join(dirname(metricsServer), 'manifests');
      await cluster.kubectlOk('apply', '-k', manifests);
      const patch = JSON.parse(/deploy metrics-server -p '(.*?)'/s.exec(DETAILS)?.[1] ?? '');
      patch.spec.template.spec.nodeName = two.name;
      const deployment = ['-n', 'kube-system', 'deploy/metrics-server'];
      await cluster.kubectlOk('patch', ...deployment, '-p', JSON.stringify(patch));
      const hasMetrics = async (): Promise<string> => {
        const table = await cluster.kubectlOk('top', 'nodes');
        for (const { name } of nodes) assert.match(table, new RegExp(`^${name} +\\d+m`, 'm'));
        // Only its own kubelet knows a pod, so no node has answered for another.
        const podTable = await cluster.kubectlOk('top', 'pods');
        for (const name of names) assert.match(podTable, new RegExp(`^${name} +\\d+m`, 'm'));
        return table;
      };
      try {
        t.diagnostic(await waitFor('metrics', 6 * LIMIT_MS, hasMetrics, KUBECTL_INTERVAL_MS));
      } finally {
        t.diagnostic((await cluster.kubectl('logs', ...deployment, '--tail=10')).stdout);
        await cluster.kubectlOk('delete', '-k', manifests, '--wait=false');
      }
    });

    await check('pods reach each other directly, through Services and by name', async () => {
      for (const from of names) {
        for (const to of names.filter((name) => name !== from)) {
          const expected = { by: to, client: ipOf(from) };
          await eventually(`${from} to reach ${to}`, async () => {
            const dig = ['nslookup', '-type=a', `${to}.default.svc.cluster.local`];
            const { stdout } = await inPod(cluster, from)(dig);
            const [, service = ''] = /Address: ([\d.]+)$/m.exec(stdout) ?? assert.fail(stdout);
            assert.deepEqual(await ask(from, service, 80), expected);
            return true;
          });
        }
      }
    });

    await check('the API server calls a webhook on a home node', async () => {
      const metadata = { name: 'checked', labels: { checked: 'true' } };
      const create = () => cluster.apply([{ apiVersion: 'v1', kind: 'Secret', metadata }]);
      await eventually('a refusal', () =>
        assert.rejects(create, /refused at home/).then(() => true),
      );
    });

    /** Checks that full-sized packets between two pods do not pass through the cloud. */
    const expectDirectPath = (from: string, to: string) =>
      eventually(`a direct path from ${from} to ${to}`, async () => {
        const count = 'chain c { type filter hook forward priority 1; udp length > 1376 counter; }';
        lab.nft(
          routerOf(1),
          `add table ip count; delete table ip count; table ip count { ${count}; }`,
        );
        const ping = await inPod(
          cluster,
          from,
        )(['ping', '-c10', '-i0.1', '-W2', '-s1348', ipOf(to)]);
        assert.match(ping.stdout, / 0% packet loss/);
        const { stdout } = await lab.exec(routerOf(1), ['nft', 'list', 'table', 'ip', 'count']);
        assert.ok(Number(/packets (\d+)/.exec(stdout)?.[1]) < 10, stdout);
        return true;
      });

    await check('traffic between homes and within a home bypasses the cloud', async () => {
      await expectDirectPath('two', 'three');
      await expectDirectPath('four', 'three');
      await expectDirectPath('two', 'four');
      const connections = await weave(two, 'status', 'connections');
      t.diagnostic(connections);
      assert.match(connections, /established encrypted .*\(node-3\) direct through NAT/);
      assert.match(connections, /192\.168\.1\.3:\d+ +established encrypted/);
    });

    await check('a policy tells pods apart, and nodes by their bridge addresses', async () => {
      const clients = {
        'pod one': inPod(cluster, 'one'),
        'pod three': inPod(cluster, 'three'),
        ...Object.fromEntries([cloud, two, three].map((node) => [node.name, node.exec.bind(node)])),
      };
      const expectAdmitted = async (from: object[], expected: string[]): Promise<void> => {
        const spec = { podSelector: { matchLabels: { app: 'four' } }, ingress: [{ from }] };
        const type = { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy' };
        await cluster.apply([{ ...type, metadata: { name: 'four' }, spec }]);
        await eventually(`only ${expected} to be admitted`, async () => {
          const admitted = await Promise.all(
            Object.entries(clients).map(async ([name, run]) =>
              (await queryWebServer(run, ipOf('four'), WEB_PORT)).by === 'four' ? [name] : [],
            ),
          );
          assert.deepEqual(admitted.flat(), expected);
          return true;
        });
      };
      const block = (address: string) => ({ ipBlock: { cidr: `${address}/32` } });
      const podThree = { podSelector: { matchLabels: { app: 'three' } } };
      await expectAdmitted([podThree, block(CLOUD_IP)], ['pod three', 'node-1']);
      await expectAdmitted([block('192.168.1.2')], ['node-2', 'node-3']);
      await expectAdmitted([block(await bridgeOf(three))], ['node-3']);
      const ipBlock = { cidr: '0.0.0.0/0', except: [`${await bridgeOf(three)}/32`] };
      await expectAdmitted([{ ipBlock }], ['pod one', 'pod three', 'node-1', 'node-2']);
    });

    await check('the status and the doctor report only the overlapping addresses', async () => {
      await expectOnlyOverlap();
      for (const node of nodes) {
        const exec = ['-n', 'kube-system', 'exec', await cluster.podOn(node), '-c', 'weave', '--'];
        const { stdout } = await cluster.kubectl(...exec, 'weave', 'doctor', '--output=json');
        assertOnlyOverlap(node, JSON.parse(stdout).problems);
      }
    });

    await check("the guide's firewall adds no warning, but a missing rule does", async () => {
      try {
        for (const node of nodes) await iptables(node, guideFirewall(node === cloud));
        for (const node of nodes) {
          const exec = [
            '-n',
            'kube-system',
            'exec',
            await cluster.podOn(node),
            '-c',
            'weave',
            '--',
          ];
          await eventually(`no warning on ${node.name}`, async () => {
            const { stdout } = await cluster.kubectl(...exec, 'weave', 'doctor', '--output=json');
            assertOnlyOverlap(node, JSON.parse(stdout).problems);
            assert.match(stdout, /keeps pods from these TCP ports: [0-9, ]*6782/);
            return true;
          });
        }
        await iptables(two, [`-D ${KUBELET_RULE}`]);
        assert.match(await weave(two, 'doctor'), /^warning .* TCP port 10250 /m);
      } finally {
        for (const node of nodes) await iptables(node, ['-P INPUT ACCEPT', '-P FORWARD ACCEPT']);
      }
    });

    await check("the paths return after a home's public address has changed", async () => {
      const startedMs = performance.now();
      lab.ip(routerOf(3), [
        'addr del 198.51.100.3/24 dev eth0',
        'addr add 198.51.100.33/24 dev eth0',
        `route replace default via ${cluster.address}`,
      ]);
      await lab.exec(routerOf(3), ['conntrack', '-F']);
      const report = (what: string): void =>
        t.diagnostic(`${what} after ${Math.round((performance.now() - startedMs) / 1000)} s`);
      await eventually('pod three', async () => (await ask('two', ipOf('three'))).by === 'three');
      report('reachable');
      await expectDirectPath('two', 'three');
      report('direct');
      await eventually('kubectl exec', () => cluster.kubectlOk('exec', 'three', '--', 'hostname'));
      await expectOnlyOverlap();
    });

    await check(
      'a home node that is off is one problem, and returns without any help',
      async () => {
        const before = await cluster.containersOn(three);
        await three.powerOff();
        for (const node of [cloud, two]) {
          await eventually(`a problem on ${node.name}`, async () => {
            const subjects = (await problemsOn(node)).map(({ subject }) => subject);
            assert.deepEqual(
              subjects.filter((subject) => subject.startsWith('host/')),
              ['host/node-3'],
            );
            return true;
          });
        }
        await three.boot();
        await cluster.waitReboot(three, before);
        await eventually('kubectl exec', () =>
          cluster.kubectlOk('exec', 'three', '--', 'hostname'),
        );
        await expectOnlyOverlap();
      },
    );

    await check('a rollout finishes, although the cloud cannot dial the newer nodes', async () => {
      const daemonSet = ['-n', 'kube-system', 'daemonset/weave-net'];
      await cluster.kubectlOk('rollout', 'restart', ...daemonSet);
      await waitFor('the rollout', ROLLOUT_LIMIT_MS, () =>
        cluster.kubectlOk('rollout', 'status', ...daemonSet, '--timeout=10s'),
      );
      // Pod three has had a new address since its node rebooted.
      const address = (await readyPods(cluster, ['three'])).get('three')?.status.podIP ?? '';
      for (const from of ['one', 'two'])
        await eventually('pod three', async () => (await ask(from, address)).by === 'three');
    });

    await check('uninstalling names the node that is off, and finishes without it', async () => {
      await three.powerOff();
      await cluster.delete(MANIFEST);
      const uninstalled = cluster.runUninstallScript();
      await waitFor(
        'three clean nodes',
        ROLLOUT_LIMIT_MS,
        async () =>
          (await cluster.pods('kube-system', 'name=weave-net-uninstall')).filter(isReady).length ===
          3,
        KUBECTL_INTERVAL_MS,
      );
      // The script reports every 15 seconds.
      await holdFor(20_000);
      await cluster.kubectlOk('delete', 'node', three.name);
      const { code, stdout, stderr } = await uninstalled;
      assert.equal(code, 0, stderr);
      assert.match(
        stdout,
        /\.\.\.\nWaiting for node node-3; .* pod weave-net-uninstall-\w+\n(?!Waiting for node)/,
      );
    });
  });
});
