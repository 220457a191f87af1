/**
 * Tests `weave npc explain` for destinations that are not pods.
 *
 *   n1 (192.0.2.1, bridge 10.32.0.1): pods client, near
 *   n2 (192.0.2.2, bridge 10.40.0.1): pod far
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { KubernetesApiRequest } from '../../../../../features/kubernetes/client/client.ts';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../../../../features/kubernetes/client/object-fields.ts';
import { ClusterState } from '../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import {
  parseNode,
  parsePod,
  parsePolicy,
} from '../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import type { ObjectParseResult } from '../../../../../features/kubernetes/network-policy/compiler/parse-schemas.ts';
import { explainRequest } from '../../../../../features/kubernetes/network-policy/explain-request.ts';
import type { ExplainContext } from '../../../../../features/kubernetes/network-policy/explain-verdicts.ts';
import { parseCidr } from '../../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.ts';

const [N1, N2, OUTSIDE] = ['192.0.2.1', '192.0.2.2', '192.0.2.99'];
const [CLUSTER_IP, EXTERNAL_IP, BALANCER] = ['10.96.0.7', '203.0.113.1', '203.0.113.2'];
const NEAR = { addresses: ['10.32.0.3'], nodeName: 'n1' };
const FAR = { addresses: ['10.40.0.2'], nodeName: 'n2' };
const CLIENT = { podSelector: { matchLabels: { app: 'client' } } };
const block = (address: string) => ({ ipBlock: { cidr: `${address}/32` } });

function parsed<T>(result: ObjectParseResult<T>): T {
  assert.ok(result.ok);
  return result.value;
}

function createWorld(settings: Partial<ExplainContext> = {}) {
  const cluster = new ClusterState();
  const ipv6Mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00::/96'));
  for (const [name, address, bridge] of [
    ['n1', N1, '10.32.0.1'],
    ['n2', N2, '10.40.0.1'],
  ]) {
    const metadata = { name, annotations: { [BRIDGE_ADDRESS_ANNOTATION]: bridge } };
    const status = { addresses: [{ type: 'InternalIP', address }] };
    cluster.set('nodes', parsed(parseNode({ metadata, status }, ipv6Mapping)));
  }
  const pod = (name: string, nodeName: string, ips: string[], ports: object[] = []) => ({
    metadata: { namespace: 'x', name, labels: { app: name } },
    spec: { nodeName, containers: [{ ports }] },
    status: { podIPs: ips.map((ip) => ({ ip })) },
  });
  const hostPorts = [
    { containerPort: 8080, hostPort: 18_080 },
    { containerPort: 8080, hostPort: 18_081, hostIP: '127.0.0.1' },
  ];
  const pods = [
    pod('client', 'n1', ['10.32.0.2', 'fd00::a20:2']),
    pod('near', 'n1', NEAR.addresses),
    pod('far', 'n2', [...FAR.addresses, 'fd00::a28:2'], hostPorts),
  ];
  for (const object of pods) cluster.set('pods', parsed(parsePod(object)));
  const lists: Record<string, readonly object[]> = {
    pods,
    services: [],
    servicecidrs: [{ spec: { cidrs: ['10.96.0.0/16'] } }],
  };
  // Each page has one item, so that every lookup has to follow the pages.
  const requestJson = async ({ path, query }: KubernetesApiRequest) => {
    const all = lists[path.split('/').at(-1) ?? ''] ?? assert.fail('forbidden');
    const at = Number(query?.get('continue') ?? 0);
    const metadata = at + 1 < all.length ? { continue: `${at + 1}` } : {};
    return { metadata, items: all.slice(at, at + 1) };
  };
  const podSubnet = parseCidr('10.32.0.0/12');
  const defaults = { isSecondNetwork: false, keepsPodSources: true, meshPort: 6783, dnsPort: null };
  const context = { cluster, podSubnet, ipv6Mapping, ...defaults, ...settings };
  const explain = (from: string, to: string, port = '80') =>
    explainRequest(context, { requestJson }, { from, to, port });
  const putPolicy = (name: string, spec: object): void => {
    cluster.set('policies', parsed(parsePolicy({ metadata: { namespace: 'x', name }, spec })));
  };
  return {
    cluster,
    lists,
    explain,
    verdict: async (from: string, to: string, port = '80') =>
      (await explain(from, to, port)).allowed,
    text: async (from: string, to: string, port = '80') =>
      (await explain(from, to, port)).lines.join('\n'),
    /** Lets only these peers reach any pod, and only on the target port. */
    admit: (...from: object[]) => putPolicy('in', { ingress: [{ from, ports: [{ port: 8080 }] }] }),
    limitEgress: (to: object, port: number) =>
      putPolicy('out', {
        ...CLIENT,
        policyTypes: ['Egress'],
        egress: [{ to: [to], ports: [{ port }] }],
      }),
    serve(endpoints: readonly object[], spec: object = {}, ipMode = 'VIP'): void {
      const metadata = { namespace: 'x', name: 'web' };
      const ports = [{ name: 'http', port: 80, targetPort: 'named', nodePort: 30_080 }];
      const addresses = { clusterIPs: [CLUSTER_IP, 'fd00:96::7'], externalIPs: [EXTERNAL_IP] };
      const status = { loadBalancer: { ingress: [{ ip: BALANCER, ipMode }] } };
      lists['services'] = [
        { metadata: { namespace: 'x', name: 'headless' }, spec: { clusterIPs: ['None'] } },
        { metadata, spec: { ...addresses, ports, ...spec }, status },
      ];
      const targets = [
        { name: 'other', port: 9090 },
        { name: 'http', port: 8080 },
      ];
      lists['endpointslices'] = endpoints.map((endpoint) => ({
        metadata,
        ports: targets,
        endpoints: [endpoint],
      }));
    },
  };
}

