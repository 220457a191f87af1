/** Tests how the nodes' own lists of pod addresses override the API server's. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { explainConnection } from '../../../../../features/kubernetes/network-policy/compiler/explain-connection.ts';
import { parseClusterPolicy } from '../../../../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  parseNamespace,
  parseNode,
  parsePod,
} from '../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import type { ObjectParseResult } from '../../../../../features/kubernetes/network-policy/compiler/parse-schemas.ts';
import {
  decodePodPortsRecord,
  encodePodPortsRecord,
  PodAddressExchange,
} from '../../../../../features/kubernetes/network-policy/pod-address-exchange.ts';
import { formatPodId } from '../../../../../lib/api/cni-endpoint.ts';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { formatCidr, type Ip, parseCidr, parseIp } from '../../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.ts';
import { type Ipv4, parseIpv4 } from '../../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';
import type { RecordSubscriber, SignedRecord } from '../../../../../mesh/records/signed-record.ts';
import { testContext } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { fc } from '../../../../support/fast-check.ts';

const [X, Y, SERVER] = ['10.32.0.1', '10.32.0.2', '10.32.0.9'].map(parseIp) as [Ip, Ip, Ip];
const ipv6Mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00::/96'));
const value = <T>(parsed: ObjectParseResult<T>): T => (parsed.ok ? parsed.value : assert.fail());
const port = (pod: string, ...addresses: Ip[]) => ({ pod, addresses });

/** Starts the exchange of node n1. Peer N has the UID N and the nickname nN. */
function startNode() {
  const time = { ms: 0 };
  const env = testEnv({ clock: { nowMs: () => time.ms, wallMs: () => time.ms } });
  const cluster = new ClusterState('n1');
  const peers = new Map([1, 2, 3].map((n) => [n, { uid: BigInt(n), nickname: `n${n}` }]));
  const ranges: { token: Ipv4; size: number; peer: PeerName }[] = [];
  const published: Uint8Array[] = [];
  const reused: Ip[] = [];
  let subscriber: RecordSubscriber<unknown> | undefined;
  const context = testContext({
    env,
    hostDeps: { ipv6Mapping },
    mesh: {
      records: {
        subscribe: (_type: number, added: unknown) => {
          subscriber = added as RecordSubscriber<unknown>;
        },
        publish: (_type, _number, content) => void published.push(content),
      },
      findPeer: (name) => peers.get(name),
    },
    ipam: { universe: parseCidr('10.32.0.0/24'), client: { status: () => ({ entries: ranges }) } },
  });
  const exchange = new PodAddressExchange(context, {
    nodeName: 'n1',
    cluster,
    onRemoteReuse: (addresses) => reused.push(...addresses),
  });
  exchange.start();
  cluster.set('namespaces', value(parseNamespace({ metadata: { name: 'a' } })));
  return {
    ...{ time, env, cluster, peers, ranges, published, reused, exchange },
    addPod: (name: string, node: number, ips: string[] = [], phase = 'Running') => {
      const containers = [{ ports: [{ name: 'web', containerPort: 80 }] }];
      const raw = {
        metadata: { namespace: name === 'early' ? 'new' : 'a', name, uid: name, labels: { name } },
        spec: { nodeName: `n${node}`, containers },
        status: { phase, podIPs: ips.map((ip) => ({ ip })) },
      };
      cluster.set('pods', value(parsePod(raw)));
    },
    /** Delivers a peer's record, or its withdrawal if `ports` is null. */
    receive: (peer: number, ports: ReturnType<typeof port>[] | null, nodeName = `n${peer}`) => {
      const content = ports && encodePodPortsRecord({ uid: BigInt(peer), nodeName, ports });
      const records = content === null ? [] : [subscriber?.decode(content, {} as SignedRecord)];
      subscriber?.onRecords(peer as PeerName, records);
    },
    /** Returns the addresses with which the policies identify a pod. */
    addressesOf: (name: string) => {
      const pod = cluster.pods.get(`a/${name}`);
      return pod?.isFinished ? [] : pod?.addresses;
    },
    addPolicy: (spec: object) => {
      const subject = { pods: { podSelector: { matchLabels: { name: 'server' } } } };
      const raw = {
        metadata: { name: 'p' },
        spec: { tier: 'Admin', priority: 1, subject, ...spec },
      };
      cluster.set('clusternetworkpolicies', value(parseClusterPolicy(raw)));
    },
    isAllowed: (from: string, to: string, toPort = 80) =>
      explainConnection(cluster, { from: from as Ip, to: to as Ip, protocol: 'TCP', port: toPort })
        .allowed,
  };
}

