/**
 * What is wrong as far as the state of mesh and data plane tells. Each
 * complaint is a sentence with the remedy, on the board from which `weave status` takes it.
 */
import { explainRefusal } from '../../api/faults.js';
import { RequestError } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import { type Cidr, formatCidr as formatRange } from '../../core/ip.js';
import { formatMac } from '../../core/mac.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { printable } from '../../core/text.js';
import type { OffloadState } from '../../fastdp/io/offloads.js';
import type { DataPlaneStatus } from '../../fastdp/status.js';
import { LOOPED_LIMIT } from '../../host/firewall/traffic-limit.js';
import type { MeshStatus } from '../../mesh/status.js';
import type { Facts } from '../peers/host-facts.js';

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
