/** The warnings that follow from the state of the mesh. Each gives the cause and the fix. */
import { explainRefusal } from '../../api/faults.js';
import { RequestError } from '../../core/errors.js';
import type { Health } from '../../core/health.js';
import { type Cidr, formatCidr, ipOf, isIpv6 } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { printable } from '../../core/text.js';
import type { HostNetwork } from '../../host/index.js';
import { LOOPED_LIMIT } from '../../host/index.js';
import type { MeshStatus } from '../../mesh/status.js';
import type { Facts } from './host-facts.js';

/** Hosts in one sentence. */
const MAX_NAMED = 3;

/** @param own where workloads of this host have their IPv6 addresses; null: nowhere. */
export function reviewIpv6(
  board: Health,
  own: Cidr | null,
  { connections }: Pick<MeshStatus, 'connections'>,
): void {
  const range = own && formatCidr(own);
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

/** Hosts of the mesh that have an address within the overlay, where this host looks for them. */
export function misledText(
  { connections }: MeshStatus,
  host: Pick<HostNetwork, 'routes'>,
): string | null {
  const failing = connections.filter(({ outbound, state }) => outbound && state !== 'established');
  const addresses = new Set(failing.map(({ address }) => ipOf(address)));
  for (const address of addresses) {
    if (address === null || isIpv6(address)) continue;
    const network = host.routes.overlayNetworkOf(address);
    if (network === null) continue;
    const shown = formatCidr(network);
    return (
      `this host looks for the host ${address} on the overlay, whose network ${shown} contains that ` +
      'address, so they cannot connect; give all hosts an --ipalloc-range without their own addresses'
    );
  }
  return null;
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
