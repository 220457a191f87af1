/**
 * Tests both ends of a kernel (VXLAN) path with a fake clock and in-memory maps. Covers when the
 * path is used, when it is abandoned, and what remains after the connection closes.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { makeVni } from '../../../../fastdp/kernel/bpf-map-layout.ts';
import {
  type FastPathMapOperations,
  type FrameCounts,
  type RecordedHeartbeats,
  STALE_VXLAN_ROUTE_TIMEOUT_MS,
  VXLAN_ROUTE_REPLACEMENT_DELAY_MS,
  type VxlanPeerRoute,
  type VxlanSender,
  VxlanTunnelManager,
} from '../../../../fastdp/kernel/vxlan-tunnel-manager.ts';
import { type Ip, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type {
  TransportConnectionParams,
  TransportEvent,
} from '../../../../mesh/transport/overlay-transport.ts';

const A = 1 as PeerName;
const B = 2 as PeerName;
const C = 3 as PeerName;
const SHORT: ReadonlyMap<PeerName, number> = new Map([
  [A, 0x11],
  [B, 0x22],
  [C, 0x33],
]);
const ipOf = (peer: PeerName): Ip => parseIp(`192.0.2.${peer}`);
const ipv6Of = (peer: PeerName): Ip => parseIp(`2001:db8::${peer}`);
const UNSPECIFIED_IP = parseIp('0.0.0.0');

class Tables implements FastPathMapOperations {
  readonly routes = new Map<number, VxlanPeerRoute>();
  readonly pairs = new Map<string, number>();
  readonly noted = new Map<bigint, RecordedHeartbeats>();
  readonly frames = { framesSent: 0, framesReceived: 0, bytesSent: 0, bytesReceived: 0 };

  setRoute(shortId: number, route: VxlanPeerRoute): void {
    this.routes.set(shortId, route);
  }

  deleteRoute(shortId: number): void {
    this.routes.delete(shortId);
  }

  allowSender({ remoteIp, vni }: VxlanSender, shortId: number): void {
    this.pairs.set(`${remoteIp} ${vni}`, shortId);
  }

  removeSender({ remoteIp, vni }: VxlanSender): void {
    this.pairs.delete(`${remoteIp} ${vni}`);
  }

  expectHeartbeats(uid: bigint): void {
    this.noted.set(uid, {
      count: 0,
      remoteIp: UNSPECIFIED_IP,
      lengthAndVersion: new Uint8Array(8),
    });
  }

  ignoreHeartbeats(uid: bigint): void {
    this.noted.delete(uid);
  }

  heartbeats(uid: bigint): RecordedHeartbeats | null {
    return this.noted.get(uid) ?? null;
  }

  traffic(): FrameCounts {
    return { ...this.frames };
  }
}

interface End {
  readonly peer: PeerName;
  readonly tables: Tables;
  paths: VxlanTunnelManager;
  readonly events: TransportEvent[];
  readonly other: () => End;
  /** Largest frame, in bytes, that this host can send without loss. 0 drops everything. */
  maxDeliveredBytes: number;
  /**
   * Workload behaviour: send small frames continuously, reply to each received frame, or stay idle.
   */
  workloads: 'send' | 'answer' | 'idle';
  /** Whether the router process is stalled. The kernel keeps forwarding. */
  isStalled: boolean;
  heartbeatsSent: number;
  isLegacy: boolean;
}

/** Simulates two connected hosts. The clock jumps from one timer to the next. */
class Network {
  nowMs = 1000;
  readonly ipOf: (peer: PeerName) => Ip;
  readonly a: End;
  readonly b: End;
  #connections = 0;

  constructor({ ips = ipOf } = {}) {
    this.ipOf = ips;
    this.a = this.#addEnd(A, () => this.b);
    this.b = this.#addEnd(B, () => this.a);
  }

