/**
 * What is wrong as far as the state of mesh, data plane, allocator and name service tells. Each
 * complaint is a sentence with the remedy, on the board from which `weave status` takes it.
 */
import { explainRefusal } from '../../api/faults.js';
import { aboutAddresses, inOneLine } from '../../api/findings.js';
import { canonical, isWithin } from '../../core/domain-name.js';
import { RequestError } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import { type Cidr, formatCidr as formatRange } from '../../core/ip.js';
import { formatMac } from '../../core/mac.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { printable } from '../../core/text.js';
import { isLive } from '../../dns/name-entry.js';
import type { OffloadState } from '../../fastdp/io/offloads.js';
import type { DataPlaneStatus } from '../../fastdp/status.js';
import { LOOPED_LIMIT } from '../../host/firewall/traffic-limit.js';
import { storeSentence } from '../../ipam/io/runner.js';
import type { MeshStatus } from '../../mesh/status.js';
import type { IpamReportInput } from '../../workloads/addresses/report.js';
import type { DnsReportInput } from '../../workloads/names/report.js';
import type { Facts } from './host-facts.js';

/** Hosts in one sentence. */
const MAX_NAMED = 3;

/** @param own where workloads of this host have their IPv6 addresses; null: nowhere. */
export function reviewIpv6(
  board: Health,
  own: Cidr | null,
  { connections }: Pick<MeshStatus, 'connections'>,
): void {
  const range = own && formatRange(own);
  const others = connections.flatMap(({ peer, ipv6Range }) =>
    peer === null || ipv6Range === null || ipv6Range === range
      ? []
      : `${printable(peer.nickname)} has ${ipv6Range}`,
  );
  const more = others.length > MAX_NAMED ? ` and ${others.length - MAX_NAMED} others differ` : '';
  const text =
    `workloads here have IPv6 addresses in ${range}, but ${others.slice(0, MAX_NAMED).join(', ')}` +
    `${more}: they do not reach each other over IPv6. Give all hosts the same --ipalloc-range and ` +
    '--ipalloc-range6';
  board.set('IPv6 range', range === null || others.length === 0 ? null : text);
}

/** Only a host with such a port complains: the remedy names one of its own. */
export function reviewLoops(
  board: Health,
  facts: ReadonlyMap<PeerName, Facts>,
  { name: self, peers }: Pick<MeshStatus, 'name' | 'peers'>,
): void {
  const own = facts.get(self)?.loopedPorts ?? [];
  const others = peers.flatMap(({ name, nickname }) => {
    const ports = name === self ? [] : (facts.get(name)?.loopedPorts ?? []);
    return ports.map((port) => `${port} of ${printable(nickname)}`);
  });
  const ports = [...own.map((port) => `${port} of this host`), ...others.slice(0, MAX_NAMED)];
  const text =
    `frames loop through ${ports.join(' and ')}: one network is attached to the overlay twice, and ` +
    `is throttled to ${LOOPED_LIMIT} frames a second. Take one port off its bridge, unless you are ` +
    `logged in through it: 'ip link set ${own[0]} nomaster'`;
  board.set('loop', own.length === 0 ? null : text);
}

/** Why the others refuse this host; null: at least one is connected, or they don't. */
export const refusalOf = ({ connections }: Pick<MeshStatus, 'connections'>) =>
  explainRefusal(
    connections.map(({ state, lastError }) => ({ state, code: lastError?.code ?? null })),
  );

/**
 * For changes that only this host would know of, such as who may join or who is shut out.
 * @throws {RequestError} `left-out` if the others refuse it
 */
export function expectNotLeftOut(status: Pick<MeshStatus, 'connections'>): void {
  const refusal = refusalOf(status);
  if (refusal === null) return;
  throw new RequestError('left-out', `${refusal.fault}; to come back, ${refusal.fix}`, 409);
}

/** @param dataPlane null: it does not respond. */
export function reviewDataPlane(
  board: Health,
  dataPlane:
    | (Pick<DataPlaneStatus, 'contestedMacs'> & { readonly offloads: readonly OffloadState[] })
    | null,
  { peers }: Pick<MeshStatus, 'peers'>,
): void {
  const silence = 'the data plane does not respond; see the log';
  board.set('data plane', dataPlane === null ? silence : null);
  if (dataPlane === null) return;
  // Not those that the user has disabled.
  const failed = dataPlane.offloads.filter(({ failed }) => failed);
  board.set(
    'offloads',
    failed.map(({ name, reason }) => `the data plane is working without ${name}: ${reason}`),
  );
  const who = (name: PeerName): string =>
    `${formatPeerName(name)}(${peers.find((peer) => peer.name === name)?.nickname ?? ''})`;
  // Frames for such an address reach one of the two by chance.
  board.set(
    'hardware addresses',
    dataPlane.contestedMacs.map(
      ({ mac, peers: [first, second] }) =>
        `the hardware address ${formatMac(mac)} is in use on ${who(first)} and on ${who(second)}: two ` +
        'workloads have it, or another network also connects the bridges of these hosts; change one of ' +
        'the two, or take that network off one bridge',
    ),
  );
}

export function reviewNames(
  board: Health,
  { server, clockSkewS, domain, entries }: DnsReportInput,
): void {
  const { failures, loops, silent, addresses, emptyResolvConf } = server;
  board.set('name server', [
    ...(addresses.length > 0
      ? []
      : ['the DNS server is not listening on any address; see the log']),
    ...failures.map((failure) => `the DNS server cannot listen on ${failure}`),
  ]);
  board.set(
    'resolv.conf',
    emptyResolvConf &&
      `${emptyResolvConf} has no resolver that can be asked, except perhaps this DNS server ` +
        `itself: workloads find no names outside of ${domain}`,
  );
  board.set('resolvers', [
    ...loops.map(
      (server) => `the resolver ${server} forwards queries back to this DNS server; ignoring it`,
    ),
    ...silent.map(
      (server) =>
        `the resolver ${server} does not answer; workloads find names of other domains late or not ` +
        'at all',
    ),
  ]);
  const skewS = clockSkewS ?? 0;
  const minutes = Math.round(Math.abs(skewS) / 60);
  board.set(
    'clock',
    clockSkewS === null
      ? null
      : `the clock of this host is ${minutes} minutes ${skewS > 0 ? 'behind' : 'ahead of'} that of ` +
          'another one: names of other hosts are not found here until both are right. Where ' +
          "'date' shows a wrong time, run 'timedatectl set-ntp true'",
  );
  const elsewhere = entries.find(
    (entry) => isLive(entry) && !isWithin(canonical(entry.hostname), domain),
  );
  board.set(
    'domain',
    elsewhere &&
      `the host ${formatPeerName(elsewhere.origin)} has another --dns-domain than ${domain}: its ` +
        `names, such as ${elsewhere.hostname}, are not found here`,
  );
}

export function reviewAddresses(
  board: Health,
  { status, store, findings, renumbered }: IpamReportInput,
): void {
  board.set('addresses on disk', store.fault && storeSentence(store.fault));
  const list = renumbered.map(printable).join(', ');
  board.set(
    'renumbered workloads',
    list === ''
      ? null
      : `other hosts had the addresses of workloads here, which have new ones: ${list}`,
  );
  board.set(
    'ring',
    status.conflicts.map(({ reason }) => reason),
  );
  board.set(
    'addresses in use twice',
    aboutAddresses(findings.filter(({ code }) => code === 'used-twice')).map(inOneLine),
  );
}
