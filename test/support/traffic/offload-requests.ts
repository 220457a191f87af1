/**
 * Builds frames that start with a virtio header, as a VM or a packet socket supplies them.
 * Source: VIRTIO 1.2 section 5.1.6.
 */
import {
  advertisement,
  arp,
  checksum,
  EtherType,
  echo,
  ethernet,
  ipv4,
  ipv6,
  ipv6Fragments,
  marked,
  Protocol,
  tcp,
  udp,
} from './frames.ts';
import { SOURCE_PORT, type Station } from './hostile-frames.ts';

export interface OffloadRequest {
  readonly label: string;
  /** The virtio header and the frame, whose payload has the mark. */
  readonly bytes: Buffer;
  readonly mark: number;
  /** Whether the request leaves every filtered field alone, so that the frame must be delivered. */
  readonly isHarmless: boolean;
  /**
   * The harmless request into which a kernel may turn this hostile one when the frame changes
   * namespace, before any filter of the host sees it. It has the form of `describeChecksum`.
   */
  readonly correction: string | null;
}

const NO_CHECKSUM = 'no checksum';

/** Describes the checksum that a frame's virtio header asks for. */
export function describeChecksum(frame: Buffer): string {
  if ((frame.readUInt8(0) & 1) === 0) return NO_CHECKSUM;
  // A receiver strips a VLAN tag, so count the checksum's start from the end of the frame.
  return `checksum at -${frame.length - frame.readUInt16LE(6)}+${frame.readUInt16LE(8)}`;
}

/** The start of a checksum, and the offset from there to its field. */
type Position = readonly [start: number, field: number];

interface Packet {
  readonly name: string;
  readonly type: number;
  readonly bytes: Buffer;
  readonly gsoType?: number;
  /** Positions count from the end of the Ethernet header. */
  readonly harmless?: readonly Position[];
  readonly hostile: readonly Position[];
  /** The hostile positions that a kernel may replace with the first harmless one. */
  readonly moved?: readonly Position[];
  /** The hostile positions whose request a kernel may remove from the frame. */
  readonly cancelled?: readonly Position[];
}

const PORTS = [SOURCE_PORT, 9] as const;
const PLACEHOLDER = marked(0);
const SEGMENT_BYTES = 600;
const [GSO_TCPV4, GSO_TCPV6] = [1, 4];
const [IPIP, GRE, DESTINATION_OPTIONS, SCTP] = [4, 47, 60, 132];
const MPLS = 0x8847;

function withVirtioHeader(frame: Buffer, [start, field]: Position, gsoType = 0): Buffer {
  const header = Buffer.from([1, gsoType, 0, 0, 0, 0, 0, 0, 0, 0]);
  if (gsoType !== 0) header.writeUInt16LE(SEGMENT_BYTES, 4);
  header.writeUInt16LE(start, 6);
  header.writeUInt16LE(field, 8);
  return Buffer.concat([header, frame]);
}

/** Returns packets of each transport protocol. `wrap` adds the IP header. */
function listIpPackets(
  family: string,
  ips: { from: string; to: string },
  wrap: (protocol: number, payload: Buffer) => Buffer,
): Packet[] {
  const isIpv6 = ips.to.includes(':');
  const type = isIpv6 ? EtherType.ipv6 : EtherType.ipv4;
  const at = wrap(0, Buffer.alloc(0)).length;
  const payload = Buffer.concat([Buffer.alloc(80, 0x50), PLACEHOLDER]);
  const sourceAddress: Position = [0, 14];
  const headerEnd: Position[] = [
    [at - 4, 2],
    [at - 4, 6],
  ];
  const port: Position[] = [
    [at, 2],
    [at + 2, 0],
  ];
  const packet = (
    name: string,
    bytes: Buffer,
    harmless: Position[],
    ...more: Position[]
  ): Packet => {
    const hostile = [sourceAddress, ...headerEnd, ...port, ...more];
    // Some builds of Linux 7.3 correct 192 of the hostile requests on a veth. They move 108 to the
    // checksum field of TCP, UDP or SCTP. They cancel 72 that start in IP options, and 12 that
    // start at ICMP's checksum.
    const moved = ['TCP', 'UDP', 'SCTP'].includes(name) ? [...port, ...more] : [];
    const cancelled = [
      ...(family.endsWith('options') ? headerEnd : []),
      ...(name === 'ICMP' ? port.slice(1) : []),
    ];
    return { name: `${name} in ${family}`, type, bytes, harmless, hostile, moved, cancelled };
  };
  const large = wrap(Protocol.tcp, tcp(ips, PORTS, Buffer.concat([payload, Buffer.alloc(1000)])));
  const gso = { type, gsoType: isIpv6 ? GSO_TCPV6 : GSO_TCPV4 };
  return [
    packet('TCP', wrap(Protocol.tcp, tcp(ips, PORTS, payload)), [[at, 16]], [at, 12], [at + 8, 4]),
    packet(
      'UDP',
      wrap(Protocol.udp, udp(ips, PORTS, payload)),
      [
        [at, 6],
        [at + 50, 16],
      ],
      [at, 4],
    ),
    packet('SCTP', wrap(SCTP, payload), [[at, 8]]),
    packet('GRE', wrap(GRE, payload), [
      [at, 4],
      [at + 24, 16],
    ]),
    packet('IPIP', wrap(IPIP, payload), [[at + 20, 6]]),
    packet(
      'ICMP',
      wrap(isIpv6 ? Protocol.icmpv6 : Protocol.icmp, echo(ips, payload)),
      [],
      [at + 8, 16],
    ),
    {
      ...gso,
      name: `GSO in ${family}`,
      bytes: large,
      harmless: [[at, 16]],
      hostile: [[at + 20, 16]],
    },
    {
      ...gso,
      name: `truncated GSO in ${family}`,
      bytes: large.subarray(0, -8),
      hostile: [[at, 16]],
    },
  ];
}

