/** Tests which of the other nodes' addresses a node's pods reach through the overlay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../../../../features/kubernetes/client/object-fields.ts';
import { formatAnnouncement, NodeList } from '../../../../../features/kubernetes/node/node-list.ts';
import { planNodeRoutes } from '../../../../../features/kubernetes/node/node-routes.ts';
import { parseCidr } from '../../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.ts';

interface NodeOptions {
  readonly external?: string;
  /** The message of the NetworkUnavailable condition. By default, it announces the InternalIPs. */
  readonly message?: string;
  readonly isReady?: boolean;
}

/** Returns the Node `nN`, whose bridge address is 10.32.0.N. */
const node = (number: number, ips: readonly string[], options: NodeOptions = {}): object => ({
  metadata: {
    name: `n${number}`,
    annotations: { [BRIDGE_ADDRESS_ANNOTATION]: `10.32.0.${number}` },
  },
  status: {
    addresses: [
      ...ips.map((address) => ({ type: 'InternalIP', address })),
      { type: 'ExternalIP', address: options.external ?? '' },
    ],
    conditions: [
      { type: 'Ready', status: options.isReady === false ? 'Unknown' : 'True' },
      {
        type: 'NetworkUnavailable',
        status: 'False',
        message: options.message ?? formatAnnouncement(ips),
      },
    ],
  },
});

/** Returns the plan of n1, with each route as text. */
function plan(...objects: object[]) {
  const nodes = new NodeList(() => {});
  nodes.replaceAll(objects);
  const mapping = new Ipv4ToIpv6Mapping(parseCidr('fd00::/96'));
  const { routes, sources } = planNodeRoutes(nodes.states ?? assert.fail(), 'n1', mapping);
  return { routes: routes.map(({ address, via }) => `${address} ${via ?? 'refused'}`), sources };
}

const LOCAL = node(1, ['192.0.2.1']);
const FORMER_VERSION = { message: 'Weave pod has set this' };

test("another node's addresses lead to its bridge in both families, from this node's InternalIP", () => {
  assert.deepEqual(
    plan(node(1, ['192.0.2.1', '2001:db8::1']), node(2, ['192.0.2.2', '2001:db8::2'])),
    {
      routes: ['192.0.2.2 10.32.0.2', '2001:db8::2 fd00::a20:2'],
      sources: ['192.0.2.1', '2001:db8::1'],
    },
  );
});

test('a node with an earlier version stays on the underlay, but one that is down does not', () => {
  const { routes } = plan(
    LOCAL,
    node(2, ['192.0.2.2'], FORMER_VERSION),
    node(3, ['192.0.2.3'], { isReady: false }),
  );
  assert.deepEqual(routes, ['192.0.2.3 10.32.0.3']);
});

test('an ExternalIP is routed only if its node has announced it', () => {
  const external = '203.0.113.2';
  assert.equal(plan(LOCAL, node(2, ['192.0.2.2'], { external })).routes.length, 1);
  const message = formatAnnouncement([external]);
  assert.deepEqual(plan(LOCAL, node(2, [], { external, message })).routes, [
    `${external} 10.32.0.2`,
  ]);
});

test('a node attracts no address that its Node lacks, and no link-local or loopback address', () => {
  const message = formatAnnouncement(['192.0.2.99']);
  const others = [
    node(2, ['192.0.2.2'], { message }),
    node(3, ['169.254.169.254']),
    node(4, ['127.0.0.1']),
  ];
  assert.deepEqual(plan(LOCAL, ...others).routes, []);
});

test('an address that two Ready nodes share is refused', () => {
  const routesWith = (options: NodeOptions) =>
    plan(LOCAL, node(2, ['192.168.1.2'], options), node(3, ['192.168.1.2'])).routes;
  assert.deepEqual(routesWith({}), ['192.168.1.2 refused']);
  assert.deepEqual(routesWith(FORMER_VERSION), ['192.168.1.2 refused']);
  assert.deepEqual(routesWith({ isReady: false }), ['192.168.1.2 10.32.0.3']);
});

test('a node does not send from an address to which the other nodes could not reply', () => {
  const nothing = { routes: [], sources: [] };
  assert.deepEqual(plan(LOCAL, node(2, ['192.0.2.1'], { isReady: false })), nothing);
  assert.deepEqual(plan(node(1, ['192.0.2.1'], FORMER_VERSION)), nothing);
});
