/**
 * Implements `--trusted-subnets`, which disables data encryption between hosts in the listed
 * subnets.
 */
import { type Cidr, cidrContains, parseEndpointIp, parseIpOrNull } from '../../lib/core/ip.ts';
import type { PeerHandshakeInfo } from './connection.ts';
import type { Session } from './session-table.ts';

/** Returns true if the address, given as `ip:port` or a bare IP address, is in a trusted subnet. */
export function isTrustedAddress(subnets: readonly Cidr[], remoteAddr: string): boolean {
  const ip = parseEndpointIp(remoteAddr) ?? parseIpOrNull(remoteAddr);
  return ip !== null && subnets.some((subnet) => cidrContains(subnet, ip));
}

/**
 * Returns true if datagrams are unencrypted, because there is no password or both ends trust each
 * other's subnet (spec/weave-net-2/wire-protocol.md 3.11).
 */
export function isDataUnencrypted(session: Session, introduction: PeerHandshakeInfo): boolean {
  return introduction.sessionKey === null || (session.trustsRemote && introduction.trustsUs);
}
