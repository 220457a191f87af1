/**
 * Compares the verdicts of `weave npc explain` and `weave trace` with real connections to Services,
 * node ports and host ports, under several policies. The cluster is dual-stack.
 *
 *   outside ── br0 ┬─ node-1 (kube-proxy with iptables): pods a, near
 *                  └─ node-2 (kube-proxy with nftables): pods b, far, host (on the host's network)
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { getAddressBitLength, type Ip } from '../../lib/core/ip.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import {
  type CommandRunner,
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 15_000;
const HOST_NETWORK_PORT = 8081;
const HOST_PORT = 18_080;
const [EXTERNAL_IP, BALANCER] = ['203.0.113.1', '203.0.113.2'];
/** Each Service's number determines its cluster IPs and its node port. */
const SERVICES = { far: 21, near: 22, host: 23, empty: 24, local: 25, both: 26, absent: 27 };

type Service = keyof typeof SERVICES;
type Client = 'a' | 'b' | 'near' | 'node-1' | 'node-2' | 'outside';
type Row = readonly [from: Client, to: string, port: number];

const clusterIp = (name: Service): string => `10.96.0.${SERVICES[name]}`;
const clusterIp6 = (name: Service): string => `fd00:10:96::${SERVICES[name]}`;
const nodePort = (name: Service): number => 30_000 + SERVICES[name];
const [N1, N2, N2_IPV6] = ['198.51.100.1', '198.51.100.2', '2001:db8:51::2'];

const service = (name: Service, targetPort: number | string, more: object = {}): object =>
  webService(name, {
    type: 'NodePort',
    ipFamilyPolicy: 'RequireDualStack',
    clusterIP: clusterIp(name),
    clusterIPs: [clusterIp(name), clusterIp6(name)],
    ports: [{ port: 80, targetPort, nodePort: nodePort(name) }],
    ...more,
  });

/** The connections that must get a definite verdict under every policy. */
const ROWS: readonly Row[] = [
  ...(['a', 'b', 'node-1', 'outside'] as const).flatMap((from): Row[] => [
    [from, N1, nodePort('far')],
    [from, N2, nodePort('far')],
    [from, N2, nodePort('near')],
    [from, N2, nodePort('local')],
    [from, N2, HOST_PORT],
    [from, N2_IPV6, nodePort('far')],
  ]),
  ...(['a', 'b', 'node-1'] as const).flatMap((from): Row[] => [
    ...(['far', 'near', 'host', 'local'] as const).map((to): Row => [from, clusterIp(to), 80]),
    [from, clusterIp6('far'), 80],
    [from, EXTERNAL_IP, 80],
    [from, BALANCER, 80],
  ]),
  ['a', clusterIp('empty'), 80],
  ['a', clusterIp('absent'), 80],
  ['a', clusterIp('far'), 81],
  ['a', N2, HOST_NETWORK_PORT],
  ['a', N2_IPV6, HOST_PORT],
  ['near', clusterIp('near'), 80],
  ['near', N2, nodePort('near')],
  ['node-1', N1, nodePort('local')],
  ['node-2', N1, nodePort('local')],
  ['outside', N1, nodePort('local')],
  ['outside', N1, nodePort('host')],
];

const apps = (...values: string[]): object => ({
  podSelector: { matchExpressions: [{ key: 'app', operator: 'In', values }] },
});
const blocks = (addresses: readonly Ip[]): object[] =>
  addresses.map((ip) => ({ ipBlock: { cidr: `${ip}/${getAddressBitLength(ip)}` } }));
const admitting = (from: readonly object[]): object => ({
  ...apps('near', 'far'),
  policyTypes: ['Ingress'],
  ingress: [{ from, ports: [{ port: WEB_PORT }] }],
});
const reaching = (to: readonly object[], port: number): object => ({
  ...apps('a', 'b'),
  policyTypes: ['Egress'],
  egress: [{ to, ports: [{ port }] }],
});

async function deploy(cluster: Cluster, first: ClusterNode, second: ClusterNode): Promise<void> {
  await cluster.apply(manifestText('base/weave-net.yaml'));
  await cluster.waitRollout();
  const far = JSON.stringify(webPod('far', second, { hostPort: HOST_PORT }));
  const local = { internalTrafficPolicy: 'Local', externalTrafficPolicy: 'Local' };
  await cluster.apply([
    ...[webPod('a', first), webPod('near', first), webPod('b', second)],
    JSON.parse(far.replace('"containerPort"', '"name":"web","containerPort"')),
    webPod('host', second, { hostNetworkPort: HOST_NETWORK_PORT }),
    service('far', 'web', { type: 'LoadBalancer', externalIPs: [EXTERNAL_IP] }),
    service('near', WEB_PORT),
    service('host', HOST_NETWORK_PORT),
    service('empty', WEB_PORT),
    service('local', WEB_PORT, { ...local, selector: { app: 'far' } }),
    service('both', WEB_PORT, { selector: { both: 'yes' } }),
  ]);
  const status = JSON.stringify({ status: { loadBalancer: { ingress: [{ ip: BALANCER }] } } });
  await cluster.kubectlOk('patch', 'service/far', '--subresource=status', '-p', status);
  await cluster.kubectlOk('label', 'pod', 'near', 'far', 'both=yes');
  await readyPods(cluster, ['a', 'b', 'near', 'far', 'host']);
}

