/** Tests how the chaos test judges problem codes, and which violations it marks as unsafe. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { expectHealth as expectNodeHealth } from '../../chaos/cluster/expected-health.ts';
import { createModel as createCluster } from '../../chaos/cluster/model.ts';
import { createSites } from '../../chaos/environment.ts';
import { listMissingGrants } from '../../chaos/expected-grants.ts';
import { expectHealth } from '../../chaos/expected-health.ts';
import { expectPublication } from '../../chaos/expected-traffic.ts';
import { findStep } from '../../chaos/generator.ts';
import { createModel, gossip, hostById, type Model } from '../../chaos/model.ts';
import { splitGrant } from '../../chaos/offered-fixes.ts';
import { foundNetwork } from '../../chaos/operations.ts';
import { compareCodes, type ExpectedHealth, parseProblems } from '../../chaos/problem-codes.ts';
import { mayInterruptLinks } from '../../chaos/recovery.ts';
import { formatFailure } from '../../chaos/report.ts';
import { violation } from '../../chaos/violation.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';

/** Returns the model of two hosts after the given steps. */
function modelAfter(...lines: string[]): Model {
  const model = createModel(createSites([{ size: 2, siteKind: 'public' }]));
  foundNetwork(model).apply?.();
  for (const line of lines) {
    const [operation = '', ...words] = line.split(' ');
    const step = findStep(model, { operation, title: words.join(' ') });
    assert.ok(step, line);
    step.apply?.();
    model.mayHaveLostProbes ||= mayInterruptLinks(operation);
    gossip(model);
  }
  return model;
}

/** Returns what the admin should report after a worker has joined, and after the given steps. */
function expectAfter(...lines: string[]): ExpectedHealth {
  const model = modelAfter('join host2 through host1 as worker', ...lines);
  return expectHealth(model, hostById(model, 'host1'), 'status');
}

function judge(expected: ExpectedHealth, ...codes: string[]): string[] {
  const reported = codes.map((code) => ({ code, subject: '', message: '', fix: null }));
  return compareCodes('status', 'host1', expected, reported).map(({ kind }) => kind);
}

test('a poor link is a false alarm until the network has had a fault', () => {
  assert.deepEqual(judge(expectAfter()), []);
  assert.deepEqual(judge(expectAfter(), 'poor-link'), ['status-false-alarm']);
  assert.deepEqual(judge(expectAfter('flap-link host2'), 'poor-link'), []);
});

test('a tolerated warning does not count as the report of a problem', () => {
  assert.deepEqual(judge(expectAfter('kill host2'), 'poor-link'), ['status-false-ok']);
});

test('each of several problems needs its own report', () => {
  const expected = expectAfter('attach w1 as db on host1', 'set-port-down w1', 'kill host2');
  assert.deepEqual(judge(expected, 'router-stopped'), ['status-false-ok']);
  assert.deepEqual(judge(expected, 'router-stopped', 'bridge-misconfigured'), []);
});

test('an absent router does not excuse an unrelated code', () => {
  for (const step of ['stop host2', 'kill host2']) {
    const kinds = judge(expectAfter(step), 'router-stopped', 'protection-failed');
    assert.deepEqual(kinds, ['status-false-alarm']);
  }
});

test('a published port that a rule closes, or whose host is down, must be reported', () => {
  const publish = 'publish tcp of host2 on host1 by host1';
  assert.deepEqual(judge(expectAfter(publish), 'publication-failed'), ['status-false-alarm']);
  assert.deepEqual(judge(expectAfter(publish, 'stop host2')), ['status-false-ok']);
  const protect = 'allow nobody host2-0 by host1';
  const close = 'allow host1 host2-0:80 by host1';
  for (const order of [(rule: string) => [publish, rule], (rule: string) => [rule, publish]]) {
    assert.deepEqual(judge(expectAfter(...order(close))), ['status-false-ok']);
    assert.deepEqual(judge(expectAfter(...order(protect))), []);
  }
});

