/**
 * Tests UDP hole punching between two hosts behind NAT, and the lifecycle of the resulting direct
 * link.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseEndpoint } from '../../../../lib/core/ip.js';
import type { PeerName } from '../../../../lib/core/peer-name.js';
import type { TransportConnectionParams } from '../../../../mesh/overlay-transport.js';
import { HolePunchManager } from '../../../../mesh/pair/hole-punch-manager.js';
import { selectEndpoints } from '../../../../mesh/pair/host-endpoints.js';
import {
  isSymmetricNat,
  listLocalNatCandidates,
  type NatCandidate,
} from '../../../../mesh/pair/nat-candidates.js';

const A = 1 as PeerName;
const B = 2 as PeerName;
const SECOND = 1_000;
const MINUTE = 60 * SECOND;

const candidate = (text: string, isSeen = true): NatCandidate => {
  const endpoint = parseEndpoint(text);
  assert.ok(endpoint);
  return { ...endpoint, isObserved: isSeen };
};
const LOCAL_CANDIDATES = [candidate('198.51.100.1:6783')];
const REMOTE_CANDIDATES = [candidate('203.0.113.9:6783'), candidate('203.0.113.9:40001')];

/**
 * One of the two hosts. Its overlay is a stub that reports events only when the test injects them.
 */
class Host {
  readonly links: HolePunchManager;
  readonly log: string[] = [];
  peering: TransportConnectionParams | null = null;
  candidates: readonly NatCandidate[] = [];
  changes = 0;
  nowMs = 0;

  constructor(name: PeerName, wire: (from: PeerName, payload: Uint8Array) => void) {
    this.links = new HolePunchManager(name, {
      transports: {
        prepare: (peering) => {
          this.peering = { ...peering, sessionKey: peering.sessionKey?.slice() ?? null };
        },
        confirm: () => this.log.push('confirm'),
        stop: () => this.log.push('stop'),
        handleControl: (_, data) => this.log.push(`control ${data.join()}`),
        renewKey: (_, epoch, key) => this.log.push(`key ${epoch} ${key[0]}`),
        useNewKey: () => this.log.push('use'),
        testPath: () => {},
      },
      requestPairKey: () => this.log.push('want'),
      localCandidates: () => this.candidates,
      hasSession: () => false,
      canGossipWith: () => true,
      endpoints: { usable: (_, theirs = []) => selectEndpoints(theirs, this.candidates, false) },
      onLinkCostChanged: () => {},
      onOpenLinksChanged: () => {
        this.changes += 1;
      },
      countEvent: () => {},
    });
    this.links.sender = {
      unicast: (_, payload) => {
        wire(name, payload);
        return true;
      },
      broadcast: () => {},
      sendToRandomNeighbours: () => {},
    };
  }

  take(): string[] {
    return this.log.splice(0);
  }

  /** Injects an event from the host's data plane. */
  overlay(event: { type: 'established' } | { type: 'held' }): void {
    const connId = this.peering?.connId ?? 0;
    const action =
      event.type === 'held'
        ? { type: 'held' as const, connId, reason: '' }
        : { type: 'established' as const, connId, overlay: 'sleeve' };
    this.links.handleTransportAction(action, this.nowMs);
  }

  run(nowMs: number): void {
    this.nowMs = nowMs;
    for (let atMs = this.links.nextTimeoutMs(); atMs <= nowMs; ) {
      this.links.handleTimeout(atMs);
      atMs = this.links.nextTimeoutMs();
    }
  }
}

class Fixture {
  readonly wire: (readonly [PeerName, Uint8Array])[] = [];
  readonly a = new Host(A, (from, payload) => this.wire.push([from, payload]));
  readonly b = new Host(B, (from, payload) => this.wire.push([from, payload]));

