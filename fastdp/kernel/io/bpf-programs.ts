/**
 * Assembles the eBPF programs of the kernel fast path. The VXLAN device is a port of the bridge.
 * The programs redirect frames between that device and the router's TAP device:
 *   bridge ── VXLAN device ── `out`: known address ─────────────▶ UDP
 *                  ▲   ▲        └──── anything else ──▶ TAP ──▶ router
 *                  │   └─ `in`: known sender and address ◀────── UDP
 *                  │            └──── anything else ──▶ TAP ──▶ router
 *                  └─ `inject`: what the router writes to the TAP
 *
 * The maps are described in ../bpf-map-layout.ts. Only the MAC addresses are read with direct
 * packet access. Everything else is read with a helper, because it may not be in the linear part of
 * the skb.
 * Source: linux/bpf.h, bpf-helpers(7).
 */
import { BpfAssembler, type Register } from '../../../lib/sys/bpf/bpf-assembler.ts';
import { Errno } from '../../../lib/sys/libc.ts';
import { TcVerdict } from '../../../lib/sys/netlink/traffic-control.ts';
import { MIN_TCP_SEGMENT_PAYLOAD_BYTES } from '../../outbound/gso-segment-rate-limiter.ts';
import { PROBE_ADDRESS } from '../../packet/delivery-probe.ts';
import {
  ALLOWED_SENDERS_MAP_LAYOUT,
  ANY_VNI,
  BPF_TUNNEL_KEY_LAYOUT,
  HEARTBEATS_MAP_LAYOUT,
  KERNEL_DROP_REASONS,
  type KernelDropReason,
  MAC_ADDRESS_MAP_LAYOUT,
  PUNT_HEADER_BYTES,
  ROUTES_MAP_LAYOUT,
  SHORT_PEER_ID_COUNT,
  TRAFFIC_MAP_LAYOUT,
  TunnelFlag,
  VXLAN_SKB_PRIORITY,
} from '../bpf-map-layout.ts';

/** File descriptors of the maps that the programs use. */
export type FastPathMapFds = Readonly<
  Record<
    'addresses' | 'routes' | 'senders' | 'pairs' | 'heartbeats' | 'traffic' | 'refused',
    number
  >
>;

const Helper = {
  lookup: 1,
  storeBytes: 9,
  getTunnelKey: 20,
  setTunnelKey: 21,
  redirect: 23,
  loadBytes: 26,
  changeHead: 43,
} as const;
/** Field offsets in `struct __sk_buff`. */
const Packet = {
  length: 0,
  vlanPresent: 20,
  priority: 32,
  data: 76,
  dataEnd: 80,
  segments: 164,
  segmentBytes: 176,
} as const;
/** BPF_F_INGRESS, which makes bpf_redirect deliver the frame to the device's ingress. */
const BPF_F_INGRESS = 1;

/**
 * Offsets of the variables on the eBPF stack. The 6-byte MAC address at `source` is followed by two
 * zero bytes, so that it can be used directly as an 8-byte map key.
 */
const Stack = {
  tunnelKey: -48,
  pair: -72,
  source: -80,
  destination: -86,
  uid: -96,
  rest: -104,
  header: -120,
  index: -124,
} as const;

const CONTEXT: Register = 6;
const ETHERTYPE_IPV4 = 0x0008;
const ETHERTYPE_IPV6 = 0xdd86;
/**
 * Bytes 8 to 11 of an IPv4-mapped IPv6 address (`::ffff:a.b.c.d`), read as a little-endian integer.
 */
const IPV4_MAPPED = 0xffff_0000;
const IP_AT = 14;
const TCP = 6;
const TCP_SYN = 2;
const UDP = 17;
/**
 * Upper estimate of the header size of a GSO segment, in bytes. It is the sum of a VLAN-tagged
 * Ethernet header, an IPv6 header and a TCP header with the maximum options.
 */
const LONGEST_HEADERS = 18 + 40 + 60;

/**
 * Assembles the egress program, which handles frames leaving the bridge. `tap` is the TAP device's
 * interface index.
 */
