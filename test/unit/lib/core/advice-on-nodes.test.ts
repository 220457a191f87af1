/** Tests that the advice in the DaemonSet's pod suits Kubernetes. */

import assert from 'node:assert/strict';
import { afterEach, test } from 'node:test';
import { setPodState } from '../../../../lib/core/pod-advice.ts';
import {
  CONNECTION_ERRORS,
  type ConnectionError,
  explainConnectionError,
} from '../../../../lib/health/connection-problems.ts';
import { listProblemKinds } from '../../../../scripts/reference/problems.ts';
import { projectRoot } from '../../../support/vectors.ts';
import { fixture } from '../../cli/fixture.ts';

afterEach(() => setPodState());

/** Matches what exists or works only on a standalone host. */
const STANDALONE =
  /\b(re)?launch\b|take-over|weave (reset|rmpeer|stop|join|attach|detach|setup)|systemctl [^']*weave|journalctl|weave\.(yaml|service)|\/etc\/weave|check-config|\b(de|re)?attach\b[^;]*\bworkloads?\b/;

/** The problems whose general advice a node does not print, with the reason. */
const NOT_ON_NODES = {
  'not-at-boot': 'a node does not check its installation',
  'outside-service': 'a node does not check its installation',
  'upgrade-failed': 'a node does not check its installation',
  'workload-settings-lost': "it concerns only a workload that 'weave attach' has attached",
};

const SEE_LOG = /^Kubernetes manages this router/;

function assertSuitsNode(advice: string, label: string): void {
  assert.doesNotMatch(advice.replace(/; outside the cluster, .*/, ''), STANDALONE, label);
}

test('the general advice of every problem suits a node, and changes only in the pod', async () => {
  for (const { code, advice, create } of await listProblemKinds(projectRoot)) {
    setPodState();
    assert.equal(create('subject', 'message').fix?.text, advice);
    if (code in NOT_ON_NODES) continue;
    setPodState('running');
    const text = create('subject', 'message').fix?.text ?? '';
    assertSuitsNode(text, `${code}: ${text}`);
  }
});

test('the advice for every connection error suits a node', () => {
  setPodState('running');
  for (const error of Object.keys(CONNECTION_ERRORS) as ConnectionError[]) {
    for (const membership of ['new', 'cut off', 'connected'] as const) {
      for (const node of ['node-b', undefined]) {
        const parameters = { host: '192.0.2.7', port: 6783, membership, node };
        const text = explainConnectionError(error, 'host/b', parameters).fix?.text ?? '';
        assertSuitsNode(text, `${error}: ${text}`);
        assert.doesNotMatch(text, SEE_LOG, `${error} concerns another host`);
      }
    }
  }
});

test("a host's name does not change which advice it gets", () => {
  setPodState('running');
  for (const error of Object.keys(CONNECTION_ERRORS) as ConnectionError[]) {
    const advise = (host: string) =>
      explainConnectionError(error, 'host/b', { host, port: 6783, membership: 'connected' }).fix
        ?.text ?? '';
    for (const host of ['consensus-1', 'rmpeer', 'kubectl-box', 'check-config'])
      assert.equal(advise(host), advise('plain').replaceAll('plain', host), `${error} ${host}`);
  }
});

test('without a router, weave status and weave doctor say why the pod waits', async (t) => {
  const { weave } = await fixture(t, false);
  const reason = "the Secret is missing; run 'echo $& | kubectl create -f -'";
  setPodState(reason);
  const status = await weave(['status']);
  assert.equal(status.code, 1);
  assert.ok(status.stderr.endsWith(`${reason}\n`), status.stderr);
  const { problems } = JSON.parse((await weave(['doctor', '--output', 'json'])).stdout);
  assert.equal(problems[0].code, 'no-router');
  assert.ok(problems[0].fix.text.endsWith(reason), problems[0].fix.text);
  assert.equal(problems[0].fix.command, null);
  assert.doesNotMatch(status.stderr + problems[0].fix.text, STANDALONE);
});
