/**
 * Tests the RBAC roles and admission policies of both manifests against a real API server with no
 * running nodes. The router must be able to make every write that it needs for its own node, and no
 * other writes.
 *
 * @safety
 * @tools busybox iptables kubernetes openssl
 */

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { parseAllDocuments } from 'yaml';
import {
  type KubernetesApiRequest,
  KubernetesClient,
} from '../../features/kubernetes/client/client.ts';
import { createEvent } from '../../features/kubernetes/client/events.ts';
import { ISOLATED_CONDITION, podsPath } from '../../features/kubernetes/client/object-fields.ts';
import {
  buildPodConnectedCondition,
  buildPodNotConnectedCondition,
} from '../../features/kubernetes/client/second-network-annotation.ts';
import { ClusterApi } from '../../features/kubernetes/node/cluster-api.ts';
import {
  decodeClusterRecord,
  encodeClusterRecord,
} from '../../features/kubernetes/node/cluster-record.ts';
import { RolloutApi } from '../../features/kubernetes/node/rollout-api.ts';
import {
  buildEndpointSlices,
  EndpointSliceWriter,
  type ServiceEndpointSlice,
} from '../../features/kubernetes/second-network/endpoint-slices.ts';
import { LocalPodCache } from '../../features/kubernetes/second-network/local-pod-cache.ts';
import { setPodCondition } from '../../features/kubernetes/second-network/pod-api.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { Lab } from '../support/lab/lab.ts';
import { generateClusterPeers } from '../support/large-cluster.ts';
import { runSync } from '../support/shell.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 60_000;
const NODES = ['node-1', 'node-2'] as const;
const SECRET = { namespace: 'kube-system', name: 'weave-password', key: 'password' };
const BRIDGE = '10.32.0.1';
const SYSTEM = '/api/v1/namespaces/kube-system';
const OWNER = { apiVersion: 'v1', kind: 'Node', name: 'missing', uid: 'u' };
/** Metadata that no router writes. Each entry is tried on every object that a router can change. */
const FOREIGN_METADATA = [
  { labels: { 'node-restriction.kubernetes.io/trusted': 'true' } },
  { annotations: { 'example.com/any': 'value' } },
  { finalizers: ['example.com/forever'] },
];

/** A request that an admission policy must reject. */
type Attack = () => Promise<unknown>;

interface Rule {
  readonly resources: readonly string[];
  readonly verbs: readonly string[];
}
interface Manifest {
  readonly kind: string;
  readonly rules?: readonly Rule[];
  readonly spec?: { readonly validations?: readonly { readonly message: string }[] };
}

const isWrite = (right: string): boolean => !/^(get|list|watch) /.test(right);

/** A router's service account, with a token bound to a pod on the router's node. */
class Account {
  /** The successful API calls so far, as verb and resource, for example `patch nodes/status`. */
  readonly written = new Set<string>();
  readonly client: KubernetesClient;

  constructor(server: string, folder: string, token: string, ca: string) {
    mkdirSync(folder);
    writeFileSync(join(folder, 'token'), token);
    writeFileSync(join(folder, 'ca.crt'), ca);
    this.client = new KubernetesClient({ KUBE_API: server, KUBE_CREDENTIALS: folder });
    const json = this.client.requestJson.bind(this.client);
    this.client.requestJson = async (call: KubernetesApiRequest): Promise<unknown> => {
      const value = await json(call);
      const [verb = '', target = ''] = call.permission.split(' ');
      const resource = target.replace(/^(secrets|configmaps)\/.*/, '$1');
      this.written.add(`${verb} ${resource}`);
      // A server-side apply that creates an object needs the create permission as well as patch.
      if (call.body?.type.includes('apply-patch')) this.written.add(`create ${resource}`);
      return value;
    };
  }

  /** Returns a request that is sent as a dry run, so that it has no effect if it is accepted. */
  attempt(method: KubernetesApiRequest['method'], path: string, value: object): Attack {
    const type = `application/${method === 'PATCH' ? 'strategic-merge-patch+' : ''}json`;
    const query = new URLSearchParams({ dryRun: 'All' });
    const permission = `${method} ${path} ${JSON.stringify(value)}`;
    const call = { method, path, query, permission, body: { type, value } };
    return async () => {
      (await this.client.openStream(call)).resume();
      return permission;
    };
  }

