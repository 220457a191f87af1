/**
 * Runs one scenario of buffer-lifetimes.test.ts in a new network namespace. Once its code is
 * optimised, garbage is collected before every C call. The exit status is the result.
 */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { setFlagsFromString } from 'node:v8';
import { parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { createUnderlayPath } from '../../../../lib/core/socket-address.ts';
import { koffi, spyOnNativeCalls } from './native-call-spy.ts';

const collectGarbage = globalThis.gc as () => void;
let isCollecting = false;
spyOnNativeCalls((callee) => {
  // Skipping the most frequent calls that take no pointer saves time.
  if (isCollecting && !/ (close|socket|setns)\(/.test(`${callee}`)) collectGarbage();
});

const { runOffloadSelfTest } = await import('../../../../fastdp/io/offload-self-test.ts');
const { OffloadStateTracker } = await import('../../../../fastdp/io/offload-state-tracker.ts');
const { encodeHeartbeat } = await import('../../../../fastdp/kernel/heartbeat-frame.ts');
const { VxlanSocket } = await import('../../../../fastdp/kernel/io/vxlan-socket.ts');
const { BpfMap, BpfProgram, openProgramMaps } = await import('../../../../lib/sys/bpf/bpf.ts');
const { BpfAssembler } = await import('../../../../lib/sys/bpf/bpf-assembler.ts');
const { loadAegisBackend } = await import('../../../../lib/sys/crypto/aegis.ts');
const { loadAndTestAegisBackend, loadAesGcmBackend, loadChaChaBackend } = await import(
  '../../../../lib/sys/crypto/load-aead.ts'
);
const { loadSecretbox, loadWasmSecretbox } = await import(
  '../../../../lib/sys/crypto/secretbox.ts'
);
const { getDriverName } = await import('../../../../lib/sys/ethernet/ethtool.ts');
const { sendRawIpPacket } = await import('../../../../lib/sys/ethernet/inject-packet.ts');
const { sendFrame } = await import('../../../../lib/sys/ethernet/packet-socket.ts');
const { Tap } = await import('../../../../lib/sys/ethernet/tap.ts');
const { IcmpEchoSocket } = await import('../../../../lib/sys/icmp-echo.ts');
const { libc } = await import('../../../../lib/sys/libc.ts');
const { NetlinkEventSocket, waitReadable } = await import(
  '../../../../lib/sys/netlink/netlink-event-socket.ts'
);
const { NftablesBatch } = await import('../../../../lib/sys/netlink/nftables-batch.ts');
const { RouteNetlink } = await import('../../../../lib/sys/netlink/rtnetlink.ts');
const { attachProgram, listAttachedPrograms } = await import(
  '../../../../lib/sys/netlink/traffic-control.ts'
);
const sockets = await import('../../../../lib/sys/socket-options.ts');
const { attachSocketFilter, ClassicBpfOpcode } = await import(
  '../../../../lib/sys/udp/socket-filter.ts'
);
const { getPathMtu, selectSourceAddress } = await import(
  '../../../../lib/sys/udp/udp-socket-pair.ts'
);

const LOOPBACK = parseIp('127.0.0.1');
const NFPROTO_INET = 1;
const WARM_UP_ROUNDS = 12;

/** Returns a loopback port, and a promise of the first datagram that it receives. */
async function listen(): Promise<{ port: number; received: Promise<Buffer> }> {
  const socket = createSocket('udp4').bind(0, '127.0.0.1');
  await once(socket, 'listening');
  const received = once(socket, 'message', { signal: AbortSignal.timeout(30_000) });
  return { port: socket.address().port, received: received.then(([datagram]) => datagram) };
}

/** Returns an IPv4 packet that carries `hello` to a UDP port on loopback. */
function udpPacket(port: number): Buffer {
  const packet = Buffer.from('450000210000000040117cca7f0000017f00000100010000000d0000', 'hex');
  packet.writeUInt16BE(port, 22);
  return Buffer.concat([packet, Buffer.from('hello')]);
}

const openUdpSocket = (): number => libc.socket(sockets.AF_INET, sockets.SOCK_DGRAM, 0);

const SCENARIOS = {
  /** Makes the mistake on purpose, so it must fail. */
  control() {
    const compare = koffi.load(null).func('int memcmp(uintptr_t, void*, size_t)');
    const bytes = new Uint8Array(new ArrayBuffer(100));
    assert.equal(compare(koffi.address(bytes), new Uint8Array(100), 100), 0, 'used freed memory');
  },

  async heartbeat() {
    const { port, received } = await listen();
    const socket = new VxlanSocket(port, silentLogger);
    socket.sendHeartbeat({ remoteIp: LOOPBACK, localIp: null, vni: 5 }, 7n, 1390);
    assert.deepEqual(await received, Buffer.from(encodeHeartbeat(7n, 5, 1390)));
  },

  /** Covers the send and receive batches, and reading from and writing to TAP devices. */
  offloads() {
    const offloads = new OffloadStateTracker();
    runOffloadSelfTest(offloads);
    // An offload that the kernel lacks is disabled without having failed.
    const faulty = offloads
      .status()
      .filter((each) => each.failed || (each.enabled && each.reason !== 'passed the self-test'));
    assert.deepEqual(faulty, []);
  },

  async ciphers() {
    // These functions fall back to another backend if their self-test fails.
    assert.match(loadAesGcmBackend().libraryName, /OpenSSL/);
    assert.match(loadChaChaBackend().libraryName, /OpenSSL/);
    assert.equal(loadAndTestAegisBackend() === null, loadAegisBackend() === null);
    const [actual, expected] = [await loadSecretbox(), await loadWasmSecretbox()].map((box) => {
      const buffer = new Uint8Array(100);
      box.seal(buffer, 4, 80, new Uint8Array(24).fill(1), new Uint8Array(32).fill(2));
      return buffer;
    });
    assert.deepEqual(actual, expected);
  },

  bpf() {
    const map = BpfMap.create('test', { type: 'array', keyBytes: 4, valueBytes: 4, maxEntries: 2 });
    map.set(Uint8Array.of(1, 0, 0, 0), Uint8Array.of(1, 2, 3, 4));
    assert.deepEqual([...map.values()], [0, 0, 0, 0, 1, 2, 3, 4]);
    assert.equal(map.keys().length, 2);
    const code = new BpfAssembler().loadMap(1, map.fd).set(0, 2).exit().assemble();
    const program = BpfProgram.load('test', code);
    const packet = new Uint8Array(64).fill(7);
    assert.deepEqual(program.testRun(packet), { result: 2, packet });
    attachProgram(1, 'in', program);
    const maps = listAttachedPrograms(1, 'in').flatMap(({ id }) => openProgramMaps(id));
    assert.equal(maps[0]?.name, 'test');
  },

  socketFilter() {
    const acceptAll = [ClassicBpfOpcode.returnConstant, 0, 0, 0xffff] as const;
    attachSocketFilter(openUdpSocket(), [acceptAll], sockets.SO_ATTACH_FILTER);
  },

  socketOptions() {
    const fd = openUdpSocket();
    sockets.setIntSocketOption(fd, sockets.SOL_SOCKET, sockets.SO_RCVBUF, 4096);
    assert.equal(sockets.getIntSocketOption(fd, sockets.SOL_SOCKET, sockets.SO_RCVBUF), 8192);
  },

  socketAddresses() {
    assert.equal(selectSourceAddress(LOOPBACK), LOOPBACK);
    assert.equal(getPathMtu(createUnderlayPath({ ip: LOOPBACK, port: 1 }, LOOPBACK)), 65535);
  },

  ioctls() {
    assert.equal(getDriverName(Tap.open({ name: 'tap%d', hasOffloads: true }).name), 'tun');
  },

  async rawPacket() {
    const { port, received } = await listen();
    sendRawIpPacket(udpPacket(port));
    assert.equal(`${await received}`, 'hello');
  },

  async rawFrame() {
    const { port, received } = await listen();
    sendFrame('lo', Buffer.concat([Buffer.alloc(12), Buffer.of(8, 0), udpPacket(port)]));
    assert.equal(`${await received}`, 'hello');
  },

  ping() {
    const socket = new IcmpEchoSocket();
    socket.send(LOOPBACK);
    assert.deepEqual(socket.readReplies(), [LOOPBACK]);
  },

  nftables() {
    new NftablesBatch(NFPROTO_INET).addTable('test').commit(NetlinkEventSocket.open([]), 'test');
  },

  async threadPool() {
    const netlink = new RouteNetlink();
    netlink.addBridge({ name: 'br0', mac: '02:00:00:00:00:01', mtu: 1500 });
    netlink.setGroup(netlink.link('br0').index, 7);
    // The pool has one thread, so the request is still queued during the collection.
    const calls = Promise.all([waitReadable([], isCollecting ? 1000 : 1), netlink.deleteGroup(7)]);
    collectGarbage();
    await calls;
    assert.throws(() => netlink.link('br0'), { code: 'ENODEV' });
  },
};

export type Scenario = keyof typeof SCENARIOS;

// Optimised code drops a variable after its last use, whereas the interpreter keeps it until the
// function returns. With this flag, V8 optimises a function within the rounds without collections.
setFlagsFromString('--invocation-count-for-turbofan=1');
for (let round = 0; round <= WARM_UP_ROUNDS; round++) {
  isCollecting = round === WARM_UP_ROUNDS;
  await SCENARIOS[process.argv[2] as Scenario]();
}
process.exit(0);
