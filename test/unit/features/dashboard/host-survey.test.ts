/** Tests whom the survey asks, what it concludes, and how the overview words the result. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostSurvey } from '../../../../features/dashboard/host-survey.ts';
import { MAX_SURVEYED_HOSTS, type SurveyedHost } from '../../../../lib/api/host-survey.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { buildDashboardOverview } from '../../../../lib/health/build-overview.ts';
import {
  idleClaims,
  nameOf,
  nicknameOf,
  type SimulatedFaults,
  syntheticReportWithRoles,
} from '../../../support/browser/synthetic-network.ts';

function createSurvey(count: number, abilities: Record<number, 'maybe' | 'no'> = {}) {
  const asked: [peer: number, id: number, digest: string][] = [];
  const survey = new HostSurvey({
    listHosts: () => Array.from({ length: count }, (_, at) => (at + 1) as PeerName),
    canAnswer: (peer) => abilities[peer] ?? 'yes',
    isDeliveryChecked: () => true,
    ask: (...question) => asked.push(question),
  });
  const answer = (peer: number, nowMs: number, changes = {}) => {
    const [, id = 0] = asked.findLast(([to]) => to === peer) ?? [];
    const claims = structuredClone({ ...idleClaims(), atMs: nowMs, ...changes });
    survey.handleAnswer(peer as PeerName, { id, digest: 'd', claims: claims as never }, nowMs);
  };
  const checks = (nowMs: number) => survey.report(nowMs)?.map(({ check }) => check);
  return { survey, asked, answer, checks };
}

test('nothing is asked or reported unless a user looks', () => {
  const { survey, asked, answer } = createSurvey(2);
  assert.deepEqual([survey.report(0), asked], [null, []]);
  survey.startRound(0);
  answer(1, 1);
  assert.equal(survey.report(1)?.length, 2);
  assert.equal(survey.report(60_000), null);
});

test('only a host that could answer is silent, and the others delay only the first round', () => {
  const { survey, asked, answer, checks } = createSurvey(4, { 3: 'maybe', 4: 'no' });
  survey.startRound(0);
  assert.deepEqual(
    asked.map(([peer]) => peer),
    [1, 2, 3],
  );
  answer(1, 10);
  assert.deepEqual(checks(10), ['checked', 'unchecked', 'unchecked', 'unchecked']);
  assert.deepEqual(checks(3000), ['checked', 'silent', 'unchecked', 'unchecked']);
  survey.startRound(4000);
  answer(1, 4010);
  assert.equal(survey.isWaiting(4010), true);
  answer(2, 4020);
  assert.equal(survey.isWaiting(4020), false);
  survey.startRound(5000);
  assert.deepEqual(checks(8000)?.slice(0, 2), ['silent', 'silent']);
  assert.equal(survey.report(8000)?.[0]?.claims, null, 'an old answer counts');
});

test("rates follow the answering host's clock, and its workloads are sent once", () => {
  const { survey, asked, answer } = createSurvey(1);
  const workloads = [{ id: 'web', name: 'web', addresses: ['10.32.0.2'], isOff: false }];
  survey.startRound(0);
  answer(1, 900, { atMs: 1000, workloads });
  const traffic = { bytesSent: 1e6, bytesReceived: 2e6 };
  // The second of these answers is a cached copy.
  for (const nowMs of [1000, 2000]) {
    survey.startRound(nowMs);
    answer(1, nowMs, { atMs: 3000, traffic, workloads: undefined });
    const [host] = survey.report(nowMs) ?? [];
    assert.deepEqual(
      [host?.rates, host?.claims?.workloads],
      [{ sent: 4e6, received: 8e6 }, workloads],
    );
  }
  assert.deepEqual(
    asked.map(([, , digest]) => digest),
    ['', 'd', 'd'],
  );
  survey.startRound(3000);
  answer(1, 3000, { atMs: 5 });
  assert.equal(survey.report(3000)?.[0]?.rates, null, 'a rate across a restart');
});

test('a large network is asked in turns, at a limited pace', () => {
  const { survey, asked } = createSurvey(300);
  for (const nowMs of [0, 1, 2000]) survey.startRound(nowMs);
  assert.equal(asked.length, MAX_SURVEYED_HOSTS);
  for (const nowMs of [3000, 6000]) survey.startRound(nowMs);
  assert.equal(new Set(asked.map(([peer]) => peer)).size, 300);
});

function overviewOf(changes: Record<number, object>, faults: SimulatedFaults = {}) {
  const report = fromServedReport(syntheticReportWithRoles(4, faults));
  const survey = report.survey?.map((host, index): SurveyedHost => {
    const { check = host.check, ...claims } = (changes[index] ?? {}) as Partial<SurveyedHost>;
    return { ...host, check, claims: { ...idleClaims(), ...claims } };
  });
  return buildDashboardOverview({ ...report, encryption: true, survey: survey ?? [] }, []);
}
const about = (index: number, code: string) => ({
  problems: [{ code, severity: 'warning', subject: 'host/x', peer: nameOf(index) }],
});

test('the verdict is a plain OK only if every host was checked', () => {
  const all = 'All 4 hosts are connected';
  assert.deepEqual(overviewOf({}).summary, { level: 'ok', text: all });
  assert.deepEqual(overviewOf({ 2: { check: 'unchecked' } }).summary, {
    level: 'ok',
    text: `${all}; ${nicknameOf(2)} was not checked`,
  });
  assert.deepEqual(overviewOf({ 2: { check: 'silent' } }).summary, {
    level: 'unknown',
    text: `${all}; ${nicknameOf(2)} does not answer`,
  });
  const { encryption } = overviewOf({ 1: { check: 'unchecked' }, 2: { check: 'silent' } });
  assert.equal(encryption, 'enabled, as far as the hosts were checked');
});

test("a problem of two other hosts is listed once, as a worker's claim", () => {
  const { summary, problems } = overviewOf({ 1: about(2, 'over-tcp'), 2: about(1, 'over-tcp') });
  assert.equal(summary.level, 'warning');
  assert.match(summary.text, new RegExp(`between ${nicknameOf(1)} and ${nicknameOf(2)}$`));
  assert.equal(problems.length, 1);
  assert.match(problems[0]?.message ?? '', /^this worker claims .*: traffic to a host uses TCP/);
  assert.match(overviewOf({ 1: about(2, 'later') }).problems[0]?.message ?? '', /: later$/);
});

test('a host that is down is not listed again for each host that misses it', () => {
  const missing = about(3, 'host-unreachable');
  assert.equal(overviewOf({ 1: missing, 2: missing }, { stopped: 3 }).problemCount, 1);
});

test('a link is unencrypted if either end says so', () => {
  const link = (index: number, isEncrypted: boolean) => ({
    links: [{ peer: nameOf(index), isEncrypted, isOverTcp: false, bytesSent: 0, bytesReceived: 0 }],
  });
  const { encryption } = overviewOf({ 1: link(2, false), 2: link(1, true) });
  assert.equal(encryption, `enabled, except on ${nicknameOf(1)} – ${nicknameOf(2)}`);
});
