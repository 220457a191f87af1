/** Generates a synthetic router report and history for a fully meshed network of any size. */

import type { DashboardHistorySource } from '../../../features/dashboard/http-routes.ts';
import type { HostClaims, SurveyedHost } from '../../../lib/api/host-survey.ts';
import {
  type HealthLevel,
  type HostConnectionHistory,
  type NetworkHistory,
  RTT_ENCODING,
} from '../../../lib/api/network-overview.ts';
import { ByteWriter } from '../../../lib/core/bytes.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { fake } from '../context.ts';
import { emptyReport } from '../fakes/reporter.ts';
import { composeContainer, dnsEntry } from '../fakes/workload-report.ts';
import { withProblems } from '../problems.ts';
import type { ServedReport } from '../served-report.ts';

/** Faults to simulate. Each value is a host index. */
export interface SimulatedFaults {
  /** Host whose router has stopped. */
  readonly stopped?: number;
  /** Host with 12% packet loss. */
  readonly lossy?: number;
  /**
   * Host that runs an older version and has 180 ms of extra latency, which is below the warning
   * threshold.
   */
  readonly slow?: number;
  /** Host that the first host can only reach through a relay. */
  readonly relayed?: number;
  /** Pair of hosts whose connection is reported only by the first of the two. */
  readonly oneWay?: readonly [number, number];
}

/**
 * Generates an hour of history, in which one host was unreachable for a minute half an hour ago.
 */
export function syntheticHistory(
  count: number,
  faults: SimulatedFaults,
  nowSeconds: number,
): DashboardHistorySource {
  const minutes = Array.from({ length: 60 }, (_, at) => at);
  const away = count - 1 - (count >> 2);
  const hours = Array.from({ length: count - 1 }, (_, index): [string, HostConnectionHistory] => {
    const host = index + 1;
    const isFaulty = (at: number): boolean =>
      host === faults.stopped ? at > 54 : host === away && at === 30;
    const wave = (at: number): number => 1 + 0.3 * Math.sin((at + 7 * host) / 5);
    const history = {
      levels: minutes.map((at): HealthLevel => {
        if (isFaulty(at)) return 'fault';
        return host === faults.lossy && at > 48 ? 'warning' : 'ok';
      }),
      roundTripMs: minutes.map((at) => (isFaulty(at) ? null : rttMs(0, host, faults) * wave(at))),
      lossPercent: minutes.map((at) => (host === faults.lossy && at > 48 ? 12 : 0)),
      bytes: minutes.map((at) => (isFaulty(at) ? 0 : 10 ** (4 + (host % 4)) * wave(at))),
    };
    return [nameOf(host), history];
  });
  const events: readonly (readonly [minutes: number, HealthLevel, host: string, text: string])[] = [
    [5, 'fault', nicknameOf(faults.stopped ?? 2), 'has no router running'],
    [11, 'warning', nicknameOf(faults.lossy ?? 1), 'started losing packets'],
    [29, 'ok', nicknameOf(away), 'is back'],
    [30, 'fault', nicknameOf(away), 'became unreachable'],
    [64, 'ok', nicknameOf(count - 1), 'has joined'],
    [1500, 'ok', 'old-node', `was removed by ${nicknameOf(0)}`],
  ];
  return {
    history: { hosts: Object.fromEntries(hours), roundTrips: madeUpRoundTrips(count, faults) },
    events: events
      .filter(([age]) => count > 1 && (age > 20 || faults.stopped !== undefined))
      .map(([age, level, host, text]) => ({
        atSeconds: nowSeconds - 60 * age,
        level,
        host,
        text,
      })),
  };
}

/** Returns the RTT in milliseconds between two hosts, which are spread over five sites. */
function rttMs(a: number, b: number, { slow }: SimulatedFaults): number {
  const far = Math.abs((a % SITES.length) - (b % SITES.length));
  return 0.2 + (((a + b) * 7) % 17) / 40 + 11 * far + (a === slow || b === slow ? 180 : 0);
}

function madeUpRoundTrips(count: number, faults: SimulatedFaults): NetworkHistory['roundTrips'] {
  const all = Array.from({ length: count }, (_, at) => at).filter((at) => at !== faults.stopped);
  const encodeRecord = (from: number): string => {
    const writer = new ByteWriter();
    for (const to of all.filter((peer) => peer !== from)) {
      const factor = rttMs(from, to, faults) / RTT_ENCODING.leastMs;
      writer.u48be(FIRST_NAME + to).u8(Math.round(Math.log(factor) / Math.log(RTT_ENCODING.step)));
    }
    return Buffer.from(writer.finish()).toString('base64');
  };
  return Object.fromEntries(all.slice(1).map((from) => [nameOf(from), encodeRecord(from)]));
}

const FIRST_NAME = 0x7a00_0000_0001;
const SITES = ['ams', 'fra', 'lhr', 'sin', 'nyc'];

export const nicknameOf = (index: number): string =>
  `${SITES[index % SITES.length]}-node-${Math.floor(index / SITES.length) + 1}`;
export const nameOf = (index: number): string => formatPeerName((FIRST_NAME + index) as PeerName);
const addressOf = (index: number): string => `192.0.${2 + (index >> 8)}.${(index + 1) & 255}:6783`;
const overlayOf = (index: number, part: number): string =>
  `10.${32 + part}.${index >> 8}.${(index + 1) & 255}`;

