/** Makes the overview from the report: see api/overview.ts. */

import { aboutMulticast } from '../api/findings.js';
import { compareNames, isPlain, type JudgedHost, judgeHosts } from '../api/host-health.js';
import {
  LinkState,
  MAX_LINKS,
  type Overview,
  type OverviewDrop,
  type OverviewHost,
  type OverviewPath,
  type OverviewWorkload,
} from '../api/overview.js';
import type { Report, ReportPeer } from '../api/report.js';
import { type AttachmentView, EXPOSED_TARGET, HOST_IDENT } from '../api/workloads.js';
import { HOST_PORT_PREFIX } from '../host/linux/interface-names.js';
import { multicastRows } from '../multicast/index.js';
import { DROP_TEXTS, PORT_DROP_TEXTS } from './drop-texts.js';
import { findProblems, summarize } from './find-problems.js';

/** Removed hosts that are named. */
const MAX_REMOVED = 20;

/** @param notReady why this host carries no traffic, in a sentence; null: it does */
export function buildOverview(
  report: Report,
  attachments: readonly AttachmentView[],
  notReady: string | null,
  events: Overview['events'] = [],
): Overview {
  const own = report.WeaveNet;
  const judged = judgeHosts(report);
  const indexOf = new Map(judged.map(({ name }, index) => [name, index]));
  const { links, counts } = linksOf(report.Router.Peers ?? [], indexOf);
  const workloads = workloadsOf(report, attachments, indexOf);
  const names = new Map(workloads.map(({ name, address }) => [address, name]));
  const warnings = warningsOf(report);
  return {
    version: report.Version,
    summary: summarize(judged, links, notReady, warnings.length),
    problems: findProblems(judged, links, warnings),
    hosts: hostsOf(report, judged, counts, attachments),
    links,
    removed: removedHosts(report),
    events,
    workloads,
    groups: multicastRows(own?.Multicast),
    drops: dropsOf(report),
    flows:
      own?.Flows?.map(({ Source, Destination, Service, BytesPerSecond }) => ({
        from: names.get(Source) ?? Source,
        to: names.get(Destination) ?? Destination,
        service: Service,
        bytesPerSecond: BytesPerSecond,
      })) ?? null,
  };
}

/** What events and history need: without the links, as a large network has many. */
export interface Glimpse extends Pick<Overview, 'version' | 'hosts' | 'removed'> {
  /** Of this host. */
  readonly warnings: readonly string[];
  /** Peer names of relayed hosts to which a direct connection has failed. */
  readonly detours: ReadonlySet<string | null>;
  /** Changes with the password; empty: there is none. */
  readonly passwordId: string;
}

export function glimpseOf(report: Report, passwordId = ''): Glimpse {
  const judged = judgeHosts(report);
  const failed = judged.filter(
    ({ state, connection }) => state === 'relayed' && connection !== null,
  );
  const behindNat = (report.WeaveNet?.Detours ?? []).map(({ Peer }) => Peer);
  return {
    version: report.Version,
    hosts: hostsOf(report, judged, [], []),
    removed: removedHosts(report),
    warnings: warningsOf(report),
    detours: new Set([...failed.map(({ name }) => name), ...behindNat]),
    passwordId,
  };
}

const warningsOf = (report: Report): readonly string[] => [
  ...(report.WeaveNet?.Warnings ?? []),
  ...aboutMulticast(report).map(({ about, text, fix }) => `${about} ${text}; ${fix}`),
];

