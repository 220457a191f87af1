/** `--trusted-subnets`: when the data of a connection goes unencrypted in spite of a password. */
import { type Cidr, cidrContains, ipOf, toIp } from '../../core/ip.js';
import type { Introduction } from './connection.js';
import type { Session } from './session-table.js';

/** @param remoteAddr `ip:port`, or an address alone */
export function isTrustedAddress(subnets: readonly Cidr[], remoteAddr: string): boolean {
  const ip = ipOf(remoteAddr) ?? toIp(remoteAddr);
  return ip !== null && subnets.some((subnet) => cidrContains(subnet, ip));
}

/** If both ends trust each other's network, only the TCP session is encrypted (3.11). */
export function isInTheClear(session: Session, introduction: Introduction): boolean {
  return introduction.sessionKey === null || (session.trustsRemote && introduction.trustsUs);
}
