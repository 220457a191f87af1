/**
 * Tests the eBPF data path between two hosts, without a router process. Checks which frames the
 * programs forward, punt to the TAP device or drop.
 *
 *   pod a ── bridge ── vxlan ── 192.0.2.1 ══ 192.0.2.2 ── vxlan ── bridge ── pod b
 *                        │       or fd00::1 ══ fd00::2       │
 *                        │ TAP                               │ TAP
 *
 * @suite ci
 * @tools socat
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { release } from 'node:os';
import { type TestContext, test } from 'node:test';
import {
  GSO_TCPV4,
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from '../../../../fastdp/io/offload/vnet-header.ts';
import { ANY_VNI, makeVni, PUNT_HEADER_BYTES } from '../../../../fastdp/kernel/bpf-map-layout.ts';
import { BpfMacAddressMap } from '../../../../fastdp/kernel/io/bpf-mac-address-map.ts';
import { BpfMaps } from '../../../../fastdp/kernel/io/bpf-maps.ts';
import { disableFaultyChecksumOffload } from '../../../../fastdp/kernel/io/faulty-checksum-offload.ts';
import { removeVxlanDevice, VxlanDevice } from '../../../../fastdp/kernel/io/vxlan-device.ts';
import type { VxlanPeerRoute } from '../../../../fastdp/kernel/vxlan-tunnel-manager.ts';
import { type Family, type Ip, ipFamily, isIpv6, parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { hasTxChecksumOffload } from '../../../../lib/sys/ethernet/ethtool.ts';
import { sendFrame } from '../../../../lib/sys/ethernet/packet-socket.ts';
import { Tap } from '../../../../lib/sys/ethernet/tap.ts';
import { libc } from '../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../lib/sys/native-memory.ts';
import { RouteNetlink } from '../../../../lib/sys/netlink/rtnetlink.ts';
import { detachProgram } from '../../../../lib/sys/netlink/traffic-control.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { requireBpf, requireTool, requireTun } from '../../../support/requirements.ts';
import {
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  Protocol,
  tcp,
  udp,
} from '../../../support/traffic/frames.ts';
import { addNetns, addVethPair, sysctl, type TestNetns } from '../../lib/sys/netns-lab.ts';

const PORT = 6784;
const UNDERLAYS = { 4: '192.0.2.', 6: 'fd00::' } as const;
/** Largest inner frame that fits an underlay MTU of 1,500, by address family. */
const MAX_FRAME_BYTES = { 4: 1464, 6: 1444 } as const;
const SHORT_A = 0x011;
const SHORT_B = 0x022;

interface Side {
  readonly host: TestNetns;
  readonly pod: TestNetns;
  readonly tap: Tap;
  readonly device: VxlanDevice;
  readonly tables: BpfMaps;
  readonly addresses: BpfMacAddressMap;
  readonly mac: number;
  readonly ip: Ip;
}

function addSide(t: TestContext, role: string, number: number, family: Family = 4): Side {
  const host = addNetns(t, role);
  const pod = addNetns(t, `${role}p`);
  host.ip('link', 'add', 'weave', 'mtu', '1376', 'type', 'bridge', 'mcast_snooping', '0');
  const mac = `02:00:00:00:00:0${number}`;
  addVethPair(host, 'pod', null, pod, 'eth0', null, 1376);
  pod.ip('link', 'set', 'eth0', 'address', mac);
  pod.ip('addr', 'add', `10.40.0.${number}/24`, 'dev', 'eth0');
  sysctl(host.name, 'net.ipv6.conf.all.disable_ipv6', '1');
  sysctl(pod.name, 'net.ipv6.conf.all.disable_ipv6', '1');
  const { tap, device } = withNetns(host.path, () => {
    const made = Tap.open({ name: 'vethwe-tap' });
    host.ip('link', 'set', 'vethwe-tap', 'mtu', '65521', 'up');
    const options = {
      name: 'vethwe-vxlan',
      udpPort: PORT,
      tapName: 'vethwe-tap',
      mayReuseMaps: true,
    };
    return { tap: made, device: VxlanDevice.open(options, silentLogger) };
  });
  for (const port of ['pod', 'vethwe-vxlan']) host.ip('link', 'set', port, 'master', 'weave');
  host.ip('link', 'set', 'weave', 'up');
  t.after(() => {
    tap.close();
    device.close();
  });
  const tables = new BpfMaps(device.maps);
  const addresses = BpfMacAddressMap.fromFd(device.maps.addresses.fd);
  const macNumber = Number.parseInt(mac.replaceAll(':', ''), 16);
  const ip = parseIp(`${UNDERLAYS[family]}${number}`);
  return { host, pod, tap, device, tables, addresses, mac: macNumber, ip };
}