test('a pod gets the address that its node publishes, whether the pod or the record comes first', () => {
  const { addPod, receive, addressesOf } = startNode();
  addPod('first', 2);
  receive(2, [port('first', X), port('a/second', Y)]);
  addPod('second', 2);
  assert.deepEqual([addressesOf('first'), addressesOf('second')], [[X], [Y]]);
  receive(2, null);
  assert.deepEqual(addressesOf('first'), []);
});

test('a pod loses an address that its node has released, unless it is outside the pod range', () => {
  const { addPod, receive, addressesOf } = startNode();
  addPod('old', 2, [X]);
  addPod('adopted', 2, [Y]);
  addPod('other-cni', 2, ['10.244.0.1']);
  receive(2, [port('', Y)]);
  assert.deepEqual(['old', 'adopted', 'other-cni'].map(addressesOf), [[], [Y], ['10.244.0.1']]);
});

test("a dead node's pod loses the address that another node has reused", () => {
  const { addPod, receive, addressesOf } = startNode();
  addPod('old', 3, [X]);
  addPod('new', 2);
  receive(2, [port('new', X)]);
  assert.deepEqual([addressesOf('old'), addressesOf('new')], [[], [X]]);
});

test('a finished pod keeps its identity exactly as long as its port', () => {
  const { addPod, receive, addressesOf } = startNode();
  addPod('job', 2, [X], 'Failed');
  receive(2, [port('job', X)]);
  assert.deepEqual(addressesOf('job'), [X]);
  receive(2, []);
  assert.deepEqual(addressesOf('job'), []);
});

test("a record cannot give an address to another node's pod, or change a local pod", () => {
  const { addPod, receive, addressesOf } = startNode();
  addPod('remote', 3);
  addPod('local', 1, [SERVER]);
  receive(2, [port('remote', X, SERVER)]);
  receive(3, [port('local', Y)], 'n1');
  assert.deepEqual([addressesOf('remote'), addressesOf('local')], [[], [SERVER]]);
});

test("a record ends with its router's run, so a node that returns to Weave Net 2 keeps working", () => {
  const { addPod, receive, addressesOf, peers, exchange } = startNode();
  receive(2, []);
  peers.set(2, { uid: 99n, nickname: 'n2' });
  exchange.check();
  addPod('legacy', 2, [X]);
  assert.deepEqual(addressesOf('legacy'), [X]);
});

test('a reused address is held down locally, and flushed from conntrack remotely', () => {
  const { exchange, receive, reused, time } = startNode();
  exchange.publish([port('old', X)]);
  receive(2, [port('old-remote', Y)]);
  // A restart of the other router is not a reuse.
  receive(2, null);
  receive(2, [port('old-remote', Y)]);
  assert.deepEqual(reused, []);
  exchange.publish([]);
  receive(2, []);
  const ports = [port('new', X), port('new', Y), port('old', X), port('new', SERVER)];
  const heldDown = () => ports.map((candidate) => exchange.isHeldDown(candidate));
  assert.deepEqual(heldDown(), [true, true, false, false]);
  time.ms += 5000;
  assert.deepEqual(heldDown(), [false, false, false, false]);
  receive(3, [port('new-remote', Y)]);
  assert.deepEqual(reused, [Y]);
});

test('an address is held down if the API server still shows it with another pod', () => {
  const { exchange, addPod } = startNode();
  addPod('before-reboot', 1, [X]);
  addPod('unchanged', 1, [Y]);
  const ports = [port('new', X), port('unchanged', Y)];
  exchange.publish(ports);
  assert.deepEqual(
    ports.map((candidate) => exchange.isHeldDown(candidate)),
    [true, false],
  );
});

test('a node publishes only changes, and withdraws a list that is too long for a record', () => {
  const { exchange, published, env } = startNode();
  const staticPod = formatPodId({ uid: 'a'.repeat(32), namespace: 'a', name: 'b'.repeat(253) });
  const ports = [port('web', X, parseIp('fd00::a20:1')), port(staticPod, Y)];
  exchange.publish(ports);
  exchange.publish([...ports]);
  assert.deepEqual(published.map(decodePodPortsRecord), [{ uid: 1n, nodeName: 'n1', ports }]);
  exchange.publish(Array.from({ length: 1000 }, () => port('x'.repeat(36), X)));
  assert.equal(published[1]?.length, 0);
  assert.match(env.health.list()[0]?.message ?? '', /too many pods/);
  exchange.publish(ports);
  assert.deepEqual(env.health.list(), []);
});

test('a record with an address of an invalid length is rejected', () => {
  const valid = encodePodPortsRecord({ uid: 1n, nodeName: 'n', ports: [port('p', X)] });
  const content = Uint8Array.of(...valid.subarray(0, -5), 3, 10, 32, 0);
  assert.throws(() => decodePodPortsRecord(content), DecodeError);
});

