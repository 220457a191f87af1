/**
 * Kubernetes' own tests of networks, on a cluster with our manifests: a selection of those that
 * every certified cluster passes, of those for network policies, and of those for both IP families.
 * They are in its program `e2e.test`, and need `agnhost` and CoreDNS, which are built statically as
 * one file each.
 *
 * @tools busybox cni-plugins iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { Family } from '../../core/ip.js';
import { Cluster, manifestText } from '../support/cluster/cluster.js';
import { COREDNS_IMAGE, installDns } from '../support/cluster/dns.js';
import { buildProgramImage, buildTestImage, missingTestTools } from '../support/cluster/images.js';
import { findProgram, requirePrograms } from '../support/cluster/programs.js';
import { Lab } from '../support/lab/lab.js';
import { requireTun } from '../support/requirements.js';
import { THOROUGH_VARIABLE } from '../support/thoroughness.js';
import { waitFor } from '../support/wait.js';

/** All of them take an hour. */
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
const TIMEOUT_MS = isThorough ? 3 * 3600_000 : 20 * 60_000;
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
    await lab.explain(t, async () => {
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
      // Mostly the API server runs on a node. From outside it reaches pods through one.
      const podIps = await waitFor('the address of a pod', 60_000, async () => {
        const [pod] = await cluster.pods('kube-system', 'k8s-app=kube-dns');
        return pod?.status.podIPs;
      });
      // Mostly the API server runs on a node. From outside it reaches pods through one.
      for (const [index, { ip }] of podIps.entries()) {
        const network = ip.includes(':') ? `${ip}/64` : '10.32.0.0/12';
        const gateway = cluster.nodes[0]?.addresses[index] ?? '';
        await cluster.run(['ip', 'route', 'add', network, 'via', gateway]);
      }
      const { code, stdout, stderr } = await cluster.run(
        [
          ...[suite, '--provider=skeleton', '--node-os-distro=custom', '--ginkgo.no-color'],
          ...[`--kubeconfig=${join(lab.folder, 'keys/admin.conf')}`, '--ginkgo.v'],
          `--ginkgo.focus=Netpol.*${oneOf(POLICIES)}`,
          `--ginkgo.focus=sig-network.*${oneOf(CONFORMANCE)}.*\\[Conformance\\]`,
          `--ginkgo.focus=IPv6DualStack.*${oneOf(DUAL_STACK)}`,
          // Many kernels lack it.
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

test('the network passes the tests of Kubernetes', (t) => checkNetwork(t, [4, 6]));
test('and with IPv6 only', async (t) => {
  if (isThorough) await checkNetwork(t, [6]);
  else t.skip('needs --thorough');
});