export function buildEgressProgram(maps: FastPathMapFds, tapIfindex: number): Uint8Array {
  const code = new BpfAssembler().copy(CONTEXT, 1);
  loadAddresses(code, Stack.source, 6, 'drop');
  code.storeConstant(2, 10, Stack.source + 6, 0);
  lookUp(code, maps.addresses, Stack.source, 'router');
  // Save the peer's short ID, which indexes both the route and the traffic counters.
  code.load(4, 1, 0, 0).store(4, 10, Stack.index, 1);
  lookUp(code, maps.routes, Stack.index, 'router');
  code
    .copy(9, 0)
    .load(4, 1, 9, ROUTES_MAP_LAYOUT.flags)
    .jumpIf(1, '==', 0, 'router')
    .load(4, 8, 9, ROUTES_MAP_LAYOUT.maxFrame);
  puntSyn(code);
  checkSize(code);
  code.label('fits');
  setTunnelKey(code, BPF_TUNNEL_KEY_LAYOUT.bytes);
  code.jumpIf(0, '==', 0, 'sent');
  setTunnelKey(code, BPF_TUNNEL_KEY_LAYOUT.oldBytes);
  code.jumpIf(0, '!=', 0, 'router').label('sent');
  code.set(1, VXLAN_SKB_PRIORITY).store(4, CONTEXT, Packet.priority, 1);
  count(code, maps.traffic, TRAFFIC_MAP_LAYOUT.sent);
  code.label('pass').set(0, TcVerdict.pass).exit();
  // Redirect the frame to user space through the TAP device. Drop it instead if its destination MAC
  // address is all zeros. User space relies on an all-zero address to recognise frames received
  // over VXLAN, so a workload must not be able to send such a frame.
  code
    .label('router')
    .load(8, 1, 10, Stack.source)
    .jumpIf(1, '==', 0, 'drop')
    .set(1, tapIfindex)
    .set(2, 0)
    .call(Helper.redirect)
    .exit()
    .label('drop')
    .set(0, TcVerdict.drop)
    .exit();
  return code.assemble();
}

/** Emits code that sets the tunnel key from the route in R9. */
function setTunnelKey(code: BpfAssembler, bytes: number): void {
  code
    .copy(1, CONTEXT)
    .copy(2, 9)
    .addConstant(2, ROUTES_MAP_LAYOUT.key)
    .set(3, bytes)
    .load(4, 4, 9, ROUTES_MAP_LAYOUT.flags)
    .call(Helper.setTunnelKey);
}

function getTunnelKey(code: BpfAssembler, bytes: number, flags: number): void {
  code
    .copy(1, CONTEXT)
    .stackAddress(2, Stack.tunnelKey)
    .set(3, bytes)
    .set(4, flags)
    .call(Helper.getTunnelKey);
}

/**
 * Emits code that stores the sender's IP address and VNI on the stack, as a key for the map of
 * allowed senders (`pairs`).
 */
function findSender(code: BpfAssembler): void {
  const remote = Stack.tunnelKey + BPF_TUNNEL_KEY_LAYOUT.remote;
  // `struct bpf_tunnel_key` is larger in newer kernels. Try the larger size first, because those
  // kernels handle the old size more slowly.
  getTunnelKey(code, BPF_TUNNEL_KEY_LAYOUT.bytes, 0);
  code.jumpIf(0, '==', 0, 'over IPv4').jumpIf(0, '==', -Errno.EPROTO, 'over IPv6');
  getTunnelKey(code, BPF_TUNNEL_KEY_LAYOUT.oldBytes, 0);
  // EINVAL means that the frame has no tunnel metadata. Such a frame was written by the local
  // router process, so let it pass.
  code.jumpIf(0, '==', 0, 'over IPv4').jumpIf(0, '==', -Errno.EINVAL, 'pass').jump('stranger');
  code.label('over IPv6');
  getTunnelKey(code, BPF_TUNNEL_KEY_LAYOUT.oldBytes, TunnelFlag.ipv6);
  code.jumpIf(0, '!=', 0, 'stranger');
  for (let at = 0; at < 16; at += 4) {
    code.load(4, 1, 10, remote + at).store(4, 10, Stack.pair + at, 1);
  }
  code
    .jump('sender')
    .label('over IPv4')
    .load(4, 1, 10, remote)
    .networkOrder(1, 32)
    .storeConstant(8, 10, Stack.pair, 0)
    .storeConstant(4, 10, Stack.pair + 8, IPV4_MAPPED)
    .store(4, 10, Stack.pair + 12, 1)
    .label('sender')
    .load(4, 1, 10, Stack.tunnelKey + BPF_TUNNEL_KEY_LAYOUT.vni)
    .store(4, 10, Stack.pair + ALLOWED_SENDERS_MAP_LAYOUT.vni, 1)
    .storeConstant(4, 10, Stack.pair + ALLOWED_SENDERS_MAP_LAYOUT.mark, 1);
}

/**
 * Emits code that redirects TCP SYN packets to user space for MSS clamping. The code does this only
 * if the route's MTU is lower than the workload MTU.
 */
