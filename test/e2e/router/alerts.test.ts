/**
 * Triggers each alert in the shipped alerts.yaml, with a real Prometheus scraping real
 * routers. Only the rules' `for` durations are shortened.
 *
 *   prometheus in [h1] ── switch ── [h2], [h3]
 *
 * @tools prometheus
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { get, type IncomingMessage } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocate, startAllocation } from '../../support/lab/ipam.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PolicyRouters } from '../../support/policies/kernel/routers.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const TOOLS = ['prometheus'];
const DEADLINE_MS = 90_000;
/** Matches the scrape interval. */
const INTERVAL_MS = 1_000;
const RULES = readFileSync(
  join(projectRoot, 'deploy/kubernetes/chart/monitoring/alerts.yaml'),
  'utf8',
);
/** Alerts that have fired. */
const firedAlerts: string[] = [];

interface QueryResponse {
  readonly data: { readonly result: { metric: object; value: [time: number, value: string] }[] };
}

type Faults = Readonly<Record<string, () => Promise<unknown>>>;

/**
 * Runs each function, which must trigger its alert and wait for it, and records the alert as
 * tested.
 */
async function triggerAlerts(faults: Faults): Promise<void> {
  for (const [name, trigger] of Object.entries(faults)) {
    await trigger();
    firedAlerts.push(name);
  }
}

/** Starts Prometheus, and returns helpers that wait for an alert to fire or resolve. */
async function watch(lab: Lab, netns: string, targets: readonly string[]) {
  const file = (name: string): string => join(lab.folder, name);
  writeFileSync(file('alerts.yaml'), RULES.replace(/for: \d+m/g, 'for: 2s'));
  const config = {
    global: { scrape_interval: '1s', evaluation_interval: '1s' },
    rule_files: [file('alerts.yaml')],
    scrape_configs: [{ job_name: 'weave', static_configs: [{ targets }] }],
  };
  writeFileSync(file('prometheus.yml'), JSON.stringify(config));
  const options = [
    `--config.file=${file('prometheus.yml')}`,
    `--storage.tsdb.path=${file('data')}`,
  ];
  lab.start(netns, ['prometheus', ...options], { label: 'prometheus' });
  const sockets = new NamespaceSockets(lab, netns);
  /** Returns one line for each series of the result, in the form `LABELS => VALUE`. */
  const query = async (expression: string): Promise<string> => {
    const request = get({
      path: `/api/v1/query?query=${encodeURIComponent(expression)}`,
      createConnection: () => sockets.connect('127.0.0.1', 9090),
    });
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    const body = await text(response);
    assert.equal(response.statusCode, 200, body);
    const { result } = (JSON.parse(body) as QueryResponse).data;
    return result.map(({ metric, value }) => `${JSON.stringify(metric)} => ${value[1]}`).join('\n');
  };
  /** Returns the firing alerts with this name. An empty `target` matches any instance. */
  const firing = (name: string, target = '', more = ''): Promise<string> => {
    const instance = target === '' ? '' : `,instance="${target}"`;
    return query(`ALERTS{alertstate="firing",alertname=~"${name}"${instance}${more}}`);
  };
  const until = (what: string, isSo: () => Promise<boolean>): Promise<unknown> =>
    waitFor(what, DEADLINE_MS, isSo, INTERVAL_MS);
  await until(
    'scrapes of all targets',
    async () => (await query('count(count_over_time(up[1m]) > 3)')) === `{} => ${targets.length}`,
  );
  return {
    firing,
    fires: (name: string, target: string, more = ''): Promise<unknown> =>
      until(`${name} for ${target}`, async () => (await firing(name, target, more)) !== ''),
    ends: (name: string, target = ''): Promise<unknown> =>
      until(`${name} to resolve`, async () => (await firing(name, target)) === ''),
  };
}

/** Firewall rules that block the mesh ports but leave the metrics port open. */
const CUT_OFF = `
  table inet cut {
    chain ports { th dport 6783-6784 drop; th sport 6783-6784 drop; }
    chain in { type filter hook input priority 0; jump ports; }
    chain out { type filter hook output priority 0; jump ports; }
  }`;

const ARGS = ['--metrics-addr', ':6781', '--ipalloc-range', '10.40.0.0/16'];
const OPTIONS = { password: PASSWORD, args: ARGS };
const at = (host: Host): string => host.at(6781);

