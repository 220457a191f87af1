/** When two hosts behind translating routers call each other, and what becomes of it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseEndpoint, parseIp } from '../../../../core/ip.js';
import type { PeerName } from '../../../../core/peer-name.js';
import type { OverlayPeering } from '../../../../mesh/overlay.js';
import {
  type Candidate,
  changesPorts,
  ownCandidates,
  usable,
} from '../../../../mesh/pair/candidates.js';
import { DirectLinks } from '../../../../mesh/pair/direct-links-through-nat.js';

const A = 1 as PeerName;
const B = 2 as PeerName;
const SECOND = 1_000;
const MINUTE = 60 * SECOND;

const candidate = (text: string, isSeen = true): Candidate => {
  const endpoint = parseEndpoint(text);
  assert.ok(endpoint);
  return { ...endpoint, isSeen };
};
const OURS = [candidate('198.51.100.1:6783')];
const THEIRS = [candidate('203.0.113.9:6783'), candidate('203.0.113.9:40001')];

/** One of two hosts; the other end's overlay answers when the test says so. */
class End {
  readonly links: DirectLinks;
  readonly log: string[] = [];
  peering: OverlayPeering | null = null;
  candidates: readonly Candidate[] = [];
  changes = 0;
  nowMs = 0;

  constructor(name: PeerName, wire: (from: PeerName, payload: Uint8Array) => void) {
    this.links = new DirectLinks(name, {
      overlays: {
        prepare: (peering) => {
          this.peering = { ...peering, sessionKey: peering.sessionKey?.slice() ?? null };
        },
        confirm: () => this.log.push('confirm'),
        stop: () => this.log.push('stop'),
        handleControl: (_, tag, data) => this.log.push(`control ${tag} ${data.join()}`),
        renewKey: (_, epoch, key) => this.log.push(`key ${epoch} ${key[0]}`),
        useNewKey: () => this.log.push('use'),
      },
      want: () => this.log.push('want'),
      candidates: () => this.candidates,
      hasSession: () => false,
      isOwn: (ip) => ip.startsWith('10.32.'),
      onChange: () => {
        this.changes += 1;
      },
      count: () => {},
    });
    this.links.sender = {
      unicast: (_, payload) => {
        wire(name, payload);
        return true;
      },
      broadcast: () => {},
      neighbours: () => {},
    };
  }

  take(): string[] {
    return this.log.splice(0);
  }

  /** What its data plane reports. */
  overlay(event: { type: 'established' } | { type: 'held' }): void {
    const connId = this.peering?.connId ?? 0;
    const action =
      event.type === 'held'
        ? { type: 'held' as const, connId, reason: '' }
        : { type: 'established' as const, connId, overlay: 'sleeve' };
    this.links.handleOverlay(action, this.nowMs);
  }

  run(nowMs: number): void {
    this.nowMs = nowMs;
    for (let next = this.links.nextTimeout(); next !== null && next.atMs <= nowMs; ) {
      this.links.handleTimeout(next.atMs);
      next = this.links.nextTimeout();
    }
  }
}

class Stage {
  readonly wire: (readonly [PeerName, Uint8Array])[] = [];
  readonly a = new End(A, (from, payload) => this.wire.push([from, payload]));
  readonly b = new End(B, (from, payload) => this.wire.push([from, payload]));

