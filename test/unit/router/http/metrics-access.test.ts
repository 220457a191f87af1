/** Tests which clients may read the metrics. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { createMetricsClientFilter } from '../../../../router/http/metrics-access.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import { ApiServer } from '../../../../router/http/server.ts';
import type { RouterConfig } from '../../../../router/options/router-config.ts';
import { fake } from '../../../support/context.ts';

const NODE = '198.51.100.2';
const ipam = { universe: parseCidr('198.18.0.0/16'), ipv6Range: parseCidr('2001:db8:1::/96') };
const PUBLIC = ['203.0.113.9', '::ffff:203.0.113.9', '198.51.100.3', '2001:db8:2::1', ''];
const INSIDE = [
  ...['127.0.0.1', '::1', '::ffff:127.0.0.1', 'fe80::1%eth0', '10.1.2.3', '::ffff:192.168.1.2'],
  ...['100.64.0.1', 'fd00::1', '198.18.0.9', '2001:db8:1::9', NODE, `::ffff:${NODE}`],
];

function listAdmitted(changes: object): string[] {
  const defaults = { metricsClients: [], kubernetes: null, expectNpc: false, ipam };
  const config = fake<RouterConfig>({ ...defaults, ...changes });
  const isAllowed = createMetricsClientFilter(config, (address) => address === NODE);
  return [...INSIDE, ...PUBLIC].filter((address) => isAllowed?.(address) ?? true);
}

test('by default, a node serves metrics only to the cluster and to private addresses', () => {
  assert.deepEqual(listAdmitted({ kubernetes: {} }), INSIDE);
  assert.deepEqual(listAdmitted({ expectNpc: true }), INSIDE);
  assert.deepEqual(listAdmitted({}), [...INSIDE, ...PUBLIC]);
});

test('--metrics-allow admits further networks, inside and outside Kubernetes', () => {
  const metricsClients = [parseCidr('203.0.113.0/24')];
  for (const kubernetes of [null, {}])
    assert.deepEqual(listAdmitted({ kubernetes, metricsClients }), [
      ...INSIDE,
      ...PUBLIC.slice(0, 2),
    ]);
});

test('both metrics listeners refuse a client that is not allowed', async (t) => {
  const address = { kind: 'tcp', host: '127.0.0.1', port: 0 } as const;
  const counters = new ApiRejectionCounters();
  let allowed = '';
  const server = new ApiServer(
    { http: null, status: null, socketPath: null, metrics: address, policyMetrics: address },
    {
      routes: [
        {
          method: 'GET',
          path: '/metrics',
          listeners: ['metrics', 'policy-metrics'],
          handle: async (_request, reply) => void reply.end(),
        },
      ],
      counters,
      lookUpClientUid: null,
      isMetricsClient: (client) => client === allowed,
      log: silentLogger,
    },
  );
  await server.start();
  t.after(() => server.close());
  const scrape = () =>
    Promise.all(server.addresses.map(async (at) => (await fetch(`http://${at}/metrics`)).status));
  assert.deepEqual(await scrape(), [403, 403]);
  assert.deepEqual(counters.rejections(), { 'foreign-address': 2 });
  allowed = '127.0.0.1';
  assert.deepEqual(await scrape(), [200, 200]);
});