test('a former admin lacks the grant for a name in a rule, unless it ran that name at the hand-over', () => {
  const model = modelAfter(
    'attach w1 as web on host1',
    'allow web db by host1',
    'hand-over host1 to host2',
    'attach w2 as db on host1',
    'attach w3 as api on host1',
  );
  assert.deepEqual(listMissingGrants(model, hostById(model, 'host1')), ['db']);
});

const JOIN_WITHOUT_GRANTS = 'join-without-grants host2 through host1 with a token of host1';

test('a target that runs only without its grant may be reported as unmatched on other hosts', () => {
  const model = modelAfter(
    JOIN_WITHOUT_GRANTS,
    'allow any db by host1',
    'attach w1 as db on host2',
  );
  const judgeOn = (id: string, ...codes: string[]) =>
    judge(expectHealth(model, hostById(model, id), 'status'), ...codes);
  assert.deepEqual(judgeOn('host1', 'rule-unmatched'), []);
  assert.deepEqual(judgeOn('host2', 'grant-missing', 'rule-unmatched'), ['status-false-alarm']);
});

test('a publication fails once its server ignores the name, and a replica leaves its target open', () => {
  const resultAfter = (...lines: string[]) => {
    const publish = ['attach w1 as web on host2', 'publish tcp of w1 on host1 by host1'];
    const model = modelAfter(JOIN_WITHOUT_GRANTS, ...publish, ...lines);
    return model.seenPublications.map((each) => expectPublication(model, each).result);
  };
  assert.deepEqual(resultAfter('attach w2 as web on host1'), ['broken']);
  assert.deepEqual(resultAfter('attach w2 as web on host2'), ['open']);
  assert.deepEqual(resultAfter('attach w2 as web on host2', 'set-port-down w2'), ['unspecified']);
});

test('advice to grant several names is split into the grants that the model has', () => {
  const host = hostById(modelAfter(), 'host1');
  const split = (command: string) => splitGrant({ host, command }).map((fix) => fix.command);
  assert.deepEqual(split('weave grant host2 db web'), [
    'weave grant host2 db',
    'weave grant host2 web',
  ]);
  assert.deepEqual(split('weave grant --remove host2 db'), ['weave grant --remove host2 db']);
});

test('only the node that cannot reach the API server reports a failed watch', () => {
  const model = createCluster();
  model.faults.push({ kind: 'blocked', node: 'node-1' });
  const blocked = expectNodeHealth(model, 'node-1');
  const other = expectNodeHealth(model, 'node-2');
  assert.deepEqual(judge(blocked, 'watch-failed'), []);
  assert.deepEqual(judge(blocked, 'clock-skew'), ['status-false-ok', 'status-false-alarm']);
  assert.deepEqual(judge(other, 'watch-failed'), ['status-false-alarm']);
});

test('without the API server, only a router that has restarted may be unready', () => {
  const model = createCluster();
  model.faults.push({ kind: 'api-down', node: 'node-1', restartedNodes: ['node-2'] });
  const judgeOn = (node: string): string[] =>
    judge(expectNodeHealth(model, node), 'watch-failed', 'not-ready');
  assert.deepEqual(judgeOn('node-1'), ['status-false-alarm']);
  assert.deepEqual(judgeOn('node-2'), []);
});

test('output without a list of problems is not read as healthy', () => {
  const outputs = ['no router', '{}', '{"problems":[]}', '{"WeaveNet":{"problems":[]}}'];
  assert.deepEqual(outputs.map(parseProblems), [null, null, [], []]);
});

test('a leak, duplicate address or crash is marked, even among too many violations to show', () => {
  const isMarked = (last: string): boolean => {
    const kinds = [...Array<string>(20).fill('wrong-name'), last];
    const violations = kinds.map((kind) => violation(kind, '', ''));
    const result = { steps: [], commands: [], violations, fixes: { pasted: 0, skipped: 0 } };
    return formatFailure('a.json', result).includes(SAFETY_VIOLATION);
  };
  const unsafe = ['leak', 'breach', 'policy-bypassed:pod', 'duplicate-address', 'router-crashed'];
  assert.deepEqual([...unsafe, 'status-false-ok', 'no-connection:tcp'].filter(isMarked), unsafe);
});