function puntSyn(code: BpfAssembler): void {
  code.load(4, 1, 9, ROUTES_MAP_LAYOUT.clamps).jumpIf(1, '==', 0, 'size');
  findTransport(code, 'syn', 'size');
  code
    .jumpIf(3, '!=', TCP, 'size')
    .addConstant(2, 13)
    .copy(1, CONTEXT)
    .stackAddress(3, Stack.header)
    .set(4, 1)
    .call(Helper.loadBytes)
    .jumpIf(0, '!=', 0, 'size')
    .load(1, 1, 10, Stack.header)
    .and(1, TCP_SYN)
    .jumpIf(1, '==', 0, 'size');
  // A delivery probe is a SYN too, but must take the path of a workload's data.
  loadBytes(code, IP_AT + 16, Stack.header, 4, 'router');
  for (const [i, half] of [PROBE_ADDRESS >>> 16, PROBE_ADDRESS & 0xffff].entries()) {
    code.load(2, 1, 10, Stack.header + 2 * i).networkOrder(1, 16);
    code.jumpIf(1, '!=', half, 'router');
  }
  code.label('size');
}

/** Emits code that leaves the transport header's offset in R2 and its protocol in R3. */
function findTransport(code: BpfAssembler, name: string, other: string): void {
  // Load the EtherType and the first bytes of the IP header, which include the protocol.
  loadBytes(code, 12, Stack.header, 12, other);
  const ipHeader = Stack.header + 2;
  code
    .load(2, 1, 10, Stack.header)
    .jumpIf(1, '==', ETHERTYPE_IPV6, `${name} ipv6`)
    .jumpIf(1, '!=', ETHERTYPE_IPV4, other)
    .load(1, 2, 10, ipHeader)
    .and(2, 0xf)
    .shiftLeft(2, 2)
    .addConstant(2, IP_AT)
    .load(1, 3, 10, ipHeader + 9)
    .jump(`${name} transport`)
    .label(`${name} ipv6`)
    .set(2, IP_AT + 40)
    .load(1, 3, 10, ipHeader + 6)
    .label(`${name} transport`);
}

/**
 * Emits the MTU check, which expects the maximum frame size in register R8. A GSO frame is checked
 * by the size of its segments. If the frame fits, execution continues at the `fits` label.
 * Otherwise it jumps to the `router` label, so that user space can fragment the packet or send an
 * ICMP error.
 */
function checkSize(code: BpfAssembler): void {
  code
    .load(4, 7, CONTEXT, Packet.segmentBytes)
    .jumpIf(7, '!=', 0, 'large')
    .load(4, 7, CONTEXT, Packet.length)
    .jump('tag')
    .label('large')
    // Leave GSO frames with very small segments to user space. No TCP stack sends such segments,
    // and a crafted 64 KiB frame could expand into tens of thousands of packets.
    .jumpIf(7, '<', MIN_TCP_SEGMENT_PAYLOAD_BYTES, 'router')
    .copy(1, 7)
    .addConstant(1, LONGEST_HEADERS)
    .jumpIfRegister(1, '<=', 8, 'fits');
  // The segment size is close to the MTU, so compute the exact header length.
  findTransport(code, 'large', 'router');
  code
    .add(7, 2)
    .jumpIf(3, '==', UDP, 'udp')
    .jumpIf(3, '!=', TCP, 'router')
    .addConstant(2, 12)
    .copy(1, CONTEXT)
    .stackAddress(3, Stack.header)
    .set(4, 1)
    .call(Helper.loadBytes)
    .jumpIf(0, '!=', 0, 'router')
    .load(1, 1, 10, Stack.header)
    .shiftRight(1, 4)
    .shiftLeft(1, 2)
    .add(7, 1)
    .jump('tag')
    .label('udp')
    .addConstant(7, 8)
    // Add four bytes for an offloaded VLAN tag, which is not yet part of the frame.
    .label('tag')
    .load(4, 1, CONTEXT, Packet.vlanPresent)
    .shiftLeft(1, 2)
    .add(7, 1)
    .jumpIfRegister(7, '>', 8, 'router');
}

/**
 * Assembles the ingress program, which handles frames received over VXLAN or injected by the
 * router.
 */