  /** Returns an attempt for each of the patches, and for each entry of `FOREIGN_METADATA`. */
  patches(path: string, ...values: readonly object[]): Attack[] {
    const all = [...values, ...FOREIGN_METADATA.map((metadata) => ({ metadata }))];
    return all.map((value) => this.attempt('PATCH', path, value));
  }
}

/** Returns the attacks on the ConfigMap, the Secret and events, which both manifests must stop. */
async function commonAttacks(own: Account, unbound: Account): Promise<Attack[]> {
  const changes = [
    ...[...FOREIGN_METADATA, { ownerReferences: [OWNER] }].map((metadata) => ({ metadata })),
    ...[{ data: { other: 'eA==' } }, { immutable: true }],
  ];
  const path = `${SYSTEM}/secrets/${SECRET.name}`;
  const secret = (await own.client.requestJson({ method: 'GET', path, permission: 'get' })) as {
    readonly metadata: Readonly<Record<string, object>>;
  };
  const event = {
    metadata: { name: 'forged' },
    involvedObject: { kind: 'Pod', namespace: 'kube-system', name: 'a' },
    source: { component: 'weave-net', host: 'node-1' },
  };
  return [
    ...[...changes, { binaryData: { other: 'eA==' } }].map((change) =>
      own.attempt('PATCH', `${SYSTEM}/configmaps/weave-net`, change),
    ),
    ...changes.map((change) => {
      const metadata = { ...secret.metadata, ...('metadata' in change ? change.metadata : {}) };
      return own.attempt('PUT', path, { ...secret, ...change, metadata });
    }),
    unbound.attempt('PUT', path, { ...secret, data: { password: 'eA==' } }),
    ...[
      { source: { component: 'kubelet', host: 'node-1' } },
      { source: { component: 'weave-net', host: 'node-2' } },
      { reportingComponent: 'kubelet' },
      ...FOREIGN_METADATA.map((more) => ({ metadata: { ...event.metadata, ...more } })),
    ].map((change) => own.attempt('POST', `${SYSTEM}/events`, { ...event, ...change })),
  ];
}

/** Returns the attacks on the fields of the attacker's own Node. */
function nodeAttacks(own: Account): Attack[] {
  const statuses = [
    { addresses: [{ type: 'InternalIP', address: '192.0.2.1' }] },
    { capacity: { cpu: '1000' }, allocatable: { cpu: '1000' } },
    { daemonEndpoints: { kubeletEndpoint: { Port: 22 } } },
    { conditions: [{ type: 'Ready', status: 'True' }] },
    { conditions: [{ type: 'NetworkUnavailable', status: 'True' }] },
    { conditions: [{ type: 'KernelDeadlock', $patch: 'delete' }] },
  ];
  return own.patches(
    '/api/v1/nodes/node-1/status',
    ...statuses.map((status) => ({ status })),
    { metadata: { labels: { pool: null } } },
    { metadata: { ownerReferences: [OWNER] } },
  );
}

/** Returns the attacks on the status of a pod on the attacker's own node. */
const podAttacks = (own: Account, path: string): Attack[] =>
  own.patches(
    `${path}/status`,
    { status: { podIP: '192.0.2.1', podIPs: [{ ip: '192.0.2.1' }] } },
    { status: { phase: 'Failed' } },
    { status: { conditions: [{ type: 'Ready', status: 'True' }] } },
  );

/**
 * Creates both nodes with a placeholder router pod on each. No kubelet runs the pods. Returns
 * accounts for node-1, for node-2, for an earlier Node named node-1, and for no node.
 */