/** Requests all verdicts from one process, which is much faster than running the CLI for each. */
async function fetchVerdicts(node: ClusterNode, queries: readonly object[]): Promise<unknown[]> {
  const script = `const all = [];
    for (const query of ${JSON.stringify(queries)}) {
      const reply = await fetch('http://127.0.0.1:6784/npc/explain?' + new URLSearchParams(query));
      const text = await reply.text();
      all.push((reply.ok ? JSON.parse(text).allowed : null) ?? text);
    }
    console.log(JSON.stringify(all));`;
  const { stdout, stderr } = await node.exec([
    process.execPath,
    '--input-type=module',
    '-e',
    script,
  ]);
  assert.notEqual(stdout, '', stderr);
  return JSON.parse(stdout) as unknown[];
}

test('weave npc explain and weave trace agree with real connections to translated addresses', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const options = { nodes: 2, families: [4, 6], nftables: ['node-2'] } as const;
    const cluster = await Cluster.start(lab, programs, options);
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    await deploy(cluster, first, second);

    const runners: Readonly<Record<string, CommandRunner>> = {
      'node-1': (argv) => first.exec(argv),
      'node-2': (argv) => second.exec(argv),
      outside: (argv) => cluster.run(argv),
    };
    const connects = async ([from, to, port]: Row): Promise<boolean> =>
      (await queryWebServer(runners[from] ?? inPod(cluster, from), to, port)).by !== '';
    const toQuery = ([client, to, port]: Row) => {
      const outside = `${cluster.addresses[to.includes(':') ? 1 : 0]}`;
      const name = client.startsWith('node-') ? client : `default/${client}`;
      return { from: client === 'outside' ? outside : name, to, port: `${port}` };
    };

    const toFar: Row = ['a', clusterIp('far'), 80];
    const viaSecond: Row = ['a', N2, nodePort('far')];
    /** Each policy, with a connection that only works once it has replaced the previous policy. */
    const rounds: readonly (readonly [string, object, Row])[] = [
      ['ingress from node-1', admitting(blocks(first.addresses)), viaSecond],
      ['ingress from node-2', admitting(blocks(second.addresses)), ['a', N2, nodePort('near')]],
      ['ingress from outside', admitting(blocks(cluster.addresses)), ['outside', N2, HOST_PORT]],
      ['egress to node-2', reaching(blocks(second.addresses), nodePort('far')), viaSecond],
      ['egress to pods', reaching([apps('near', 'far')], WEB_PORT), toFar],
      ['ingress from a', admitting([apps('a')]), ['a', N2, HOST_NETWORK_PORT]],
    ];
    const applyPolicy = (spec: object): Promise<void> =>
      cluster.apply([
        {
          apiVersion: 'networking.k8s.io/v1',
          kind: 'NetworkPolicy',
          metadata: { name: 'p' },
          spec,
        },
      ]);
    for (const [title, spec, opened] of rounds) {
      await applyPolicy(spec);
      await waitFor(`the policy "${title}"`, LIMIT_MS, () => connects(opened));
      // Only the rows that differ are repeated, because a working connection can time out.
      const outcomes = new Map<Row, boolean>();
      await waitFor(`the verdicts for "${title}"`, LIMIT_MS, async () => {
        const verdicts = await fetchVerdicts(first, ROWS.map(toQuery));
        const differing = () => ROWS.filter((row, at) => outcomes.get(row) !== verdicts[at]);
        await Promise.all(differing().map(async (row) => outcomes.set(row, await connects(row))));
        const wrong = differing().map(
          (row) => `${row}: connects ${outcomes.get(row)}, verdict ${verdicts[ROWS.indexOf(row)]}`,
        );
        if (wrong.length > 0) throw new Error(wrong.join('\n'));
        return true;
      });
      const working = [...outcomes.values()].filter(Boolean).length;
      t.diagnostic(`${title}: ${working} of ${ROWS.length} connections work`);
    }

    const router = await cluster.podOn(first);
    const weave = (...words: string[]) =>
      cluster.kubectl('-n', 'kube-system', 'exec', router, '-c', 'weave', '--', 'weave', ...words);
    const commandRows: readonly (readonly [Row, boolean])[] = [
      [toFar, true],
      [['b', clusterIp('far'), 80], false],
      [['a', clusterIp6('far'), 80], true],
      [['a', clusterIp('empty'), 80], false],
      [['a', clusterIp('host'), 80], true],
      [['a', N1, nodePort('far')], true],
      [viaSecond, false],
      [['a', N2, HOST_PORT], false],
      [['a', N2, HOST_NETWORK_PORT], true],
      [['node-1', clusterIp('near'), 80], true],
      [['outside', N2, nodePort('far')], false],
    ];
    for (const [row, works] of commandRows) {
      const words = Object.values(toQuery(row));
      await waitFor(`${row}`, LIMIT_MS, async () => (await connects(row)) === works);
      const explained = await weave('npc', 'explain', ...words);
      assert.match(explained.stdout, works ? /\nallowed\n$/ : /\n(denied|refused: .*)\n$/);
      const { code, stdout, stderr } = await weave('trace', ...words);
      t.diagnostic(stdout);
      assert.doesNotMatch(stdout, /FAULT/);
      assert.deepEqual(
        [code, stdout.includes('Policies:')],
        [works ? 0 : 1, true],
        stdout + stderr,
      );
    }

    // kube-proxy's `--cluster-cidr` decides this connection, and the backend decides the next one.
    const local = await weave('npc', 'explain', 'default/a', N1, `${nodePort('local')}`);
    assert.match(local.stdout, /\nunknown: .*--cluster-cidr/);
    const mixed = await weave('trace', 'node-1', clusterIp('both'), '80');
    assert.match(mixed.stdout, /unknown: by backend, 1 allowed, 1 denied/);
    assert.equal(mixed.code, 1);
    const seen = new Set<boolean>();
    await waitFor('both outcomes', LIMIT_MS, async () => {
      return seen.add(await connects(['node-1', clusterIp('both'), 80])).size === 2;
    });
  });
});