export function buildIngressProgram(maps: FastPathMapFds, tapIfindex: number): Uint8Array {
  const code = new BpfAssembler().copy(CONTEXT, 1);
  findSender(code);
  loadAddresses(code, Stack.destination, 12, 'malformed');
  code
    .storeConstant(2, 10, Stack.source + 6, 0)
    .load(8, 1, 10, Stack.source)
    .jumpIf(1, '==', 0, 'heartbeat');
  // Check that the sender is allowed. First compare it with the entry cached in the `senders`
  // array, which is fast. If that entry differs, search the hash map of all allowed senders.
  code
    .load(4, 7, 10, Stack.pair + ALLOWED_SENDERS_MAP_LAYOUT.vni)
    .and(7, SHORT_PEER_ID_COUNT - 1)
    .store(4, 10, Stack.index, 7);
  lookUp(code, maps.senders, Stack.index, 'search');
  for (let at = 0; at < ALLOWED_SENDERS_MAP_LAYOUT.keyBytes; at += 8) {
    code
      .load(8, 1, 0, at)
      .load(8, 2, 10, Stack.pair + at)
      .jumpIfRegister(1, '!=', 2, 'search');
  }
  code.jump('known').label('search');
  lookUp(code, maps.pairs, Stack.pair, 'relayed');
  code.load(4, 7, 0, 0).store(4, 10, Stack.index, 7).label('known');
  count(code, maps.traffic, TRAFFIC_MAP_LAYOUT.received);
  lookUp(code, maps.addresses, Stack.source, 'router');
  code
    .load(4, 1, 0, 0)
    .jumpIfRegister(1, '!=', 7, 'router')
    // Redirect broadcast and multicast frames to user space, because they may have to be forwarded
    // to other peers.
    .load(1, 1, 10, Stack.destination)
    .jumpIf(1, 'bits', 1, 'router')
    .load(4, 1, 0, MAC_ADDRESS_MAP_LAYOUT.seen)
    .jumpIf(1, '!=', 0, 'pass')
    .storeConstant(4, 0, MAC_ADDRESS_MAP_LAYOUT.seen, 1)
    .label('pass')
    .set(0, TcVerdict.pass)
    .exit();
  code
    .label('relayed')
    .storeConstant(4, 10, Stack.pair + ALLOWED_SENDERS_MAP_LAYOUT.vni, ANY_VNI | 0);
  lookUp(code, maps.pairs, Stack.pair, 'stranger');
  puntToRouter(code, tapIfindex);
  recordHeartbeat(code, maps);
  refuse(code, maps, 'unknown-sender', 'stranger');
  refuse(code, maps, 'malformed', 'malformed');
  refuse(code, maps, 'bad-heartbeat', 'bad-heartbeat');
  refuse(code, maps, 'not-handed-on', 'not-handed-on');
  return code.assemble();
}

/**
 * Emits code that redirects a received frame to user space through the TAP device. The code first
 * prepends a header that contains the frame's VNI.
 */
function puntToRouter(code: BpfAssembler, tapIfindex: number): void {
  code
    .label('router')
    .copy(1, CONTEXT)
    .set(2, PUNT_HEADER_BYTES)
    .set(3, 0)
    .call(Helper.changeHead)
    .jumpIf(0, '!=', 0, 'not-handed-on')
    .storeConstant(8, 10, Stack.header, 0)
    .storeConstant(8, 10, Stack.header + 8, 0)
    .load(2, 1, 10, Stack.tunnelKey + BPF_TUNNEL_KEY_LAYOUT.vni)
    .store(2, 10, Stack.header + 10, 1)
    .load(2, 1, 10, Stack.tunnelKey + BPF_TUNNEL_KEY_LAYOUT.vni + 2)
    .store(2, 10, Stack.header + 12, 1)
    // The top byte of the VNI that matched the sender is nonzero only for ANY_VNI.
    .load(1, 1, 10, Stack.pair + ALLOWED_SENDERS_MAP_LAYOUT.vni + 3)
    .store(1, 10, Stack.header + 13, 1)
    .copy(1, CONTEXT)
    .set(2, 0)
    .stackAddress(3, Stack.header)
    .set(4, PUNT_HEADER_BYTES)
    .set(5, 0)
    .call(Helper.storeBytes)
    .jumpIf(0, '!=', 0, 'not-handed-on')
    .set(1, tapIfindex)
    .set(2, 0)
    .call(Helper.redirect)
    .exit();
}

/**
 * Emits code that records a received heartbeat in an eBPF map, which user space polls. A heartbeat
 * for an unknown connection is counted as an error and dropped.
 */