e2e(
  'Prometheus alerts fire for isolated hosts, packet loss and flapping connections',
  TOOLS,
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await startMesh(hosts, OPTIONS);
    for (const host of hosts) await allocate(host, 'first');
    const { firing, fires, ends } = await watch(lab, h1.netns, hosts.map(at));
    assert.equal(await firing('.+'), '');
    await triggerAlerts({
      WeaveCutOff: async () => {
        lab.nft(h3.netns, CUT_OFF);
        await fires('WeaveCutOff', at(h3));
        assert.equal(await firing('WeaveCutOff', at(h1)), '');
      },
      WeaveConnectionsFailing: () => fires('WeaveConnectionsFailing', at(h3)),
      WeaveRangeLost: async () => {
        await fires('WeaveRangeLost', at(h3));
        lab.nft(h3.netns, 'delete table inet cut');
        // Reconnect immediately instead of waiting for the backoff.
        await h3.weaveOk('connect', h1.address);
        await ends('WeaveCutOff|WeaveRangeLost');
      },
      WeaveLossy: async () => {
        // Loss is measured only on connections that carry traffic.
        const w1 = await Workload.attach(h1, 'w1', '10.2.0.1/24');
        const w2 = await Workload.attach(h2, 'w2', '10.2.0.2/24');
        lab.start(w1.netns, ['ping', '-i', '0.05', w2.address], { label: 'ping' });
        h2.lose(40);
        await fires('WeaveLossy', at(h1), `,peer="${h2.name}"`);
        h2.heal();
      },
      WeaveConnectionsUnsteady: async () => {
        for (let count = 0; count < 12; count++) {
          await h2.stopRouter('SIGKILL');
          await h2.startRouter({ ...OPTIONS, peers: [h1.address] });
          await h2.waitEstablished(h1);
        }
        await fires('WeaveConnectionsUnsteady', at(h1));
      },
    });
  },
);

e2e(
  'Prometheus alerts fire for blocked allocation, duplicate addresses and router warnings',
  TOOLS,
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    for (const host of [h1, h2]) {
      await host.startRouter(OPTIONS);
      await allocate(host, `first-${host.label}`);
    }
    await h3.startRouter({ ...OPTIONS, args: [...ARGS, '--ipalloc-init', 'consensus=3'] });
    const { firing, fires } = await watch(lab, h1.netns, hosts.map(at));
    assert.equal(await firing('.+'), '');
    await triggerAlerts({
      WeaveNoNewAddresses: async () => {
        // h3 has no quorum, so it cannot initialise the IPAM ring.
        void startAllocation(h3, 'early');
        await fires('WeaveNoNewAddresses', at(h3));
      },
      WeaveProblem: async () => {
        // Hairpin mode would reflect frames back to other hosts, so the router warns about it.
        lab.ip(h1.netns, ['link set vethwe-tap type bridge_slave hairpin on']);
        await fires('WeaveProblem', at(h1), ',code="bridge-misconfigured"');
      },
      WeaveAddressInUseTwice: async () => {
        // The hosts were started separately, and allocated the same address.
        await h2.weaveOk('connect', h1.address);
        await fires('WeaveAddressInUseTwice', at(h2));
      },
    });
  },
);

e2e(
  'Prometheus alerts fire for unenforced or stale policies and for a stopped router',
  TOOLS,
  async (lab) => {
    const cluster = new PolicyRouters(lab, 1);
    // This is the router's own port, not the separate port for policy metrics.
    const target = '127.0.0.1:6782';
    const unrelatedTarget = '127.0.0.1:1';
    cluster.setApi(false);
    await cluster.startRouter(0);
    const { firing, fires, ends } = await watch(lab, cluster.host(0).netns, [
      target,
      unrelatedTarget,
    ]);
    await triggerAlerts({
      WeavePoliciesNotEnforced: async () => {
        await fires('WeavePoliciesNotEnforced', target);
        cluster.setApi(true);
        await cluster.settled();
        await ends('.+', target);
      },
      WeavePoliciesOutdated: async () => {
        cluster.setApi(false);
        await fires('WeavePoliciesOutdated', target);
        assert.equal(await firing('WeavePoliciesNotEnforced', target), '');
      },
      WeaveRouterDown: async () => {
        await cluster.host(0).stopRouter('SIGKILL');
        await fires('WeaveRouterDown', target);
        assert.equal(await firing('.+', unrelatedTarget), '');
      },
    });
  },
);

test('every alert in alerts.yaml is triggered by a test', (t) => {
  if (firedAlerts.length === 0) return t.skip('no alert was tested');
  const all = [...RULES.matchAll(/- alert: (\w+)/g)].map(([, name = '']) => name);
  assert.deepEqual([...firedAlerts].sort(), all.sort());
});
