/** Sample mesh and data plane status for the report tests. */

import { parseMac } from '../../../../lib/core/mac.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { OPERATION_FAILED } from '../../../../lib/core/problems.ts';
import type { DataPlaneStatus } from '../../../../lib/core/protocol-status.ts';
import type { ConnectionStatus, MeshStatus } from '../../../../mesh/status/mesh-status-types.ts';
import { registerDataPlaneMetrics } from '../../../../router/data-plane/metrics.ts';
import { registerPeerMetrics } from '../../../../router/peers/metrics.ts';
import { buildReport, type ReportInput } from '../../../../router/report/build-report.ts';
import { RouterMetrics } from '../../../../router/report/metrics.ts';
import { failingLogger } from '../../../support/metrics.ts';
import type { ServedReport } from '../../../support/served-report.ts';

export const HOST1_PEER = parsePeerName('82:00:00:00:00:01');
export const HOST2_PEER = parsePeerName('82:00:00:00:00:02');

export function connection(changed: Partial<ConnectionStatus>): ConnectionStatus {
  return {
    state: 'established',
    address: '198.51.100.12:6783',
    outbound: true,
    peer: { name: HOST2_PEER, nickname: 'host2' },
    encrypted: true,
    overlay: 'sleeve',
    overlayReason: 'the only one both ends have',
    transportError: null,
    attributes: { mtu: 1414, encrypted: true },
    lastError: null,
    retryAt: null,
    protocolVersion: 2,
    ipv6Range: null,
    isLegacy: true,
    ...changed,
  };
}

export function mesh(changed: Partial<MeshStatus> = {}): MeshStatus {
  return {
    name: HOST1_PEER,
    nickname: 'host1',
    protocolMinVersion: 2,
    protocolMaxVersion: 2,
    encryption: true,
    discovery: true,
    peers: [
      {
        name: HOST1_PEER,
        nickname: 'host1',
        uid: 18446744073709551615n,
        version: 4n,
        shortId: null,
        connections: [
          {
            peer: HOST2_PEER,
            nickname: 'host2',
            address: '198.51.100.12:6783',
            outbound: true,
            established: true,
          },
        ],
      },
      { name: HOST2_PEER, nickname: 'host2', uid: 1n, version: 1n, shortId: 9, connections: [] },
    ],
    connections: [connection({})],
    holePunchFailures: [],
    avoidedLinks: [],
    routes: {
      unicast: [{ dest: HOST2_PEER, via: HOST2_PEER }],
      broadcast: [
        { source: HOST1_PEER, via: [HOST2_PEER] },
        { source: HOST2_PEER, via: [] },
      ],
    },
    terminationCount: 3,
    targets: ['198.51.100.12'],
    trustedSubnets: [],
    counters: { 'handshake-accepted': 2, 'gossip-sent': 7 },
    warnings: [OPERATION_FAILED.create('membership', 'two hosts share a name')],
    ...changed,
  };
}

export const dataPlane: DataPlaneStatus = {
  macs: [{ mac: parseMac('96:5b:87:6b:08:a4'), peer: HOST2_PEER, ageMs: 1500 }],
  traffic: [
    {
      peer: HOST2_PEER,
      framesSent: 10,
      bytesSent: 1000,
      framesReceived: 20,
      bytesReceived: 2000,
      datagramsSent: 5,
      datagramsReceived: 6,
    },
  ],
  links: [],
  drops: { 'no-route': 4 },
  framesCaptured: 11,
  framesInjected: 12,
  datagramsSealed: 13,
  datagramsOpened: 14,
  keyChanges: 15,
  macMoves: 1,
  contestedMacs: [],
  macsNotLearnt: 0,
  unicastArpRequests: 0,
  mssClamped: 0,
  lostToMtu: 0,
  congestionMarks: 0,
  streams: [],
};

export function sampleReportInput(changed: Partial<ReportInput> = {}): ReportInput {
  return {
    sections: [],
    isReady: true,
    version: '3.0.0',
    port: 6783,
    pid: 42,
    wallMs: Date.UTC(2026, 10, 22, 20, 31, 5, 966),
    tapName: 'vethwe-tap',
    mesh: mesh(),
    dataPlane,
    diagnostics: {},
    apiRejections: { 'foreign-origin': 1 },
    problems: [],
    ...changed,
  };
}

export function renderSampleMetrics(
  changed: Partial<ReportInput> = {},
  parts: Partial<ServedReport> = {},
): Promise<string> {
  const report = { ...buildReport(sampleReportInput(changed)), ...parts };
  const features = [
    { registerMetrics: registerPeerMetrics },
    { registerMetrics: registerDataPlaneMetrics },
  ];
  return new RouterMetrics(features, async () => report, failingLogger).scrape();
}
