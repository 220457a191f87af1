/**
 * Packets that ask the packet filter of this host what it does with their like. A table of our own
 * has the kernel report their way, and stops them at its end. Source: nft(8), RFC 791,
 * RFC 8200.
 *
 *   prerouting, output: trace ── all other chains ── input, postrouting: stop
 */
import { PROBE_TABLE } from '../../api/host-resources.js';
import { type Family, familyOf, type Ip, ipBytes, ipFromBytes } from '../../core/ip.js';
import { completeChecksum, foldSum, sumWords } from '../../fastdp/packet/checksum.js';

/** IPv4 identification or IPv6 flow label of a probe that the last chain stops, or lets leave. */
export const ProbeId = { stops: 0xbeef, leaves: 0xbef0 } as const;
/** It is forwarded by one host at most. Ordinary packets with such a number are very rare. */
const TTL = 2;
/** Of IPv4, and begun on this host. */
export const isProbe = (packet: Buffer): boolean =>
  packet[8] === TTL && Object.values<number>(ProbeId).includes(packet.readUInt16BE(4));
/** Before and after the chains of all others. */
const [FIRST, LAST] = [-2_000_000_000, 2_000_000_000];

const TABLES: Readonly<Record<Family, { family: string; ttl: string; id: string }>> = {
  4: { family: 'ip', ttl: 'ip ttl', id: 'ip id' },
  6: { family: 'ip6', ttl: 'ip6 hoplimit', id: 'ip6 flowlabel' },
};

export function probeRules(of: Family): string {
  const { family, ttl, id } = TABLES[of];
  return `${removeProbeRules(of)}
table ${family} ${PROBE_TABLE} {
  chain prerouting {
    type filter hook prerouting priority ${FIRST}; policy accept;
    ${ttl} ${TTL} ${id} { ${ProbeId.stops}, ${ProbeId.leaves} } meta nftrace set 1
  }
  chain output {
    type filter hook output priority ${FIRST}; policy accept;
    ${ttl} ${TTL} ${id} { ${ProbeId.stops}, ${ProbeId.leaves} } meta nftrace set 1
  }
  chain input {
    type filter hook input priority ${LAST}; policy accept;
    ${ttl} ${TTL} ${id} ${ProbeId.stops} drop
  }
  chain postrouting {
    type filter hook postrouting priority ${LAST}; policy accept;
    ${ttl} <= ${TTL} ${id} ${ProbeId.stops} drop
    ${ttl} <= ${TTL} ${id} ${ProbeId.leaves} accept
  }
}
`;
}

export function removeProbeRules(of: Family): string {
  const table = `table ${TABLES[of].family} ${PROBE_TABLE}\n`;
  return `add ${table}delete ${table}`;
}

/** Chains in which a packet arrives that nothing has refused. */
export const LAST_CHAINS: readonly string[] = ['input', 'postrouting'];

export interface Flow {
  readonly protocol: 'tcp' | 'udp';
  readonly from: Ip;
  readonly fromPort: number;
  readonly to: Ip;
  readonly toPort: number;
}

const PROTOCOLS = { tcp: 6, udp: 17 } as const;
/** Length of the IP header, and where its addresses are. */
const HEADERS = {
  4: { bytes: 20, from: 12, to: 16 },
  6: { bytes: 40, from: 8, to: 24 },
} as const;
const TCP_BYTES = 20;
const UDP_BYTES = 8;
const SYN = 2;
const SYN_ACK = 0x12;

/** The first packet of a connection, or the first answer. @returns it from the IP header on. */
export function probePacket(flow: Flow, id: number, isAnswer = false): Uint8Array {
  const { protocol, from, fromPort, to, toPort } = flow;
  const header = HEADERS[familyOf(from)];
  const isTcp = protocol === 'tcp';
  const transportBytes = isTcp ? TCP_BYTES : UDP_BYTES;
  const bytes = new Uint8Array(header.bytes + transportBytes);
  const view = new DataView(bytes.buffer);
  if (familyOf(from) === 4) {
    view.setUint8(0, 0x45);
    view.setUint16(2, bytes.length);
    view.setUint16(4, id);
    view.setUint8(8, TTL);
    view.setUint8(9, PROTOCOLS[protocol]);
  } else {
    view.setUint32(0, 0x6000_0000 + id);
    view.setUint16(4, transportBytes);
    view.setUint8(6, PROTOCOLS[protocol]);
    view.setUint8(7, TTL);
  }
  bytes.set(ipBytes(from), header.from);
  bytes.set(ipBytes(to), header.to);
  if (familyOf(from) === 4) completeChecksum(view, 0, header.bytes, 10);
  const at = header.bytes;
  view.setUint16(at, fromPort);
  view.setUint16(at + 2, toPort);
  if (isTcp) {
    view.setUint32(at + 4, 1);
    view.setUint32(at + 8, isAnswer ? 2 : 0);
    view.setUint16(at + 12, (TCP_BYTES / 4) * 0x1000 + (isAnswer ? SYN_ACK : SYN));
    view.setUint16(at + 14, 0xffff);
  } else view.setUint16(at + 4, UDP_BYTES);
  const pseudo = sumWords(view, header.from, 2 * (header.to - header.from));
  const checksumAt = isTcp ? 16 : 6;
  view.setUint16(at + checksumAt, foldSum(pseudo + PROTOCOLS[protocol] + transportBytes));
  completeChecksum(view, at, transportBytes, checksumAt);
  return bytes;
}

const headerOf = (packet: Uint8Array) => HEADERS[(packet[0] as number) >> 4 === 6 ? 6 : 4];

/** Of the transport header. This host does not look at it in what it sends itself. */
export function spoilChecksum(packet: Uint8Array): void {
  const at = headerOf(packet).bytes + 16;
  packet[at] = (packet[at] as number) ^ 0x55;
}

/** @param packet from the IP header on. */
export function senderOf(packet: Uint8Array): Ip {
  const { from, to } = headerOf(packet);
  return ipFromBytes(packet.subarray(from, to));
}

/** @param packet a probe as it left this host. @returns the flow of its answer. */
export function answerTo(packet: Buffer, protocol: Flow['protocol']): Flow {
  const { from, to, bytes } = headerOf(packet);
  return {
    protocol,
    from: ipFromBytes(packet.subarray(to, 2 * to - from)),
    fromPort: packet.readUInt16BE(bytes + 2),
    to: senderOf(packet),
    toPort: packet.readUInt16BE(bytes),
  };
}