async function accounts(lab: Lab, cluster: Cluster) {
  const ca = readFileSync(join(dirname(cluster.kubeconfig), 'pki/ca.crt'), 'utf8');
  const account = async (name: string, pod?: string): Promise<Account> => {
    const bound = pod ? ['--bound-object-kind=Pod', `--bound-object-name=${pod}`] : [];
    const token = await cluster.kubectlOk(
      'create',
      'token',
      'weave-net',
      '-nkube-system',
      ...bound,
    );
    return new Account(`https://${cluster.address}:6443`, join(lab.folder, name), token.trim(), ca);
  };
  const nodeObject = (name: string): object => ({
    apiVersion: 'v1',
    kind: 'Node',
    metadata: { name, labels: { pool: 'web' } },
    status: { conditions: [{ type: 'KernelDeadlock', status: 'True' }] },
  });
  for (const node of NODES) {
    const pod = `agent-${node}`;
    const metadata = { name: pod, namespace: 'kube-system' };
    const containers = [{ name: 'weave', image: 'none' }];
    const spec = { nodeName: node, serviceAccountName: 'weave-net', containers };
    await cluster.apply([nodeObject(node), { apiVersion: 'v1', kind: 'Pod', metadata, spec }]);
  }
  const earlier = await account('earlier', 'agent-node-1');
  await cluster.kubectlOk('delete', 'node', 'node-1');
  await cluster.apply([nodeObject('node-1')]);
  const own = await account('own', 'agent-node-1');
  const other = await account('other', 'agent-node-2');
  return { own, other, earlier, unbound: await account('unbound') };
}

/**
 * Asserts that the manifest's roles allow exactly the writes that the router makes, and that each
 * admission rule rejects at least one request.
 * @param steps.refused Requests that must be rejected with the message of an admission rule. The
 *   first is repeated until the policies have taken effect.
 */
async function check(
  manifest: string,
  own: Account,
  steps: {
    readonly writes: readonly (() => Promise<unknown>)[];
    readonly refused: readonly Attack[];
  },
): Promise<void> {
  const documents = parseAllDocuments(manifestText(manifest)).map(
    (document) => document.toJS() as Manifest,
  );
  const messages = documents.flatMap(
    ({ spec }) => spec?.validations?.map(({ message }) => message) ?? [],
  );
  const seenMessages = new Set<string>();
  /** Returns null if a rule rejects the request, and otherwise describes what happened. */
  const send = async (attempt: Attack): Promise<string | null> => {
    const outcome = await attempt().then((value) => `accepted: ${value}`, String);
    const message = messages.find((candidate) => outcome.includes(candidate));
    if (message === undefined) return outcome;
    seenMessages.add(message);
    return null;
  };
  const [first = assert.fail()] = steps.refused;
  await waitFor(`the policies of ${manifest}`, LIMIT_MS, async () => {
    assert.equal(await send(first), null);
    return true;
  });
  const unstopped: string[] = [];
  for (const [index, attempt] of steps.refused.entries()) {
    const outcome = await send(attempt);
    if (outcome !== null) unstopped.push(`${manifest}, attack ${index}: ${outcome}`);
  }
  assert.deepEqual(unstopped, []);
  assert.deepEqual(
    [...seenMessages].sort(),
    [...new Set(messages)].sort(),
    'each rule has an attempt',
  );
  own.written.clear();
  for (const write of steps.writes) await write();
  const allowed = documents.flatMap(({ rules = [] }) =>
    rules.flatMap(({ verbs, resources }) =>
      verbs.flatMap((verb) => resources.map((resource) => `${verb} ${resource}`)),
    ),
  );
  assert.deepEqual(
    [...own.written].filter(isWrite).sort(),
    [...new Set(allowed)].filter(isWrite).sort(),
    'the router needs what its roles allow',
  );
}

/**
 * Creates pending router pods and an unrelated pod, and returns the requests of a rolling update.
 */
