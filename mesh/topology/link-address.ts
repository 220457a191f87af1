/**
 * Encodes the remote address of a link in the topology. IPv4 addresses use the Weave Net 2 format.
 *
 * IPv6 addresses are encoded so that Weave Net 2 does not dial them, because its data path cannot
 * use IPv6. Weave Net 2 skips an inbound link whose address does not parse as host:port. An IPv6
 * link is therefore always marked as inbound, and its address is written in a non-standard form:
 * `[2001:db8::7].6783` for an outbound connection, and `[2001:db8::7]` for an inbound one.
 * Source: spec/weave-net-2/wire-protocol.md 6.1.
 */
import {
  cidrContains,
  type Endpoint,
  formatEndpoint,
  type Ip,
  ipBytes,
  ipFromBytes,
  isIpv6,
  isLinkLocal,
  isPrivateAddress,
  parseCidr,
  parseEndpoint,
  parseEndpointIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PeerEntry, PeerLink } from './peer-entry.ts';

type LinkAddress = Pick<PeerLink, 'remoteTcpAddr' | 'outbound'>;

const IPV6_LINK = /^\[([^\]]+)\](?:\.([1-9]\d{0,4}))?$/;

/** Matches every form of link address, including an IPv6 address with a zone from Weave Net 2. */
const LINK_ADDRESS = /^(?:[\d.]{7,15}|\[[\da-f:.]{2,45}(?:%[\w.-]{1,15})?\])(?:[:.]\d{1,5})?$/;

/**
 * Returns a received link address, or an empty string if it is malformed. The link itself is kept,
 * because all routers must compute their routes from the same links.
 */
export const toSafeLinkAddress = (text: string): string => (LINK_ADDRESS.test(text) ? text : '');

/**
 * A hole-punched link is listed as inbound and without an address, so that no router dials it or
 * learns from it. Source: spec/protocol.md 7.1.
 */
export const PUNCHED_LINK_ADDRESS: LinkAddress = { remoteTcpAddr: '', outbound: false };

export const isPunchedLink = (link: LinkAddress | undefined): boolean => link?.remoteTcpAddr === '';

/**
 * Encodes a connection's address for the topology.
 * @param remoteAddr The dialled address, or the source address of an inbound connection.
 */
export function toLinkAddress(remoteAddr: string, outbound: boolean): LinkAddress {
  const remote = parseEndpoint(remoteAddr);
  if (remote === null || !isIpv6(remote.ip)) return { remoteTcpAddr: remoteAddr, outbound };
  const { ip, port } = remote;
  return { remoteTcpAddr: `[${ip}]${outbound ? `.${port}` : ''}`, outbound: false };
}

/**
 * Decodes a link address for display. The source port of an inbound IPv6 connection is not
 * available.
 */
export function formatLinkAddress({ remoteTcpAddr, outbound }: LinkAddress): {
  readonly address: string;
  readonly outbound: boolean;
} {
  const [, ip, port] = IPV6_LINK.exec(remoteTcpAddr) ?? [];
  if (ip === undefined) return { address: remoteTcpAddr, outbound };
  return port === undefined
    ? { address: `[${ip}]`, outbound: false }
    : { address: `[${ip}]:${port}`, outbound: true };
}

/**
 * Returns the `ip:port` address at which a link's remote peer can be dialled. The result is null
 * for a malformed address, and for an IPv6 address in the standard form, such as
 * `[2001:db8::7]:6783`. Only Weave Net 2 peers report that form, and they cannot carry data over
 * IPv6.
 * @param usualPort The port to assume for inbound links, whose source port is ephemeral.
 */
export function toDiallableAddress(
  { remoteTcpAddr, outbound }: LinkAddress,
  usualPort: number,
): string | null {
  const [, ipv6, port = usualPort] = IPV6_LINK.exec(remoteTcpAddr) ?? [];
  const remote = parseEndpoint(ipv6 === undefined ? remoteTcpAddr : `[${ipv6}]:${port}`);
  if (remote === null || (ipv6 === undefined && isIpv6(remote.ip))) return null;
  return formatEndpoint(outbound ? remote : { ip: remote.ip, port: Number(port) });
}

/** The addresses that never identify a remote host, besides link-local ones. */
const RESERVED_RANGES = [
  // Unspecified, loopback, multicast and reserved ranges.
  ...['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3', '::/127', 'ff00::/8'],
  // The metadata services of Alibaba Cloud, Azure, AWS and Google Cloud that are not link-local.
  ...['100.100.100.200/32', '168.63.129.16/32', 'fd00:ec2::/32', 'fd20:ce::254/128'],
].map(parseCidr);
/** NAT64 forwards these addresses to the IPv4 address in their last 32 bits (RFC 6052). */
const NAT64_RANGE = parseCidr('64:ff9b::/96');

/** Returns whether this host may contact an endpoint that another host has supplied. */
export function isValidRemote(
  { ip: given, port }: Endpoint,
  isOverlayAddress: (ip: Ip) => boolean,
): boolean {
  const ip = cidrContains(NAT64_RANGE, given) ? ipFromBytes(ipBytes(given).subarray(12)) : given;
  const isReserved = RESERVED_RANGES.some((network) => cidrContains(network, ip));
  return port > 0 && !isReserved && !isLinkLocal({ address: ip }) && !isOverlayAddress(ip);
}

/** Cached results of `isPrivateLink`, because a large topology is searched after every change. */
const privateLinks = new WeakMap<LinkAddress, boolean>();

function isPrivateLink(link: LinkAddress | undefined): boolean {
  if (link === undefined) return false;
  if (!privateLinks.has(link)) {
    const ip = parseEndpointIp(toDiallableAddress(link, 1) ?? '');
    privateLinks.set(link, ip !== null && isPrivateAddress(ip));
  }
  return privateLinks.get(link) === true;
}

/**
 * Returns the peers reached by a chain of links to private addresses. Each link is reported by a
 * peer that is already in the chain, so an outsider cannot add itself.
 * @param acceptsReverseLinks Whether a peer's own report of a private link counts too. Two private
 *   subnets need that if they meet at a public host without NAT.
 */
export function findPrivatelyLinkedPeers(
  start: PeerName,
  peers: ReadonlyMap<PeerName, PeerEntry>,
  acceptsReverseLinks: boolean,
): Set<PeerName> {
  const found = new Set([start]);
  for (const name of found) {
    for (const [remote, link] of peers.get(name)?.connections ?? []) {
      if (found.has(remote)) continue;
      const reverse = acceptsReverseLinks ? peers.get(remote)?.connections.get(name) : undefined;
      if (isPrivateLink(link) || isPrivateLink(reverse)) found.add(remote);
    }
  }
  return found;
}

/**
 * Returns a peer's address for display, or an empty string if unknown. An address at which the peer
 * has been dialled is preferred over the source address of a connection that the peer opened.
 */
export function findPeerAddress(name: PeerName, peers: Iterable<PeerEntry>): string {
  let address = '';
  for (const { connections } of peers) {
    const link = connections.get(name);
    if (link === undefined || isPunchedLink(link)) continue;
    const shown = formatLinkAddress(link);
    if (shown.outbound) return shown.address;
    address = shown.address;
  }
  return address;
}
