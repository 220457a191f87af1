/** Tests how `weave status` shows network membership. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../core/ip.js';
import type { PeerName } from '../../../../core/peer-name.js';
import { buildDashboardOverview } from '../../../../dashboard/build-overview.js';
import type { MemberSummary } from '../../../../mesh/members/members.js';
import { buildMembersReport } from '../../../../router/peers/report-members.js';
import { updateIpv6RangeWarning } from '../../../../router/peers/warnings.js';
import { buildReport } from '../../../../router/report/report.js';
import { renderStatus, statusViewRenderers } from '../../../../router/report/status-views.js';
import { newHealth } from '../../../support/env.js';
import { connection, mesh, sampleReportInput } from '../report/report-rig.js';

const own = mesh().name;
const member = (name: number, changed: Partial<MemberSummary> = {}): MemberSummary => ({
  name: name as PeerName,
  id: `id${name}`,
  fingerprint: `key-${name}`,
  isMember: true,
  letInBy: null,
  newSinceMs: null,
  removedBy: null,
  ...changed,
});

test("the member report shows each host's fingerprint and which host admitted or removed it", () => {
  const members = [
    member(5, { letInBy: own }),
    member(own),
    member(7),
    member(6, { isMember: false, removedBy: 5 as PeerName }),
    member(7, { fingerprint: 'key-0', isMember: false, removedBy: own }),
  ];
  const nicknames = new Map([5, 6, 7].map((name) => [name as PeerName, `host${name}`]));
  const shown = { localPeer: own, members, nicknames: nicknames.set(own, 'host1') };
  const hasLeftPermanently = (peer: PeerName): boolean => peer === 5;
  const Members = buildMembersReport({ ...shown, hasLeftPermanently, passwordFile: '/p' });
  const report = buildReport(sampleReportInput({ sections: [{ extras: { Members } }] }));
  const page = statusViewRenderers.get('members')?.(report) ?? '';
  assert.deepEqual(
    page.split('\n').map((line) => line.replace(/^\S+\((\S*)\) +/, '$1 ')),
    [
      `host1 key-${own} this host`,
      'host5 key-5 admitted by host1, has left',
      'host7 key-7 joined with the password',
      'host6 key-6 removed by host5',
      'host7 key-0 former key, removed by host1',
      '',
    ],
  );
  assert.match(renderStatus(report), new RegExp(`^ +Fingerprint: key-${own}$`, 'm'));
  const { hosts, removed } = buildDashboardOverview(report, [], null);
  assert.deepEqual([hosts[0]?.fingerprint, removed], [`key-${own}`, ['host6 by host5']]);
  assert.equal(statusViewRenderers.get('members')?.(buildReport(sampleReportInput())), null);
});

test('a host that was removed from the network shows rejoin instructions while it has no connections', () => {
  const refused = connection({ state: 'failed', lastError: { code: 'removed', text: '' } });
  const pageOf = (...connections: ReturnType<typeof connection>[]): string =>
    renderStatus(buildReport(sampleReportInput({ mesh: mesh({ connections }) })));
  assert.match(
    pageOf(refused),
    /^ +Warning: this host was removed from the network; run 'weave join/m,
  );
  assert.doesNotMatch(pageOf(refused, connection({})), /removed/);
});

test('warns about peers that use a different IPv6 range', () => {
  const health = newHealth();
  const range = parseCidr('fd00:1::/96');
  const connections = ['fd00:1::/96', null, 'fd00:2::/96'].map((ipv6Range) =>
    connection({ ipv6Range }),
  );
  updateIpv6RangeWarning(health, range, mesh({ connections }));
  assert.match(
    health.all.join(),
    /^IPv6 range mismatch: this host uses fd00:1::\/96, but host2 has fd00:2::\/96, /,
  );
  updateIpv6RangeWarning(health, null, mesh({ connections }));
  assert.deepEqual(health.all, []);
});