async function rolloutSteps(cluster: Cluster, { client }: Account) {
  const namespace = 'kube-system';
  const pod = (name: string, spec: object): object => ({
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name, namespace },
    spec: { containers: [{ name: 'weave', image: 'none' }], ...spec },
  });
  const pendingOn = (node: string): object => {
    const matchFields = [{ key: 'metadata.name', operator: 'In', values: [node] }];
    const required = { nodeSelectorTerms: [{ matchFields }] };
    const nodeAffinity = { requiredDuringSchedulingIgnoredDuringExecution: required };
    return { serviceAccountName: 'weave-net', affinity: { nodeAffinity } };
  };
  await cluster.apply([
    ...NODES.map((node) => pod(`next-${node}`, pendingOn(node))),
    { apiVersion: 'v1', kind: 'ServiceAccount', metadata: { name: 'other', namespace } },
    pod('unrelated', { nodeName: 'node-1', serviceAccountName: 'other' }),
  ]);
  const own = 'agent-node-1';
  const next = 'next-node-1';
  const conditions = ['Ready', 'Initialized'].map((type) => ({ type, status: 'True' }));
  const running = JSON.stringify({ status: { conditions, hostIP: '198.51.100.1' } });
  await cluster.kubectlOk(
    'patch',
    'pod',
    own,
    '-n',
    namespace,
    '--subresource=status',
    '-p',
    running,
  );
  const api = new RolloutApi(client, namespace);
  const patch = (pod: string, value: object) => (): Promise<unknown> =>
    client.requestJson({
      method: 'PATCH',
      path: `${podsPath(namespace)}/${pod}/status`,
      // A write that succeeded before the policy took effect would turn the retry into a no-op.
      query: new URLSearchParams({ dryRun: 'All' }),
      permission: 'patch pods/status',
      body: { type: 'application/strategic-merge-patch+json', value },
    });
  return {
    refused: [
      () => api.retire('agent-node-2'),
      () => api.setAntiAffinityLabel('next-node-2', true),
      () => api.nominate(next, 'node-2'),
      ...[
        { metadata: { labels: { app: 'dns' } } },
        { metadata: { annotations: { a: 'b' } } },
        { metadata: { finalizers: ['example.com/keep'] } },
        { status: { podIP: '10.32.0.9', podIPs: [{ ip: '10.32.0.9' }] } },
        { status: { phase: 'Failed' } },
        { status: { hostIP: null, hostIPs: null } },
        { status: { conditions: [{ type: 'Initialized', status: 'False' }] } },
        { status: { conditions: [{ type: 'Initialized', $patch: 'delete' }] } },
      ].map((value) => patch(own, value)),
      patch(next, { status: { conditions: [{ type: 'Ready', status: 'True' }] } }),
    ],
    retireUnrelated: () => api.retire('unrelated'),
    writes: [
      () => api.nominate(next, 'node-1'),
      () => api.setAntiAffinityLabel(next, true),
      () => api.setAntiAffinityLabel(next, false),
      () => api.retire(own),
    ],
  };
}

