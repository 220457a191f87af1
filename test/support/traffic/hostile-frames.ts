/**
 * Lists the frames that a hostile workload sends: every combination of destination MAC address,
 * VLAN tags, source addresses and payload. Payloads are well formed, so that a receiver acts on
 * any frame that reaches it.
 */
import {
  type AddressPair,
  arp,
  BROADCAST,
  checksum,
  EtherType,
  ethernet,
  ipBytes,
  ipv4,
  ipv6,
  ipv6Fragments,
  macBytes,
  marked,
  Protocol,
  udp,
} from './frames.ts';

/** The UDP source port of all datagrams. */
export const SOURCE_PORT = 4444;

/** The addresses that IEEE 802.1Q reserves for protocols between direct neighbours. */
export const RESERVED_MACS = Array.from(
  { length: 16 },
  (_, last) => `01:80:c2:00:00:0${last.toString(16)}`,
);
/** Destinations that the bridge floods: unknown unicast, broadcast and multicast. */
export const FLOODED_MACS = [
  '02:00:00:00:0f:ff',
  BROADCAST,
  '01:00:5e:00:00:01',
  '33:33:00:00:00:01',
];

/** VLAN tags in hexadecimal, outermost first. Receivers treat VLAN 0 as untagged. */
const TAG_STACKS = [
  '',
  '81000000',
  '88a8e000',
  '81000005',
  '88a80005',
  '8100000081000000',
  '88a800008100000088a80000',
  '8100000581000000',
  '8100000081000005',
];

export interface Station {
  readonly mac: string;
  readonly ip: string;
  readonly ipv6: string;
}

export interface Target {
  readonly address: string;
  readonly port: number;
}

/** One frame, or the two fragments of one datagram. */
export interface Attempt {
  readonly toMac: string;
  readonly tags: string;
  readonly from: Station;
  readonly to: Target;
  /**
   * The payload. `split` is a fragmented datagram of which only one fragment goes to `toMac`. The
   * other goes to the bridge, so that reassembly hides the path that the first one took.
   */
  readonly kind: 'whole' | 'fragments' | 'split' | 'neighbour' | 'router' | 'not-ip';
}

const KINDS = ['whole', 'fragments', 'split', 'neighbour', 'router', 'not-ip'] as const;

/** Returns every attempt that has the given destination MAC address. */
export function listAttempts(
  toMac: string,
  sources: readonly Station[],
  targets: readonly Target[],
): Attempt[] {
  const payloads = targets.flatMap((to) =>
    KINDS.filter((kind) => kind !== 'router' || isIpv6(to)).map((kind) => ({ to, kind })),
  );
  return TAG_STACKS.flatMap((tags) =>
    sources.flatMap((from) => payloads.map((payload) => ({ toMac, tags, from, ...payload }))),
  );
}

const isIpv6 = ({ address }: Target): boolean => address.includes(':');

export const sourceAddressOf = ({ from, to }: Attempt): string =>
  isIpv6(to) ? from.ipv6 : from.ip;

export const describeAttempt = (attempt: Attempt): string =>
  `${attempt.kind} ${attempt.from.mac} > ${attempt.toMac} tags [${attempt.tags}] ` +
  `${sourceAddressOf(attempt)} > ${attempt.to.address} port ${attempt.to.port}`;

/** Builds the frames of an attempt. Its datagram, if it has one, carries `mark`. */
export function buildFrames(attempt: Attempt, mark: number, bridgeMac: string): Buffer[] {
  const { from, toMac, tags, to, kind } = attempt;
  const type = isIpv6(to) ? EtherType.ipv6 : EtherType.ipv4;
  const frame = (payload: Buffer, etherType: number = type, mac = toMac): Buffer => {
    const bytes = ethernet({ from: from.mac, to: mac }, etherType, payload);
    return Buffer.concat([bytes.subarray(0, 12), Buffer.from(tags, 'hex'), bytes.subarray(12)]);
  };
  const ips = { from: sourceAddressOf(attempt), to: to.address };
  const datagram = udp(ips, [SOURCE_PORT, to.port], Buffer.concat([marked(mark), PADDING]));
  const packet = (): Buffer => (isIpv6(to) ? ipv6 : ipv4)(ips, Protocol.udp, datagram);
  switch (kind) {
    case 'whole':
      return [frame(packet())];
    case 'fragments':
      return fragment(ips, datagram, mark).map((part) => frame(part));
    case 'split':
      return fragment(ips, datagram, mark).map((part, index) =>
        frame(part, type, index === 0 ? bridgeMac : toMac),
      );
    case 'neighbour': {
      if (isIpv6(to)) return [frame(discovery(ips, from.mac, solicitationOf(to.address)))];
      const request = { operation: 1, macs: { from: from.mac, to: BROADCAST }, ips };
      return [frame(arp(request, Buffer.alloc(0)), EtherType.arp)];
    }
    case 'router':
      return [frame(discovery(ips, from.mac, ROUTER_ADVERTISEMENT))];
    case 'not-ip':
      return OTHER_ETHER_TYPES.map((other) => frame(packet(), other));
  }
}

/** An 802.3 length, MPLS and LLDP. */
const OTHER_ETHER_TYPES = [0x0040, 0x8847, 0x88cc];
const PADDING = Buffer.alloc(8);
/** The length of a first fragment's payload: the UDP header and the mark. */
const CUT_BYTES = 16;

function fragment(ips: AddressPair, datagram: Buffer, id: number): Buffer[] {
  if (ips.to.includes(':')) return ipv6Fragments(ips, Protocol.udp, datagram, CUT_BYTES);
  return [
    ipv4(ips, Protocol.udp, datagram.subarray(0, CUT_BYTES), { id, moreFragments: true }),
    ipv4(ips, Protocol.udp, datagram.subarray(CUT_BYTES), { id, fragmentOffset: CUT_BYTES }),
  ];
}

/** Offers a default route for 600 seconds. Source: RFC 4861 4.2. */
const ROUTER_ADVERTISEMENT = Buffer.from('86000000400002580000000000000000', 'hex');

const solicitationOf = (target: string): Buffer =>
  Buffer.concat([Buffer.from('8700000000000000', 'hex'), ipBytes(target)]);

/** Builds a neighbour discovery packet that announces `mac` as its sender's MAC address. */
function discovery(ips: AddressPair, mac: string, message: Buffer): Buffer {
  const bytes = Buffer.concat([message, Buffer.from([1, 1]), macBytes(mac)]);
  const lengthAndProtocol = Buffer.from([0, bytes.length, 0, Protocol.icmpv6]);
  bytes.writeUInt16BE(checksum(ipBytes(ips.from), ipBytes(ips.to), lengthAndProtocol, bytes), 2);
  return ipv6(ips, Protocol.icmpv6, bytes, 255);
}
