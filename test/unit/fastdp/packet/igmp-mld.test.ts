/**
 * Tests IGMP and MLD parsing and query building. The hex frames are reports captured from Linux 6
 * and queries that it answered.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Frame, parseFrame } from '../../../../fastdp/packet/frame.ts';
import {
  buildMembershipQuery,
  classifyMulticastFrame,
  MulticastFrameKind,
  parseMembershipReports,
} from '../../../../fastdp/packet/igmp-mld.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import {
  formatMulticastGroup,
  type MulticastGroup,
  type MulticastMembershipQuery,
  multicastGroupToMac,
  readMulticastGroup,
} from '../../../../lib/core/multicast-group.ts';
import { ethernet, ipv4Packet, vlanTaggedFrame } from '../../../sim/world/frames.ts';

const IGMP_HEAD = '01005e000016620303ed2713080046c00028000040000102f9ee0a090002e000001694040000';
const MLD_HEAD =
  '333300000016620303ed271386dd6000000000380001fe80000000000000600303fffeed2713' +
  'ff0200000000000000000000000000163a00050200000100';
const JOIN_4 = `${IGMP_HEAD}2200e8f90000000104000000ef010203`;
const LEAVE_4 = `${IGMP_HEAD}2200e9f90000000103000000ef010203`;
const JOIN_6 =
  `${MLD_HEAD}8f00bb980000000204000000ff150000000000000000000000000042` +
  '04000000ff0200000000000000000001ffed2713';

const frameOf = (hex: string): Frame => {
  const bytes = Uint8Array.fromHex(`ffff${hex}`);
  return parseFrame(new Frame(), bytes, 2, bytes.length - 2);
};
const describeReports = (hex: string): string[] =>
  parseMembershipReports(frameOf(hex)).map(
    ({ group, isLeaving }) => `${isLeaving ? 'leaves' : 'joins'} ${formatMulticastGroup(group)}`,
  );
const kindOf = (hex: string): MulticastFrameKind => classifyMulticastFrame(frameOf(hex));
/** Wraps a hex IGMP message in an IPv4 packet without options and returns the frame as hex. */
const igmp = (message: string): string => {
  const packet = ipv4Packet({ payloadBytes: message.length / 2, df: false });
  packet[9] = 2;
  packet.set(Uint8Array.fromHex(message), 20);
  return ethernet(0x0800, packet).toHex();
};
const mld1 = (type: string, group: string): string =>
  `${MLD_HEAD}${type}00000000000000${group.padEnd(32, '0')}`;

test('parses membership reports of IGMP v1 to v3 and MLD v1 and v2', () => {
  assert.deepEqual(describeReports(JOIN_4), ['joins 239.1.2.3']);
  assert.deepEqual(describeReports(LEAVE_4), ['leaves 239.1.2.3']);
  // The solicited-node group in this report is ignored, because NDP is always flooded.
  assert.deepEqual(describeReports(JOIN_6), ['joins ff15::42']);
  assert.deepEqual(describeReports(igmp('12000000ef010203')), ['joins 239.1.2.3']);
  assert.deepEqual(describeReports(igmp('16000000ef010203')), ['joins 239.1.2.3']);
  assert.deepEqual(describeReports(igmp('17000000ef010203')), ['leaves 239.1.2.3']);
  assert.deepEqual(describeReports(igmp('16000000e00000fb')), []);
  assert.deepEqual(describeReports(mld1('83', 'ff15')), ['joins ff15::']);
  assert.deepEqual(describeReports(mld1('84', 'ff15')), ['leaves ff15::']);
});

test('finds an MLD report after any chain of IPv6 extension headers', () => {
  const head = MLD_HEAD.slice(0, 108);
  const icmp = '8300000000000000ff15'.padEnd(48, '0');
  const behind = (first: string, headers: string): string =>
    `${head.slice(0, 40)}${first}${head.slice(42)}${headers}${icmp}`;
  assert.deepEqual(describeReports(behind('3a', '')), ['joins ff15::']);
  const options = `3c00${'0'.repeat(12)}2c01${'0'.repeat(28)}3a${'0'.repeat(14)}`;
  assert.deepEqual(describeReports(behind('3c', options)), ['joins ff15::']);
});

test('parses IGMPv3 group records with source lists and auxiliary data', () => {
  const records =
    // Three records: include one source, block one source (with auxiliary data), and exclude one
    // source.
    '01000001ef0101010a000001' + '06010001ef0101020a00000111111111' + '02000001ef0101030a000001';
  assert.deepEqual(describeReports(igmp(`2200000000000003${records}`)), [
    'joins 239.1.1.1',
    'leaves 239.1.1.2',
    'joins 239.1.1.3',
  ]);
});