test("a Service's addresses are evaluated as its backend and target port", async () => {
  const { serve, admit, limitEgress, verdict } = createWorld();
  serve([FAR]);
  limitEgress({ podSelector: {} }, 8080);
  for (const [to, port] of [
    [CLUSTER_IP, '80'],
    [CLUSTER_IP, 'http'],
    [EXTERNAL_IP, '80'],
    [BALANCER, '80'],
    [N1, '30080'],
  ] as const) {
    admit(CLIENT);
    assert.equal(await verdict('x/client', to, port), true, to);
    assert.equal(await verdict('x/near', to, port), false, to);
    assert.equal(await verdict('n1', to, port), false, to);
    admit(block(N1));
    assert.equal(await verdict('x/client', to, port), false, to);
    assert.equal(await verdict('n1', to, port), true, to);
  }
});

test('an address that nodes in two homes share is not taken for either node', async () => {
  const { cluster, admit, explain, verdict } = createWorld();
  const metadata = { name: 'n3', annotations: { [BRIDGE_ADDRESS_ANNOTATION]: '10.44.0.1' } };
  const status = { addresses: [{ type: 'InternalIP', address: N2 }] };
  const mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00::/96'));
  cluster.set('nodes', parsed(parseNode({ metadata, status }, mapping)));
  admit(CLIENT);
  const { allowed, lines, sourceNode } = await explain('n3', 'x/far', '8080');
  assert.deepEqual([allowed, sourceNode], [null, undefined]);
  assert.match(lines.join(), /several nodes have the address 192.0.2.2/);
  assert.equal(await verdict('x/client', N2, '30080'), null);
  const fromBridges = () =>
    Promise.all(['10.40.0.1', '10.44.0.1'].map((from) => verdict(from, 'x/near', '8080')));
  admit(block(N2));
  assert.deepEqual(await fromBridges(), [true, true]);
  admit(block('10.44.0.1'));
  assert.deepEqual(await fromBridges(), [false, true]);
});

test('a port of another node is checked before translation for egress, and after source NAT for ingress', async () => {
  const { serve, admit, limitEgress, verdict, explain } = createWorld();
  const whoIsSeen = async (from: string, port: string): Promise<string[]> => {
    const seen = [];
    for (const address of ['10.32.0.2', N1, N2, OUTSIDE]) {
      admit(block(address));
      if (await verdict(from, N2, port)) seen.push(address);
    }
    return seen;
  };
  serve([FAR]);
  for (const port of ['30080', '18080']) {
    assert.deepEqual(await whoIsSeen('x/client', port), [N1]);
    assert.deepEqual(await whoIsSeen('n1', port), [N1]);
    assert.deepEqual(await whoIsSeen(OUTSIDE, port), [OUTSIDE]);
  }
  serve([NEAR]);
  for (const from of ['x/client', 'x/near', 'n1', OUTSIDE])
    assert.deepEqual(await whoIsSeen(from, '30080'), [N2]);
  admit(block(N2));
  limitEgress({ podSelector: {} }, 8080);
  assert.equal(await verdict('x/client', N2, '30080'), false);
  limitEgress(block(N2), 30_080);
  const { delivery } = await explain('x/client', N2, '30080');
  assert.deepEqual(delivery, { viaNode: 'n2', backends: [{ pod: 'x/near', allowed: true }] });
});