  /** Simulates a completed key exchange initiated by host `a`. */
  pair(epoch: number, nowMs: number, ours = LOCAL_CANDIDATES, theirs = REMOTE_CANDIDATES): void {
    const linkKey = new Uint8Array(32).fill(epoch);
    [this.a.candidates, this.b.candidates] = [ours, theirs];
    const common = { linkKey, epoch, cipher: 'aes-256-gcm' as const };
    const ofB = {
      ...common,
      peer: A,
      roundTripMs: null,
      localCandidates: theirs,
      remoteCandidates: ours,
    };
    this.b.links.handlePairKey(ofB, nowMs);
    const ofA = {
      ...common,
      peer: B,
      roundTripMs: 100,
      localCandidates: ours,
      remoteCandidates: theirs,
    };
    this.a.links.handlePairKey(ofA, nowMs);
  }

  deliver(nowMs: number): void {
    for (const [from, payload] of this.wire.splice(0)) {
      (from === A ? this.b : this.a).links.onGossipUnicast(payload, from, nowMs);
    }
  }

  open(): void {
    this.pair(1, 0);
    this.deliver(50);
    this.a.run(50);
    for (const end of [this.a, this.b]) {
      end.overlay({ type: 'established' });
      end.take();
    }
  }
}

test('both hosts start hole punching simultaneously with the same key', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  fixture.pair(1, 0);
  a.run(49);
  assert.deepEqual([a.take(), b.take()], [[], []]);
  fixture.deliver(50);
  a.run(50);
  assert.deepEqual([a.take(), b.take()], [['confirm'], ['confirm']]);
  assert.deepEqual(a.peering?.sessionKey, b.peering?.sessionKey);
  assert.equal(a.peering?.connectionUid, b.peering?.connectionUid);
  assert.deepEqual([a.peering?.outbound, b.peering?.outbound], [true, false]);
  assert.deepEqual(a.peering?.alternativeEndpoints, [REMOTE_CANDIDATES[1]]);
  assert.equal(a.links.peersWithOpenLink.size, 0);
  a.overlay({ type: 'established' });
  assert.deepEqual([...a.links.peersWithOpenLink], [B]);
});

test("the responder starts hole punching after 1.5 s if the initiator's start message is lost", () => {
  const fixture = new Fixture();
  fixture.pair(1, 0);
  fixture.wire.splice(0);
  fixture.b.run(1_499);
  assert.deepEqual(fixture.b.take(), []);
  fixture.b.run(1_500);
  assert.deepEqual(fixture.b.take(), ['confirm']);
});

test('drops replayed, reflected and forged control messages on a direct link', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a, b } = fixture;
  const connId = a.peering?.connId ?? 0;
  a.links.handleTransportAction({ type: 'send', connId, payload: Uint8Array.of(5, 6) }, 60);
  const [sent] = fixture.wire.splice(0);
  assert.ok(sent);
  b.links.onGossipUnicast(sent[1], A, 60);
  b.links.onGossipUnicast(sent[1], A, 61);
  a.links.onGossipUnicast(sent[1], B, 62);
  for (const at of [1, 2, 6, 8, sent[1].length - 1]) {
    const forged = sent[1].slice();
    forged[at] = (forged[at] as number) ^ 1;
    b.links.onGossipUnicast(forged, A, 63);
  }
  assert.deepEqual([a.take(), b.take()], [[], ['control 5,6']]);
  assert.throws(() => b.links.onGossipUnicast(Uint8Array.of(9, 9), A, 64), { name: 'DecodeError' });
});

test('a direct link switches to a new key only after both hosts have installed it', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a, b } = fixture;
  for (const end of [a, b]) end.links.noteTraffic(end === a ? B : A, 2 * MINUTE);
  a.run(3 * MINUTE + 50);
  assert.deepEqual(a.take(), ['want']);
  fixture.pair(2, 3 * MINUTE + 60);
  const keys = [a.take(), b.take()];
  assert.deepEqual(keys[0], keys[1]);
  assert.match(keys[0]?.[0] ?? '', /^key 2 /);
  fixture.deliver(3 * MINUTE + 70);
  assert.deepEqual([a.take(), b.take()], [['use'], ['use']]);
  assert.equal(a.changes, 1, 'the path is unchanged');
});

