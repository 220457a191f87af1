/**
 * Tests how multicast senders and listeners appear in the report, `weave status`, the dashboard,
 * metrics and `weave doctor`.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildMulticastReport,
  registerMulticastMetrics,
} from '../../../../features/multicast/status.ts';
import type { PortSecurityReport } from '../../../../lib/api/status-report.ts';
import { parseMac } from '../../../../lib/core/mac.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { MulticastStreamStats } from '../../../../lib/core/protocol-status.ts';
import { stringifyReportJson } from '../../../../lib/core/report-json.ts';
import { buildDashboardOverview } from '../../../../lib/health/build-overview.ts';
import { buildReport } from '../../../../router/report/build-report.ts';
import { statusViewRenderers } from '../../../../router/report/status-views.ts';
import { scrapeReport } from '../../../support/metrics.ts';
import { type ServedReport, serve } from '../../../support/served-report.ts';
import { HOST1_PEER, HOST2_PEER, sampleReportInput } from '../../router/report/report-rig.ts';

const [camera, viewer] = ['02:00:00:00:00:01', '02:00:00:00:00:02'].map(parseMac) as [
  ReturnType<typeof parseMac>,
  ReturnType<typeof parseMac>,
];
const GROUP = '239.1.2.3';
const WORKLOADS = [{ mac: '02:00:00:00:00:01', name: 'camera', portName: 'vethwepl1' }];

const stream = (changed: Partial<MulticastStreamStats> = {}): MulticastStreamStats => ({
  mac: camera,
  group: GROUP,
  framesPerSecond: 25_000,
  frames: 100,
  copies: 200,
  droppedCopies: 0,
  ...changed,
});

const STATUS = {
  groups: [
    {
      group: GROUP,
      listeners: [
        { host: HOST1_PEER, workloads: [viewer] },
        { host: HOST2_PEER, workloads: [] },
      ],
    },
  ],
  hostsReceivingAllGroups: [{ host: HOST2_PEER, reason: 'it runs Weave Net 2' }],
};

function reportInput(
  streams: readonly MulticastStreamStats[],
  dropped: PortSecurityReport['dropped'] = [],
) {
  const ports: PortSecurityReport = { pods: 0, isolated: 0, dropped };
  const nicknameOf = (peer: PeerName) => (peer === HOST1_PEER ? 'host1' : 'host2');
  const section = buildMulticastReport(
    { status: STATUS, workloads: WORKLOADS },
    streams,
    ports,
    nicknameOf,
  );
  return { sections: [{ ports, multicast: section }] };
}

test('the JSON report has an empty sender list for a multicast group without senders', () => {
  const { WeaveNet: own } = JSON.parse(
    stringifyReportJson(serve(buildReport(sampleReportInput(reportInput([]))))),
  ) as ServedReport;
  assert.deepEqual(own?.multicast?.groups[0]?.senders, []);
  assert.deepEqual(own?.multicast?.groups[0]?.listeners[1]?.workloads, []);
});

test('status, dashboard and metrics show the senders and listeners of each multicast group', async () => {
  const parts = reportInput([stream(), stream({ group: '239.9.9.9', framesPerSecond: 1 })]);
  const report = buildReport(sampleReportInput(parts));
  assert.deepEqual(statusViewRenderers.get('multicast')?.(report)?.split('\n'), [
    '239.1.2.3        from  camera, 25000 frames/s',
    '                 to    host1 (02:00:00:00:00:02); host2',
    '239.9.9.9        from  camera, 1 frames/s',
    '                 to    nobody',
    'every group      to    host2: it runs Weave Net 2',
    '',
  ]);
  assert.deepEqual(buildDashboardOverview(report, []).groups[0], {
    group: GROUP,
    from: ['camera, 25000 frames/s'],
    to: ['host1 (02:00:00:00:00:02)', 'host2'],
  });
  const text = await scrapeReport(report, registerMulticastMetrics);
  assert.match(text, /^weave_multicast_groups 1$/m);
  assert.match(text, /^weave_multicast_flooded_hosts 1$/m);
  const copies = `weave_multicast_copies_total{workload="camera",group="${GROUP}"} 200`;
  assert.ok(text.includes(`\n${copies}\n`));
});

test('weave doctor names the workload, group and rate when multicast frames are dropped', () => {
  const lossesIn = (
    changed: Partial<MulticastStreamStats>,
    dropped?: PortSecurityReport['dropped'],
  ) => {
    const slower = stream({ group: '239.255.0.1', framesPerSecond: 2 });
    const report = buildReport(sampleReportInput(reportInput([stream(changed), slower], dropped)));
    const findings = report.problems ?? [];
    return findings
      .filter(({ subject }) => subject === 'multicast/camera')
      .map(({ message }) => message);
  };
  const sends = 'camera sends 25000 frames per second to 239.1.2.3';
  const tooMany = [{ port: 'vethwepl1', reason: 'multicast-limit', frames: 7 }] as const;
  assert.deepEqual(lossesIn({}), []);
  assert.deepEqual(lossesIn({}, tooMany), [
    `${sends}; 7 frames were dropped by the multicast rate limit`,
  ]);
  assert.deepEqual(lossesIn({ droppedCopies: 9 }), [
    `${sends}, and 9 frames were dropped while being flooded to hosts that receive all multicast groups`,
  ]);
});

test('the multicast status escapes the nicknames of peers', () => {
  const report = buildMulticastReport({ status: STATUS, workloads: [] }, [], null, () => '\x1b[2J');
  assert.equal(report.floodedHosts[0]?.nickname, '\\u001b[2J');
});
