/**
 * Runs a selection of the upstream Kubernetes conformance, network policy and dual-stack tests on a
 * cluster that uses the Weave Net manifests. Requires statically linked `e2e.test`, `agnhost` and
 * CoreDNS binaries.
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { Family } from '../../lib/core/ip.js';
import { Cluster, manifestText } from '../support/cluster/cluster.js';
import { COREDNS_IMAGE, installDns } from '../support/cluster/dns.js';
import { buildProgramImage, buildTestImage, missingTestTools } from '../support/cluster/images.js';
import { findProgram, requirePrograms } from '../support/cluster/programs.js';
import { Lab } from '../support/lab/lab.js';
import { requireTun } from '../support/requirements.js';
import { THOROUGH_VARIABLE } from '../support/thoroughness.js';
import { waitFor } from '../support/wait.js';

/** A subset of the network policy tests. The full set takes an hour. */
const POLICIES = [
  'should support a .default-deny-ingress. policy',
  'should support a .default-deny-all. policy',
  'should enforce policy based on PodSelector and NamespaceSelector',
  'should enforce egress policy allowing traffic to a server in a different namespace',
  'should enforce except clause while egress access to server in CIDR block',
  'should allow ingress access from updated pod',
];
const CONFORMANCE = [
  'validates that there is no conflict between pods with same hostPort',
  'should function for (intra|node)-pod communication',
  'should provide DNS for (services|pods for Subdomain)',
  'should have session affinity work for NodePort service',
  'should serve endpoints on same port and different protocols',
  'should proxy through a service and a pod',
];
const DUAL_STACK = [
  'should be able to reach pod on ipv4 and ipv6 ip',
  'should create (a|pod|service)',
  'should have at least one dual-stack node',
  'should function for (pod-Service: http|node-Service: udp)',
];
const isThorough = process.env[THOROUGH_VARIABLE] !== undefined;
/** This limit is below the test runner's, so that a timeout still reports the suite's output. */
const TIMEOUT_MS = (isThorough ? 178 : 18) * 60_000;
const oneOf = (titles: readonly string[]): string => (isThorough ? '' : `(${titles.join('|')})`);

async function checkNetwork(t: TestContext, families: readonly Family[]): Promise<void> {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const [suite, coredns] = ['e2e.test', 'coredns'].map(findProgram);
  const missing = [...missingTestTools(), ...(coredns == null ? ['coredns'] : [])];
  if (suite == null || coredns == null || missing.length > 0) {
    t.skip(`needs ${missing.join(', ')} beside the other programs of Kubernetes`);
    return;
  }
  const lab = new Lab();
  try {
    await lab.withLogsOnFailure(t, async () => {
      const cluster = await Cluster.start(lab, programs, {
        nodes: 2,
        families,
        images: (folder) => [
          buildTestImage(folder),
          buildProgramImage(folder, coredns, [COREDNS_IMAGE]),
        ],
      });
      await cluster.apply(manifestText('base/weave-net.yaml'));
      await cluster.waitRollout();
      await installDns(cluster, { program: coredns, folder: lab.folder });
      const podIps = await waitFor('the address of a pod', 60_000, async () => {
        const [pod] = await cluster.pods('kube-system', 'k8s-app=kube-dns');
        return pod?.status.podIPs;
      });
      // The API server runs outside the nodes in this test, so it needs a route to the pods through
      // a node.
      for (const node of cluster.nodes.slice(0, 1)) {
        const exec = ['exec', '-n', 'kube-system', await cluster.podOn(node), '-c', 'weave', '--'];
        await cluster.kubectlOk(...exec, '/home/weave/weave', '--local', 'expose');
      }
      for (const [index, { ip }] of podIps.entries()) {
        const network = ip.includes(':') ? `${ip}/64` : '10.32.0.0/12';
        const gateway = cluster.nodes[0]?.addresses[index] ?? '';
        await cluster.run(['ip', 'route', 'add', network, 'via', gateway]);
      }
      const { code, stdout, stderr } = await cluster.run(
        [
          ...[suite, '--provider=skeleton', '--node-os-distro=custom', '--ginkgo.no-color'],
          ...[`--kubeconfig=${cluster.kubeconfig}`, '--ginkgo.v'],
          `--ginkgo.focus=Netpol.*${oneOf(POLICIES)}`,
          `--ginkgo.focus=sig-network.*${oneOf(CONFORMANCE)}.*\\[Conformance\\]`,
          `--ginkgo.focus=IPv6DualStack.*${oneOf(DUAL_STACK)}`,
          // Many kernels lack SCTP support.
          '--ginkgo.skip=SCTP',
        ],
        { timeoutMs: TIMEOUT_MS },
      );
      const summary = /Ran \d+ of .*?Skipped/s.exec(stdout)?.[0];
      t.diagnostic(summary ?? `${stdout}${stderr}`.slice(-5000));
      for (const [line] of stdout.matchAll(/^.*\[(?:FAIL|PANICKED)\].*$/gm)) t.diagnostic(line);
      assert.equal(code, 0);
      assert.match(summary ?? '', /Ran [1-9]/);
    });
  } finally {
    lab.close();
  }
}

test('a dual-stack cluster passes the upstream Kubernetes network tests', (t) =>
  checkNetwork(t, [4, 6]));
test('an IPv6-only cluster passes the upstream Kubernetes network tests', async (t) => {
  if (isThorough) await checkNetwork(t, [6]);
  else t.skip('needs --thorough');
});
