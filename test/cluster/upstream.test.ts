/**
 * Runs the upstream Kubernetes sig-network tests, including those for network policies, on a
 * cluster that uses the Weave Net manifest. EXCLUSIONS gives the reasons for leaving some out.
 *
 * @safety
 * @suite explore
 * @tools busybox curl dig iptables kubernetes netcat openssl wget
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { Family } from '../../lib/core/ip.ts';
import { reportEvidence } from '../runner/preload-protocol.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { COREDNS_IMAGE, installDns } from '../support/cluster/dns.ts';
import { buildProgramImage, buildTestImages, missingTestTools } from '../support/cluster/images.ts';
import { buildExtras, findProgram, requirePrograms } from '../support/cluster/programs.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { THOROUGH_VARIABLE } from '../support/thoroughness.ts';

/** Maps a regular expression that matches the titles of excluded tests to the reason. */
const EXCLUSIONS: Readonly<Record<string, string>> = {
  'Feature:LoadBalancer': "they need a cloud's load balancer",
  'Provider:GCE': "it needs Google's cloud",
  'Feature:Networking-(IPv4|IPv6|DNS)': 'they need the Internet',
  Disruptive: 'they restart Kubernetes over SSH, which the chaos test does in its own way',
  'Feature:(Networking-Performance|PerformanceDNS)': 'they are benchmarks',
  'Feature:OffByDefault': 'it needs an alpha feature of the API server',
  'DNS configMap nameserver': 'they test how CoreDNS reloads its configuration',
  'KubeProxy should set TCP CLOSE_WAIT': 'it tests a kernel setting that kube-proxy makes',
  'HealthCheckNodePort correctly when ExternalTrafficPolicy changes':
    "it fails: when a node calls its own node port, a pod on another node must see that node's InternalIP. kube-proxy masquerades such a call to the overlay address, and a reply to the InternalIP would leave the tunnel unencrypted. Other overlays fail it too (kubernetes/kubernetes#129221)",
  ...(!existsSync('/proc/net/sctp') && { 'Feature:SCTPConnectivity': 'the kernel lacks SCTP' }),
};
/** A regular expression that selects tests by title. By default, all of them run. */
const SELECTION = process.env['CONFORMANCE_TESTS'] ?? '';
/** The tests mostly wait for pods, so several can share a core. */
const PARALLEL_TESTS = 4;
/** This limit is below the test runner's, so that a timeout still produces a report. */
const TIMEOUT = '80m';

/** One test in Ginkgo's JSON report. */
interface SpecReport {
  readonly ContainerHierarchyTexts: readonly string[] | null;
  readonly LeafNodeText: string;
  readonly State: string;
  /** The reason why the test failed or skipped itself. */
  readonly Failure?: { readonly Message: string };
}

const titleOf = (spec: SpecReport): string =>
  [...(spec.ContainerHierarchyTexts ?? []), spec.LeafNodeText].join(' ');
const countTests = (count: number): string => `${count} ${count === 1 ? 'test' : 'tests'}`;

/** Reports what passed and why the rest did not run. Fails if a test failed or has no reason. */
function checkReport(t: TestContext, all: readonly SpecReport[]): void {
  const selected = new RegExp(`\\[sig-network\\].*(${SELECTION})`);
  const specs = all.filter((spec) => selected.test(titleOf(spec)));
  const reasons = new Map<string, number>();
  const failures: string[] = [];
  for (const spec of specs.filter(({ State }) => State !== 'passed')) {
    const [title, message] = [titleOf(spec), spec.Failure?.Message];
    const pattern = Object.keys(EXCLUSIONS).find((each) => new RegExp(each).test(title));
    if (spec.State !== 'skipped' || (pattern ?? message) === undefined) {
      failures.push(title);
      t.diagnostic(`${spec.State}: ${title}\n${message?.slice(0, 1000)}`);
      continue;
    }
    const reason =
      pattern === undefined
        ? `skipped themselves: "${message?.trim()}"`
        : `excluded by \`${pattern}\`, because ${EXCLUSIONS[pattern]}`;
    reasons.set(reason, (reasons.get(reason) ?? 0) + 1);
  }
  const passed = specs.filter(({ State }) => State === 'passed').length;
  reportEvidence(
    `Upstream sig-network: ${passed} of ${specs.length} passed, ${failures.length} failed`,
  );
  for (const [reason, count] of reasons)
    reportEvidence(`Upstream sig-network, not run: ${countTests(count)} ${reason}`);
  assert.deepEqual(failures, []);
  assert.ok(passed > 0, 'no test passed');
}

async function checkNetwork(t: TestContext, families: readonly Family[]): Promise<void> {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  buildExtras('e2e.test', 'regression-issue-74839');
  const [suite, ginkgo, coredns] = ['e2e.test', 'ginkgo', 'coredns'].map(findProgram);
  const missing = missingTestTools();
  if (suite == null || ginkgo == null || coredns == null || missing.length > 0)
    return t.skip(`needs ginkgo, coredns and ${missing.join(', ')}`);
  const lab = new Lab();
  try {
    await lab.withLogsOnFailure(t, async () => {
      const cluster = await Cluster.start(lab, programs, {
        nodes: 3,
        families,
        controlPlaneOnNode: true,
        nftables: ['node-3'],
        images: (folder) => [
          ...buildTestImages(folder),
          buildProgramImage(folder, coredns, [COREDNS_IMAGE]),
        ],
      });
      await cluster.apply(manifestText('base/weave-net.yaml'));
      await cluster.waitRollout();
      await installDns(cluster, { program: coredns, folder: lab.folder });
      // The tests of topology-aware routing need zones, and Kubernetes ignores control plane nodes.
      await cluster.kubectlOk('label', 'node', 'node-1', 'node-role.kubernetes.io/control-plane-');
      for (const { name } of cluster.nodes)
        await cluster.kubectlOk('label', 'node', name, `topology.kubernetes.io/zone=${name}`);
      const run = cluster.start(
        [
          ...[ginkgo, '--no-color', `--procs=${PARALLEL_TESTS}`, `--timeout=${TIMEOUT}`, '-v'],
          ...[`--output-dir=${lab.folder}`, '--json-report=report.json', '--silence-skips'],
          `--focus=\\[sig-network\\].*(${SELECTION})`,
          ...Object.keys(EXCLUSIONS).map((pattern) => `--skip=${pattern}`),
          ...[suite, '--', '--provider=skeleton', '--node-os-distro=custom', '--num-nodes=3'],
          ...[`--kubeconfig=${cluster.kubeconfig}`, '--dump-logs-on-failure=false'],
        ],
        'upstream',
      );
      await run.ended;
      const [{ SpecReports }] = JSON.parse(readFileSync(join(lab.folder, 'report.json'), 'utf8'));
      checkReport(t, SpecReports);
    });
  } finally {
    lab.close();
  }
}

test('a dual-stack cluster passes the upstream Kubernetes network tests', (t) =>
  checkNetwork(t, [4, 6]));
test('an IPv6-only cluster passes the upstream Kubernetes network tests', async (t) => {
  if (process.env[THOROUGH_VARIABLE] !== undefined) await checkNetwork(t, [6]);
  else t.skip('needs --thorough');
});
