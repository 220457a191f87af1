/**
 * Upgrades a dual-stack cluster from the previous release, and checks that nothing a pod sends to
 * another node is readable on the underlay: during the upgrade, afterwards, and while a node's
 * routes await their repair. kube-proxy knows the pod range.
 *
 *   br0 ┬─ node-1 (iptables, control plane): the pods a and host1
 *       ├─ node-2 (nftables): b and host2
 *       └─ node-3 (iptables, FORWARD drops by default): c and host3
 *
 * @tools busybox iptables kubernetes openssl tcpdump
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { getAddressBitLength, type Ip } from '../../lib/core/ip.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { buildImages } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import {
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requirePreviousRelease } from '../support/lab/previous-release.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { captureReadable, MARKER } from '../support/underlay-capture.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 90_000;
const ROLLOUT_LIMIT_MS = 400_000;
const HOST_NETWORK_PORT = 8081;
const HOST_PORT = 18_080;
const ECHO_PORT = 8082;
const PODS = ['a', 'b', 'c'];
/** Each Service's number determines its cluster IPs and its node port. */
const SERVICES = { a: 21, b: 22, c: 23, host1: 24, host2: 25, host3: 26, local: 27 };

type Service = keyof typeof SERVICES;
const clusterIps = (name: Service): string[] => [
  `10.96.0.${SERVICES[name]}`,
  `fd00:10:96::${SERVICES[name]}`,
];
const nodePort = (name: Service): number => 30_000 + SERVICES[name];

function service(name: Service): object {
  const targetPort = name.startsWith('host') ? HOST_NETWORK_PORT : WEB_PORT;
  return webService(name, {
    type: 'NodePort',
    selector: { app: MARKER + (name === 'local' ? 'b' : name) },
    externalTrafficPolicy: name === 'local' ? 'Local' : 'Cluster',
    ipFamilyPolicy: 'RequireDualStack',
    clusterIP: clusterIps(name)[0],
    clusterIPs: clusterIps(name),
    ports: [{ port: 80, targetPort, nodePort: nodePort(name) }],
  });
}

/** A connection, with the server that must answer, and optionally the source that it must see. */
type Row = readonly [from: string, to: string, port: number, by: string, client?: Ip];

/** Lists the connections from each pod to the next node, in the family with this index. */
const listRows = (nodes: readonly ClusterNode[], family: number): Row[] =>
  PODS.flatMap((from, at): Row[] => {
    const next = (at + 1) % nodes.length;
    const [own, to] = [at, next].map((index) => nodes[index]?.addresses[family]) as [Ip, Ip];
    const host = `host${next + 1}` as Service;
    return [
      [from, to, HOST_NETWORK_PORT, host, own],
      [from, clusterIps(host)[family] ?? '', 80, host, own],
      [from, own, nodePort(host), host, own],
      [from, to, HOST_PORT, PODS[next] ?? '', own],
      ...(['a', 'b', 'c', 'host1', 'host2', 'host3'] as const).map(
        (name): Row => [from, to, nodePort(name), name],
      ),
      next === 1 ? [from, to, nodePort('local'), 'b', own] : [from, to, nodePort('local'), ''],
    ];
  });

