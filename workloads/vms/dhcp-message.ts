/**
 * Parses and builds DHCPv4 messages. They are handled as raw Ethernet frames, because DHCP clients
 * do not have an IP address yet.
 * Source: RFC 791, 951, 2131, 2132, 4702.
 */

import { foldChecksum, onesComplementSum } from '../../fastdp/packet/checksum.ts';
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { type Ip, ipBytes, ipFromBytes, networkOf } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { BROADCAST_MAC, type Mac } from '../../lib/core/mac.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';

/** The DHCP message types (option 53). */
export const DhcpMessageType = {
  discover: 1,
  offer: 2,
  request: 3,
  decline: 4,
  ack: 5,
  nak: 6,
  release: 7,
  inform: 8,
} as const;

const Option = {
  mask: 1,
  gateway: 3,
  nameServer: 6,
  hostName: 12,
  domain: 15,
  mtu: 26,
  wanted: 50,
  leaseTime: 51,
  type: 53,
  server: 54,
  renewal: 58,
  rebinding: 59,
  vendor: 60,
  client: 61,
  fqdn: 81,
  end: 255,
} as const;

const SERVER_PORT = 67;
const CLIENT_PORT = 68;
const ETHERNET_IPV4 = 0x0800;
const UDP = 17;
const TTL = 64;
const IP_BYTES = 20;
const UDP_BYTES = 8;
const COOKIE = 0x6382_5363;
/**
 * The combined size in bytes of the BOOTP fields `sname` (64) and `file` (128). This server does
 * not use either field.
 */
const UNUSED_BYTES = 64 + 128;
/** The minimum BOOTP message size. Older clients reject shorter messages. */
const MIN_BOOTP_BYTES = 300;
const BROADCAST_FLAG = 0x8000;
/** The flag in option 81 that marks a name in DNS wire format rather than in ASCII. */
const FQDN_WIRE_FORMAT = 0x04;
const ANY = '0.0.0.0' as Ip;
const BROADCAST_IP = '255.255.255.255' as Ip;
/** The lease time. It is long so that VMs keep their addresses while the router is stopped. */
const LEASE_S = 24 * 3600;
/** The lease renewal time (T1). */
const RENEWAL_S = 600;
/**
 * The client MAC address that all Weave routers put in their probes for other DHCP servers. Using
 * one address for all routers means that another server reserves only one lease for the probes.
 */
export const DHCP_PROBE_MAC = 0x02_57_4e_44_00_00 as Mac;
/** The source MAC address of the requests that `weave doctor` injects into a VM's bridge port. */
const PORT_PROBE_MAC = 0x02_57_4e_44_00_01 as Mac;
/**
 * The vendor class identifier (option 60) in probes for other DHCP servers. It lets an
 * administrator recognise the probes in that server's log.
 */
const SEARCH_VENDOR = 'weave-net-search';

export interface DhcpMessage {
  /** The message type, as a `DhcpMessageType` value. */
  readonly type: number;
  readonly isReply: boolean;
  readonly transactionId: number;
  /** The client's hardware address (`chaddr`). */
  readonly clientMac: Mac;
  /** The client's current address (`ciaddr`), or null if it has none. */
  readonly clientAddress: Ip | null;
  /** The requested IP address (option 50), or null. */
  readonly requestedAddress: Ip | null;
  /** The server identifier (option 54), or null if the message is for all servers. */
  readonly serverId: Ip | null;
  /** The client's hostname (option 81, or else option 12), or an empty string. */
  readonly hostName: string;
  /** The client identifier (option 61), which replies must echo (RFC 6842). Empty if absent. */
  readonly clientId: Uint8Array;
}

/** The network settings that are sent to a client along with its address. */
export interface DhcpLeaseSettings {
  readonly prefixLength: number;
  readonly gateway: Ip | null;
  readonly nameServer: Ip | null;
  readonly domain: string | null;
  readonly mtuBytes: number;
}

export interface DhcpSender {
  readonly mac: Mac;
  readonly address: Ip;
}

/**
 * Parses a DHCP message from an Ethernet frame that contains IPv4 without options and UDP.
 * @throws {DecodeError} If the message is malformed.
 */
