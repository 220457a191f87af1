/**
 * Tests that the policies on one node apply to a pod on another node from its first packet. The pod
 * range is so small that the later pods reuse an address as soon as it is released.
 *
 *   control plane ┬─ node-1: pods protected/target, default/witness and default/db
 *                 └─ node-2: new pods in the namespaces default and denied
 *
 * @safety
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { WEB_PORT } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 300_000;
const GROUP = 'policy.networking.k8s.io';
/** 62 addresses: two bridges, three servers, FRESH_PODS and REUSED_ADDRESSES. */
const RANGE = '10.32.0.0/26';
const FRESH_PODS = 46;
const REUSED_ADDRESSES = 11;
const REUSE_ROUNDS = 5;
const IDLE = ['sleep', '3600'];

const POLICY_CRD = {
  apiVersion: 'apiextensions.k8s.io/v1',
  kind: 'CustomResourceDefinition',
  metadata: {
    name: `clusternetworkpolicies.${GROUP}`,
    annotations: { 'api-approved.kubernetes.io': 'unapproved, for a test' },
  },
  spec: {
    group: GROUP,
    scope: 'Cluster',
    names: { plural: 'clusternetworkpolicies', kind: 'ClusterNetworkPolicy' },
    versions: [
      {
        ...{ name: 'v1beta1', served: true, storage: true },
        schema: {
          openAPIV3Schema: { type: 'object', 'x-kubernetes-preserve-unknown-fields': true },
        },
      },
    ],
  },
};

const inNamespace = (name: string) => ({
  namespaces: { matchLabels: { 'kubernetes.io/metadata.name': name } },
});
const POLICIES = [
  {
    apiVersion: `${GROUP}/v1beta1`,
    kind: 'ClusterNetworkPolicy',
    metadata: { name: 'tenants' },
    spec: {
      ...{ tier: 'Admin', priority: 1, subject: inNamespace('protected') },
      ingress: [{ action: 'Deny', from: [inNamespace('denied')] }],
    },
  },
  {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: { name: 'db' },
    spec: {
      podSelector: { matchLabels: { group: 'db' } },
      ingress: [{ from: [{ podSelector: { matchLabels: { group: 'client' } } }] }],
    },
  },
];

/** The part of a pod's life in which it runs its script. */
const STAGES = ['container', 'init', 'hook'] as const;

interface PodOptions {
  readonly namespace?: string;
  readonly node?: string;
  readonly stage?: (typeof STAGES)[number];
}

/** Returns a pod that runs `script`. Its `group` label is the part of its name before the hyphen. */
function pod(name: string, script: string, options: PodOptions = {}): object {
  const { namespace = 'default', node = 'node-2', stage = 'container' } = options;
  const command = ['sh', '-c', script];
  const container = { name: 'main', image: BUSYBOX_IMAGE, command: IDLE };
  const stages = {
    container: { containers: [{ ...container, command }] },
    init: { initContainers: [{ ...container, name: 'init', command }], containers: [container] },
    hook: { containers: [{ ...container, lifecycle: { postStart: { exec: { command } } } }] },
  };
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { namespace, name, labels: { group: name.split('-')[0] } },
    spec: {
      ...{ nodeName: node, terminationGracePeriodSeconds: 1, automountServiceAccountToken: false },
      ...stages[stage],
    },
  };
}

const numbered = (group: string, count: number): string[] =>
  Array.from({ length: count }, (_, index) => `${group}-${index}`);

/** Returns a shell command that succeeds if the server responds. */
const request = (address: string, path: string): string =>
  `printf 'GET /${path} HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 5 ${address} ${WEB_PORT} | grep -q HTTP`;

async function waitReady(cluster: Cluster, group: string, namespace = 'default'): Promise<void> {
  const pods = ['-n', namespace, 'pods', '-l', `group=${group}`];
  await waitFor(`the pods of ${group}`, LIMIT_MS, async () => {
    const { code } = await cluster.kubectl('wait', ...pods, '--for=condition=Ready');
    return code === 0;
  });
}

/** Starts a web server that logs each request, and returns its address. */
async function startServer(cluster: Cluster, name: string, namespace = 'default'): Promise<string> {
  const server = pod(name, `exec busybox httpd -f -vv -p ${WEB_PORT}`, {
    namespace,
    node: 'node-1',
  });
  await cluster.apply([server]);
  await waitReady(cluster, name, namespace);
  return (await cluster.pods(namespace, `group=${name}`))[0]?.status.podIP ?? '';
}