test('a host port is translated only for its address and protocol', async () => {
  const { explain } = createWorld();
  for (const port of ['18081', '18080/udp']) {
    const { delivery } = await explain('x/client', N2, port);
    assert.deepEqual(delivery, { viaNode: 'n2', backends: [] });
  }
});

test('a pod reaches itself through a Service, and a node reaches its own pods', async () => {
  const { serve, admit, verdict } = createWorld();
  serve([NEAR]);
  admit(block(OUTSIDE));
  assert.equal(await verdict('x/near', CLUSTER_IP), true);
  assert.equal(await verdict(N1, CLUSTER_IP), true);
  assert.equal(await verdict(N2, CLUSTER_IP), false);
});

test('a connection is refused without a Service, a port or a usable endpoint', async () => {
  const { serve, explain, verdict } = createWorld();
  const refusal = async (to: string, port = '80') => {
    const { allowed, lines } = await explain('x/client', to, port);
    assert.equal(allowed, false);
    return lines.at(-1) ?? '';
  };
  serve([{ ...FAR, conditions: { ready: false } }]);
  assert.match(await refusal(CLUSTER_IP), /^refused: .* no ready endpoints/);
  assert.match(await refusal(CLUSTER_IP, '80/udp'), /no port 80\/udp, only 80\/tcp/);
  assert.match(await refusal('10.96.0.8'), /no Service has the cluster IP/);
  assert.equal(await verdict('x/client', EXTERNAL_IP, '81'), null);
  serve([FAR]);
  assert.match(await refusal('fd00:96::7'), /no ready endpoints/);
  serve([NEAR, { ...FAR, addresses: ['fd00::a28:2'] }]);
  const { delivery } = await explain('x/client', 'fd00:96::7');
  assert.deepEqual(delivery?.backends, [{ pod: 'x/far', allowed: true }]);
});

test('terminating endpoints are used only if none is ready', async () => {
  const { serve, explain } = createWorld();
  const draining = { ...FAR, conditions: { ready: false, serving: true, terminating: true } };
  const pods = async () =>
    (await explain('x/client', CLUSTER_IP)).delivery?.backends.map(({ pod }) => pod);
  serve([draining]);
  assert.deepEqual(await pods(), ['x/far']);
  serve([draining, NEAR]);
  assert.deepEqual(await pods(), ['x/near']);
});

test('a Local traffic policy limits the backends to those of the entry node', async () => {
  const { serve, verdict, text } = createWorld();
  serve([FAR], { internalTrafficPolicy: 'Local' });
  assert.equal(await verdict('x/client', CLUSTER_IP), false);
  assert.equal(await verdict('n2', CLUSTER_IP), true);
  assert.equal(await verdict(OUTSIDE, N1, '30080'), true);
  serve([FAR], { externalTrafficPolicy: 'Local' });
  assert.equal(await verdict('x/client', CLUSTER_IP), true);
  assert.equal(await verdict(OUTSIDE, N1, '30080'), false);
  assert.equal(await verdict(OUTSIDE, N2, '30080'), true);
  assert.equal(await verdict('n1', N1, '30080'), true);
  assert.match(await text('x/client', N1, '30080'), /\nunknown: .*--cluster-cidr.*$/);
});

test('the verdict is unknown if the backends disagree, or if some were not evaluated', async () => {
  const { serve, limitEgress, explain } = createWorld();
  const many = Array.from({ length: 17 }, (_, at) => ({ addresses: [`198.51.100.${at + 1}`] }));
  serve(many);
  const limited = await explain('x/client', CLUSTER_IP);
  assert.deepEqual([limited.allowed, limited.delivery?.backends.length], [null, 16]);
  // Host-network backends, of which the first is on the client's own node.
  serve([{ addresses: [N1] }, { addresses: [N2] }]);
  limitEgress({ podSelector: {} }, 8080);
  assert.equal((await explain('x/client', CLUSTER_IP)).allowed, false);
  limitEgress(block(N1), 8080);
  const { allowed, lines } = await explain('x/client', CLUSTER_IP);
  assert.equal(allowed, null);
  assert.equal(lines.at(-1), 'unknown: by backend, 1 allowed, 1 denied and 0 unknown');
});