export function parseDhcp(frame: Uint8Array): DhcpMessage {
  const reader = new ByteReader(frame, ETHERNET_HEADER_BYTES + IP_BYTES + UDP_BYTES);
  const isReply = reader.u8() === 2;
  // Skip `htype`, `hlen` and `hops`.
  reader.bytes(3);
  const transactionId = reader.u32be();
  reader.bytes(4);
  const clientAddress = unlessZero(reader.bytes(4));
  reader.bytes(12);
  const clientMac = reader.u48be() as Mac;
  reader.bytes(10 + UNUSED_BYTES);
  if (reader.u32be() !== COOKIE)
    throw new DecodeError('dhcp', 'BOOTP message has no DHCP magic cookie');
  const options = readOptions(reader);
  const address = (option: number): Ip | null => {
    const bytes = options.get(option);
    return bytes?.length === 4 ? unlessZero(bytes) : null;
  };
  return {
    isReply,
    transactionId,
    clientMac,
    clientAddress,
    type: options.get(Option.type)?.[0] ?? 0,
    requestedAddress: address(Option.wanted),
    serverId: address(Option.server),
    hostName: toSafeNickname(
      readFqdn(options.get(Option.fqdn)) ||
        decodeUtf8(options.get(Option.hostName) ?? new Uint8Array()),
    ),
    clientId: options.get(Option.client) ?? new Uint8Array(),
  };
}

/** Returns the source and destination MAC addresses of an Ethernet frame. */
export function readFrameMacs(frame: Uint8Array): { readonly from: Mac; readonly to: Mac } {
  const reader = new ByteReader(frame);
  return { to: reader.u48be() as Mac, from: reader.u48be() as Mac };
}

/**
 * Returns the name in a client FQDN option, or an empty string if there is none. The option has a
 * flags byte and two obsolete bytes before the name.
 */
function readFqdn(option: Uint8Array = new Uint8Array()): string {
  const [flags = 0] = option;
  const name = option.subarray(3);
  if ((flags & FQDN_WIRE_FORMAT) === 0) return decodeUtf8(name);
  const labels: string[] = [];
  for (let at = 0, length = name[0] ?? 0; length > 0; length = name[at] ?? 0) {
    if (at + 1 + length > name.length) return '';
    labels.push(decodeUtf8(name.subarray(at + 1, at + 1 + length)));
    at += 1 + length;
  }
  return labels.join('.');
}

const unlessZero = (bytes: Uint8Array): Ip | null => {
  const address = ipFromBytes(bytes);
  return address === ANY ? null : address;
};

function readOptions(reader: ByteReader): Map<number, Uint8Array> {
  const options = new Map<number, Uint8Array>();
  while (reader.remainingBytes > 0) {
    const option = reader.u8();
    if (option === Option.end) break;
    if (option !== 0) options.set(option, reader.bytes(reader.u8()));
  }
  return options;
}

/**
 * Builds an Ethernet frame with a DHCPOFFER or DHCPACK for `address`, or with a DHCPNAK if
 * `address` is null. The frame is addressed directly to the client's MAC address, because the
 * client may not answer ARP requests yet. The reply to a DHCPINFORM has only the settings, and no
 * address or lease time (RFC 2131 section 4.3.5).
 */
export function buildDhcpReply(
  { type, transactionId, clientMac, clientAddress, clientId }: DhcpMessage,
  from: DhcpSender,
  address: Ip | null,
  settings: DhcpLeaseSettings,
): Uint8Array {
  const granted = type === DhcpMessageType.discover ? DhcpMessageType.offer : DhcpMessageType.ack;
  const { prefixLength, gateway, nameServer, domain, mtuBytes } = settings;
  const mask = networkOf({ address: BROADCAST_IP, prefixLength }).address;
  const options: Options = [
    [Option.type, Uint8Array.of(address === null ? DhcpMessageType.nak : granted)],
    [Option.server, ipBytes(from.address)],
    [Option.client, clientId.length > 0 ? clientId : null],
  ];
  const isInform = type === DhcpMessageType.inform;
  const lease: Options = [
    [Option.leaseTime, seconds(LEASE_S)],
    // Use short renewal and rebinding times, so that a migrated VM soon contacts its new host.
    [Option.renewal, seconds(RENEWAL_S)],
    [Option.rebinding, seconds(2 * RENEWAL_S)],
  ];
  const network: Options = [
    [Option.mask, ipBytes(mask)],
    [Option.gateway, gateway && ipBytes(gateway)],
    [Option.nameServer, nameServer && ipBytes(nameServer)],
    [Option.domain, domain === null ? null : encodeUtf8(domain)],
    [Option.mtu, new ByteWriter(2).u16be(mtuBytes).finish()],
  ];
  const head = {
    isReply: true,
    transactionId,
    clientMac,
    yourAddress: isInform ? null : address,
    clientAddress: address && clientAddress,
  };
  const granting = isInform ? network : [...lease, ...network];
  const message = bootp(head, address === null ? options : [...options, ...granting]);
  const to = (address && clientAddress) ?? BROADCAST_IP;
  return toFrame(message, { from, to, mac: clientMac, ports: [SERVER_PORT, CLIENT_PORT] });
}