  #addEnd(peer: PeerName, other: () => End): End {
    const tables = new Tables();
    const end: End = {
      peer,
      tables,
      other,
      events: [],
      maxDeliveredBytes: 65535,
      isLegacy: false,
    } as never;
    end.workloads = peer === A ? 'send' : 'answer';
    end.heartbeatsSent = 0;
    end.paths = this.makePaths(end);
    return end;
  }

  /**
   * Creates the path state machine on top of the host's existing maps, as after a router restart.
   */
  makePaths(end: End): VxlanTunnelManager {
    return new VxlanTunnelManager(
      { localPeer: end.peer, meshPort: 6783, workloadMtu: 1376 },
      {
        maps: end.tables,
        underlayMtu: () => 1500,
        sendHeartbeat: ({ vni }, uid, frameBytes) => {
          const other = end.other();
          end.heartbeatsSent += 1;
          const noted = other.tables.noted.get(uid);
          if (frameBytes > end.maxDeliveredBytes || noted === undefined) return;
          assert.equal(vni, makeVni(SHORT.get(end.peer) ?? 0, SHORT.get(other.peer) ?? 0));
          const mark = end.isLegacy ? [0, 0, 0, 0] : [0x57, 0x4e, 0x4b, 1];
          const rest = Uint8Array.of(frameBytes >> 8, frameBytes & 0xff, ...mark, 0, 0);
          const remoteIp = this.ipOf(end.peer);
          other.tables.noted.set(uid, { count: noted.count + 1, remoteIp, lengthAndVersion: rest });
        },
      },
    );
  }

  learn(end: End, unicast: readonly (readonly [PeerName, PeerName])[] = []): void {
    const tables = { peers: new Set(SHORT.keys()), broadcast: new Map(), shortIds: SHORT };
    end.paths.setForwarding({ ...tables, unicast: new Map(unicast) }, this.nowMs);
    this.#pass(end);
  }

  connect(options: Partial<TransportConnectionParams> = {}): number {
    const connId = ++this.#connections;
    for (const end of [this.a, this.b]) {
      end.paths.prepare(
        {
          connId,
          localPeer: end.peer,
          remotePeer: end.other().peer,
          connectionUid: BigInt(connId),
          outbound: end === this.a,
          localIp: this.ipOf(end.peer),
          remoteIp: this.ipOf(end.other().peer),
          remotePort: end === this.a ? 6783 : null,
          cipher: 'none',
          sessionKey: null,
          ...options,
        },
        this.nowMs,
      );
      this.learn(end);
    }
    for (const end of [this.a, this.b]) {
      end.paths.confirm(connId, this.nowMs);
      this.#pass(end);
    }
    return connId;
  }

  stop(connId: number): void {
    for (const end of [this.a, this.b]) end.paths.stop(connId, this.nowMs);
  }

  run(durationMs: number): void {
    const untilMs = this.nowMs + durationMs;
    for (;;) {
      const running = [this.a, this.b].filter((end) => !end.isStalled);
      const wakeUps = running.map((end) => end.paths.nextTimeoutMs());
      this.nowMs = Math.max(this.nowMs, Math.min(untilMs, ...wakeUps));
      for (const end of [this.a, this.b]) if (end.workloads === 'send') this.#sendFrame(end);
      for (const end of running) {
        end.paths.handleTimeout(this.nowMs);
        this.#pass(end);
      }
      if (this.nowMs >= untilMs) return;
    }
  }

  #sendFrame(end: End): void {
    if (routeTo(end) === undefined) return;
    end.tables.frames.framesSent += 1;
    if (end.maxDeliveredBytes === 0) return;
    const other = end.other();
    other.tables.frames.framesReceived += 1;
    if (other.workloads === 'answer') this.#sendFrame(other);
  }

  #pass(end: End): void {
    for (let event = end.paths.pollEvent(); event !== null; event = end.paths.pollEvent()) {
      end.events.push(event);
      if (event.type !== 'control' || end.other().isStalled) continue;
      const data = end.isLegacy ? new Uint8Array(0) : event.data;
      if (end.isLegacy && event.subTag !== 0) continue;
      end.other().paths.handleControl(event.connId, event.subTag, data, this.nowMs);
      this.#pass(end.other());
    }
  }
}

const routeTo = (end: End): VxlanPeerRoute | undefined =>
  end.tables.routes.get(SHORT.get(end.other().peer) ?? 0);

const kinds = ({ events }: End): string[] =>
  events
    .map(({ type }) => type)
    .filter((type) => !['control', 'attributes', 'path-in-doubt'].includes(type));