function twoSides(t: TestContext, family: Family = 4): [Side, Side] {
  const a = addSide(t, 'a', 1, family);
  const b = addSide(t, 'b', 2, family);
  addVethPair(a.host, 'eth0', null, b.host, 'eth0', null);
  for (const { host, ip } of [a, b]) addUnderlayAddress(host, ip);
  a.pod.ip('neigh', 'add', '10.40.0.2', 'lladdr', '02:00:00:00:00:02', 'dev', 'eth0');
  b.pod.ip('neigh', 'add', '10.40.0.1', 'lladdr', '02:00:00:00:00:01', 'dev', 'eth0');
  return [a, b];
}

function addUnderlayAddress(host: TestNetns, ip: Ip): void {
  if (isIpv6(ip)) {
    sysctl(host.name, 'net.ipv6.conf.eth0.disable_ipv6', '0');
    host.ip('addr', 'add', `${ip}/64`, 'dev', 'eth0', 'nodad');
  } else host.ip('addr', 'add', `${ip}/24`, 'dev', 'eth0');
}

function routeTo(from: Side, to: Side): VxlanPeerRoute {
  const vni = from.mac < to.mac ? makeVni(SHORT_A, SHORT_B) : makeVni(SHORT_B, SHORT_A);
  const maxFrameBytes = MAX_FRAME_BYTES[ipFamily(to.ip)];
  return { remoteIp: to.ip, localIp: from.ip, vni, maxFrameBytes };
}

function connect(a: Side, b: Side): void {
  a.tables.setRoute(SHORT_B, routeTo(a, b));
  b.tables.setRoute(SHORT_A, routeTo(b, a));
  a.tables.allowSender({ remoteIp: b.ip, vni: makeVni(SHORT_B, SHORT_A) }, SHORT_B);
  b.tables.allowSender({ remoteIp: a.ip, vni: makeVni(SHORT_A, SHORT_B) }, SHORT_A);
  a.addresses.setAddress(b.mac, SHORT_B);
  b.addresses.setAddress(a.mac, SHORT_A);
}

/** Sends three pings and returns the number of replies. */
function pings(from: Side, to: number, ...options: string[]): number {
  const arguments_ = ['-c3', '-i0.05', '-W1', ...options, `10.40.0.${to}`];
  try {
    const output = execFileSync('ip', ['netns', 'exec', from.pod.name, 'ping', ...arguments_]);
    return Number(/(\d+) received/.exec(output.toString())?.[1]);
  } catch {
    return 0;
  }
}

/** Returns the number of frames that an interface has received. */
function framesOf(netns: TestNetns, name: string): number {
  return withNetns(netns.path, () => {
    const netlink = new RouteNetlink();
    const { frames = 0 } = netlink.receiveCounters().get(name) ?? {};
    netlink.close();
    return frames;
  });
}

function readFrames({ tap }: Pick<Side, 'tap'>): Uint8Array[] {
  const memory = new NativeMemory(65536);
  const frames: Uint8Array[] = [];
  for (;;) {
    const bytes = tap.read(memory, 0, memory.bytes.length);
    if (bytes <= 0) return frames;
    frames.push(memory.bytes.slice(0, bytes));
  }
}