const INTRUDER = { pods: { podSelector: { matchLabels: { name: 'intruder' } } } };

test('an unknown address in the pod range never passes a Deny rule that selects pods', () => {
  const { addPod, addPolicy, isAllowed, cluster } = startNode();
  addPod('server', 1, [SERVER]);
  addPod('friend', 2, [Y]);
  addPod('early', 2, ['10.32.0.3']);
  const node = value(parseNode({ metadata: { name: 'n2' } }, ipv6Mapping));
  cluster.set('nodes', { ...node, bridgeAddresses: [parseIp('10.32.0.4')] });
  const protocols = [{ destinationNamedPort: 'web' }];
  addPolicy({
    ingress: [{ action: 'Deny', from: [INTRUDER], protocols }],
    egress: [{ action: 'Deny', to: [INTRUDER], protocols }],
  });
  // The namespace of the third address is unknown, so its labels could match the rule.
  const peers = [X, Y, '10.32.0.3', '10.32.0.4', '192.0.2.1'];
  const expected = [false, true, false, true, true];
  assert.deepEqual(
    peers.map((peer) => isAllowed(peer, SERVER)),
    expected,
  );
  assert.deepEqual(
    peers.map((peer) => isAllowed(SERVER, peer)),
    expected,
  );
  assert.equal(isAllowed(X, SERVER, 81), true);
});

test('an unknown pod does not skip a Pass rule and reach a later Accept rule', () => {
  const { addPod, addPolicy, isAllowed } = startNode();
  addPod('server', 1, [SERVER]);
  const accept = { action: 'Accept', to: [{ networks: ['0.0.0.0/0'] }] };
  addPolicy({ egress: [{ action: 'Pass', to: [INTRUDER] }, accept] });
  assert.equal(isAllowed(SERVER, X), false);
});

test('the ranges of a host outside the cluster hold no pods', () => {
  const { addPolicy, cluster, exchange, ranges, receive } = startNode();
  addPolicy({});
  cluster.set('nodes', value(parseNode({ metadata: { name: 'n2' } }, ipv6Mapping)));
  // Peer 2 is a node without a record, peer 3 is not a node, and peer 4 is absent.
  const bounds = [0, 64, 96, 130, 256];
  for (const [index, end] of bounds.slice(1).entries()) {
    const start = bounds[index] ?? 0;
    const peer = (index + 1) as PeerName;
    ranges.push({ token: (parseIpv4('10.32.0.0') + start) as Ipv4, size: end - start, peer });
  }
  const podRanges = (): string[] => cluster.podRanges.map(formatCidr);
  exchange.check();
  assert.deepEqual(
    podRanges().flatMap((range) => range.split('10.32.0.').slice(1)),
    ['0/26', '64/27', '130/31', '132/30', '136/29', '144/28', '160/27', '192/26'],
  );
  receive(3, []);
  exchange.check();
  assert.deepEqual(podRanges(), ['10.32.0.0/24', 'fd00::a20:0/120']);
});

test('a denied pod never passes, however late the API server and its own record are', async () => {
  const step = fc.record({
    address: fc.constantFrom(X, Y),
    isIntruder: fc.boolean(),
    // How much of the pod's life this node hears about, and in time.
    api: fc.constantFrom('nothing', 'pending', 'running'),
    isRecordLate: fc.boolean(),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 8 }), (steps) => {
      const { addPod, addPolicy, isAllowed, receive } = startNode();
      addPod('server', 1, [SERVER]);
      const matchExpressions = [
        { key: 'name', operator: 'NotIn', values: steps.map((_, at) => `friend${at}`).concat('x') },
      ];
      addPolicy({
        ingress: [{ action: 'Deny', from: [{ pods: { podSelector: { matchExpressions } } }] }],
      });
      const owners = new Map<Ip, string>();
      const deliver = () =>
        receive(
          2,
          [...owners].map(([address, pod]) => port(pod, address)),
        );
      for (const [at, { address, isIntruder, api, isRecordLate }] of steps.entries()) {
        // The hold-down lets the release arrive. The API server never reports the deletion.
        owners.delete(address);
        deliver();
        const name = `${isIntruder ? 'intruder' : 'friend'}${at}`;
        owners.set(address, name);
        if (api !== 'nothing') addPod(name, 2, api === 'running' ? [address] : []);
        if (!isRecordLate) deliver();
        const isKnown = api !== 'nothing' && !isRecordLate;
        assert.equal(isAllowed(address, SERVER), isKnown && !isIntruder);
      }
    }),
  );
});