export const idleClaims = (): HostClaims => ({
  ...{ atMs: 0, traffic: { bytesSent: 0, bytesReceived: 0 }, meshPort: 6783 },
  ...{ problems: [], links: [], denied: [], ports: [], workloads: [] },
});

const surveyOf = (index: number): SurveyedHost => ({
  ...{ peer: nameOf(index), check: 'checked', claims: idleClaims(), linkRates: {} },
  rates: { sent: 10 ** (3 + ((index * 3) % 5)), received: 10 ** (3 + ((index * 7) % 6)) },
});

/**
 * Generates the first host's report. `seconds` is how long its traffic counters have been running.
 */
export function syntheticReport(
  count: number,
  faults: SimulatedFaults = {},
  seconds = 0,
): ServedReport {
  const { stopped = -1, lossy = -1, relayed = -1, oneWay: [from, to] = [-1, -1] } = faults;
  const base = emptyReport();
  const all = Array.from({ length: count }, (_, index) => index);
  const present = all.filter((index) => index !== stopped);
  const others = all.slice(1);
  const blog = ['web', 'app', 'db'].flatMap((service, index) =>
    present.includes(index)
      ? composeContainer(nameOf(index), 'blog', service, [overlayOf(index, 8)], 'healthy')
      : [],
  );
  const peers = present.map((index) => ({
    Name: nameOf(index),
    NickName: nicknameOf(index),
    UID: 1,
    ShortID: index,
    Version: 1,
    Connections: present
      .filter((other) => other !== index && !(index === to && other === from))
      .map((other) => ({
        Name: nameOf(other),
        NickName: nicknameOf(other),
        Address: addressOf(other),
        Outbound: true,
        Established: true,
      })),
  }));
  const extras = others.map((index) => ({
    address: addressOf(index),
    overlayReason: null,
    fastdpError: null,
    protocolVersion: 3,
    overlay: 'sleeve',
    peer: nameOf(index),
    errorCode: index === stopped ? 'tcp-econnrefused' : null,
    roundTrip: {
      roundTripMs: rttMs(0, index, faults),
      lost: index === lossy ? 18 : 0,
      probes: 150,
      totalProbes: 150,
      totalLost: 0,
      answersByDatagram: true,
    },
  }));
  const traffic = others.map((index) => ({
    peer: nameOf(index),
    nickname: nicknameOf(index),
    framesSent: 1,
    framesReceived: 1,
    bytesSent: seconds * 10 ** (2 + ((index * 3) % 5)),
    datagramsSent: 1,
    bytesReceived: seconds * 10 ** (2 + ((index * 7) % 6)),
    datagramsReceived: 1,
  }));
  const owners = all.map((index) => ({
    peer: nameOf(index),
    nickname: nicknameOf(index),
    addresses: 1024,
    free: 1024 - ((index * 5) % 23) - 1,
    reachable: index !== stopped,
    unreachableMs: index === stopped ? 340_000 : 0,
  }));
  return withProblems({
    ...base,
    Router: {
      ...base.Router,
      Name: nameOf(0),
      NickName: nicknameOf(0),
      Peers: peers,
      UnicastRoutes: present
        .slice(1)
        .map((at) => ({ Dest: nameOf(at), Via: nameOf(at === relayed ? count - 1 : at) })),
      Connections: others.map((index) => ({
        Address: addressOf(index),
        Outbound: true,
        ...(index === stopped || index === relayed
          ? { State: 'failed', Info: 'connection refused', Attrs: null }
          : {
              State: 'established',
              Info: '',
              Attrs: { name: 'sleeve', encrypted: true, mtu: 1412 },
            }),
      })),
    },
    DNS: {
      Domain: 'weave.local.',
      Upstream: [],
      Address: '',
      TTL: 1,
      Entries: [
        ...blog.flatMap(({ entries }) => entries),
        ...present
          .filter((index) => index > 2)
          .map((index) => dnsEntry(nameOf(index), 'x', `shop-${index}`, overlayOf(index, 8))),
        ...present.map((index) =>
          dnsEntry(nameOf(index), 'weave:host', nicknameOf(index), overlayOf(index, 0)),
        ),
      ],
    },
    WeaveNet: fake<NonNullable<ServedReport['WeaveNet']>>({
      connections: extras,
      survey: present.map(surveyOf),
      containers: blog.map(({ container }) => container),
      ipam: { owners },
      routers: present.map((index) => ({
        peer: nameOf(index),
        version: index === faults.slow ? '3.0.0' : '3.0.1',
        uptimeSeconds: index % 7 === 5 ? 4000 * index : 86_400 * (12 + (index % 30)),
      })),
      hosts: present.map((index) => ({
        peer: nameOf(index),
        hostname: `${nicknameOf(index)}.weave.local.`,
        address: overlayOf(index, 0),
      })),
      dataPlane: { drops: { 'no-route': 17, 'mac-reflected': 4211, forged: 3 }, traffic },
    }),
  });
}

/** Like `syntheticReport`, for a network in which the first host is the only admin. */
export function syntheticReportWithRoles(
  ...args: Parameters<typeof syntheticReport>
): ServedReport {
  const report = syntheticReport(...args);
  const hosts = Array.from(
    { length: args[0] },
    (_, index) =>
      ({
        peer: nameOf(index),
        nickname: nicknameOf(index),
        role: index === 0 ? 'admin' : 'worker',
        status: 'active',
      }) as const,
  );
  const members = { status: 'member', hosts, legacyPeers: [], removed: [] } as const;
  return fake<ServedReport>({ ...report, WeaveNet: { ...report.WeaveNet, members } });
}