test('the verdict is unknown if it depends on something that the router cannot see', async () => {
  const { serve, verdict, lists } = createWorld();
  serve([FAR]);
  for (const [from, to, port] of [
    [OUTSIDE, BALANCER, '80'],
    [OUTSIDE, CLUSTER_IP, '80'],
    [OUTSIDE, 'x/far', '80'],
    ['10.33.0.1', N2, '30080'],
    ['x/client', '10.40.0.1', '30080'],
    ['x/client', '10.33.0.1', '80'],
    ['x/client', 'fd00::a21:1', '80'],
    ['x/client', '127.0.0.1', '80'],
  ] as const) {
    assert.equal(await verdict(from, to, port), null, `${from} to ${to}`);
  }
  serve([FAR], {}, 'Proxy');
  assert.equal(await verdict('x/client', BALANCER), null);
  serve([FAR], { loadBalancerSourceRanges: ['192.0.2.0/24'] });
  assert.equal(await verdict('x/client', BALANCER), null);
  serve([{ addresses: ['10.33.0.1'] }]);
  assert.equal(await verdict('x/client', CLUSTER_IP), null);
  serve([FAR], { ports: [{ name: 'http', port: 80, nodePort: 18_080 }] });
  assert.equal(await verdict('x/client', N2, '18080'), null);
  assert.equal(await verdict('x/client', OUTSIDE), true);
  delete lists['services'];
  assert.equal(await verdict('x/client', OUTSIDE), null);
  assert.equal(await verdict('x/client', 'x/far'), true);
  assert.equal(await createWorld({ isSecondNetwork: true }).verdict('x/client', CLUSTER_IP), null);
});

test("both possible sources are evaluated if kube-proxy may masquerade a pod's connection", async () => {
  const { serve, admit, verdict } = createWorld({ keepsPodSources: false });
  serve([FAR]);
  admit(CLIENT);
  assert.equal(await verdict('x/client', CLUSTER_IP), null);
  assert.equal(await verdict('x/near', CLUSTER_IP), false);
  admit(CLIENT, block(N1));
  assert.equal(await verdict('x/client', CLUSTER_IP), true);
});

test("a pod's connection to a mesh port is denied, unless it stays on the pod network", async () => {
  const { serve, verdict, text } = createWorld();
  for (const to of [N1, N2, '10.40.0.1', OUTSIDE]) {
    for (const port of ['6783', '6783/udp', '6784/udp', '6804/udp']) {
      assert.equal(await verdict('x/client', to, port), false, `${to} ${port}`);
    }
    assert.equal(await verdict('x/client', to, '6804'), true, to);
  }
  assert.match(await text('x/client', N2, '6783'), /Weave Net's own ports\ndenied$/);
  assert.equal(await verdict('x/client', 'x/far', '6783'), true);
  assert.equal(await verdict('n1', N2, '6783'), true);
  serve([FAR], { ports: [{ name: 'http', port: 6783 }] });
  assert.equal(await verdict('x/client', CLUSTER_IP, '6783'), true);

  const moved = createWorld({ meshPort: 443 });
  assert.equal(await moved.verdict('x/client', N2, '6783'), true);
  assert.equal(await moved.verdict('x/client', N2, '443'), false);
  assert.equal(await moved.verdict('x/client', OUTSIDE, '443'), null);
});

test("a DNS query has no verdict if NodeLocal DNSCache runs on the client's node", async () => {
  const { cluster, serve, limitEgress, verdict, text } = createWorld();
  const runCacheOn = (nodeName: string): void => {
    const metadata = { namespace: 'x', name: nodeName, labels: { 'k8s-app': 'node-local-dns' } };
    cluster.set('pods', parsed(parsePod({ metadata, spec: { nodeName, hostNetwork: true } })));
  };
  serve([FAR], { ports: [{ name: 'http', port: 53 }] });
  limitEgress(block(OUTSIDE), 80);
  const verdicts = () =>
    Promise.all(['169.254.20.10', CLUSTER_IP, 'x/far'].map((to) => verdict('x/client', to, '53')));
  runCacheOn('n2');
  assert.deepEqual(await verdicts(), [false, false, false]);
  runCacheOn('n1');
  assert.deepEqual(await verdicts(), [null, null, false]);
  assert.match(await text('x/client', '169.254.20.10', '53/udp'), /unknown: if x\/n1 listens on/);
  assert.equal(await verdict('x/client', '169.254.20.10', '80'), false);
});

test('a public address that NAT may forward to a node port is not reported as allowed', async () => {
  const world = createWorld();
  world.serve([FAR]);
  world.admit(CLIENT);
  assert.match(await world.text(OUTSIDE, '198.51.100.1', '30080'), /unknown: .* InternalIP/);
  assert.equal(await world.verdict('x/client', '198.51.100.1'), true);
});