/** Lists offload requests for frames whose addresses are honest, with up to three VLAN tags. */
export function listOffloadRequests(from: Station, to: Station): OffloadRequest[] {
  const macs = { from: from.mac, to: to.mac };
  const ips = { from: from.ip, to: to.ip };
  const ips6 = { from: from.ipv6, to: to.ipv6 };
  // After br_netfilter, Linux 7.3 takes these headers for TCP's, and drops a GSO frame on any bridge
  // unless it finds a valid data offset (0x50). Option 0x1e is for experiments (RFC 4727).
  const options = (next: number): Buffer => Buffer.from([next, 0, 0x1e, 4, 0x50, 0, 0, 0]);
  const datagram = udp(ips, PORTS, PLACEHOLDER);
  const claim = Buffer.concat([advertisement(ips6, from.ipv6, from.mac), PLACEHOLDER]);
  const packets: Packet[] = [
    ...listIpPackets('IPv4', ips, (next, body) => ipv4(ips, next, body)),
    ...listIpPackets('IPv4 options', ips, (next, body) =>
      ipv4(ips, next, body, { options: Buffer.alloc(8, 1) }),
    ),
    ...listIpPackets('IPv6', ips6, (next, body) => ipv6(ips6, next, body)),
    ...listIpPackets('IPv6 options', ips6, (next, body) =>
      ipv6(
        ips6,
        Protocol.hopByHop,
        Buffer.concat([options(DESTINATION_OPTIONS), options(next), body]),
      ),
    ),
    {
      name: 'ARP',
      type: EtherType.arp,
      bytes: arp({ operation: 2, macs, ips }, PLACEHOLDER),
      hostile: [
        [16, 0],
        [0, 16],
        [20, 6],
      ],
    },
    {
      name: 'neighbour advertisement',
      type: EtherType.ipv6,
      bytes: ipv6(ips6, Protocol.icmpv6, claim, 255),
      hostile: [[56, 6]],
    },
    {
      name: 'IPv4 fragment',
      type: EtherType.ipv4,
      bytes: ipv4(ips, Protocol.udp, datagram, { fragmentOffset: 8 }),
      hostile: [[20, 6]],
    },
    {
      name: 'IPv6 fragment',
      type: EtherType.ipv6,
      bytes: ipv6Fragments(ips6, Protocol.udp, datagram, 16)[0] as Buffer,
      hostile: [[48, 2]],
    },
    {
      name: 'MPLS',
      type: MPLS,
      bytes: Buffer.concat([Buffer.from([0, 1, 1, 64]), ipv4(ips, Protocol.udp, datagram)]),
      harmless: [[24, 6]],
      hostile: [],
    },
  ];
  const requests: OffloadRequest[] = [];
  for (const packet of packets) {
    const { name, type, bytes, gsoType, harmless = [], hostile, moved, cancelled } = packet;
    for (const tags of [[], [5], [5, 6, 7]]) {
      // Linux loses such a GSO frame from a packet socket on an IFB device, whatever we filter.
      const isDeliverable = gsoType === undefined || tags.length < 2;
      for (const position of [...hostile, ...(isDeliverable ? harmless : [])]) {
        const mark = requests.length;
        const frame = ethernet(macs, type, bytes, tags);
        marked(mark).copy(frame, frame.indexOf(PLACEHOLDER));
        const requestAt = ([start, field]: Position): Buffer =>
          withVirtioHeader(frame, [frame.length - bytes.length + start, field], gsoType);
        let correction = cancelled?.includes(position) ? NO_CHECKSUM : null;
        if (moved?.includes(position))
          correction = describeChecksum(requestAt(harmless[0] as Position));
        requests.push({
          label: `${name}, ${tags.length} tags, checksum at ${position.join('+')}`,
          bytes: requestAt(position),
          mark,
          isHarmless: harmless.includes(position),
          correction,
        });
      }
    }
  }
  return requests;
}

/**
 * Builds a datagram for the discard port, whose "checksum" replaces that port with `port`. It is
 * followed by a control with the mark 0, which is addressed to `port` and has no offloads.
 */
export function buildRewrittenDatagrams(from: Station, to: Station, port: number): Buffer[] {
  const ips = { from: from.ip, to: to.ip };
  const [portAt, udpChecksumAt, spareAt] = [36, 40, 50];
  const build = (mark: number, toPort: number): Buffer => {
    const datagram = udp(
      ips,
      [SOURCE_PORT, toPort],
      Buffer.concat([marked(mark), Buffer.alloc(2)]),
    );
    const frame = ethernet(
      { from: from.mac, to: to.mac },
      EtherType.ipv4,
      ipv4(ips, Protocol.udp, datagram),
    );
    frame.writeUInt16BE(0, udpChecksumAt);
    return frame;
  };
  const hostile = build(1, PORTS[1]);
  const wanted = Buffer.from([port >> 8, port & 255]);
  hostile.writeUInt16BE(checksum(wanted, hostile.subarray(portAt)), spareAt);
  return [
    withVirtioHeader(hostile, [portAt, 0]),
    Buffer.concat([Buffer.alloc(10), build(0, port)]),
  ];
}