test('when a direct link goes silent, traffic is relayed and hole punching restarts immediately', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a } = fixture;
  a.nowMs = MINUTE;
  a.overlay({ type: 'held' });
  assert.equal(a.links.peersWithOpenLink.size, 0);
  a.run(MINUTE);
  assert.deepEqual(a.take(), ['stop', 'want']);
  a.run(MINUTE + SECOND);
  assert.deepEqual(a.take(), ['want'], 'the request is repeated until the peer replies');
  fixture.pair(2, MINUTE + SECOND + 50);
  a.run(MINUTE + SECOND + 100);
  assert.deepEqual(a.take(), ['confirm']);
});

test('hole punching is rate-limited so that a peer cannot use it to flood a third party', () => {
  const attempts = (theirs: NatCandidate[]): number => {
    const fixture = new Fixture();
    const { a } = fixture;
    for (let epoch = 1; epoch <= 20; epoch++) {
      const nowMs = epoch * 3 * SECOND;
      a.nowMs = nowMs;
      fixture.pair(epoch, nowMs, LOCAL_CANDIDATES, theirs);
      a.run(nowMs + 50);
      a.overlay({ type: 'established' });
      a.overlay({ type: 'held' });
    }
    return a.take().filter((line) => line === 'confirm').length;
  };
  assert.equal(attempts(REMOTE_CANDIDATES), 20, "the peer's router restarts repeatedly");
  assert.ok(attempts([...REMOTE_CANDIDATES, candidate('192.0.2.1:53')]) <= 5);
});

test('failed hole punching is retried once after a pause, and then with every new key', () => {
  const fixture = new Fixture();
  const { a } = fixture;
  let epoch = 0;
  const attempts = (untilMs: number, from: readonly NatCandidate[] = LOCAL_CANDIDATES): number => {
    let count = 0;
    for (let ms = a.nowMs; ms < untilMs; ms += 10 * SECOND) {
      // Active traffic triggers a key exchange every three minutes.
      a.links.noteTraffic(B, ms);
      a.run(ms);
      const log = a.take();
      count += log.filter((line) => line === 'confirm').length;
      if (log.includes('want') || ms % (3 * MINUTE) === 0) fixture.pair(++epoch, ms, [...from]);
    }
    return count;
  };
  assert.equal(attempts(30 * MINUTE), 11);
  assert.equal(attempts(60 * MINUTE), 10);
  assert.ok(attempts(65 * MINUTE, [candidate('198.51.100.1:7000')]) > 0);
});

test('a failure is attributed to carrier-grade NAT if a host has an address from its range', () => {
  const fixture = new Fixture();
  fixture.pair(1, 0, [...LOCAL_CANDIDATES, candidate('100.72.0.9:6783', false)]);
  const faults = [fixture.a, fixture.b].map((host) => {
    host.run(10 * SECOND);
    return host.links.status()[0]?.fault;
  });
  assert.deepEqual(faults, ['carrier-here', 'carrier-there']);
});

test('a change in the observed public address triggers an immediate hole punching attempt', () => {
  const fixture = new Fixture();
  const { a } = fixture;
  // The remote host has not yet learnt its public address from its neighbours.
  fixture.pair(1, 0, LOCAL_CANDIDATES, [candidate('192.168.1.2:6783', false)]);
  a.run(10 * SECOND);
  a.links.handleAddressObserved(10 * SECOND);
  a.run(10 * SECOND);
  assert.deepEqual(a.take(), [], 'nothing has changed');
  a.candidates = [candidate('198.51.100.1:40001')];
  a.links.handleAddressObserved(11 * SECOND);
  a.run(11 * SECOND);
  assert.deepEqual(a.take(), ['want']);
  // Deliver the reply to a key request that was sent before the address changed.
  const key = { linkKey: new Uint8Array(32), epoch: 2, cipher: 'aes-256-gcm' } as const;
  const late = {
    ...key,
    peer: B,
    roundTripMs: 100,
    localCandidates: LOCAL_CANDIDATES,
    remoteCandidates: REMOTE_CANDIDATES,
  };
  a.links.handlePairKey(late, 11.1 * SECOND);
  a.run(11.1 * SECOND);
  assert.deepEqual(a.take(), ['want']);
  for (let port = 1; port <= 100; port++) {
    a.candidates = [candidate(`198.51.100.1:${port}`)];
    a.links.handleAddressObserved(11.1 * SECOND);
    a.run(11.1 * SECOND);
  }
  assert.ok(a.take().length <= 10, 'bounded however often the observed address changes');
});

