/** Tests when a host tries UDP hole punching, and which addresses it tries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseEndpoint } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { HolePunchManager } from '../../../../mesh/pair/hole-punch-manager.ts';
import { selectEndpoints } from '../../../../mesh/pair/host-endpoints.ts';
import {
  isSymmetricNat,
  listLocalNatCandidates,
  type NatCandidate,
} from '../../../../mesh/pair/nat-candidates.ts';
import { fake } from '../../../support/context.ts';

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

/** A host whose peer B never answers. */
class Host {
  candidates: readonly NatCandidate[] = LOCAL_CANDIDATES;
  attempts = 0;
  keyRequests = 0;
  readonly helloTimesMs: number[] = [];
  nowMs = 0;
  readonly puncher = new HolePunchManager(
    fake({
      streams: {
        addPeer: () => true,
        removePeer: () => {},
        connIdOf: () => undefined,
        sendHello: () => void this.helloTimesMs.push(this.nowMs),
        nextTimeoutMs: () => Infinity,
        handleTimeout: () => {},
      },
      requestPairKey: () => void this.keyRequests++,
      localCandidates: () => this.candidates,
      wantsStream: () => true,
      canReach: () => true,
      endpoints: { usable: (_: PeerName, theirs: readonly NatCandidate[] = []) => theirs },
      countEvent: (event: string) => {
        if (event === 'direct-attempts') this.attempts++;
      },
    }),
  );

  /** Completes a key exchange, which this host has requested unless `roundTripMs` is null. */
  pair(remoteCandidates = REMOTE_CANDIDATES, roundTripMs: number | null = 100): void {
    const paired = { peer: B, roundTripMs, localCandidates: this.candidates, remoteCandidates };
    this.puncher.handlePairKey(paired, this.nowMs);
  }

  run(forMs: number): void {
    const untilMs = this.nowMs + forMs;
    while (this.puncher.nextTimeoutMs() <= untilMs) {
      this.nowMs = Math.max(this.nowMs, this.puncher.nextTimeoutMs());
      this.puncher.handleTimeout(this.nowMs);
    }
    this.nowMs = untilMs;
  }
}

test('the requester starts after half an RTT, and the responder on "go" or after 1.5 s', () => {
  const [requester, told, untold] = [new Host(), new Host(), new Host()];
  requester.pair();
  for (const host of [told, untold]) host.pair(REMOTE_CANDIDATES, null);
  told.puncher.onGossipUnicast(Uint8Array.of(0), B, 0);
  for (const host of [requester, told, untold]) host.run(2 * SECOND);
  assert.deepEqual(
    [requester, told, untold].map(({ helloTimesMs }) => helloTimesMs[0]),
    [50, 0, 1_500],
  );
});

test('hole punching is rate-limited so that a peer cannot use it to flood a third party', () => {
  const attempts = (theirs: NatCandidate[]): number => {
    const host = new Host();
    const remote = candidate('203.0.113.9:6783');
    for (let i = 0; i < 20; i++) {
      host.pair(theirs);
      const opened = { type: 'opened', peer: B, connId: -1, remote, isInitiator: true } as const;
      host.puncher.handleStreamEvent(opened, host.nowMs);
      host.run(3 * SECOND);
    }
    return host.attempts;
  };
  assert.equal(attempts(REMOTE_CANDIDATES), 20, "the peer's router restarts repeatedly");
  assert.ok(attempts([...REMOTE_CANDIDATES, candidate('192.0.2.1:53')]) <= 5);
});

test('a failed attempt is retried once after a pause, and a new address is tried immediately', () => {
  const host = new Host();
  host.pair();
  host.run(38 * SECOND);
  assert.equal(host.keyRequests, 0);
  host.run(500);
  assert.equal(host.keyRequests, 1);
  host.pair();
  host.run(2 * MINUTE);
  host.puncher.handleAddressObserved(host.nowMs);
  host.run(0);
  assert.equal(host.keyRequests, 1);
  host.candidates = [candidate('198.51.100.1:40001')];
  host.puncher.handleAddressObserved(host.nowMs);
  host.run(0);
  assert.equal(host.keyRequests, 2);
});

test('a failure is attributed to carrier-grade NAT if a host has an address from its range', () => {
  const host = new Host();
  host.pair([...REMOTE_CANDIDATES, candidate('100.72.0.9:6783', false)]);
  host.run(10 * SECOND);
  assert.deepEqual(host.puncher.listFailures(), [{ peer: B, fault: 'carrier-there' }]);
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