test("policies apply to a new pod on another node from the pod's first packet", async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    const namespaces = ['protected', 'denied'].map((name) => ({
      ...{ apiVersion: 'v1', kind: 'Namespace' },
      metadata: { name },
    }));
    await cluster.apply([POLICY_CRD, ...namespaces]);
    await cluster.kubectlOk('wait', '--for=condition=Established', 'crd', '--all');
    await cluster.apply(POLICIES);
    await cluster.apply(
      manifestText('base/weave-net.yaml').replace(
        /^( +)- \{ name: EXPECT_NPC.*/m,
        `$&\n$1- { name: IPALLOC_RANGE, value: ${RANGE} }`,
      ),
    );
    await cluster.waitRollout();
    const target = await startServer(cluster, 'target', 'protected');
    const witness = await startServer(cluster, 'witness');
    const db = await startServer(cluster, 'db');

    /**
     * Returns the number of ICMP packets that have reached the target. The IPv4 counter would
     * include the IGMP reports that its own node sends after five minutes.
     */
    const countPackets = async (): Promise<number> => {
      const exec = ['exec', '-n', 'protected', 'target', '--'];
      const snmp = await cluster.kubectlOk(...exec, 'cat', '/proc/net/snmp');
      return Number(/^Icmp: (\d+)/m.exec(snmp)?.[1]);
    };
    /** Pings the target continuously, until the witness confirms that the pod's network works. */
    const attacker = (name: string, index: number, after = ':'): object => {
      const script = [
        `busybox ping -q -i 0.02 ${target} & pinger=$!`,
        `until ${request(witness, `${name}/`)}; do sleep 0.2; done`,
        `sleep 1; kill $pinger || exit`,
      ];
      const stage = STAGES[index % STAGES.length] ?? 'container';
      const last = { container: 'exec sleep 3600', init: ':', hook: after }[stage];
      return pod(name, [...script, last].join('; '), { namespace: 'denied', stage });
    };
    const waitForAttacks = (names: readonly string[]) =>
      waitFor(
        `the requests from ${names[0]} and the other pods`,
        LIMIT_MS,
        async () => {
          const log = await cluster.kubectlOk('logs', 'witness');
          return names.every((name) => log.includes(`/${name}/`));
        },
        1000,
      );
    const deleteGroup = (group: string) =>
      cluster.kubectlOk('delete', 'pods', '-A', '-l', `group=${group}`, '--wait=false');

    await t.test('a postStart hook reaches a database that admits the pod by label', async () => {
      await cluster.apply([pod('client', request(db, ''), { stage: 'hook' })]);
      await waitReady(cluster, 'client');
      assert.doesNotMatch(await cluster.kubectlOk('get', 'events'), /FailedPostStartHook/);
    });

    await t.test('a Deny rule leaves the pods of other namespaces alone', async () => {
      await cluster.kubectlOk('exec', 'client', '--', 'busybox', 'ping', '-c', '1', target);
      assert.equal(await countPackets(), 1);
      await cluster.kubectlOk('delete', 'pod', 'client');
    });

    await t.test('no packet from a container, init container or hook passes a Deny', async () => {
      const names = numbered('fresh', FRESH_PODS);
      // The sleeping hook keeps the kubelet from reporting the pod's address.
      await cluster.apply(names.map((name, index) => attacker(name, index, 'sleep 3600')));
      await waitForAttacks(names);
      assert.equal(await countPackets(), 1);
    });

    await t.test('no packet from a reused address passes a Deny', async () => {
      let previous = '';
      for (let round = 0; round < REUSE_ROUNDS; round += 1) {
        // The addresses first pass through pods that the target admits.
        for (const isAdmitted of round < 2 ? [true, false] : [false]) {
          const group = `${isAdmitted ? 'admitted' : 'reuse'}${round}`;
          const names = numbered(group, REUSED_ADDRESSES);
          await cluster.apply(
            names.map((name, at) => (isAdmitted ? pod(name, IDLE.join(' ')) : attacker(name, at))),
          );
          if (previous !== '') await deleteGroup(previous);
          await (isAdmitted ? waitReady(cluster, group) : waitForAttacks(names));
          previous = group;
        }
      }
      await waitReady(cluster, previous, 'denied');
      assert.equal(await countPackets(), 1);
    });
  });
});