function hostsOf(
  report: Report,
  judged: readonly JudgedHost[],
  linkCounts: readonly number[],
  attachments: readonly AttachmentView[],
): OverviewHost[] {
  const { IPAM: ipam, WeaveNet: own } = report;
  const named = namedHosts(report);
  const [cidr] = attachments.find(({ target }) => target === EXPOSED_TARGET)?.cidrs ?? [];
  const fingerprints = new Map(own?.Members?.Hosts.map((one) => [one.Peer, one.Fingerprint]));
  const owners = new Map((own?.Ipam?.Owners ?? []).map((owner) => [owner.Peer, owner]));
  const routers = new Map(own?.Routers?.map((one) => [one.Peer, one]));
  const traffic = new Map((own?.DataPlane?.Traffic ?? []).map((one) => [one.Peer, one]));
  return judged.map(({ name, nickname, state, level, fault, connection }, index) => {
    const entry = named.get(name ?? '');
    const router = routers.get(name ?? '');
    const owner = owners.get(name ?? '');
    const used = owner === undefined ? null : owner.Addresses - owner.Free;
    return {
      name,
      nickname,
      state,
      level,
      fault,
      address: entry?.Address ?? (state === 'self' ? (cidr?.replace(/\/.*/, '') ?? null) : null),
      dnsName: entry?.Hostname.replace(/\.$/, '') ?? null,
      fingerprint: fingerprints.get(name ?? '') ?? null,
      version: router?.Version ?? null,
      uptimeSeconds: router?.UptimeSeconds ?? null,
      addressesInUse: state === 'self' ? (ipam?.ActiveIPs ?? null) : used,
      linkCount: linkCounts[index] ?? 0,
      path: connection === null ? null : pathOf(report, connection, traffic.get(name ?? '')),
    };
  });
}

function removedHosts({ WeaveNet: own }: Report): string[] {
  const { Hosts = [], Removed = [] } = own?.Members ?? {};
  const names = new Map([...Removed, ...Hosts].map(({ Peer, NickName }) => [Peer, NickName]));
  const nameOf = (peer: string): string => names.get(peer) || peer;
  const present = new Set(Hosts.map(({ Peer }) => Peer));
  return Removed.filter(({ Peer }) => !present.has(Peer))
    .slice(-MAX_REMOVED)
    .map(({ Peer, RemovedBy }) => `${nameOf(Peer)} by ${nameOf(RemovedBy)}`);
}

/** By peer name. A host of Weave Net 2 has a name if its user gave it one with `weave expose -h`. */
function namedHosts({ DNS: dns, WeaveNet: own }: Report) {
  const exposed = (dns?.Entries ?? [])
    .filter(({ ContainerID, Tombstone }) => ContainerID === EXPOSED_TARGET && Tombstone === 0)
    // IPv4 addresses come first in the list, and the last one counts here.
    .reverse()
    .map(({ Origin: Peer, Hostname, Address }) => ({ Peer, Hostname, Address }));
  return new Map([...exposed, ...(own?.Hosts ?? [])].map((host) => [host.Peer, host]));
}

type Traffic = NonNullable<NonNullable<Report['WeaveNet']>['DataPlane']>['Traffic'][number];

function pathOf(
  { Router: router, WeaveNet: own }: Report,
  index: number,
  traffic: Traffic | undefined,
): OverviewPath | null {
  const { Address: underlay = '', State, Attrs = null } = router.Connections?.[index] ?? {};
  if (State !== 'established') return null;
  const { Overlay = null, RoundTrip = null } = own?.Connections[index] ?? {};
  const mtu = Attrs?.['mtu'];
  return {
    underlay,
    overlay: Overlay,
    encrypted: !isPlain(Attrs, router.Encryption),
    mtu: typeof mtu === 'number' ? mtu : null,
    milliseconds: RoundTrip?.Milliseconds ?? null,
    lossPercent: RoundTrip?.LossPercent ?? null,
    bytesSent: traffic?.BytesSent ?? 0,
    bytesReceived: traffic?.BytesReceived ?? 0,
  };
}

/**
 * Both ends list a connection; whoever lists it alone has one that works in one direction.
 * @returns also with how many others each host is connected
 */