test('a router has only the Kubernetes API write permissions that it needs for its own node', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 0 });
    // Connect the test process to the cluster network so that it can reach the API server.
    const ends = `link add test master br0 up type veth peer name api netns ${process.pid}`;
    await cluster.run(['ip', ...ends.split(' ')]);
    runSync(['ip', 'address', 'add', '198.51.100.99/24', 'dev', 'api']);
    runSync(['ip', 'link', 'set', 'api', 'up']);
    await cluster.apply(manifestText('base/weave-net.yaml'));
    const { own, other, earlier, unbound } = await accounts(lab, cluster);
    t.after(() => {
      for (const { client } of [own, other, earlier, unbound]) client.close();
    });

    const api = new ClusterApi(own.client);
    const rollout = await rolloutSteps(cluster, own);
    const recordWrites = [
      () => cluster.kubectlOk('delete', 'configmap', 'weave-net', '-n', 'kube-system'),
      async () => assert.equal(await api.readRecord(), null),
      async () => assert.ok(await api.writeRecord({ 'kube-peers.weave.works/peers': '{}' })),
      // A node that has lost the race to create the ConfigMap must not overwrite it.
      async () => assert.equal(await new ClusterApi(other.client).writeRecord({}), null),
      () => api.readRecord(),
      async () => {
        const record = { ...decodeClusterRecord({}), peers: generateClusterPeers(5000) };
        const stored = await api.writeRecord(encodeClusterRecord({}, record));
        assert.deepEqual(decodeClusterRecord(stored?.annotations ?? {}), record);
      },
      async () => assert.ok(await api.writeRecord({ 'weave-net/encrypted': 'true' })),
      () => api.readPassword(SECRET),
      () => api.writePassword(SECRET, 'first', { previousCaKey: null, removedPeers: [] }),
      () => api.readPassword(SECRET),
      () => api.writePassword(SECRET, 'second'),
    ];
    const assertNoOtherConfigMap = async (): Promise<void> => {
      const value = { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'coredns' } };
      await assert.rejects(own.attempt('POST', `${SYSTEM}/configmaps`, value), { status: 403 });
      const applying = own.client.requestJson({
        method: 'PATCH',
        path: `${SYSTEM}/configmaps/coredns`,
        permission: 'patch configmaps',
        query: new URLSearchParams({ fieldManager: 'weave-net' }),
        body: { type: 'application/apply-patch+yaml', value },
      });
      await assert.rejects(applying, { status: 403 });
    };
    await api.writeRecord({});
    await assertNoOtherConfigMap();
    await check('base/weave-net.yaml', own, {
      refused: [
        ...nodeAttacks(own),
        () => api.markNetworkAvailable('node-2', BRIDGE),
        () => api.setCondition('node-2', { type: ISOLATED_CONDITION, status: 'False' }),
        () => new ClusterApi(earlier.client).markNetworkAvailable('node-1', BRIDGE),
        ...(await commonAttacks(own, unbound)),
        ...podAttacks(own, `${SYSTEM}/pods/unrelated`),
        ...rollout.refused,
        rollout.retireUnrelated,
      ],
      writes: [
        ...rollout.writes,
        () => api.markNetworkAvailable('node-1', BRIDGE),
        () => api.setCondition('node-1', { type: ISOLATED_CONDITION, status: 'True' }),
        () => api.setCondition('node-1', { type: ISOLATED_CONDITION, status: 'False' }),
        () =>
          createEvent(own.client, {
            object: { apiVersion: 'v1', kind: 'Pod', namespace: 'default', name: 'a', uid: 'u' },
            type: 'Warning',
            reason: 'Test',
            message: 'a test',
            nodeName: 'node-1',
          }),
        () => api.markNetworkAvailable('node-1', '10.32.0.2'),
        ...recordWrites,
      ],
    });

    await cluster.apply(manifestText('beside/weave-beside.yaml'));
    const annotations = { 'weave.works/network': 'true' };
    const metadata = (name: string) => ({ namespace: 'default', name, annotations });
    const pod = (name: string, nodeName: string) => ({
      apiVersion: 'v1',
      kind: 'Pod',
      metadata: metadata(name),
      spec: { nodeName, containers: [{ name: 'a', image: 'none' }] },
    });
    await cluster.apply([
      { apiVersion: 'v1', kind: 'Service', metadata: metadata('db'), spec: { clusterIP: 'None' } },
      {
        apiVersion: 'v1',
        kind: 'Service',
        metadata: { name: 'etcd' },
        spec: { clusterIP: 'None' },
      },
      ...[pod('mine', 'node-1'), pod('second', 'node-1'), pod('foreign', 'node-2')],
    ]);
    const listed = JSON.parse(await cluster.kubectlOk('get', 'pods', '-o', 'json')) as {
      items: unknown[];
    };
    const pods = new LocalPodCache(() => {});
    pods.replaceAll(listed.items);
    const find = (wanted: string) => {
      const found = pods.all.find(({ name }) => name === wanted);
      assert.ok(found !== undefined, wanted);
      return found;
    };
    const connected = (name: string, ...ips: string[]) => ({
      pod: find(name),
      interfaces: [{ interface: 'weave0', mac: '02:00:00:00:00:01', ips }],
    });
    const service = { namespace: 'default', name: 'db', uid: 'u', selectorLabels: [] };
    const services = [{ ...service, publishesNotReadyAddresses: true }];

    const writer = new EndpointSliceWriter(own.client, 'node-1');
    const readNode = async (name: string) => {
      const text = await cluster.kubectlOk('get', 'node', name, '-o', 'json');
      return { name, uid: (JSON.parse(text) as { metadata: { uid: string } }).metadata.uid };
    };
    const node = await readNode('node-1');
    const foreignWriter = new EndpointSliceWriter(other.client, 'node-2');
    const foreignNode = await readNode('node-2');
    const slices = (...members: ReturnType<typeof connected>[]): ServiceEndpointSlice[] =>
      buildEndpointSlices(services, members, node);
    const [slice] = slices(connected('mine', '10.32.0.5')) as [ServiceEndpointSlice];
    const foreign = buildEndpointSlices(services, [connected('foreign', '10.32.0.9')], foreignNode);
    /** Applies an EndpointSlice directly, bypassing the checks in EndpointSliceWriter. */
    const write = async (value: object, name = slice.metadata.name): Promise<unknown> => {
      const path = `/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/${name}`;
      const query = new URLSearchParams({ fieldManager: 'weave-net', force: 'true' });
      const body = { type: 'application/apply-patch+yaml', value };
      return own.client.requestJson({
        method: 'PATCH',
        path,
        query,
        body,
        permission: 'patch endpointslices',
      });
    };
    const remove = (name: string): Promise<unknown> => {
      const path = `/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/${name}`;
      return own.client.requestJson({
        method: 'DELETE',
        path,
        permission: 'delete endpointslices',
      });
    };
    const foreignName = foreign[0]?.metadata.name ?? '';
    const labels = { ...slice.metadata.labels, 'endpointslice.kubernetes.io/managed-by': 'x' };
    // The first manifest's policies reject this write until the API server has replaced them.
    await waitFor('the policies of the second manifest', LIMIT_MS, async () => {
      await setPodCondition(own.client, find('mine'), buildPodConnectedCondition([]));
      return true;
    });
    await foreignWriter.write(foreign);
    const create = (by: Account, value: object): Attack =>
      by.attempt('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', value);
    const createWith = (more: object): Attack =>
      create(own, { ...slice, metadata: { ...slice.metadata, ...more } });
    const [hijacking = {}] = buildEndpointSlices(
      services.map((annotated) => ({ ...annotated, name: 'etcd' })),
      [connected('mine', '10.32.0.5')],
      node,
    );
    await assertNoOtherConfigMap();
    await check('beside/weave-beside.yaml', own, {
      refused: [
        create(own, hijacking),
        create(earlier, slice),
        create(own, { ...slice, addressType: 'FQDN', endpoints: [{ addresses: ['a.example'] }] }),
        createWith({ name: 'any' }),
        createWith({ finalizers: ['example.com/forever'] }),
        createWith({ labels: { ...slice.metadata.labels, any: 'label' } }),
        createWith({ ownerReferences: [...slice.metadata.ownerReferences, OWNER] }),
        ...(await commonAttacks(own, unbound)),
        ...podAttacks(own, '/api/v1/namespaces/default/pods/mine'),
        () => setPodCondition(own.client, find('foreign'), buildPodConnectedCondition([])),
        // A slice with ports would attract the service's traffic to the pod.
        () => write({ ...slice, ports: [{ port: 80, protocol: 'TCP' }] }),
        () => write({ ...slice, metadata: { ...slice.metadata, labels } }),
        () => write({ ...slice, metadata: { ...foreign[0]?.metadata } }, foreignName),
        () => write({ ...slice, metadata: { ...slice.metadata, name: foreignName } }, foreignName),
        () => remove(foreignName),
        ...rollout.refused,
      ],
      writes: [
        ...rollout.writes,
        () =>
          setPodCondition(own.client, find('mine'), buildPodNotConnectedCondition('no address')),
        () => setPodCondition(own.client, find('mine'), buildPodConnectedCondition([])),
        () =>
          createEvent(own.client, {
            object: {
              apiVersion: 'v1',
              kind: 'Pod',
              namespace: 'default',
              name: 'mine',
              uid: find('mine').uid,
            },
            type: 'Normal',
            reason: 'NetworkLate',
            message: 'a test',
            nodeName: 'node-1',
          }),
        ...[connected('mine', '10.32.0.5'), connected('mine', '10.32.0.6', 'fd00::1')].map(
          (member) => () => writer.write(slices(member)),
        ),
        () =>
          writer.write(slices(connected('mine', '10.32.0.6'), connected('second', '10.32.0.7'))),
        // After a restart, the writer must find the slices that it wrote earlier.
        () =>
          new EndpointSliceWriter(own.client, 'node-1').write(
            slices(connected('second', '10.32.0.7')),
          ),
        () => writer.write(slices()),
        ...recordWrites,
      ],
    });
    const left = await cluster.kubectlOk('get', 'endpointslices', '-o', 'name');
    assert.deepEqual(
      left.split('\n').filter((name) => name.includes('-weave-')),
      [`endpointslice.discovery.k8s.io/${foreignName}`],
    );
  });
});