for (const { family, ips, maxFrameBytes } of [
  { family: 4, ips: ipOf, maxFrameBytes: 1500 - 20 - 8 - 8 },
  { family: 6, ips: ipv6Of, maxFrameBytes: 1500 - 40 - 8 - 8 },
]) {
  test(`both hosts use the kernel data path over IPv${family} after exchanging heartbeats`, () => {
    const network = new Network({ ips });
    network.connect();
    network.run(500);
    for (const end of [network.a, network.b]) {
      const other = end.other().peer;
      const vni = makeVni(SHORT.get(end.peer) ?? 0, SHORT.get(other) ?? 0);
      assert.deepEqual(routeTo(end), {
        remoteIp: ips(other),
        localIp: ips(end.peer),
        vni,
        maxFrameBytes,
        needsMssClamping: false,
      });
      const answers = makeVni(SHORT.get(other) ?? 0, SHORT.get(end.peer) ?? 0);
      assert.deepEqual([...end.tables.pairs.keys()], [`${ips(other)} ${answers}`]);
      assert.deepEqual(kinds(end), ['established']);
    }
  });
}

test('the kernel data path rejects a link-local peer address with the error `address-link-local`', () => {
  for (const remoteIp of ['fe80::1', 'fe80::1%eth0']) {
    const network = new Network();
    network.connect({ remoteIp, localIp: 'fe80::2' });
    const failed = network.a.events.find(({ type }) => type === 'failed');
    assert.equal(failed?.type === 'failed' && failed.code, 'address-link-local');
    network.run(1_000);
    assert.equal(routeTo(network.a), undefined);
  }
});

test('when replies are lost, both hosts mark the kernel data path as suspect within a second', () => {
  const network = new Network();
  const doubts = ({ events }: End): boolean => events.some(({ type }) => type === 'path-in-doubt');
  network.connect();
  network.run(60_000);
  network.b.maxDeliveredBytes = 0;
  for (let ms = 0; ms < 1_000 && !doubts(network.a); ms += 10) network.run(10);
  assert.deepEqual([doubts(network.a), doubts(network.b)], [true, true]);
});

for (const [broken, workloads] of [
  ['a', 'answer'],
  ['b', 'answer'],
  ['a', 'idle'],
  ['b', 'idle'],
  ['a', 'send'],
] as const) {
  test(`both hosts stop using the kernel data path within 1.6 s when packets from host ${broken} are lost (workloads on host b: ${workloads})`, () => {
    const network = new Network();
    const { a, b } = network;
    b.workloads = workloads;
    network.connect();
    network.run(60_000);
    assert.deepEqual(kinds(a), ['established']);
    assert.ok(![...a.events, ...b.events].some(({ type }) => type === 'path-in-doubt'));
    network[broken].maxDeliveredBytes = 0;
    network.run(1_600);
    assert.deepEqual([routeTo(a), routeTo(b)], [undefined, undefined]);
    network.run(10_000);
    network[broken].maxDeliveredBytes = 65535;
    network.run(1_500);
    for (const end of [a, b]) assert.deepEqual(kinds(end), ['established', 'held', 'established']);
  });
}

test('the kernel data path sends no heartbeats while idle, and two per minute while the path is blocked', () => {
  const network = new Network();
  const { a, b } = network;
  const sentInTenMinutes = (): number => {
    network.run(60_000);
    const before = a.heartbeatsSent;
    network.run(600_000);
    return a.heartbeatsSent - before;
  };
  a.workloads = 'idle';
  network.connect();
  assert.equal(sentInTenMinutes(), 0);
  assert.deepEqual(kinds(a), ['established']);
  [a.maxDeliveredBytes, b.maxDeliveredBytes, a.workloads] = [0, 0, 'send'];
  assert.equal(sentInTenMinutes(), 20);
  [a.maxDeliveredBytes, b.maxDeliveredBytes] = [65535, 65535];
  network.run(31_000);
  assert.ok(routeTo(a) && routeTo(b));
});

test('the kernel data path stays in use while the remote router process is stalled', () => {
  const network = new Network();
  const { a, b } = network;
  network.connect();
  network.run(1_000);
  b.isStalled = true;
  network.run(30_000);
  assert.ok(routeTo(a), 'the kernel route survives a stalled remote router');
  for (const workloads of ['idle', 'send'] as const) {
    a.workloads = workloads;
    network.run(10_000);
    assert.ok(routeTo(a), 'the route remains after a pause');
  }
  b.isStalled = false;
  network.run(2_000);
  assert.deepEqual(kinds(a), ['established']);
});

