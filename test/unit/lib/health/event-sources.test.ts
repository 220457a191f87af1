/** Checks that every source of events produces only short lines without advice. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OfferEventTracker } from '../../../../features/gateway/lan/offer-event-tracker.ts';
import {
  HEALTH_LEVELS,
  HOST_STATES,
  type NetworkEvent,
} from '../../../../lib/api/network-overview.ts';
import { formatEvent } from '../../../../lib/api/overview-format.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { CONTAINER_HEALTH_STATES } from '../../../../lib/core/containers.ts';
import { OPERATION_FAILED } from '../../../../lib/core/problems.ts';
import { buildNetworkSnapshot } from '../../../../lib/health/build-overview.ts';
import { NetworkEventLog } from '../../../../lib/health/network-event-log.ts';
import { findSources } from '../../../../scripts/reference/sources.ts';
import { syntheticReport } from '../../../support/browser/synthetic-network.ts';
import { testContext } from '../../../support/context.ts';
import { projectRoot } from '../../../support/vectors.ts';
import { addRule, MemberRig, nameOf } from '../../features/membership/member-rig.ts';

const MAX_CHARS = 72;
/** Matches a second clause, a quoted command or an instruction. */
const ADVICE = /[;:'`\n]|\b(run|weave|check|see)\b/;
const PROBLEM = OPERATION_FAILED.create('rules/db', "it failed: run 'weave allow --remove'");
const SNAPSHOT = buildNetworkSnapshot(fromServedReport(syntheticReport(3)));

/** Returns the events of a network that alternates between health and each of the changes. */
function logChanges(changes: readonly object[]): NetworkEvent[] {
  const log = new NetworkEventLog({ events: [], hostNicknames: {}, routerVersion: '' }, 0);
  const polls = changes.flatMap((change) => [{}, {}, ...new Array<object>(6).fill(change)]);
  return polls.flatMap((change, at) => log.update({ ...SNAPSHOT, ...change }, 10_000 * at, 0));
}

/** The files that create events, each with a scenario that makes it do so. */
const SOURCES: Readonly<Record<string, () => readonly NetworkEvent[]>> = {
  'features/gateway/lan/offer-event-tracker.ts': () => {
    let count = 0;
    const list = () => Array.from({ length: count }, (_, at) => `192.168.${at}.0/24`);
    const mesh = { canReach: () => true, findPeer: () => ({ nickname: 'host1' }) };
    let nowMs = 0;
    const clock = { nowMs: () => (nowMs += 1_000), wallMs: () => 0 };
    const tracker = new OfferEventTracker(testContext({ mesh, env: { clock } }));
    const poll = () => tracker.takeEvents(new Map([[nameOf(1), list()]]));
    return [0, 1, 0, 20].flatMap((next) => {
      count = next;
      return [...poll(), ...poll()];
    });
  },
  'features/membership/membership-monitor.ts': () => {
    const rig = new MemberRig();
    return [
      () => rig.addAdmin(2),
      () => rig.addWorker(3),
      () => addRule(rig.members, 'web [db]'),
      () => addRule(rig.members, 'web [db]', false),
      () => rig.members.removeWorkers([nameOf(3)]),
      () => Array.from({ length: 11 }, (_, at) => rig.addWorker(10 + at)),
    ].flatMap((change) => {
      change();
      return rig.monitor.takeEvents();
    });
  },
  'lib/health/network-event-log.ts': () => {
    const [self, other, ...rest] = SNAPSHOT.hosts;
    const hostChanges = HOST_STATES.flatMap((state) =>
      HEALTH_LEVELS.map((level) => ({
        hosts: [self, { ...other, state, level, problem: PROBLEM.message }, ...rest],
      })),
    );
    return logChanges([...hostChanges, { problems: [PROBLEM] }, { version: '3.1.0' }]);
  },
  'lib/health/workload-event-tracker.ts': () => {
    const changes = [...CONTAINER_HEALTH_STATES, 'stopped'].map((state) => ({
      workloads: SNAPSHOT.workloads?.map((workload) => ({ ...workload, state })),
    }));
    return logChanges([...changes, { workloads: [] }]).filter(({ workload }) => workload);
  },
};

test('every file that creates events has a scenario', () => {
  const paths = findSources(projectRoot, /\bNetworkEvent\b[\s\S]*\blevel[,:][^;]*\btext\b/)
    .map(({ path }) => path)
    .filter((path) => !path.startsWith('lib/api/'));
  assert.deepEqual(paths, Object.keys(SOURCES));
});

for (const [path, createEvents] of Object.entries(SOURCES)) {
  test(`each event from ${path} is one short line without advice`, () => {
    const lines = new Set(createEvents().map(formatEvent));
    assert.ok(lines.size >= 3, [...lines].join('\n'));
    for (const line of lines) assert.ok(line.length <= MAX_CHARS && !ADVICE.test(line), line);
  });
}

test('a sample of a network with many names does not list them', () => {
  const report = fromServedReport(syntheticReport(3));
  const dns = Object.create(report.dns ?? null, {
    liveEntries: { value: 9_900 },
    entries: { get: () => assert.fail('the names were listed') },
  });
  assert.notEqual(SNAPSHOT.workloads, null);
  assert.equal(buildNetworkSnapshot({ ...report, dns }).workloads, null);
});