function linksOf(
  peers: readonly ReportPeer[],
  indexOf: ReadonlyMap<string | null, number>,
): { readonly links: number[]; readonly counts: number[] } {
  const counts = new Array<number>(indexOf.size).fill(0);
  // A large network has a million of them, so each is a number: twice the other host, plus works.
  const [there, back] = [0, 1].map(() => counts.map((): number[] => [])) as [
    number[][],
    number[][],
  ];
  for (const { Name, Connections } of peers) {
    const from = indexOf.get(Name) as number;
    for (const { Name: other, Established } of Connections ?? []) {
      const to = indexOf.get(other);
      if (to === undefined) continue;
      there[from]?.push(2 * to + Number(Established));
      back[to]?.push(2 * from + Number(Established));
    }
  }
  const working: number[] = [];
  const failing: number[] = [];
  /** What the host of this turn says about each other: 0 for nothing, else 1 plus works. */
  const said = new Uint8Array(counts.length);
  for (const host of counts.keys()) {
    for (const code of there[host] ?? []) said[code >> 1] = 1 + (code & 1);
    for (const code of back[host] ?? []) {
      const other = code >> 1;
      const works = said[other] === 2 && (code & 1) === 1;
      if (works) counts[host] = (counts[host] as number) + 1;
      if (said[other] === 0) failing.push(other, host, LinkState.oneWay);
      else if (host > other) continue;
      else if (!works) failing.push(host, other, LinkState.pending);
      else if (working.length <= 3 * MAX_LINKS) working.push(host, other, LinkState.works);
    }
    for (const code of there[host] ?? []) said[code >> 1] = 0;
  }
  return { links: working.length > 3 * MAX_LINKS ? failing : [...failing, ...working], counts };
}

/** All that registered a name anywhere, and everything on this host. */
function workloadsOf(
  report: Report,
  attachments: readonly AttachmentView[],
  indexOf: ReadonlyMap<string | null, number>,
): OverviewWorkload[] {
  const live = (report.DNS?.Entries ?? []).filter(
    ({ Tombstone, ContainerID }) =>
      Tombstone === 0 && ContainerID !== EXPOSED_TARGET && ContainerID !== HOST_IDENT,
  );
  const keyOf = ({ Hostname, Origin, ContainerID }: (typeof live)[number]): string =>
    `${Hostname} ${Origin} ${ContainerID}`;
  const withIpv4 = new Set(live.filter(({ Address }) => !Address.includes(':')).map(keyOf));
  // The IPv6 address of a workload follows from the other one.
  const named = live.filter((one) => !one.Address.includes(':') || !withIpv4.has(keyOf(one)));
  const known = new Set(live.map(({ Address }) => Address));
  const workloads = attachments.filter(({ target }) => target !== EXPOSED_TARGET);
  const here = workloads.flatMap(({ target, container, cidrs }) => {
    const ipv4 = cidrs.filter((cidr) => !cidr.includes(':'));
    return (ipv4.length > 0 ? ipv4 : cidrs).map((cidr) => ({
      name: container?.name ?? target,
      address: cidr.replace(/\/.*/, ''),
      host: 0,
    }));
  });
  return [
    ...named.map(({ Hostname, Address: address, Origin }) => ({
      name: Hostname.replace(/\.$/, ''),
      address,
      host: indexOf.get(Origin) ?? null,
    })),
    ...here.filter(({ address }) => !known.has(address)),
  ].sort((a, b) => compareNames(a.name, b.name) || compareNames(a.address, b.address));
}

const holderOf = (port: string): string =>
  port.startsWith(HOST_PORT_PREFIX) ? 'other hosts' : `the workload at ${port}`;

/** What should not happen comes first, the most frequent before the others. */
function dropsOf({ WeaveNet: own }: Report): OverviewDrop[] {
  const byPlane = Object.entries(own?.DataPlane?.Drops ?? {}).map(([reason, count]) => {
    const [text, isNormal] = DROP_TEXTS[reason] ?? [reason, false];
    return { text, count, isNormal };
  });
  const byPort = (own?.Ports?.Dropped ?? []).map(({ Port, Reason, Frames: count }) => ({
    text: `frames of ${holderOf(Port)} ${PORT_DROP_TEXTS[Reason]}`,
    count,
    isNormal: false,
  }));
  const byRule = (own?.Rules?.Refused ?? []).map(({ Text, Packets: count }) => {
    return { text: `refused by rules: ${Text}`, count, isNormal: false };
  });
  return [...byPlane, ...byPort, ...byRule]
    .filter(({ count }) => count > 0)
    .sort((a, b) => Number(a.isNormal) - Number(b.isNormal) || b.count - a.count);
}