test('a half-open link closes when the peer fails to punch a hole with the next key', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a, b, wire } = fixture;
  a.links.forget(B);
  wire.length = 0;
  fixture.pair(2, SECOND);
  fixture.deliver(SECOND);
  a.run(5 * SECOND);
  const forged = Uint8Array.from(wire[0]?.[1] ?? []).fill(0, -16);
  b.links.onGossipUnicast(forged, A, 5 * SECOND);
  assert.equal(b.links.peersWithOpenLink.size, 1, 'a relay cannot close the link');
  b.take();
  fixture.deliver(5 * SECOND);
  b.run(5 * SECOND);
  assert.deepEqual(b.take(), ['stop', 'want']);
});

test('an open link closes and is retried when the peer replaces its unfinished attempt', () => {
  const fixture = new Fixture();
  const { b } = fixture;
  fixture.pair(1, 0);
  fixture.deliver(50);
  b.overlay({ type: 'established' });
  fixture.pair(2, 100);
  b.take();
  fixture.deliver(150);
  b.run(150);
  assert.deepEqual(b.take(), ['stop', 'want']);
});

test('an idle direct link closes after five minutes and stops its keepalives', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a } = fixture;
  a.run(5 * MINUTE - 1);
  assert.equal(a.links.peersWithOpenLink.size, 1);
  a.run(5 * MINUTE);
  assert.equal(a.links.peersWithOpenLink.size, 0);
  assert.equal(a.links.nextTimeoutMs(), Infinity);
});

test('when one host closes a direct link, the other host stops sending over that link', () => {
  const fixture = new Fixture();
  fixture.open();
  const { a, b } = fixture;
  a.links.forget(B);
  fixture.deliver(MINUTE);
  assert.deepEqual([b.links.peersWithOpenLink.size, b.changes], [0, 2]);
  b.run(2 * MINUTE);
  assert.deepEqual(b.take(), ['stop'], 'only the end that closed the link may request a new one');
});

test('hole punching skips loopback, multicast, link-local and overlay addresses, and limits the ports tried per address', () => {
  const theirs = [
    ...['203.0.113.9:1', '203.0.113.9:2', '203.0.113.9:3', '10.32.0.5:6783', '127.0.0.1:22'],
    ...['224.0.0.1:5', '[fe80::1]:6783', '[ff02::1]:6783'],
  ].map((text) => candidate(text));
  const own = [candidate('192.168.1.5:6783', false), candidate('172.17.0.1:6783', false)];
  const isOwn = (ip: string): boolean => ip.startsWith('10.32.');
  const addresses = (ours: readonly NatCandidate[]): string[] =>
    selectEndpoints([...theirs, ...own], ours, false, isOwn).map(({ ip, port }) => `${ip} ${port}`);
  assert.deepEqual(addresses(LOCAL_CANDIDATES), ['203.0.113.9 1', '203.0.113.9 2']);
  // Private candidates are usable when both hosts are behind the same public address.
  assert.ok(addresses([candidate('203.0.113.9:7')]).includes('192.168.1.5 6783'));
});

test("hole punching candidates include both the host's observed public addresses and its interface addresses", () => {
  const published = ['203.0.113.9:6783', '[2001:db8::5]:6783'];
  const list = (...ports: number[]) =>
    listLocalNatCandidates(
      ports.map((port) => candidate(`203.0.113.9:${port}`)),
      published.map((text) => candidate(text)),
    );
  assert.deepEqual(list(7000, 7000), [
    candidate('203.0.113.9:7000'),
    ...published.map((text) => candidate(text, false)),
  ]);
  assert.equal(isSymmetricNat(list(7000, 7000)), false);
  // The many ports of a symmetric NAT must not crowd out other candidates.
  const many = list(...Array.from({ length: 20 }, (_, i) => 7000 + i));
  assert.equal(isSymmetricNat(many), true);
  assert.deepEqual(many.slice(2), [candidate('[2001:db8::5]:6783', false)]);
});