test('the kernel data path lowers its frame size limit only while large frames are being lost', () => {
  const network = new Network();
  const { a, b } = network;
  a.maxDeliveredBytes = 1400;
  network.connect();
  network.run(5_000);
  assert.equal(routeTo(a)?.maxFrameBytes, 1390);
  assert.equal(routeTo(b)?.maxFrameBytes, 1464);
  a.maxDeliveredBytes = 65535;
  network.run(6 * 60_000);
  assert.equal(routeTo(a)?.maxFrameBytes, 1464);
  assert.deepEqual(kinds(a), ['established']);
  a.maxDeliveredBytes = 1300;
  network.run(15_000);
  assert.equal(routeTo(a)?.maxFrameBytes, 1294);
  assert.equal(routeTo(a)?.needsMssClamping, true);
});

test('the kernel data path to a legacy peer survives up to 60 s without heartbeats', () => {
  const network = new Network();
  const { a, b } = network;
  b.isLegacy = true;
  network.connect();
  network.run(1_000);
  assert.ok(routeTo(a));
  assert.ok(a.tables.pairs.has(`${ipOf(B)} ${0xffff_ffff}`), 'the peer may relay for other peers');
  b.maxDeliveredBytes = 0;
  network.run(30_000);
  assert.ok(routeTo(a));
  network.run(31_000);
  assert.equal(routeTo(a), undefined);
  b.maxDeliveredBytes = 65535;
  network.run(2_000);
  assert.ok(routeTo(a));
});

for (const isLegacy of [false, true]) {
  test(`the kernel data path to a ${isLegacy ? 'legacy' : 'v3'} peer tracks decreases and increases of the path MTU`, () => {
    const network = new Network();
    const { a, b } = network;
    b.isLegacy = isLegacy;
    const connId = network.connect();
    network.run(1_000);
    const lengths = [1380, 1500].map((pathMtu) => {
      a.paths.setPathMtu(connId, pathMtu, network.nowMs);
      network.run(2_000);
      return routeTo(a)?.maxFrameBytes;
    });
    assert.deepEqual(lengths, [1344, 1464]);
  });
}

test("in a trusted subnet, the kernel data path ignores heartbeats that do not come from the peer's address", () => {
  const network = new Network();
  const connId = network.connect({ isPinned: true });
  network.run(1_000);
  const { a } = network;
  const noted = a.tables.noted.get(BigInt(connId)) as RecordedHeartbeats;
  a.tables.noted.set(BigInt(connId), { ...noted, count: noted.count + 1, remoteIp: ipOf(C) });
  a.paths.handleTimeout(network.nowMs);
  assert.equal(routeTo(a)?.remoteIp, ipOf(B));
  assert.ok(a.tables.pairs.keys().every((pair) => pair.startsWith(`${ipOf(B)} `)));
});

test('an encrypted connection removes any existing plaintext kernel data path to the same peer', () => {
  const network = new Network();
  const { a, b } = network;
  network.stop(network.connect({ cipher: 'nacl', sessionKey: new Uint8Array(32) }));
  assert.deepEqual(kinds(a), ['failed']);
  const clear = network.connect();
  network.run(1_000);
  network.stop(clear);
  assert.ok(routeTo(a), 'the route lingers after the connection stops');
  network.connect({ cipher: 'aes-256-gcm', sessionKey: new Uint8Array(32) });
  for (const end of [a, b]) {
    assert.equal(end.tables.routes.size, 0);
    assert.equal(end.tables.pairs.size, 0);
  }
});

test('the kernel data path keeps working when the control connection drops and the remote router restarts', () => {
  const network = new Network();
  const { a, b } = network;
  const first = network.connect();
  network.run(1_000);
  const before = routeTo(b);
  a.paths.stop(first, network.nowMs);
  b.paths = network.makePaths(b);
  b.paths.inheritRoutes(new Map(b.tables.routes), [{ remoteIp: ipOf(C), vni: 7 }], network.nowMs);
  network.run(VXLAN_ROUTE_REPLACEMENT_DELAY_MS * 2);
  assert.ok(routeTo(a), 'the route is kept while there is no alternative');
  assert.deepEqual(routeTo(b), before);
  network.connect();
  assert.ok(routeTo(a));
  network.run(STALE_VXLAN_ROUTE_TIMEOUT_MS * 2);
  assert.ok(routeTo(a));
  assert.ok(routeTo(b));
});

