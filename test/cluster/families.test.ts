/**
 * Tests connectivity and network policies in dual-stack and IPv6-only clusters, using real
 * connections in each address family.
 *
 *   outside ── br0 ┬─ node-1: pods a, near
 *                  └─ node-2: pods far, host (on the host's network)
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { type Family, getAddressBitLength, type Ip, ipFamily, parseIp } from '../../lib/core/ip.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { COREDNS_IMAGE, installDns, OUTSIDE } from '../support/cluster/dns.ts';
import { buildProgramImage } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { findProgram, requirePrograms } from '../support/cluster/programs.ts';
import {
  type CommandRunner,
  inPod,
  queryWebServer,
  readyPods,
  serveCommand,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor, waitForProtection } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const HOST_NETWORK_PORT = 8081;
const HOST_PORT = 18_080;
const NODE_PORT = 30_080;

/** The addresses that the tests connect to, in one address family. */
interface Addresses {
  readonly family: Family;
  readonly pods: Readonly<Record<'a' | 'near' | 'far', Ip>>;
  readonly services: Readonly<Record<'a' | 'far', Ip>>;
  readonly nodes: readonly [Ip, Ip];
  readonly outside: Ip;
}

interface Fixture {
  readonly cluster: Cluster;
  readonly places: Readonly<Record<'a' | 'near' | 'far' | 'node-1' | 'outside', CommandRunner>>;
  readonly families: readonly Addresses[];
}

async function start(lab: Lab, cluster: Cluster): Promise<Fixture> {
  await cluster.apply(manifestText('base/weave-net.yaml'));
  await cluster.waitRollout();
  const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
  const dual = { ipFamilyPolicy: 'PreferDualStack' };
  const ports = [{ port: 80, targetPort: WEB_PORT, nodePort: NODE_PORT }];
  await cluster.apply([
    ...[webPod('a', first), webPod('near', first), webPod('far', second, { hostPort: HOST_PORT })],
    webPod('host', second, { hostNetworkPort: HOST_NETWORK_PORT }),
    ...[webService('a', dual), webService('far', { ...dual, type: 'NodePort', ports })],
  ]);
  cluster.start(['sh', '-c', serveCommand('outside', join(lab.folder, 'outside'))], 'outside');
  const pods = await readyPods(cluster, ['a', 'near', 'far', 'host']);
  const services = new Map<string, readonly string[]>();
  for (const name of ['a', 'far']) {
    const path = 'jsonpath={.spec.clusterIPs}';
    const text = await cluster.kubectlOk('get', 'service', name, '-o', path);
    services.set(name, JSON.parse(text) as string[]);
  }
  const families = cluster.addresses.map((outside, index): Addresses => {
    const pod = (name: string): Ip => parseIp(pods.get(name)?.status.podIPs?.[index]?.ip ?? '');
    const service = (name: string): Ip => parseIp(services.get(name)?.[index] ?? '');
    return {
      family: ipFamily(outside),
      outside,
      pods: { a: pod('a'), near: pod('near'), far: pod('far') },
      services: { a: service('a'), far: service('far') },
      nodes: [first.addresses[index] as Ip, second.addresses[index] as Ip],
    };
  });
  for (const { family, pods } of families) {
    for (const ip of Object.values(pods)) assert.equal(ipFamily(ip), family);
  }
  const places = {
    a: inPod(cluster, 'a'),
    near: inPod(cluster, 'near'),
    far: inPod(cluster, 'far'),
    'node-1': (argv: readonly string[]) => first.exec(argv),
    outside: (argv: readonly string[]) => cluster.run(argv),
  };
  return { cluster, places, families };
}

type Row = readonly [
  from: keyof Fixture['places'],
  to: Ip,
  port: number,
  by: string,
  /** The source address that the server must see, or null if any address is acceptable. */
  client: Ip | null,
];

function connections({ pods, services, nodes, outside }: Addresses): readonly Row[] {
  const [first, second] = nodes;
  return [
    ['a', pods.near, WEB_PORT, 'near', pods.a],
    ['a', pods.far, WEB_PORT, 'far', pods.a],
    ['far', pods.a, WEB_PORT, 'a', pods.far],
    ['a', services.far, 80, 'far', pods.a],
    // Hairpin traffic: a pod reaches itself through its own service.
    ['a', services.a, 80, 'a', null],
    ['node-1', pods.near, WEB_PORT, 'near', null],
    ['node-1', pods.far, WEB_PORT, 'far', null],
    ['node-1', services.far, 80, 'far', null],
    ['a', second, HOST_NETWORK_PORT, 'host', first],
    ['outside', first, NODE_PORT, 'far', null],
    ['outside', second, NODE_PORT, 'far', null],
    ['a', second, NODE_PORT, 'far', null],
    ['outside', second, HOST_PORT, 'far', outside],
    ['a', second, HOST_PORT, 'far', first],
    ['a', outside, WEB_PORT, 'outside', first],
    ['far', outside, WEB_PORT, 'outside', second],
  ];
}

