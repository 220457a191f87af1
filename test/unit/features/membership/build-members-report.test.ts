/** Tests how `weave status` and the dashboard show network membership. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { findLinkFault } from '../../../../features/membership/expiry-service.ts';
import { buildMembersReport } from '../../../../features/membership/member-directory.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { buildDashboardOverview } from '../../../../lib/health/build-overview.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { findIpv6RangeWarning } from '../../../../router/peers/index.ts';
import { buildReport } from '../../../../router/report/build-report.ts';
import { renderStatus, statusViewRenderers } from '../../../../router/report/status-views.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { connection, mesh, sampleReportInput } from '../../router/report/report-rig.ts';
import { identityOf, MemberRig, nameOf, replicate, START_MS } from './member-rig.ts';

/** Returns the lines of `weave status members` without peer names, fingerprints and times. */
const memberLines = (rig: MemberRig): string[] =>
  (statusViewRenderers.get('members')?.(rig.report()) ?? '')
    .replace(/^[\d:]+\((.*?)\)/gm, '$1')
    .replace(/(\w{5}-){3}\w{5}/g, 'KEY')
    .replace(/\d{4}-\d\d-\d\d \d\d:\d\d/g, 'TIME')
    .replace(/ +/g, ' ')
    .trimEnd()
    .split('\n');

test('weave status members shows each key with its role and author, and the revoked keys', () => {
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  for (const host of [3, 4, 5]) rig.addWorker(host, null, admin);
  rig.online.set(nameOf(6), 'old6');
  rig.departed.add(nameOf(3));
  assert.equal(rig.report().members?.hosts[0]?.firstSeen, new Date(START_MS).toISOString());
  rig.online.delete(nameOf(4));
  rig.members.removeWorkers([nameOf(4)]);
  rig.members.admit(identityOf(5, 50), { isAdmin: false, tokenId: null });
  assert.deepEqual(memberLines(rig), [
    'host1 KEY admin this host, joined with the password, first seen TIME',
    'host2 KEY admin joined with the password, first seen TIME',
    'host3 KEY worker admitted by host2, first seen TIME, has left',
    'host5 KEY worker admitted by host1, first seen TIME',
    'old6 - admin Weave Net 2, no certificate',
    'host5 KEY revoked former key, replaced by host1',
    'host4 KEY revoked removed by host1',
  ]);
  assert.match(renderStatus(rig.report()), /^ +Role: admin\n +Fingerprint: \S{23}$/m);
  assert.deepEqual(buildDashboardOverview(rig.report(), []).removed, ['host4 by host1']);
  assert.equal(statusViewRenderers.get('members')?.(buildReport(sampleReportInput())), null);
});

test('weave status members shows shadowed and denied keys', () => {
  const rig = new MemberRig();
  rig.addWorker(3);
  const admin = rig.addAdmin(2);
  rig.addWorker(4);
  admin.admit(identityOf(4, 40), { isAdmin: false, tokenId: null });
  replicate(admin, rig.members);
  const linesOf = (host: string): string[] =>
    memberLines(rig).filter((line) => line.startsWith(host));
  assert.equal(linesOf('host4').length, 2);
  assert.match(
    linesOf('host4')[1] ?? '',
    /refused because its peer name is registered to a different host key$/,
  );
  rig.members.removeWorkers([nameOf(3)]);
  rig.rotateOn(admin);
  assert.match(linesOf('host3').join(), /worker .* refused by this host, which saw it removed$/);
});

test('weave status members shows this host as a worker if it has lost the password', () => {
  const rig = new MemberRig();
  const report = rig.report();
  assert.equal(report.members?.hosts[0]?.role, 'admin');
  Object.assign(report.members ?? {}, { role: 'worker' });
  assert.match(statusViewRenderers.get('members')?.(report) ?? '', / worker +this host/);
});

test('a link that is down is a fault if there are other members and none is reachable', () => {
  const rig = new MemberRig();
  const severity = (isLinkUp: boolean) => findLinkFault(rig.context, () => isLinkUp)?.severity;
  assert.equal(severity(false), undefined);
  rig.addWorker(2);
  assert.equal(severity(false), undefined);
  rig.online.delete(nameOf(2));
  assert.deepEqual([severity(false), severity(true)], ['fault', undefined]);
  rig.departed.add(nameOf(2));
  assert.equal(severity(false), undefined);
});

test('weave status tells a former admin how to become one again, without a warning', () => {
  const rig = new MemberRig();
  rig.rotateOn(rig.addAdmin(2));
  rig.monitor.takeEvents();
  const status = renderStatus(rig.report());
  assert.match(
    status,
    /Role: worker since host2 took the network over or changed its password; .*'weave join-token --admin'/,
  );
  assert.doesNotMatch(status, /Fault|Warning/);
});

test('a removed host shows one warning, even while it still has a connection', () => {
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  rig.rotateOn(admin);
  admin.removeWorkers([nameOf(1)]);
  replicate(admin, rig.members);
  rig.monitor.takeEvents();
  const warnings = renderStatus(rig.report()).match(/(Fault|Warning): .*/g) ?? [];
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /^Fault: this host was removed from the network; run 'weave join/);
});

test('an ephemeral host that was removed is advised to get an ephemeral token', () => {
  const rig = new MemberRig();
  const host = identityOf(2);
  const grant = rig.members.admit(host, { isAdmin: false, tokenId: null, removeAfterSeconds: 60 });
  const members = new NetworkMembership(
    { name: host.name, hostKey: hostKeyOf(host.name), password: null, grant },
    { random: rig.env.random, wallMs: () => rig.wallMs },
  );
  const refused = connection({ state: 'failed', lastError: { code: 'removed', text: '' } });
  const status = (): string => {
    const section = buildMembersReport({ ...rig.context, members });
    const sections = [{ members: section }];
    return renderStatus(
      buildReport(sampleReportInput({ sections, mesh: mesh({ connections: [refused] }) })),
    );
  };
  assert.match(status(), /Fault: a peer says .* removed .*'weave join-token --ephemeral'/);
  rig.members.removeWorkers([host.name]);
  replicate(rig.members, members);
  assert.match(status(), /Fault: this host was removed .*'weave join-token --ephemeral'/);
});

test("a peer's claim that this host was removed is shown only while there is no connection", () => {
  const refused = connection({ state: 'failed', lastError: { code: 'removed', text: '' } });
  const statusOf = (...connections: ReturnType<typeof connection>[]): string =>
    renderStatus(buildReport(sampleReportInput({ mesh: mesh({ connections }) })));
  assert.match(statusOf(refused), /Fault: a peer says that this host was removed .*'weave join/);
  assert.doesNotMatch(statusOf(refused, connection({})), /removed/);
});

test('warns about peers that use a different IPv6 range', () => {
  const range = parseCidr('fd00:1::/96');
  const connections = ['fd00:1::/96', null, 'fd00:2::/96'].map((ipv6Range) =>
    connection({ ipv6Range }),
  );
  assert.match(
    findIpv6RangeWarning(range, mesh({ connections }))?.message ?? '',
    /^IPv6 range mismatch: this host uses fd00:1::\/96, but host2 has fd00:2::\/96, /,
  );
  assert.equal(findIpv6RangeWarning(null, mesh({ connections })), null);
});