test("after an upgrade, pods' connections to other nodes are encrypted", async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const previous = await requirePreviousRelease(t);
  if (previous === null) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    // Only older releases compile their tests.
    const compiled = join(previous.dist, 'test/support/cluster/images.js');
    const former: { buildImages: typeof buildImages } = await import(
      existsSync(compiled) ? compiled : join(previous.dist, '../test/support/cluster/images.ts')
    );
    const cluster = await Cluster.start(lab, programs, {
      nodes: 3,
      families: [4, 6],
      podSubnet: '10.244.0.0/16',
      nftables: ['node-2'],
      controlPlaneOnNode: true,
      productImage: former.buildImages(join(lab.folder, 'former'), programs).at(-1) ?? '',
    });
    const { nodes } = cluster;
    const [first, second, third] = nodes as [ClusterNode, ClusterNode, ClusterNode];
    await third.exec(['sh', '-c', 'iptables -P FORWARD DROP; ip6tables -P FORWARD DROP']);
    await cluster.apply(
      readFileSync(join(previous.dist, '../deploy/kubernetes/base/weave-net.yaml'), 'utf8'),
    );
    await cluster.waitRollout('weave-net', ROLLOUT_LIMIT_MS);
    await cluster.apply([
      ...nodes.flatMap((node, at) => [
        webPod(MARKER + PODS[at], node, { hostPort: HOST_PORT }),
        webPod(`${MARKER}host${at + 1}`, node, { hostNetworkPort: HOST_NETWORK_PORT }),
      ]),
      ...(Object.keys(SERVICES) as Service[]).map(service),
    ]);
    await readyPods(
      cluster,
      [...PODS, 'host1', 'host2', 'host3'].map((name) => MARKER + name),
    );
    const check = async (
      [from, to, port, by, client]: Row,
      seconds?: number,
    ): Promise<string[]> => {
      const answer = await queryWebServer(inPod(cluster, MARKER + from), to, port, seconds);
      const isRight =
        answer.by.slice(MARKER.length) === by && answer.client === (client ?? answer.client);
      return isRight ? [] : [`${from} to ${to} port ${port}: ${JSON.stringify(answer)}`];
    };
    const expectRows = (rows: readonly Row[]) => {
      let left = rows;
      return waitFor('the expected answers', LIMIT_MS, async () => {
        const wrong: string[][] = [];
        for (const row of left) wrong.push(await check(row));
        left = left.filter((_, at) => wrong[at]?.length);
        assert.deepEqual(wrong.flat(), []);
        return true;
      });
    };
    const readable = (work: () => Promise<unknown>) =>
      captureReadable(
        lab,
        `${lab.prefix}-gateway`,
        '198.51.100.255',
        async () => void (await work()),
      );
    const rows = [0, 1].flatMap((family) => listRows(nodes, family));
    const sample = listRows(nodes, 0).slice(0, 4);
    const inA = inPod(cluster, `${MARKER}a`);

    await t.test('the upgrade keeps an open connection, and reveals no new one', async () => {
      await expectRows(sample);
      second.start(['busybox', 'nc', '-ll', '-p', `${ECHO_PORT}`, '-e', 'cat'], 'echo');
      const client = `for i in $(seq 900); do echo $i; sleep 1; done | nc ${second.address} ${ECHO_PORT} > /tmp/echoed`;
      await inA(['sh', '-c', `(sleep 1; ${client}) > /dev/null 2>&1 &`]);
      const echoed = async (): Promise<number> =>
        Number((await inA(['tail', '-1', '/tmp/echoed'])).stdout);
      await waitFor('an echo', LIMIT_MS, async () => (await echoed()) > 0);
      const image = buildImages(join(lab.folder, 'current'), programs).at(-1) ?? '';
      for (const node of nodes) {
        const argv = ['ctr', '-n', 'k8s.io', 'images', 'import', '--local', image];
        assert.equal((await node.exec(argv, { timeoutMs: LIMIT_MS })).code, 0);
      }
      const seen = await readable(async () => {
        await cluster.apply(manifestText('base/weave-net.yaml'));
        // Both images have the same name until the version changes.
        await cluster.kubectlOk('-n', 'kube-system', 'rollout', 'restart', 'ds/weave-net');
        let isDone = false;
        const rollout = cluster.waitRollout('weave-net', ROLLOUT_LIMIT_MS).finally(() => {
          isDone = true;
        });
        while (!isDone) await expectRows(sample);
        await rollout;
      });
      assert.deepEqual(seen, [], SAFETY_VIOLATION);
      const before = await echoed();
      await waitFor('a further echo', LIMIT_MS, async () => (await echoed()) > before);
    });

    await t.test('no kind of destination is readable, and each sees the same source', async () => {
      assert.deepEqual(await readable(() => expectRows(rows)), [], SAFETY_VIOLATION);
      t.diagnostic(`${rows.length} connections`);
    });

    await t.test("a node's own connections stay on the underlay", async () => {
      const ask = () =>
        queryWebServer((argv) => first.exec(argv), second.address, HOST_NETWORK_PORT);
      assert.deepEqual(await readable(ask), ['cgi-bin/who', `${MARKER}host2`]);
    });

    await t.test("policies see a node port's client as before", async () => {
      const admit = (node: ClusterNode): Promise<void> => {
        const from = node.addresses.map((ip) => ({
          ipBlock: { cidr: `${ip}/${getAddressBitLength(ip)}` },
        }));
        const spec = { podSelector: { matchLabels: { app: `${MARKER}b` } }, ingress: [{ from }] };
        const type = { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy' };
        return cluster.apply([{ ...type, metadata: { name: 'b' }, spec }]);
      };
      await admit(first);
      await expectRows(
        second.addresses.flatMap((to): Row[] => [
          ['c', to, nodePort('b'), ''],
          ['a', to, nodePort('b'), 'b'],
          ['a', to, HOST_PORT, 'b'],
        ]),
      );
      await admit(third);
      await expectRows([
        ['a', second.address, nodePort('b'), ''],
        ['a', third.address, nodePort('b'), 'b'],
      ]);
      await cluster.kubectlOk('delete', 'networkpolicy', 'b');
    });

    await t.test('connections wait for the repair of a deleted veth and rule', async () => {
      const onFirst = async (script: string): Promise<void> => {
        const { code, stderr } = await first.exec(['sh', '-ec', script]);
        assert.equal(code, 0, `${script}: ${stderr}`);
      };
      const countSyns = async (): Promise<number> =>
        (await inA(['busybox', 'netstat', '-tn'])).stdout.match(/SYN_SENT/g)?.length ?? 0;
      const pids = (await first.exec(['pgrep', '-d', ' ', '-x', 'weaver'])).stdout.trim();
      let wrong: string[][] = [];
      const seen = await readable(async () => {
        // A running router would repair the damage before the first connection starts.
        await onFirst(`kill -STOP ${pids}; ip link del vethwe-node-tx; ip rule del table 22362`);
        let hasEnded = false;
        const results = Promise.all(sample.map((row) => check(row, LIMIT_MS / 1000))).finally(
          () => {
            hasEnded = true;
          },
        );
        try {
          const haveStarted = async () => hasEnded || (await countSyns()) >= sample.length;
          await waitFor('the SYNs', LIMIT_MS, haveStarted);
        } finally {
          // The container's watchdog may have replaced the router on a slow machine.
          await first.exec(['sh', '-c', `kill -CONT ${pids}`]);
        }
        wrong = await results;
      });
      assert.deepEqual(seen, [], SAFETY_VIOLATION);
      assert.deepEqual(wrong.flat(), []);
    });

    await t.test('no node has a problem', async () => {
      for (const node of nodes) {
        await waitFor(`a healthy ${node.name}`, LIMIT_MS, async () => {
          const { stdout } = await node.exec([join(projectRoot, 'weave'), 'report']);
          assert.deepEqual(JSON.parse(stdout).WeaveNet.problems, []);
          return true;
        });
      }
    });
  });
});
