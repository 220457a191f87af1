/**
 * Runs the standard ClusterNetworkPolicy conformance tests of sigs.k8s.io/network-policy-api on a
 * two-node cluster. On the same cluster, it checks that the manifest's RBAC rules let the router
 * report a policy kind that it does not enforce.
 *
 * @safety
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { reportEvidence } from '../runner/preload-protocol.ts';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { type GoTestResult, parseGoTestLog } from '../support/cluster/go-test-log.ts';
import { buildPolicyConformanceImage } from '../support/cluster/images.ts';
import {
  buildExtras,
  findProgram,
  POLICY_API_VERSION,
  requirePrograms,
} from '../support/cluster/programs.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const GROUP = 'policy.networking.k8s.io';
const CRD_FILE = `${GROUP}_clusternetworkpolicies.yaml`;
/** A regular expression that selects conformance tests by name. By default, all of them run. */
const SELECTION = process.env['CONFORMANCE_TESTS'] ?? '';
const HAS_SCTP = existsSync('/proc/net/sctp');

test('the cluster passes the ClusterNetworkPolicy conformance tests', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  buildExtras('e2e.test', 'conformance.test');
  const [suite, agnhost] = ['conformance.test', 'agnhost'].map(findProgram);
  const crd = join(dirname(suite ?? ''), CRD_FILE);
  if (suite == null || agnhost == null || !existsSync(crd)) {
    t.skip('needs Go in PATH, to build conformance.test and agnhost');
    return;
  }
  const lab = new Lab();
  try {
    await lab.withLogsOnFailure(t, async () => {
      const cluster = await Cluster.start(lab, programs, {
        nodes: 2,
        images: (folder) => [buildPolicyConformanceImage(folder, agnhost, HAS_SCTP)],
      });
      await cluster.apply(manifestText('base/weave-net.yaml'));
      await cluster.waitRollout();
      // The routers are already running, so they have to notice the new CRD.
      await cluster.apply(readFileSync(crd, 'utf8'));
      const run = cluster.start(
        [
          ...['env', `KUBECONFIG=${cluster.kubeconfig}`, suite, '-test.v'],
          ...[`-test.run=^TestConformance$/${SELECTION}`, '--cleanup-base-resources=false'],
          ...(HAS_SCTP ? [] : ['-test.skip=/SCTP$']),
        ],
        'conformance',
      );
      await t.test(
        'an unsupported AdminNetworkPolicy produces one Kubernetes event for the whole cluster',
        () => checkUnenforcedKind(cluster),
      );
      await run.ended;
      checkResults(t, parseGoTestLog(readFileSync(run.logPath, 'utf8')));
    });
  } finally {
    lab.close();
  }
});

/** Prints the outcome of each conformance test, and fails on any failure unrelated to SCTP. */
function checkResults(t: TestContext, results: readonly GoTestResult[]): void {
  const subtestsOf = (parent: string) =>
    results.filter(({ name }) => name.startsWith(`${parent}/`));
  const failures = results.filter(
    ({ name, verdict, log }) =>
      verdict === 'FAIL' &&
      (log.includes('Error Trace:') ||
        !subtestsOf(name).some((subtest) => subtest.verdict === 'FAIL')),
  );
  const unexpected = failures.filter((failure) => !stoppedAtSctp(failure));
  const tests = results.filter(({ name }) => name.split('/').length === 2);
  for (const { name, verdict } of tests) {
    const isBroken = unexpected.some((failure) => `${failure.name}/`.startsWith(`${name}/`));
    t.diagnostic(`${verdict === 'FAIL' && !isBroken ? 'NEEDS SCTP' : verdict}: ${name}`);
  }
  const count = (wanted: string): number =>
    tests.filter(({ verdict }) => verdict === wanted).length;
  reportEvidence(
    `ClusterNetworkPolicy conformance ${POLICY_API_VERSION}: ${count('PASS')} tests passed, and ${count('FAIL')} ${unexpected.length === 0 ? 'stopped at an SCTP probe, which the kernel cannot send' : 'failed'}`,
  );
  for (const { name, log } of unexpected) t.diagnostic(`${name}\n${log.slice(-3000)}`);
  assert.deepEqual(
    unexpected.map(({ name }) => name),
    [],
  );
  assert.ok(
    tests.some(({ verdict }) => verdict === 'PASS'),
    'no conformance test passed',
  );
}

/**
 * Reports whether a subtest's only failure is an SCTP probe that this kernel cannot send. Some
 * subtests probe with all three protocols, and stop at the first probe that fails.
 */
function stoppedAtSctp({ log }: GoTestResult): boolean {
  const lastProbe = log.match(/FAILED Command was .*/g)?.at(-1) ?? '';
  const failureCount = log.match(/Error Trace:/g)?.length;
  return !HAS_SCTP && failureCount === 1 && lastProbe.includes('--protocol=sctp');
}

async function checkUnenforcedKind(cluster: Cluster): Promise<void> {
  const plural = 'adminnetworkpolicies';
  const kind = 'AdminNetworkPolicy';
  const schema = { openAPIV3Schema: { type: 'object' } };
  await cluster.apply([
    {
      apiVersion: 'apiextensions.k8s.io/v1',
      kind: 'CustomResourceDefinition',
      metadata: {
        name: `${plural}.${GROUP}`,
        annotations: { 'api-approved.kubernetes.io': 'unapproved, for a test' },
      },
      spec: {
        group: GROUP,
        scope: 'Cluster',
        names: { plural, kind },
        versions: [{ name: 'v1alpha1', served: true, storage: true, schema }],
      },
    },
  ]);
  await cluster.kubectlOk('wait', '--for=condition=Established', `crd/${plural}.${GROUP}`);
  await cluster.apply([{ apiVersion: `${GROUP}/v1alpha1`, kind, metadata: { name: 'old' } }]);
  const poll = (what: string, check: () => Promise<boolean>) => waitFor(what, 120_000, check, 5000);
  for (const node of cluster.nodes) {
    const exec = ['exec', '-n', 'kube-system', await cluster.podOn(node), '-c', 'weave', '--'];
    await poll(`the warning on ${node.name}`, async () => {
      const { stdout } = await cluster.kubectl(...exec, 'weave', 'status');
      return stdout.includes(`${kind} old is not enforced`);
    });
  }
  await poll('the event', async () =>
    (await cluster.kubectlOk('describe', plural, 'old')).includes('PolicyNotEnforced'),
  );
  const selector = '--field-selector=reason=PolicyNotEnforced';
  const events = await cluster.kubectlOk('get', 'events', '-A', selector, '-o', 'name');
  assert.equal(events.trim().split('\n').length, 1, events);
}