/** Tries every expected connection and reports all failures together. */
async function checkConnections({ places, families }: Fixture): Promise<void> {
  const wrong: string[] = [];
  for (const addresses of families) {
    for (const [from, to, port, by, client] of connections(addresses)) {
      const answer = await queryWebServer(places[from], to, port);
      if (answer.by === by && (client === null || answer.client === client)) continue;
      const expected = client === null ? by : `${by}, which sees ${client}`;
      const got = answer.by === '' ? 'nobody' : `${answer.by}, which sees ${answer.client}`;
      wrong.push(`${from} to ${to} port ${port}: expected ${expected}; answer of ${got}`);
    }
  }
  assert.deepEqual(wrong, []);
}

const policy = (name: string, spec: object): object => ({
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name },
  spec,
});
const selecting = (app: string): object => ({ podSelector: { matchLabels: { app } } });
const block = (ip: Ip): object => ({ ipBlock: { cidr: `${ip}/${getAddressBitLength(ip)}` } });

/**
 * Returns the sources and address families that can reach the pod `far`, for example `a/4 a/6
 * near/4`.
 */
async function whoReachesFar({ places, families }: Fixture): Promise<string> {
  const who: string[] = [];
  for (const from of ['a', 'near', 'node-1'] as const) {
    for (const { family, pods } of families) {
      const { by } = await queryWebServer(places[from], pods.far, WEB_PORT);
      if (by === 'far') who.push(`${from}/${family}`);
    }
  }
  return who.join(' ');
}

async function checkPolicies(fixture: Fixture): Promise<void> {
  const { cluster, families } = fixture;
  const inAll = (from: string): string =>
    families.map(({ family }) => `${from}/${family}`).join(' ');
  const expect = (what: string, who: string): Promise<boolean> =>
    waitForProtection(`${what}: ${who}`, LIMIT_MS, async () => {
      const now = await whoReachesFar(fixture);
      if (now !== who) throw new Error(`now: ${now}`);
      return true;
    });
  await expect('no policy', ['a', 'near', 'node-1'].map(inAll).join(' '));
  const ingress = (...from: object[]): object => ({
    ...selecting('far'),
    policyTypes: ['Ingress'],
    ingress: from.length === 0 ? [] : [{ from }],
  });
  await cluster.apply([policy('far', ingress())]);
  await expect('isolated', '');
  await cluster.apply([policy('far', ingress(selecting('a')))]);
  await expect('by labels', inAll('a'));
  for (const { family, pods, nodes } of families) {
    await cluster.apply([policy('far', ingress(block(pods.near)))]);
    await expect('by address', `near/${family}`);
    await cluster.apply([policy('far', ingress(block(nodes[0])))]);
    await expect('by the address of a node', `node-1/${family}`);
  }
  await cluster.kubectlOk('delete', 'networkpolicy', 'far');
  for (const { family, pods } of families) {
    const egress = [{ to: [block(pods.far)] }];
    const spec = { ...selecting('near'), policyTypes: ['Egress'], egress };
    await cluster.apply([policy('near', spec)]);
    await expect('only there', [inAll('a'), `near/${family}`, inAll('node-1')].join(' '));
  }
  await cluster.kubectlOk('delete', 'networkpolicy', 'near');
}

/** Checks that pods can resolve service names and external names through the cluster DNS. */
async function checkNames({ cluster, families }: Fixture): Promise<void> {
  const expected = families.flatMap(({ family, services }): (readonly [string, string])[] => [
    ['far.default.svc.cluster.local', services.far],
    [OUTSIDE.name, family === 4 ? OUTSIDE.address : OUTSIDE.address6],
  ]);
  for (const pod of ['a', 'far']) {
    for (const [name, address] of expected) {
      await waitFor(`${name} in ${pod}`, LIMIT_MS, async () => {
        const { stdout } = await cluster.kubectl('exec', pod, '--', 'nslookup', name);
        return stdout.includes(`Address: ${address}`);
      });
    }
  }
}

async function checkCluster(t: TestContext, families: readonly Family[]): Promise<void> {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const coredns = findProgram('coredns');
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const images = (folder: string): readonly string[] =>
      coredns === null ? [] : [buildProgramImage(folder, coredns, [COREDNS_IMAGE])];
    const fixture = await start(
      lab,
      await Cluster.start(lab, programs, { nodes: 2, families, images }),
    );
    await checkConnections(fixture);
    await checkPolicies(fixture);
    if (coredns === null) {
      t.skip('requires coredns');
      return;
    }
    await installDns(fixture.cluster, { program: coredns, folder: lab.folder });
    await checkNames(fixture);
  });
}

test('connectivity, network policies and DNS work in a dual-stack cluster', (t) =>
  checkCluster(t, [4, 6]));
test('connectivity, network policies and DNS work in an IPv6-only cluster', (t) =>
  checkCluster(t, [6]));
