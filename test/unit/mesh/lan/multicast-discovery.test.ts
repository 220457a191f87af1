/** Tests LAN discovery: the announcement format, and which announced routers are dialled. */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  decodeLanAnnouncement,
  deriveLanAnnouncementKey,
  encodeLanAnnouncement,
  LAN_ANNOUNCEMENT_BYTES,
} from '../../../../mesh/lan/lan-announcement.ts';
import {
  isLanDiscoveredTarget,
  MulticastDiscovery,
  type MulticastDiscoveryAction,
} from '../../../../mesh/lan/multicast-discovery.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';

const SELF = 1 as PeerName;
const OTHER = 2 as PeerName;
const PORT = 6783;
const key = deriveLanAnnouncementKey(encodeUtf8('of this network'));

class Fixture {
  readonly known = new Set<PeerName>();
  readonly neighbours: MulticastDiscovery;

  constructor() {
    this.neighbours = new MulticastDiscovery(
      { name: SELF, port: PORT, hmacKey: key },
      { random: new SeededRandom(1), isKnown: (peer) => this.known.has(peer) },
      0,
    );
  }

  receive(name: PeerName, atMs: number, nowMs: number, source = '198.51.100.2', port = PORT): void {
    const bytes = encodeLanAnnouncement({ name, port, atMs }, key);
    this.neighbours.handleDatagram(bytes, parseIp(source), nowMs);
  }

  actions(): MulticastDiscoveryAction[] {
    const actions: MulticastDiscoveryAction[] = [];
    for (let next = this.neighbours.pollAction(); next !== null;) {
      actions.push(next);
      next = this.neighbours.pollAction();
    }
    return actions;
  }
}

describe('LAN announcement encoding', () => {
  it('a LAN discovery announcement can be decoded but does not contain the password', () => {
    const announcement = { name: OTHER, port: 16783, atMs: 1_790_000_000_123 };
    const bytes = encodeLanAnnouncement(announcement, key);
    assert.equal(bytes.length, LAN_ANNOUNCEMENT_BYTES);
    assert.deepEqual(decodeLanAnnouncement(bytes, key), announcement);
    assert.ok(!Buffer.from(bytes).includes('of this network'));
  });

  it('a LAN discovery announcement is rejected if it uses a different password or has any bit flipped', () => {
    const bytes = encodeLanAnnouncement({ name: OTHER, port: PORT, atMs: 5 }, key);
    for (const password of ['another', '']) {
      const wrong = deriveLanAnnouncementKey(encodeUtf8(password));
      assert.throws(() => decodeLanAnnouncement(bytes, wrong), { code: 'announcement-password' });
    }
    for (let bit = 0; bit < bytes.length * 8; bit++) {
      const changed = Uint8Array.from(bytes);
      changed[bit >> 3] = (changed[bit >> 3] ?? 0) ^ (1 << (bit & 7));
      // Every byte is authenticated, including the reserved one.
      assert.throws(() => decodeLanAnnouncement(changed, key));
    }
  });
});

describe('LAN neighbour discovery', () => {
  it('LAN discovery announcements are sent frequently at startup, then about every ten seconds', () => {
    const { neighbours } = new Fixture();
    const times: number[] = [];
    let nowMs = 0;
    while (nowMs < 60_000) {
      nowMs = neighbours.nextTimeoutMs();
      neighbours.handleTimeout(nowMs, 1_790_000_000_000 + nowMs);
      const action = neighbours.pollAction();
      assert.equal(action?.type, 'announce');
      times.push(nowMs);
    }
    assert.ok((times[2] ?? 0) < 3_000);
    const gaps = times.slice(3).map((time, index) => time - (times[index + 2] ?? 0));
    assert.ok(gaps.every((gap) => gap >= 8_000 && gap <= 12_000));
  });

  it('a router found by LAN discovery is dialled only if it is not part of the mesh', () => {
    const fixture = new Fixture();
    fixture.receive(OTHER, 1, 0);
    const text = 'lan 198.51.100.2:6783';
    const item = { text, ips: ['198.51.100.2'], port: null };
    assert.deepEqual(fixture.actions(), [{ type: 'connect', item }]);
    assert.ok(isLanDiscoveredTarget(text));
    fixture.receive(OTHER, 2, 10_000);
    assert.deepEqual(fixture.actions(), []);
    fixture.known.add(OTHER);
    fixture.receive(OTHER, 3, 20_000);
    assert.deepEqual(fixture.actions(), [{ type: 'forget', text }]);
    fixture.known.delete(OTHER);
    fixture.receive(OTHER, 4, 30_000, '198.51.100.3', 16783);
    const moved = { text: 'lan 198.51.100.3:16783', ips: ['198.51.100.3'], port: 16783 };
    assert.deepEqual(fixture.actions(), [{ type: 'connect', item: moved }]);
  });

  it('a router discovered on the LAN over both IPv4 and IPv6 is dialled as a single target', () => {
    const fixture = new Fixture();
    fixture.receive(OTHER, 1, 0, '2001:db8::2');
    fixture.receive(OTHER, 1, 1, '198.51.100.2');
    fixture.receive(OTHER, 2, 10_000, '198.51.100.2');
    fixture.receive(OTHER, 2, 10_001, '2001:db8::2');
    const text = 'lan [2001:db8::2]:6783';
    const ips = ['2001:db8::2', '198.51.100.2'];
    assert.deepEqual(fixture.actions(), [
      { type: 'connect', item: { text, ips: ips.slice(0, 1), port: null } },
      { type: 'connect', item: { text, ips, port: null } },
    ]);
  });

  it('LAN discovery forgets a router that stops announcing itself', () => {
    const fixture = new Fixture();
    fixture.receive(OTHER, 1, 0);
    fixture.actions();
    fixture.neighbours.handleTimeout(60_000, 60_000);
    const kinds = fixture.actions().map(({ type }) => type);
    assert.deepEqual(kinds, ['announce', 'forget']);
  });

  it('LAN discovery keeps dialling an address at which a router has taken a new peer name', () => {
    const fixture = new Fixture();
    fixture.receive(OTHER, 1, 0);
    fixture.receive(3 as PeerName, 2, 30_000);
    fixture.actions();
    const kindsAt = (nowMs: number): string[] => {
      fixture.neighbours.handleTimeout(nowMs, nowMs);
      return fixture.actions().map(({ type }) => type);
    };
    assert.deepEqual(kindsAt(40_000), ['announce']);
    assert.deepEqual(kindsAt(70_000), ['announce', 'forget']);
  });

  it('LAN discovery ignores its own announcements, replayed announcements and announcement floods', () => {
    const fixture = new Fixture();
    fixture.receive(SELF, 1, 0);
    fixture.receive(OTHER, 5, 0);
    fixture.receive(OTHER, 5, 1001, '203.0.113.9');
    fixture.receive(OTHER, 4, 1002, '203.0.113.9');
    assert.equal(fixture.actions().length, 1);
    assert.equal(fixture.neighbours.counters['lan-repeated'], 2);
    for (let i = 0; i < 3_000; i++) fixture.receive((10 + i) as PeerName, 1, 2_000 + i * 3);
    assert.equal(fixture.actions().length, 1_023);
    assert.ok((fixture.neighbours.counters['lan-too-many'] ?? 0) > 1_000);
    for (let i = 0; i < 600; i++)
      fixture.neighbours.handleDatagram(new Uint8Array(3), parseIp('::1'), 20_000);
    assert.equal(fixture.neighbours.counters['lan-refused'], 500);
  });
});
