/**
 * Builds the probe packets that are used to test the host's firewall. Also builds a temporary
 * nftables table, which traces the probes and drops them after the last chain.
 * Source: nft(8), RFC 791, RFC 8200.
 *
 *    prerouting, output: trace ── all other chains ── input, postrouting: drop
 */

import { completeChecksum, foldChecksum, onesComplementSum } from '../../fastdp/packet/checksum.ts';
import { FIREWALL_PROBE_NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import {
  type Family,
  IP_PROTOCOLS,
  type Ip,
  ipBytes,
  ipFamily,
  ipFromBytes,
} from '../../lib/core/ip.ts';
import { parseMac } from '../../lib/core/mac.ts';
import { PROBE_CHAIN_PRIORITIES } from './layout.ts';
import type { NftChains, NftTableSpec } from './nft-table-spec.ts';
import { dropUncounted, familyKeyword } from './rule-syntax.ts';

/**
 * The values that identify a packet as a firewall probe. They are stored in the IPv4 ID field or
 * the IPv6 flow label. A probe with the value `stops` is dropped after the last firewall chain. A
 * probe with the value `leaves` is allowed to leave the host. `ruleTarget` marks the probes of
 * features/access/explain/target-probe.ts.
 */
export const PROBE_PACKET_IP_IDS = { stops: 0xbeef, leaves: 0xbef0, ruleTarget: 0xbef1 } as const;
/**
 * The TTL of firewall probe packets. A TTL of 2 lets this host forward the probe once. Normal
 * traffic rarely has such a low TTL, so the value also helps to identify probes.
 */
const TTL = 2;
/** A locally administered MAC address, used when the real address is unknown. */
export const PROBE_PLACEHOLDER_MAC = '02:57:4e:00:00:01';
/** A destination MAC address that no interface has, so that the bridge floods the probe. */
export const PROBE_FLOODED_MAC = '02:57:4e:00:00:02';
const ETHERNET_HEADER_BYTES = 14;

/** Returns whether an IP packet is a probe generated on this host, possibly after forwarding. */
export function isFirewallProbePacket(packet: Buffer): boolean {
  const isIpv6 = (packet[0] as number) >> 4 === 6;
  const ttl = packet[isIpv6 ? 7 : 8] as number;
  const id = isIpv6 ? packet.readUInt32BE(0) & 0xfffff : packet.readUInt16BE(4);
  return ttl <= TTL && Object.values<number>(PROBE_PACKET_IP_IDS).includes(id);
}

/** Returns a base chain that is named after its hook, and runs before or after all others there. */
export const buildProbeChain = (
  hook: string,
  place: 'first' | 'last',
  rules: string[],
): NftChains => ({
  [hook]: {
    hook: `type filter hook ${hook} priority ${PROBE_CHAIN_PRIORITIES[place]}; policy accept;`,
    rules,
  },
});

export function buildFirewallProbeTable(family: Family): NftTableSpec {
  const [ttl, id] = family === 4 ? ['ip ttl', 'ip id'] : ['ip6 hoplimit', 'ip6 flowlabel'];
  const { stops, leaves } = PROBE_PACKET_IP_IDS;
  const trace = [`${ttl} ${TTL} ${id} { ${stops}, ${leaves} } meta nftrace set 1`];
  const chains = {
    ...buildProbeChain('prerouting', 'first', trace),
    ...buildProbeChain('output', 'first', trace),
    ...buildProbeChain('input', 'last', [`${ttl} ${TTL} ${id} ${stops} ${dropUncounted('probe')}`]),
    ...buildProbeChain('postrouting', 'last', [
      `${ttl} <= ${TTL} ${id} ${stops} ${dropUncounted('probe')}`,
      `${ttl} <= ${TTL} ${id} ${leaves} accept`,
    ]),
  };
  return { family: familyKeyword(family), name: FIREWALL_PROBE_NFT_TABLE, sets: {}, chains };
}

/** The final chains of the probe table. A probe that reaches one was accepted by the firewall. */
export const FIREWALL_PROBE_FINAL_CHAINS: readonly string[] = ['input', 'postrouting'];

export interface FirewallProbeFlow {
  readonly protocol: 'tcp' | 'udp';
  readonly from: Ip;
  readonly fromPort: number;
  readonly to: Ip;
  readonly toPort: number;
}

/** The IP header length and the offsets of the source and destination addresses, by family. */
const HEADERS = {
  4: { bytes: 20, from: 12, to: 16 },
  6: { bytes: 40, from: 8, to: 24 },
} as const;
const TCP_BYTES = 20;
const UDP_BYTES = 8;
const SYN = 2;
const SYN_ACK = 0x12;

/**
 * Builds a probe IP packet: the first packet of a connection, or the first reply if `isReply` is
 * set.
 */
export function buildFirewallProbePacket(
  flow: FirewallProbeFlow,
  id: number,
  isReply = false,
): Uint8Array {
  const { protocol, from, fromPort, to, toPort } = flow;
  const header = HEADERS[ipFamily(from)];
  const isTcp = protocol === 'tcp';
  const transportBytes = isTcp ? TCP_BYTES : UDP_BYTES;
  const bytes = new Uint8Array(header.bytes + transportBytes);
  const view = new DataView(bytes.buffer);
  if (ipFamily(from) === 4) {
    view.setUint8(0, 0x45);
    view.setUint16(2, bytes.length);
    view.setUint16(4, id);
    view.setUint8(8, TTL);
    view.setUint8(9, IP_PROTOCOLS[protocol]);
  } else {
    view.setUint32(0, 0x6000_0000 + id);
    view.setUint16(4, transportBytes);
    view.setUint8(6, IP_PROTOCOLS[protocol]);
    view.setUint8(7, TTL);
  }
  bytes.set(ipBytes(from), header.from);
  bytes.set(ipBytes(to), header.to);
  if (ipFamily(from) === 4) completeChecksum(view, 0, header.bytes, 10);
  const at = header.bytes;
  view.setUint16(at, fromPort);
  view.setUint16(at + 2, toPort);
  if (isTcp) {
    view.setUint32(at + 4, 1);
    view.setUint32(at + 8, isReply ? 2 : 0);
    view.setUint16(at + 12, (TCP_BYTES / 4) * 0x1000 + (isReply ? SYN_ACK : SYN));
    view.setUint16(at + 14, 0xffff);
  } else view.setUint16(at + 4, UDP_BYTES);
  const pseudo = onesComplementSum(view, header.from, 2 * (header.to - header.from));
  const checksumAt = isTcp ? 16 : 6;
  view.setUint16(at + checksumAt, foldChecksum(pseudo + IP_PROTOCOLS[protocol] + transportBytes));
  completeChecksum(view, at, transportBytes, checksumAt);
  return bytes;
}

/** Wraps an IP packet in an Ethernet frame with the given MAC addresses. */
export function buildProbeFrame(destination: string, source: string, packet: Uint8Array): Buffer {
  const frame = Buffer.alloc(ETHERNET_HEADER_BYTES + packet.length);
  frame.writeUIntBE(parseMac(destination), 0, 6);
  frame.writeUIntBE(parseMac(source), 6, 6);
  frame.writeUInt16BE((packet[0] as number) >> 4 === 6 ? 0x86dd : 0x0800, 12);
  frame.set(packet, ETHERNET_HEADER_BYTES);
  return frame;
}

const headerLayout = (packet: Uint8Array) => HEADERS[(packet[0] as number) >> 4 === 6 ? 6 : 4];

/**
 * Corrupts a packet's TCP checksum, so that the receiver discards the packet. The local firewall
 * still processes the packet, because outgoing checksums are not verified.
 */
export function corruptTcpChecksum(packet: Uint8Array): void {
  const at = headerLayout(packet).bytes + 16;
  packet[at] = (packet[at] as number) ^ 0x55;
}

/** Returns the source address of an IP packet. */
export function readPacketSourceAddress(packet: Uint8Array): Ip {
  const { from, to } = headerLayout(packet);
  return ipFromBytes(packet.subarray(from, to));
}

/**
 * Returns the addresses and ports that a reply to the probe would have. `packet` is the probe after
 * any NAT on this host.
 */
export function deriveReplyFlow(
  packet: Buffer,
  protocol: FirewallProbeFlow['protocol'],
): FirewallProbeFlow {
  const { from, to, bytes } = headerLayout(packet);
  return {
    protocol,
    from: ipFromBytes(packet.subarray(to, 2 * to - from)),
    fromPort: packet.readUInt16BE(bytes + 2),
    to: readPacketSourceAddress(packet),
    toPort: packet.readUInt16BE(bytes),
  };
}