test('in a password-protected network, an unencrypted kernel data path is removed as soon as its connection closes', () => {
  const network = new Network();
  const connId = network.connect({ isPinned: true });
  network.run(1_000);
  const { a } = network;
  assert.ok(routeTo(a));
  network.stop(connId);
  assert.deepEqual([a.tables.routes.size, a.tables.pairs.size], [0, 0]);
});

test('the kernel data path to a forgotten peer is removed as soon as its connection closes', () => {
  const network = new Network();
  const connId = network.connect();
  network.run(1_000);
  const { a } = network;
  assert.ok(routeTo(a));
  a.paths.stop(connId, network.nowMs, true);
  assert.deepEqual([a.tables.routes.size, a.tables.pairs.size], [0, 0]);
});

test('after its control connection closes, a kernel data path is kept until it times out or another route appears', () => {
  const network = new Network();
  const { a, b } = network;
  network.stop(network.connect());
  network.run(1_000);
  assert.equal(a.tables.routes.size, 0, 'an unused route is not kept');
  const second = network.connect();
  network.run(1_000);
  network.stop(second);
  network.learn(a, [[B, C]]);
  network.run(VXLAN_ROUTE_REPLACEMENT_DELAY_MS - 2_000);
  assert.ok(routeTo(a), 'the route is kept in case the peer reconnects');
  network.run(4_000);
  assert.equal(routeTo(a), undefined);
  assert.ok(routeTo(b));
  network.run(STALE_VXLAN_ROUTE_TIMEOUT_MS + 10_000);
  assert.equal(b.tables.routes.size, 0);
  assert.equal(b.tables.pairs.size, 0);
  assert.equal(b.paths.nextTimeoutMs(), Infinity);
});

test('a kernel data path that breaks together with its connection gives way to another route', () => {
  for (const via of [C, B]) {
    const network = new Network();
    const { a } = network;
    const connId = network.connect();
    network.run(1_000);
    a.maxDeliveredBytes = 0;
    network.stop(connId);
    network.run(1_500);
    assert.ok(routeTo(a), 'the route is kept while there is no alternative');
    network.learn(a, [[B, via]]);
    network.run(1_000);
    assert.equal(routeTo(a), undefined);
  }
});

test('a stale route to a restarting router does not end one-way traffic on the kernel data path', () => {
  const network = new Network();
  const { a, b } = network;
  b.workloads = 'idle';
  const connId = network.connect();
  network.run(1_000);
  network.stop(connId);
  network.learn(a, [[B, C]]);
  network.run(400);
  network.learn(a);
  network.run(VXLAN_ROUTE_REPLACEMENT_DELAY_MS * 2);
  assert.ok(routeTo(a));
});

test('forgetting a peer also removes the path that lingers from its previous connection', () => {
  const network = new Network();
  const { a, b } = network;
  const first = network.connect();
  network.run(1_000);
  network.stop(first);
  b.maxDeliveredBytes = 0;
  const second = network.connect();
  assert.ok(routeTo(a));
  a.paths.stop(second, network.nowMs, true);
  assert.deepEqual([a.tables.routes.size, a.tables.pairs.size], [0, 0]);
});

test('a legacy host that returns under a new name may still relay after its old connection closes', () => {
  const network = new Network();
  const { a, b } = network;
  b.isLegacy = true;
  const old = network.connect();
  network.run(1_000);
  const connId = 100;
  const addresses = { localIp: ipOf(A), remoteIp: ipOf(B), remotePort: 6783 };
  const peering = { connId, localPeer: A, remotePeer: C, connectionUid: 100n, outbound: true };
  a.paths.prepare({ ...peering, ...addresses, cipher: 'none', sessionKey: null }, network.nowMs);
  a.paths.confirm(connId, network.nowMs);
  const rest = Uint8Array.of(5, 110, 0, 0, 0, 0, 0, 0);
  a.tables.noted.set(100n, { count: 1, remoteIp: ipOf(B), lengthAndVersion: rest });
  a.paths.handleTimeout(network.nowMs);
  a.paths.stop(old, network.nowMs);
  a.paths.handleTimeout(network.nowMs + 20_000);
  assert.ok(a.tables.pairs.has(`${ipOf(B)} ${0xffff_ffff}`));
});

test('closing a connection frees its entry in the heartbeat map', () => {
  const network = new Network();
  const first = network.connect();
  const second = network.connect();
  network.stop(first);
  assert.deepEqual([...network.a.tables.noted.keys()], [BigInt(second)]);
});