test('parses the complete records of a truncated membership report', () => {
  const two = '04000000ef01010104000000ef010102';
  assert.deepEqual(describeReports(igmp(`220000000000ffff${two}`)).length, 2);
  assert.deepEqual(describeReports(igmp(`2200000000000002${two.slice(0, -2)}`)), [
    'joins 239.1.1.1',
  ]);
  assert.deepEqual(describeReports(igmp(`22000000000000020400ffffef010101${two}`)), [
    'joins 239.1.1.1',
  ]);
  for (let bytes = 14; bytes < JOIN_6.length / 2; bytes++) {
    const frame = frameOf(JOIN_6.slice(0, bytes * 2));
    if (classifyMulticastFrame(frame) === MulticastFrameKind.report) parseMembershipReports(frame);
  }
});

test('each multicast frame is classified as a query, a report, traffic to flood or traffic for subscribers only', () => {
  const to = (group: string): string => {
    const packet = ipv4Packet({ payloadBytes: 20, df: true });
    packet.set(Uint8Array.fromHex(group), 16);
    return ethernet(0x0800, packet, undefined, 0x0100_5e00_00fb).toHex();
  };
  assert.equal(kindOf(to('e00000fb')), MulticastFrameKind.everybody);
  // 239.128.0.251 maps to the same multicast MAC as mDNS.
  assert.equal(kindOf(to('ef8000fb')), MulticastFrameKind.stream);
  assert.equal(kindOf(to('ffffffff')), MulticastFrameKind.everybody);
  assert.equal(
    kindOf(vlanTaggedFrame(1, 0x0800, Uint8Array.fromHex(to('ef8000fb')).slice(14)).toHex()),
    0,
  );
  assert.equal(kindOf(JOIN_4), MulticastFrameKind.report);
  assert.equal(kindOf(JOIN_6), MulticastFrameKind.report);
  assert.equal(kindOf(igmp('1100000000000000')), MulticastFrameKind.router);
  const scopes = Array.from({ length: 16 }, (_, scope) => {
    const udp = MLD_HEAD.slice(0, 40).replace('0001fe80', '1101fe80');
    return kindOf(`${udp}${MLD_HEAD.slice(40, 76)}ff0${scope.toString(16)}${'0'.repeat(44)}`);
  });
  assert.deepEqual(scopes, [0, 0, 0, ...Array(13).fill(MulticastFrameKind.stream)]);
});

test('generated IGMP and MLD queries have a format that Linux responds to', () => {
  const from = 0x8a00_0000_0001 as Mac;
  const v4 = readMulticastGroup(Uint8Array.of(239, 1, 2, 3), 0, 4);
  const queryHex = (overrides: Partial<MulticastMembershipQuery>): string =>
    buildMembershipQuery(
      { family: 4, group: null, destinationMac: null, maxResponseMs: 500, ...overrides },
      from,
    ).toHex();
  // Only the general IGMP query uses a multicast MAC, so the bridge snoops no other query.
  assert.equal(
    queryHex({}),
    '01005e0000018a0000000001080046c00024000000000102441300000000e0000001' +
      '940400001105ecfa0000000002000000',
  );
  assert.equal(
    queryHex({ group: v4, maxResponseMs: 800 }),
    'ffffffffffff8a0000000001080046c00024000000000102331000000000ef010203' +
      '940400001108fbf2ef01020302000000',
  );
  const general6 =
    '8a000000000186dd6000000000240001fe80000000000000880000fffe000001ff020000000000000000000000000001' +
    '3a000502000001008200f52e01f400000000000000000000000000000000000002000000';
  assert.equal(queryHex({ family: 6 }), `ffffffffffff${general6}`);
  assert.equal(
    queryHex({ family: 6, destinationMac: 0x0200_0000_0001 as Mac }),
    `020000000001${general6}`,
  );
  assert.equal(kindOf(queryHex({})), MulticastFrameKind.router);
  assert.equal(kindOf(queryHex({ family: 6 })), MulticastFrameKind.router);
});

test('maps IPv4 and IPv6 groups to their multicast MAC addresses', () => {
  const macOf = (...bytes: number[]): string =>
    multicastGroupToMac(String.fromCharCode(...bytes) as MulticastGroup).toString(16);
  assert.equal(macOf(239, 129, 2, 3), '1005e010203');
  assert.equal(macOf(0xff, 0x15, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 2, 3, 4), '3333ff020304');
});