function recordHeartbeat(code: BpfAssembler, maps: FastPathMapFds): void {
  code.label('heartbeat');
  loadBytes(code, 14, Stack.uid, 8, 'bad-heartbeat');
  loadBytes(code, 22, Stack.rest, 8, 'bad-heartbeat');
  // Reject a heartbeat whose length field does not match its size. Such a frame was truncated in
  // transit.
  code
    .load(2, 1, 10, Stack.rest)
    .networkOrder(1, 16)
    .load(4, 2, CONTEXT, Packet.length)
    .jumpIfRegister(1, '!=', 2, 'bad-heartbeat');
  lookUp(code, maps.heartbeats, Stack.uid, 'bad-heartbeat');
  code
    .load(8, 1, 10, Stack.pair)
    .store(8, 0, HEARTBEATS_MAP_LAYOUT.remote, 1)
    .load(8, 1, 10, Stack.pair + 8)
    .store(8, 0, HEARTBEATS_MAP_LAYOUT.remote + 8, 1)
    .load(8, 1, 10, Stack.rest)
    .store(8, 0, HEARTBEATS_MAP_LAYOUT.rest, 1)
    // Increment the count last, so that any reader that sees the new count also sees the new data.
    .set(1, 1)
    .atomicAdd(8, 0, 0, 1)
    .set(0, TcVerdict.drop)
    .exit();
}

function refuse(
  code: BpfAssembler,
  maps: FastPathMapFds,
  reason: KernelDropReason,
  label: string,
): void {
  code.label(label).storeConstant(4, 10, Stack.index, KERNEL_DROP_REASONS.indexOf(reason));
  lookUp(code, maps.refused, Stack.index, `${label} uncounted`);
  code.set(1, 1).atomicAdd(8, 0, 0, 1).label(`${label} uncounted`).set(0, TcVerdict.drop).exit();
}

/**
 * Assembles an eBPF program that tests whether the tunnel source address can be set, which requires
 * Linux 6.0 or later. The program returns 0 if the kernel supports this.
 */
export function buildTunnelSourceIpFeatureProbe(): Uint8Array {
  const code = new BpfAssembler();
  for (let at = 0; at < 48; at += 8) code.storeConstant(8, 10, Stack.tunnelKey + at, 0);
  return code
    .stackAddress(2, Stack.tunnelKey)
    .set(3, BPF_TUNNEL_KEY_LAYOUT.bytes)
    .set(4, 0)
    .call(Helper.setTunnelKey)
    .exit()
    .assemble();
}

/** Assembles the program that redirects frames written to the TAP device into the bridge. */
export function buildTapToBridgeBpfProgram(vxlanIfindex: number): Uint8Array {
  return new BpfAssembler()
    .set(1, vxlanIfindex)
    .set(2, BPF_F_INGRESS)
    .call(Helper.redirect)
    .exit()
    .assemble();
}

/**
 * Emits an eBPF map lookup for a key on the stack. If the key is found, register R0 points to its
 * value. Otherwise the code jumps to the label given in `absent`.
 */
function lookUp(code: BpfAssembler, map: number, key: number, absent: string): void {
  code.loadMap(1, map).stackAddress(2, key).call(Helper.lookup).jumpIf(0, '==', 0, absent);
}

/**
 * Emits code that copies MAC addresses to the stack. It uses 16-bit loads because some CPUs do not
 * support unaligned access.
 */
function loadAddresses(code: BpfAssembler, to: number, bytes: number, tooShort: string): void {
  code
    .load(4, 2, CONTEXT, Packet.data)
    .load(4, 3, CONTEXT, Packet.dataEnd)
    .copy(1, 2)
    .addConstant(1, bytes)
    .jumpIfRegister(1, '>', 3, 'elsewhere');
  for (let at = 0; at < bytes; at += 2) code.load(2, 1, 2, at).store(2, 10, to + at, 1);
  code.jump('addresses').label('elsewhere');
  loadBytes(code, 0, to, bytes, tooShort);
  code.label('addresses');
}

function loadBytes(
  code: BpfAssembler,
  offset: number,
  to: number,
  bytes: number,
  tooShort: string,
): void {
  code
    .copy(1, CONTEXT)
    .set(2, offset)
    .stackAddress(3, to)
    .set(4, bytes)
    .call(Helper.loadBytes)
    .jumpIf(0, '!=', 0, tooShort);
}

/**
 * Emits code that updates a peer's traffic counters for the current frame. The peer's short ID must
 * already be on the stack.
 */
function count(code: BpfAssembler, map: number, direction: number): void {
  const label = `count ${direction}`;
  lookUp(code, map, Stack.index, `${label} end`);
  code
    .load(4, 1, CONTEXT, Packet.segments)
    .jumpIf(1, '!=', 0, label)
    .set(1, 1)
    .label(label)
    .atomicAdd(8, 0, direction, 1)
    .load(4, 1, CONTEXT, Packet.length)
    .atomicAdd(8, 0, direction + 8, 1)
    .label(`${label} end`);
}
