/**
 * Runs a series of attacks from an authenticated peer while the mesh carries normal traffic.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *                   └── hostile 198.51.100.66
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { addAddresses, underlayAddresses } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { run } from '../../support/shell.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { waitFor } from '../../support/wait.ts';

const AGENT = join(import.meta.dirname, '../../support/traffic/hostile-agent.ts');
const ATTACK_MS = searchSize(2_000, 6_000);
/**
 * Generous, because the router must first drain the attack from its socket buffers, on as few as
 * two cores.
 */
const API_DEADLINE_MS = 30_000;
const VERBS = [
  ...['strangers', 'partial', 'topology', 'invented', 'surrogates', 'control', 'deaf', 'churn'],
];
/** The sum of the memory limits in mesh/README.md, plus V8 overhead. */
const MAX_RESIDENT_BYTES = 1536 * 1024 * 1024;

e2e(
  'attacks from an authenticated peer neither crash the router nor interrupt traffic',
  [],
  async (lab, t) => {
    // The attacker uses the legacy protocol, which is refused over IPv6.
    const { hosts, switchNetns } = switchedHosts(lab, 2, { underlay: '4' });
    const [h1, h2] = hosts as [Host, Host];
    await startMesh(hosts, {
      password: PASSWORD,
      args: ['--no-discovery', '--ipalloc-range=10.32.0.0/12'],
    });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    const netns = lab.addNetns('hostile');
    lab.addVethPair({ netns: switchNetns, device: 'hostile' }, { netns, device: 'eth0' }, 1500);
    lab.ip(switchNetns, ['link set hostile master br0']);
    lab.ip(netns, addAddresses(underlayAddresses(66, '4'), 'eth0'));
    const pid = h1.router?.pid;
    for (const verb of VERBS) {
      const argv = [
        'ip',
        'netns',
        'exec',
        netns,
        process.execPath,
        AGENT,
        verb,
        h1.address,
        '6783',
      ];
      const attack = run([...argv, PASSWORD, `${ATTACK_MS}`], { timeoutMs: 60_000 });
      const during = await w1.ping(w2.address, { count: 30 });
      const { code, stdout, stderr } = await attack;
      assert.equal(code, 0, stderr);
      const attackEndMs = performance.now();
      const body = await waitFor(
        'metrics',
        API_DEADLINE_MS,
        async () => (await h1.api('GET', '/metrics')).body,
      );
      const delay = /weave_event_loop_delay_seconds\{statistic="max"\} (\S+)/.exec(body)?.[1];
      const resident = h1.residentBytes();
      const answerMs = Math.round(performance.now() - attackEndMs);
      const facts =
        `${Math.round(resident / 1e6)} MB, longest turn ${delay} s, ` + `API after ${answerMs} ms`;
      t.diagnostic(`${verb} ${stdout.trim()}: ${facts}, ${during.received} of 30 pings`);
      assert.ok(
        h1.router?.running() && h1.router.pid === pid,
        `${verb}: the router exited or restarted`,
      );
      assert.ok(resident < MAX_RESIDENT_BYTES, `${verb}: ${resident} bytes in use`);
      assert.ok(
        during.received >= 27,
        `${verb}: too much loss during the attack: ${during.output}`,
      );
      await h1.waitEstablished(h2, API_DEADLINE_MS);
    }
    const { body } = await h1.api('GET', '/metrics');
    assert.match(
      body,
      /event="topology-keyless-peers-refused"\} [1-9]/,
      'the router processed the hostile messages',
    );
  },
);
