/**
 * Encodes the remote address of a link in the topology. IPv4 addresses use the Weave Net 2 format.
 *
 * IPv6 addresses are encoded so that Weave Net 2 does not dial them, because its data path cannot
 * use IPv6. Weave Net 2 skips an inbound link whose address does not parse as host:port. An IPv6
 * link is therefore always marked as inbound, and its address is written in a non-standard form:
 * `[2001:db8::7].6783` for an outbound connection, and `[2001:db8::7]` for an inbound one. A comma
 * and an alternative IPv4 address may follow.
 * Source: docs/weave-net-2/wire-protocol.md 6.1.
 */
import { formatEndpoint, type Ip, isIpv6, parseEndpoint } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { PeerEntry, PeerLink } from './peer-entry.js';

type LinkAddress = Pick<PeerLink, 'remoteTcpAddr' | 'outbound'>;

const IPV6_LINK = /^\[([^\]]+)\](?:\.([1-9]\d{0,4}))?(?:,([\d.]+))?$/;

/** Matches every form of link address, including an IPv6 address with a zone from Weave Net 2. */
const LINK_ADDRESS =
  /^(?:[\d.]{7,15}|\[[\da-f:.]{2,45}(?:%[\w.-]{1,15})?\])(?:[:.]\d{1,5})?(?:,[\d.]{7,15})?$/;

/**
 * Returns a received link address, or an empty string if it is malformed. The link itself is kept,
 * because all routers must compute their routes from the same links.
 */
export const toSafeLinkAddress = (text: string): string => (LINK_ADDRESS.test(text) ? text : '');

/**
 * Encodes a connection's address for the topology.
 * @param remoteAddr The dialled address, or the source address of an inbound connection.
 */
export function toLinkAddress(
  remoteAddr: string,
  outbound: boolean,
  ipv4: Ip | null = null,
): LinkAddress {
  const remote = parseEndpoint(remoteAddr);
  if (remote === null || !isIpv6(remote.ip)) return { remoteTcpAddr: remoteAddr, outbound };
  const { ip, port } = remote;
  const more = ipv4 === null ? '' : `,${ipv4}`;
  return { remoteTcpAddr: `[${ip}]${outbound ? `.${port}` : ''}${more}`, outbound: false };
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
 * Returns the `ip:port` addresses at which a link's remote peer can be dialled, in order of
 * preference. The list is empty for an IPv6 address in the standard form, such as
 * `[2001:db8::7]:6783`. Only Weave Net 2 peers report that form, and they cannot carry data over
 * IPv6.
 * @param usualPort The port to assume for inbound links, whose source port is ephemeral.
 */
export function listDiallableAddresses(
  { remoteTcpAddr, outbound }: LinkAddress,
  usualPort: number,
): string[] {
  const [, ipv6, digits, ipv4] = IPV6_LINK.exec(remoteTcpAddr) ?? [];
  if (ipv6 === undefined) {
    const remote = parseEndpoint(remoteTcpAddr);
    if (remote === null || isIpv6(remote.ip)) return [];
    return [outbound ? remoteTcpAddr : formatEndpoint({ ip: remote.ip, port: usualPort })];
  }
  const port = digits ?? usualPort;
  const texts = [`[${ipv6}]:${port}`, ...(ipv4 === undefined ? [] : [`${ipv4}:${port}`])];
  return texts
    .map(parseEndpoint)
    .filter((endpoint) => endpoint !== null)
    .map(formatEndpoint);
}

/**
 * Returns a peer's address for display, or an empty string if unknown. An address at which the peer
 * has been dialled is preferred over the source address of a connection that the peer opened.
 */
export function findPeerAddress(name: PeerName, peers: Iterable<PeerEntry>): string {
  let address = '';
  for (const { connections } of peers) {
    const link = connections.get(name);
    if (link === undefined) continue;
    const shown = formatLinkAddress(link);
    if (shown.outbound) return shown.address;
    address = shown.address;
  }
  return address;
}
