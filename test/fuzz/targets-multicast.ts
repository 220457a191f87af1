/** Fuzzes IGMP and MLD reports from workloads, and multicast group records from peers. */

import { Frame, parseFrame } from '../../fastdp/packet/frame.ts';
import {
  classifyMulticastFrame,
  MulticastFrameKind,
  parseMembershipReports,
} from '../../fastdp/packet/igmp-mld.ts';
import {
  encodeMulticastSubscriptions,
  type MulticastSubscription,
} from '../../features/multicast/group-subscriptions.ts';
import { LocalMulticastListenerTable } from '../../features/multicast/local-listeners.ts';
import { MulticastTable } from '../../features/multicast/multicast-table.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { Mac } from '../../lib/core/mac.ts';
import {
  type MulticastGroup,
  multicastGroupToMac,
  readMulticastGroup,
} from '../../lib/core/multicast-group.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { RecordStore } from '../../mesh/records/record-store.ts';
import { encodeSignedRecords, HOST_RECORD_TYPE } from '../../mesh/records/signed-record.ts';
import type { FuzzTarget } from './target.ts';

const SELF = 1 as PeerName;
const OTHER = 2 as PeerName;
const IPV4 = '01005e000016620303ed2713080046c00028000040000102f9ee0a090002e0000016940400002200';
const IPV6 =
  '333300000016620303ed271386dd6000000000380001fe80000000000000600303fffeed2713' +
  'ff0200000000000000000000000000163a000502000001008f00bb9800000002';

const frames: FuzzTarget = {
  name: 'multicast-reports',
  seeds: [
    `${IPV4}e8f90000000104000000ef010203`,
    `${IPV4}0000000000030100000100ef0101010a00000106010001ef0101020a00000111111111`,
    `${IPV6}04000000ff15000000000000000000000000004203000000ff1500000000000000000001ffed2713`,
  ].map((hex) => Uint8Array.fromHex(hex)),
  run(input) {
    const frame = parseFrame(new Frame(), input, 0, input.length);
    if (classifyMulticastFrame(frame) !== MulticastFrameKind.report) return;
    const reports = parseMembershipReports(frame);
    if (reports.length * 4 > input.length) throw new Error(`${reports.length} reports`);
    const table = new LocalMulticastListenerTable(0);
    table.handleMessage({ type: 'report', mac: frame.sourceMac as Mac, reports }, 0);
    table.handleTimeout(0);
    for (const group of table.groups)
      if (multicastGroupToMac(group) <= 0) throw new Error('no address');
  },
};

const G = readMulticastGroup(Uint8Array.of(239, 1, 2, 3), 0, 4);
const G6 = readMulticastGroup(Uint8Array.of(0xff, 0x15, ...Array(14).fill(7)), 0, 6);
const seedOf = (author: PeerName, subscription: MulticastSubscription): Uint8Array => {
  const content = encodeMulticastSubscriptions({ uid: 5n, subscription });
  const page = {
    origin: author,
    recordType: HOST_RECORD_TYPE.groups,
    number: 0,
    version: 3,
    signature: null,
    content,
  };
  return encodeSignedRecords([page]).next().value ?? new Uint8Array(0);
};

const pages: FuzzTarget = {
  name: 'pages',
  seeds: [
    seedOf(OTHER, new Set([G, G6])),
    seedOf(OTHER, 'router'),
    seedOf(SELF, new Set<MulticastGroup>()),
  ],
  run(input) {
    const records = new RecordStore({
      localPeer: SELF,
      keys: null,
      isPresent: () => true,
      nowMs: () => 0,
      wallMs: () => 0,
      countEvent: () => {},
    });
    const setGroups = (host: PeerName): void => {
      if (host === SELF) throw new Error('a remote record changed the local groups');
    };
    const table = new MulticastTable(
      SELF,
      {
        records,
        hosts: () => [SELF, OTHER],
        uidOf: () => 5n,
        dataPlane: { setGroups, sendMulticastQuery() {}, setReportDelivery() {} },
      },
      0,
    );
    try {
      const news = records.onGossip(input, OTHER, 0);
      for (const payload of news?.encode() ?? []) records.onGossip(payload, OTHER, 0);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
    table.status();
  },
};

export const targets: FuzzTarget[] = [frames, pages];