  /** They agree on a key; `a` has asked. */
  pair(epoch: number, nowMs: number, ours = OURS, theirs = THEIRS): void {
    const linkKey = new Uint8Array(32).fill(epoch);
    [this.a.candidates, this.b.candidates] = [ours, theirs];
    const common = { linkKey, epoch, cipher: 'aes-256-gcm' as const };
    const ofB = { ...common, peer: A, roundTripMs: null, ours: theirs, theirs: ours };
    this.b.links.handlePaired(ofB, nowMs);
    const ofA = { ...common, peer: B, roundTripMs: 100, ours, theirs };
    this.a.links.handlePaired(ofA, nowMs);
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

test('both ends begin at the same moment, with one key', () => {
  const stage = new Stage();
  const { a, b } = stage;
  stage.pair(1, 0);
  a.run(49);
  assert.deepEqual([a.take(), b.take()], [[], []]);
  stage.deliver(50);
  a.run(50);
  assert.deepEqual([a.take(), b.take()], [['confirm'], ['confirm']]);
  assert.deepEqual(a.peering?.sessionKey, b.peering?.sessionKey);
  assert.equal(a.peering?.connectionUid, b.peering?.connectionUid);
  assert.deepEqual([a.peering?.outbound, b.peering?.outbound], [true, false]);
  assert.deepEqual(a.peering?.others, [THEIRS[1]]);
  assert.equal(a.links.open.size, 0);
  a.overlay({ type: 'established' });
  assert.deepEqual([...a.links.open], [B]);
});

test('a lost "go" costs a second', () => {
  const stage = new Stage();
  stage.pair(1, 0);
  stage.wire.splice(0);
  stage.b.run(1_499);
  assert.deepEqual(stage.b.take(), []);
  stage.b.run(1_500);
  assert.deepEqual(stage.b.take(), ['confirm']);
});

test('what overlays tell each other is genuine, new, and of this link', () => {
  const stage = new Stage();
  stage.open();
  const { a, b } = stage;
  const connId = a.peering?.connId ?? 0;
  a.links.handleOverlay({ type: 'send', connId, tag: 7, payload: Uint8Array.of(5, 6) }, 60);
  const [sent] = stage.wire.splice(0);
  assert.ok(sent);
  b.links.onGossipUnicast(sent[1], A, 60);
  b.links.onGossipUnicast(sent[1], A, 61);
  a.links.onGossipUnicast(sent[1], B, 62);
  for (const at of [1, 2, 6, 8, sent[1].length - 1]) {
    const forged = sent[1].slice();
    forged[at] = (forged[at] as number) ^ 1;
    b.links.onGossipUnicast(forged, A, 63);
  }
  assert.deepEqual([a.take(), b.take()], [[], ['control 7 5,6']]);
  assert.throws(() => b.links.onGossipUnicast(Uint8Array.of(9, 9), A, 64), { name: 'DecodeError' });
});

test('an open link gets new keys, and nobody seals with one that the other end lacks', () => {
  const stage = new Stage();
  stage.open();
  const { a, b } = stage;
  for (const end of [a, b]) end.links.noteActive(end === a ? B : A, 2 * MINUTE);
  a.run(3 * MINUTE + 50);
  assert.deepEqual(a.take(), ['want']);
  stage.pair(2, 3 * MINUTE + 60);
  const keys = [a.take(), b.take()];
  assert.deepEqual(keys[0], keys[1]);
  assert.match(keys[0]?.[0] ?? '', /^key 2 /);
  stage.deliver(3 * MINUTE + 70);
  assert.deepEqual([a.take(), b.take()], [['use'], ['use']]);
  assert.equal(a.changes, 1, 'frames keep their way');
});

test('after a silence frames are relayed, and another attempt begins at once', () => {
  const stage = new Stage();
  stage.open();
  const { a } = stage;
  a.nowMs = MINUTE;
  a.overlay({ type: 'held' });
  assert.equal(a.links.open.size, 0);
  a.run(MINUTE);
  assert.deepEqual(a.take(), ['stop', 'want']);
  a.run(MINUTE + SECOND);
  assert.deepEqual(a.take(), ['want'], 'until the other end answers');
  stage.pair(2, MINUTE + SECOND + 50);
  a.run(MINUTE + SECOND + 100);
  assert.deepEqual(a.take(), ['confirm']);
});

test("a peer that names others beside itself can't have them called all the time", () => {
  const attempts = (theirs: Candidate[]): number => {
    const stage = new Stage();
    const { a } = stage;
    for (let epoch = 1; epoch <= 20; epoch++) {
      const nowMs = epoch * 3 * SECOND;
      a.nowMs = nowMs;
      stage.pair(epoch, nowMs, OURS, theirs);
      a.run(nowMs + 50);
      a.overlay({ type: 'established' });
      a.overlay({ type: 'held' });
    }
    return a.take().filter((line) => line === 'confirm').length;
  };
  assert.equal(attempts(THEIRS), 20, 'its router restarts again and again');
  assert.ok(attempts([...THEIRS, candidate('192.0.2.1:53')]) <= 5);
});

test('attempts that fail become rare, until an address changes', () => {
  const stage = new Stage();
  const { a } = stage;
  let epoch = 0;
  const attempts = (untilMs: number, from: readonly Candidate[] = OURS): number => {
    let count = 0;
    for (let ms = a.nowMs; ms < untilMs; ms += 10 * SECOND) {
      // Frames need a new key every three minutes.
      a.links.noteActive(B, ms);
      a.run(ms);
      const log = a.take();
      count += log.filter((line) => line === 'confirm').length;
      if (log.includes('want') || ms % (3 * MINUTE) === 0) stage.pair(++epoch, ms, [...from]);
    }
    return count;
  };
  assert.equal(attempts(30 * MINUTE), 3);
  assert.equal(attempts(60 * MINUTE), 0);
  assert.ok(attempts(65 * MINUTE, [candidate('198.51.100.1:7000')]) > 0);
});

test('where a host is seen elsewhere, the next attempt comes at once', () => {
  const stage = new Stage();
  const { a } = stage;
  // Neighbours haven't told yet where they see the other host.
  stage.pair(1, 0, OURS, [candidate('192.168.1.2:6783', false)]);
  a.run(10 * SECOND);
  a.links.handleSeen(10 * SECOND);
  a.run(10 * SECOND);
  assert.deepEqual(a.take(), [], 'nothing has changed');
  a.candidates = [candidate('198.51.100.1:40001')];
  a.links.handleSeen(11 * SECOND);
  a.run(11 * SECOND);
  assert.deepEqual(a.take(), ['want']);
  // The answer to a question from before the change.
  const key = { linkKey: new Uint8Array(32), epoch: 2, cipher: 'aes-256-gcm' } as const;
  const late = { ...key, peer: B, roundTripMs: 100, ours: OURS, theirs: THEIRS };
  a.links.handlePaired(late, 11.1 * SECOND);
  a.run(11.1 * SECOND);
  assert.deepEqual(a.take(), ['want']);
  for (let port = 1; port <= 100; port++) {
    a.candidates = [candidate(`198.51.100.1:${port}`)];
    a.links.handleSeen(11.1 * SECOND);
    a.run(11.1 * SECOND);
  }
  assert.ok(a.take().length <= 10, 'however often neighbours say something else');
});

test('a link without frames ends, and with it what keeps the port open', () => {
  const stage = new Stage();
  stage.open();
  const { a } = stage;
  a.run(5 * MINUTE - 1);
  assert.equal(a.links.open.size, 1);
  a.run(5 * MINUTE);
  assert.equal(a.links.open.size, 0);
  assert.equal(a.links.nextTimeout(), null);
});

test('if one end gives up the link, the other sends no frames into it', () => {
  const stage = new Stage();
  stage.open();
  const { a, b } = stage;
  a.links.forget(B);
  stage.deliver(MINUTE);
  assert.deepEqual([b.links.open.size, b.changes], [0, 2]);
  b.run(2 * MINUTE);
  assert.deepEqual(b.take(), ['stop'], 'the end that gave up asks for another one, if it wants');
});

test('nobody is led to strangers, to many ports of one address, or through the overlay', () => {
  const theirs = [
    ...['203.0.113.9:1', '203.0.113.9:2', '203.0.113.9:3', '10.32.0.5:6783', '127.0.0.1:22'],
    ...['224.0.0.1:5', '[fe80::1]:6783', '[ff02::1]:6783'],
  ].map((text) => candidate(text));
  const own = [candidate('192.168.1.5:6783', false), candidate('172.17.0.1:6783', false)];
  const isOwn = (ip: string): boolean => ip.startsWith('10.32.');
  const addresses = (ours: readonly Candidate[]): string[] =>
    usable([...theirs, ...own], ours, isOwn).map(({ ip, port }) => `${ip} ${port}`);
  assert.deepEqual(addresses(OURS), ['203.0.113.9 1', '203.0.113.9 2']);
  // Behind the same public address a private one may be the other host.
  assert.ok(addresses([candidate('203.0.113.9:7')]).includes('192.168.1.5 6783'));
});

test('a host offers what neighbours see, and its own addresses', () => {
  const port = 6783;
  const local = parseIp('192.168.1.5');
  const seen = (text: string) => ({ local, seen: parseEndpoint(text) });
  const own = ownCandidates(port, [seen('203.0.113.9:6783'), seen('203.0.113.9:6783')]);
  assert.deepEqual(own, [candidate('203.0.113.9:6783'), candidate('192.168.1.5:6783', false)]);
  assert.equal(changesPorts(own), false);
  const other = ownCandidates(port, [seen('203.0.113.9:6783'), seen('203.0.113.9:6784')]);
  assert.equal(changesPorts(other), true);
  // One port for each of many neighbours leaves room for what others may reach.
  const many = Array.from({ length: 20 }, (_, i) => seen(`203.0.113.9:${7000 + i}`));
  const ipv6 = { local: parseIp('2001:db8::5'), seen: parseEndpoint('[2001:db8::5]:6783') };
  assert.deepEqual(ownCandidates(port, [...many, ipv6]), [
    ...[candidate('203.0.113.9:7000'), candidate('203.0.113.9:7001')],
    ...[candidate('[2001:db8::5]:6783'), candidate('192.168.1.5:6783', false)],
  ]);
});