/** Builds a DHCPDISCOVER that probes for other DHCP servers and requests a broadcast reply. */
export const buildDhcpServerProbe = (mac: Mac, transaction: number): Uint8Array =>
  buildProbe(mac, BROADCAST_MAC, transaction);

/**
 * Builds a DHCPDISCOVER that tests whether requests on a bridge port reach this router. It is
 * addressed to the bridge, so that it is not forwarded to other ports.
 */
export const buildDhcpPortProbe = (bridgeMac: Mac, transaction: number): Uint8Array =>
  buildProbe(PORT_PROBE_MAC, bridgeMac, transaction);

function buildProbe(mac: Mac, toMac: Mac, transactionId: number): Uint8Array {
  const head = {
    isReply: false,
    transactionId,
    clientMac: DHCP_PROBE_MAC,
    clientAddress: null,
    yourAddress: null,
  };
  const message = bootp(head, [
    [Option.type, Uint8Array.of(DhcpMessageType.discover)],
    [Option.vendor, encodeUtf8(SEARCH_VENDOR)],
  ]);
  const from = { mac, address: ANY };
  const ports = [CLIENT_PORT, SERVER_PORT] as const;
  return toFrame(message, { from, to: BROADCAST_IP, mac: toMac, ports });
}

const seconds = (value: number): Uint8Array => new ByteWriter(4).u32be(value).finish();

type Options = readonly (readonly [option: number, value: Uint8Array | null])[];

interface BootpHeader
  extends Pick<DhcpMessage, 'isReply' | 'transactionId' | 'clientMac' | 'clientAddress'> {
  readonly yourAddress: Ip | null;
}

/** Encodes a BOOTP message. Options whose value is null are omitted. */
function bootp(head: BootpHeader, options: Options): Uint8Array {
  const { isReply, transactionId, clientMac, clientAddress, yourAddress } = head;
  const writer = new ByteWriter(512)
    .bytes(Uint8Array.of(isReply ? 2 : 1, 1, 6, 0))
    .u32be(transactionId)
    .u32be(yourAddress === null && clientAddress === null ? BROADCAST_FLAG : 0)
    .bytes(ipBytes(clientAddress ?? ANY))
    .bytes(ipBytes(yourAddress ?? ANY))
    .u64be(0n)
    .u48be(clientMac)
    .bytes(new Uint8Array(10 + UNUSED_BYTES))
    .u32be(COOKIE);
  for (const [option, value] of options) {
    if (value !== null) writer.u8(option).u8(value.length).bytes(value);
  }
  return writer.u8(Option.end).finish();
}

interface DhcpFrameEndpoints {
  readonly from: DhcpSender;
  readonly to: Ip;
  readonly mac: Mac;
  readonly ports: readonly [from: number, to: number];
}

/**
 * Wraps a message in UDP, IPv4 and Ethernet headers. The UDP checksum is optional in IPv4, and is
 * omitted.
 */
function toFrame(message: Uint8Array, { from, to, mac, ports }: DhcpFrameEndpoints): Uint8Array {
  const padding = new Uint8Array(Math.max(0, MIN_BOOTP_BYTES - message.length));
  const bytes = UDP_BYTES + message.length + padding.length;
  const frame = new ByteWriter(1024)
    .u48be(mac)
    .u48be(from.mac)
    .u16be(ETHERNET_IPV4)
    .u16be(0x4500)
    .u16be(IP_BYTES + bytes)
    .u32be(0)
    .bytes(Uint8Array.of(TTL, UDP, 0, 0))
    .bytes(ipBytes(from.address))
    .bytes(ipBytes(to))
    .u16be(ports[0])
    .u16be(ports[1])
    .u16be(bytes)
    .u16be(0)
    .bytes(message)
    .bytes(padding)
    .finish();
  const view = new DataView(frame.buffer);
  const header = ETHERNET_HEADER_BYTES;
  view.setUint16(header + 10, ~foldChecksum(onesComplementSum(view, header, IP_BYTES)) & 0xffff);
  return frame;
}