for (const family of [4, 6] as const) {
  const over = `over IPv${family}`;
  test(`the kernel forwards frames to known MAC addresses and passes all other frames to the router (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    const [a, b] = twoSides(t, family);
    assert.equal(pings(a, 2), 0, 'nothing is known yet');
    const missed = readFrames(a);
    assert.equal(missed.length, 3);
    assert.deepEqual(missed[0]?.slice(0, 12), Uint8Array.of(2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1));
    connect(a, b);
    assert.equal(pings(a, 2), 3);
    assert.equal(pings(b, 1, '-s', '1348'), 3);
    assert.equal(readFrames(a).length + readFrames(b).length, 0);
    const traffic = a.tables.traffic(SHORT_B);
    assert.equal(traffic.framesSent, 6);
    assert.equal(traffic.framesReceived, 6);
    assert.equal(traffic.bytesSent, 3 * 98 + 3 * 1390);
    assert.ok(a.addresses.takeSeenFlag(b.mac));
    assert.ok(!a.addresses.takeSeenFlag(b.mac));
  });

  test(`on a multihomed host, VXLAN packets use the same source address as the peer connection (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    if (Number.parseInt(release(), 10) < 6) return t.skip('needs Linux 6');
    const [a, b] = twoSides(t, family);
    connect(a, b);
    const second = parseIp(`${UNDERLAYS[family]}9`);
    addUnderlayAddress(a.host, second);
    // Try both addresses, because the kernel's default choice differs between IPv4 and IPv6.
    for (const ip of [second, a.ip]) {
      const vni = makeVni(SHORT_A, SHORT_B);
      a.tables.setRoute(SHORT_B, { ...routeTo(a, b), localIp: ip });
      b.tables.setRoute(SHORT_A, { ...routeTo(b, a), remoteIp: ip });
      b.tables.removeSender({ remoteIp: ip === second ? a.ip : second, vni });
      b.tables.allowSender({ remoteIp: ip, vni }, SHORT_A);
      assert.equal(pings(a, 2), 3, ip);
    }
  });

  test(`routes and allowed senders can be read back from the eBPF maps (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    const [a, b] = twoSides(t, family);
    connect(a, b);
    assert.deepEqual(a.tables.routes(), new Map([[SHORT_B, routeTo(a, b)]]));
    assert.deepEqual(a.tables.allowedSenders(), [
      { remoteIp: b.ip, vni: makeVni(SHORT_B, SHORT_A) },
    ]);
    a.tables.deleteRoute(SHORT_B);
    assert.equal(a.tables.route(SHORT_B), null);
    assert.equal(pings(a, 2), 0);
  });

  test(`frames from a new or moved MAC address are passed to the router with their VNI (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    const [a, b] = twoSides(t, family);
    connect(a, b);
    b.addresses.deleteAddress(a.mac);
    assert.equal(pings(a, 2), 0);
    const [frame] = readFrames(b);
    assert.equal(frame?.length, PUNT_HEADER_BYTES + 98);
    const view = new DataView((frame as Uint8Array).buffer);
    assert.equal(view.getUint32(0) + view.getUint16(4), 0);
    assert.equal(view.getUint32(6), 0);
    assert.equal(view.getUint32(10, true), makeVni(SHORT_A, SHORT_B));
    b.addresses.setAddress(a.mac, 0x333);
    assert.equal(pings(a, 2), 0);
    assert.equal(readFrames(b).length, 3);
    // A frame is marked as relayed if only the wildcard allows its sender.
    b.tables.removeSender({ remoteIp: a.ip, vni: makeVni(SHORT_A, SHORT_B) });
    b.tables.allowSender({ remoteIp: a.ip, vni: ANY_VNI }, 0x333);
    assert.equal(pings(a, 2), 0);
    const relayed = new DataView((readFrames(b)[0] as Uint8Array).buffer);
    assert.equal(relayed.getUint32(10, true), 0xff00_0000 + makeVni(SHORT_A, SHORT_B));
  });

  test(`VXLAN packets from unknown senders are dropped and counted (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    const [a, b] = twoSides(t, family);
    connect(a, b);
    const vni = makeVni(SHORT_A, SHORT_B);
    const second = parseIp(`${UNDERLAYS[family]}9`);
    // Adding and removing a second address of the peer must not affect its first address.
    b.tables.allowSender({ remoteIp: second, vni }, SHORT_A);
    assert.equal(pings(a, 2), 3);
    b.tables.removeSender({ remoteIp: second, vni });
    assert.equal(pings(a, 2), 3);
    b.tables.removeSender({ remoteIp: a.ip, vni });
    assert.equal(pings(a, 2), 0);
    assert.equal(b.tables.dropCounts()['unknown-sender'], 3);
    assert.equal(readFrames(b).length, 0);
  });

  test(`the kernel passes a frame to the router if the frame or its GSO segments exceed the path MTU (${over})`, (t) => {
    if (!requireTun(t) || !requireBpf(t) || !requireTool(t, 'socat')) return;
    const [a, b] = twoSides(t, family);
    connect(a, b);
    const route = routeTo(a, b);
    a.tables.setRoute(SHORT_B, { ...route, maxFrameBytes: 1000 + 14 });
    assert.equal(pings(a, 2, '-s', `${1000 - 28}`), 3);
    assert.equal(pings(a, 2, '-s', `${1000 - 27}`), 0);
    assert.equal(readFrames(a).length, 3);
    // A path that exactly fits the pod's MTU must carry full-sized TCP segments, including their
    // options.
    const stream = (): number => {
      const received = execFileSync('bash', [
        '-c',
        `ip netns exec ${b.pod.name} timeout 5 socat -u TCP-LISTEN:5001 STDOUT | wc -c & ` +
          'head -c 3000000 /dev/zero | timeout 5 ip netns exec ' +
          `${a.pod.name} socat -u STDIN TCP:10.40.0.2:5001,retry=50,interval=0.1 >&2; wait`,
      ]);
      return Number(received.toString());
    };
    a.tables.setRoute(SHORT_B, { ...route, maxFrameBytes: 1376 + 14 });
    assert.equal(stream(), 3_000_000);
    assert.equal(readFrames(a).length, 0);
  });
}

for (const [family, header] of [
  // TOS 0, DF set, TTL 64, protocol UDP. The IP ID and checksum vary.
  [4, /^45000086....40004011....c0000201c0000202$/],
  // No flow label, payload length 114, next header UDP, hop limit 64.
  [6, /^6000000000721140(fd00(0000){6}000[12]){2}$/],
] as const) {
  test(`a VXLAN packet has the expected wire format over IPv${family}`, (t) => {
    if (!requireTun(t) || !requireBpf(t)) return;
    const a = addSide(t, 'a', 1, family);
    const nic = withNetns(a.host.path, () => Tap.open({ name: 'eth0' }));
    t.after(() => nic.close());
    a.host.ip('link', 'set', 'eth0', 'up');
    addUnderlayAddress(a.host, a.ip);
    const remoteIp = parseIp(`${UNDERLAYS[family]}2`);
    a.host.ip('neigh', 'add', remoteIp, 'lladdr', '02:00:00:00:00:ff', 'dev', 'eth0');
    a.tables.setRoute(SHORT_B, {
      remoteIp,
      localIp: a.ip,
      vni: makeVni(SHORT_A, SHORT_B),
      maxFrameBytes: MAX_FRAME_BYTES[family],
    });
    a.addresses.setAddress(2 * 2 ** 40 + 2, SHORT_B);
    a.pod.ip('neigh', 'add', '10.40.0.2', 'lladdr', '02:00:00:00:00:02', 'dev', 'eth0');
    pings(a, 2);
    const ipBytes = family === 4 ? 20 : 40;
    const udpBytes = 8;
    const packets = readFrames({ tap: nic }).map((frame) => Buffer.from(frame.subarray(14)));
    const packet = packets.find((bytes) => bytes.readUInt16BE(ipBytes + 2) === PORT) as Buffer;
    assert.match(packet.toString('hex', 0, ipBytes), header);
    const datagram = packet.subarray(ipBytes);
    const payload = datagram.subarray(udpBytes);
    assert.equal(payload.toString('hex', 0, 8), '0800000002201100');
    // The inner frame is the ICMP echo request.
    assert.equal(payload.toString('hex', 8, 8 + 14), '0200000000020200000000010800');
    assert.equal(payload.length, 8 + 98);
    const ends = { from: a.ip, to: remoteIp };
    const complete = udp(ends, [datagram.readUInt16BE(0), PORT], payload);
    // The UDP checksum is zero over IPv4. Over IPv6 it is required, or the receiving kernel drops
    // the packet.
    if (family === 4) complete.writeUInt16BE(0, 6);
    assert.deepEqual(datagram, complete);
  });
}

test('frames that the router writes to the TAP device reach the bridge', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  b.addresses.deleteAddress(a.mac);
  assert.equal(pings(a, 2), 0);
  const memory = new NativeMemory(2048);
  const frame = (readFrames(b)[0] as Uint8Array).subarray(PUNT_HEADER_BYTES);
  memory.bytes.set(frame);
  b.addresses.setAddress(a.mac, SHORT_A);
  const before = a.tables.traffic(SHORT_B).framesReceived;
  b.tap.write(memory.bytes.subarray(0, frame.length));
  assert.equal(
    a.tables.traffic(SHORT_B).framesReceived,
    before + 1,
    'the pod replied to the frame',
  );
});

test('the kernel data path drops VXLAN packets from unspecified or unknown source addresses', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  // 0 is a valid short ID, so it must not match an unknown sender.
  b.addresses.setAddress(a.mac, 0);
  sysctl(b.host.name, 'net.ipv6.conf.eth0.disable_ipv6', '0');
  b.host.ip('addr', 'add', 'fd00::2/64', 'dev', 'eth0', 'nodad');
  const macs = { from: '02:00:00:00:00:01', to: '02:00:00:00:00:02' };
  const inner = ethernet(macs, 0x88b5, Buffer.alloc(46));
  const payload = Buffer.concat([Buffer.from([8, 0, 0, 0, 0, 0, 0, 0]), inner]);
  const toAll = { from: macs.from, to: BROADCAST };
  const refused = (): number => b.tables.dropCounts()['unknown-sender'];
  const before = framesOf(b.pod, 'eth0');
  const overIpv4 = { from: '0.0.0.0', to: '255.255.255.255' };
  const overIpv6 = { from: 'fd00::1', to: 'fd00::2' };
  const unspecified = { from: '::', to: 'fd00::2' };
  for (const packet of [
    ethernet(
      toAll,
      EtherType.ipv4,
      ipv4(overIpv4, Protocol.udp, udp(overIpv4, [9, PORT], payload)),
    ),
    ethernet(
      toAll,
      EtherType.ipv6,
      ipv6(overIpv6, Protocol.udp, udp(overIpv6, [9, PORT], payload)),
    ),
    ethernet(
      toAll,
      EtherType.ipv6,
      ipv6(unspecified, Protocol.udp, udp(unspecified, [9, PORT], payload)),
    ),
  ]) {
    const refusedBefore = refused();
    withNetns(a.host.path, () => sendFrame('eth0', packet));
    assert.equal(refused(), refusedBefore + 1);
  }
  assert.equal(framesOf(b.pod, 'eth0'), before);
  assert.equal(readFrames(b).length, 0);
});

test('the kernel passes a crafted GSO frame with tiny segments to the router instead of forwarding it', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  const attacker = withNetns(a.host.path, () => Tap.open({ name: 'forger', hasOffloads: true }));
  t.after(() => attacker.close());
  a.host.ip('link', 'set', 'forger', 'master', 'weave', 'up');
  const ips = { from: '10.40.0.3', to: '10.40.0.2' };
  const macs = { from: '02:00:00:00:00:03', to: '02:00:00:00:00:02' };
  const packet = ipv4(ips, Protocol.tcp, tcp(ips, [9, 9], Buffer.alloc(1200)));
  const frame = ethernet(macs, EtherType.ipv4, packet);
  /**
   * Injects the frame with the given segment size and returns the total number of frames forwarded
   * to the other host.
   */
  const send = (segmentBytes: number): number => {
    const memory = new NativeMemory(VNET_HEADER_BYTES + frame.length);
    memory.bytes.set([VNET_FLAG_NEEDS_CHECKSUM, GSO_TCPV4]);
    memory.setShort(VnetHeaderOffset.headerBytes, 54);
    memory.setShort(VnetHeaderOffset.gsoSize, segmentBytes);
    memory.setShort(VnetHeaderOffset.checksumStart, 34);
    memory.setShort(VnetHeaderOffset.checksumOffset, 16);
    memory.bytes.set(frame, VNET_HEADER_BYTES);
    assert.equal(attacker.write(memory.bytes), memory.bytes.length);
    return a.tables.traffic(SHORT_B).framesSent;
  };
  assert.ok(send(600) > 0);
  assert.equal(readFrames(a).length, 0);
  const before = a.tables.traffic(SHORT_B).framesSent;
  assert.equal(send(8), before);
  assert.ok(readFrames(a).length > 0);
});

test('the TAP device works as a normal bridge port after the kernel data path is removed', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const side = addSide(t, 'a', 1);
  const received = (): number => framesOf(side.pod, 'eth0');
  const frame = new NativeMemory(60);
  frame.bytes.set([255, 255, 255, 255, 255, 255, 2, 0, 0, 0, 0, 9, 0x88, 0xb5]);
  for (const isForwarding of [true, false]) {
    if (!isForwarding) {
      withNetns(side.host.path, () => removeVxlanDevice('vethwe-vxlan', 'vethwe-tap'));
      side.host.ip('link', 'set', 'vethwe-tap', 'master', 'weave');
    }
    const before = received();
    for (let i = 0; i < 20; i++) side.tap.write(frame.bytes.subarray(0, 60));
    assert.ok(received() >= before + 20, `the kernel forwards: ${isForwarding}`);
  }
});

test('the VXLAN device, eBPF programs and eBPF maps stay in the kernel across a router restart', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  a.device.close();
  a.tap.close();
  assert.equal(pings(a, 2), 3, 'frames pass without a process');
  const options = {
    name: 'vethwe-vxlan',
    udpPort: PORT,
    tapName: 'vethwe-tap',
    mayReuseMaps: true,
  };
  withNetns(a.host.path, () => {
    const tap = Tap.open({ name: 'vethwe-tap' });
    t.after(() => tap.close());
    const next = VxlanDevice.open(options, silentLogger);
    t.after(() => next.close());
    assert.ok(next.hasReusedMaps);
    assert.equal(next.interfaceIndex, a.device.interfaceIndex);
    assert.equal(new BpfMaps(next.maps).route(SHORT_B)?.remoteIp, b.ip);
    assert.equal(pings(a, 2), 3);
    const fresh = VxlanDevice.open({ ...options, mayReuseMaps: false }, silentLogger);
    t.after(() => fresh.close());
    assert.ok(!fresh.hasReusedMaps);
    assert.equal(pings(a, 2), 0);
    removeVxlanDevice('vethwe-vxlan', 'vethwe-tap');
    removeVxlanDevice('vethwe-vxlan', 'vethwe-tap');
  });
  assert.throws(() => a.host.ip('link', 'show', 'vethwe-vxlan'));
});

test('repair() reattaches detached eBPF programs and restores the device MTU', (t) => {
  if (!requireTun(t) || !requireBpf(t)) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  const repair = (): string | null => withNetns(a.host.path, () => a.device.repair());
  assert.equal(repair(), null);
  for (const [device, direction, name] of [
    ['vethwe-vxlan', 'out', 'weave_out'],
    ['vethwe-tap', 'in', 'weave_inject'],
  ] as const) {
    withNetns(a.host.path, () => detachProgram(libc.ifNameToIndex(device), direction, name));
    assert.equal(repair(), 'the eBPF programs of the kernel fast path were detached', device);
    assert.equal(pings(a, 2), 3, device);
  }
  a.host.ip('link', 'set', 'vethwe-vxlan', 'mtu', '600');
  assert.equal(pings(a, 2, '-s', '1348'), 0);
  assert.equal(repair(), 'the MTU of the VXLAN device was changed to 600');
  assert.equal(pings(a, 2, '-s', '1348'), 3);
  assert.equal(repair(), null);
});

test('VXLAN checksum offload is disabled if the NIC driver is known to corrupt checksums', (t) => {
  if (!requireBpf(t) || !requireTun(t) || !requireTool(t, 'ip')) return;
  const [a, b] = twoSides(t);
  connect(a, b);
  const avoid = (port: number, ...drivers: string[]): string | null =>
    withNetns(a.host.path, () => {
      using netlink = new RouteNetlink();
      const device = { name: 'vethwe-vxlan', udpPort: port };
      return disableFaultyChecksumOffload(netlink, device, silentLogger, drivers);
    });
  const isOffloaded = (): boolean =>
    withNetns(a.host.path, () => hasTxChecksumOffload('vethwe-vxlan'));
  // The veth pair between the hosts stands in for the faulty NIC.
  assert.equal(avoid(PORT, 'vmxnet3'), null);
  assert.equal(avoid(4789, 'veth'), null, 'NICs support the standard VXLAN port');
  assert.equal(isOffloaded(), true);
  assert.equal(avoid(PORT, 'vmxnet3', 'veth'), 'veth');
  assert.equal(isOffloaded(), false);
  assert.equal(avoid(PORT, 'veth'), null, 'done already');
  assert.equal(pings(a, 2), 3);
});

test('an existing VXLAN device on the same UDP port is replaced only if Weave Net 2 created it', (t) => {
  if (!requireBpf(t) || !requireTun(t) || !requireTool(t, 'ip')) return;
  const host = addNetns(t, 'left');
  const device = (name: string, ...options: string[]): void => {
    const type = ['type', 'vxlan', ...options, 'dstport', String(PORT)];
    host.ip('link', 'add', name, ...type);
    host.ip('link', 'set', name, 'up');
  };
  const open = (): VxlanDevice =>
    withNetns(host.path, () => {
      const options = {
        name: 'vethwe-vxlan',
        udpPort: PORT,
        tapName: 'vethwe-tap',
        mayReuseMaps: true,
      };
      return VxlanDevice.open(options, silentLogger);
    });
  const tap = withNetns(host.path, () => Tap.open({ name: 'vethwe-tap' }));
  t.after(() => tap.close());
  device(`vxlan-${PORT}`, 'external');
  open().close();
  withNetns(host.path, () => removeVxlanDevice('vethwe-vxlan', 'vethwe-tap'));
  for (const options of [['external'], ['id', '1']]) {
    device('flannel.1', ...options);
    assert.throws(open, /UDP port 6784.* in use by the VXLAN device "flannel.1"/);
    host.ip('link', 'del', 'flannel.1');
  }
  open().close();
});
