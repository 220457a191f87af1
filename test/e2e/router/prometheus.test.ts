/**
 * Scrapes two routers with a real Prometheus, and runs every query in
 * deploy/kubernetes/chart/monitoring/dashboard.json.
 *
 *   prometheus in [h1] ── switch ── [h2]
 *
 * @tools prometheus
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

/** Metrics that have no series unless network policies are enabled. */
const MAY_BE_EMPTY = /weavenpc_/;

interface Dashboard {
  readonly panels: readonly {
    readonly title: string;
    readonly targets: readonly { readonly expr: string }[];
  }[];
}

e2e(
  "the Grafana dashboard's queries return data for two running routers",
  ['prometheus', 'promtool'],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1] = hosts;
    const args = ['--metrics-addr', ':6781', '--ipalloc-range', '10.40.0.0/16'];
    await startMesh(hosts, { password: PASSWORD, args });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    const targets = hosts.map((host) => host.at(6781));
    const config = {
      global: { scrape_interval: '1s' },
      rule_files: [join(projectRoot, 'deploy/kubernetes/chart/monitoring/alerts.yaml')],
      scrape_configs: [{ job_name: 'weave', static_configs: [{ targets }] }],
    };
    const file = join(h1.folder, 'prometheus.yml');
    writeFileSync(file, JSON.stringify(config));
    const storage = `--storage.tsdb.path=${join(h1.folder, 'prometheus')}`;
    lab.start(h1.netns, ['prometheus', `--config.file=${file}`, storage], { label: 'prometheus' });
    await w1.ping(w2.address, { count: 20, intervalSeconds: 0.05 });
    await h1.weave('dns-lookup', 'nobody');

    const query = async (expression: string): Promise<string> => {
      const argv = ['promtool', 'query', 'instant', 'http://127.0.0.1:9090', expression];
      const { code, stdout, stderr } = await lab.exec(h1.netns, argv);
      assert.equal(code, 0, `${expression}: ${stderr}`);
      return stdout.trim();
    };
    // rate() needs at least two samples.
    await waitFor('two scrapes of both hosts', 60_000, async () =>
      /^\{\} => 2 /.test(await query('count(count_over_time(weave_peers[5m]) > 1)')),
    );
    // Metrics must pass promtool's lint, except for two names inherited from Weave Net 2.
    const { body: input } = await h1.api('GET', '/metrics');
    const { stderr } = await run(['promtool', 'check', 'metrics'], { input });
    const faults = stderr.split('\n').filter((line) => /^(weave|process|nodejs)/.test(line));
    assert.deepEqual(
      faults.filter((line) => !/^weave_ipam_unreachable_(count|percentage) /.test(line)),
      [],
    );
    const text = readFileSync(
      join(projectRoot, 'deploy/kubernetes/chart/monitoring/dashboard.json'),
      'utf8',
    );
    for (const { title, targets: queries } of (JSON.parse(text) as Dashboard).panels) {
      for (const { expr } of queries) {
        const answer = await query(expr.replaceAll('$instance', '.+'));
        if (!MAY_BE_EMPTY.test(expr)) assert.notEqual(answer, '', `${title}: ${expr}`);
      }
    }
    assert.equal(await query('ALERTS{alertstate="firing"}'), '');
  },
);
