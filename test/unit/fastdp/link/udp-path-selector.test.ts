/** Tests the timing of the search for a UDP path and of its failure, and path validation. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeerTrafficCounters } from '../../../../fastdp/counters.ts';
import {
  LinkControlMessageType,
  ReachabilityFrame,
} from '../../../../fastdp/link/reachability-monitor.ts';
import { UdpPathSelector } from '../../../../fastdp/link/udp-path-selector.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import { SocketAddress } from '../../../../lib/core/socket-address.ts';

test('a request for probes does not postpone the search for a path', () => {
  const remote = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote, source: null, traffic });
  selector.start(0);
  traffic.datagramsReceived += 1;
  selector.handleControl(LinkControlMessageType.wanted, new Uint8Array(0), 10);
  assert.equal(selector.nextTimeoutMs(), 40);
});

const PEER = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
const OTHER = SocketAddress.of({ ip: parseIp('203.0.113.1'), port: 6783 });

function startWorkingPath(pathSecret = 'secret'): UdpPathSelector {
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote: PEER, source: null, traffic, pathSecret });
  selector.start(0);
  selector.handleFrame(ReachabilityFrame.heartbeat, PEER, 10, 0);
  return selector;
}

/** Returns the frames that were queued for an address, and discards all other actions. */
function takeFrames(selector: UdpPathSelector, to: SocketAddress) {
  const frames = [];
  for (let next = selector.pollAction(); next !== null; next = selector.pollAction())
    if (next.type === 'send-contact' && next.way.remote.equals(to)) frames.push(next);
  return frames;
}

const takeToken = (selector: UdpPathSelector, to: SocketAddress): number =>
  takeFrames(selector, to)[0]?.token ?? assert.fail('no probe was sent');

for (const [name, frameBytes] of Object.entries(ReachabilityFrame)) {
  test(`a redirected ${name} frame does not move a path, and is not amplified`, () => {
    const selector = startWorkingPath();
    const token = takeToken(selector, PEER);
    for (let ms = 100; ms < 200; ms++) selector.handleFrame(frameBytes, OTHER, ms, token);
    for (let ms = 200; ms < 60_000; ms += 50) selector.handleTimeout(ms);
    assert.equal(selector.path?.remote, PEER);
    assert.ok(takeFrames(selector, OTHER).length <= 101);
  });
}

test("a redirected first probe does not become the responder's path", () => {
  const remote = SocketAddress.of({ ip: PEER.ip, port: 0 });
  const selector = new UdpPathSelector({
    remote,
    source: null,
    traffic: new PeerTrafficCounters(),
  });
  selector.start(0);
  selector.handleFrame(ReachabilityFrame.question, OTHER, 10, 0);
  for (let ms = 50; ms < 60_000; ms += 50) selector.handleTimeout(ms);
  assert.equal(selector.path, null);
  assert.equal(takeFrames(selector, OTHER).length, 2);
});

test('a validated address replaces the current path only if that path does not reply', () => {
  const pathAfter = (...replies: SocketAddress[]): SocketAddress | undefined => {
    const selector = startWorkingPath();
    const peerToken = takeToken(selector, PEER);
    selector.handleUnexpectedAddress(OTHER, 100);
    const otherToken = takeToken(selector, OTHER);
    for (const from of replies)
      selector.handleFrame(
        ReachabilityFrame.answer,
        from,
        110,
        from === PEER ? peerToken : otherToken,
      );
    selector.handleTimeout(300);
    return selector.path?.remote;
  };
  assert.equal(pathAfter(OTHER), OTHER);
  assert.equal(pathAfter(OTHER, PEER), PEER);
  assert.equal(pathAfter(PEER, OTHER), PEER);
});

test("tokens depend on the router's secret", () => {
  assert.notEqual(takeToken(startWorkingPath('a'), PEER), takeToken(startWorkingPath('b'), PEER));
});

test('a public path keeps probing a private address, and moves there once it replies', () => {
  const lan = SocketAddress.of({ ip: parseIp('192.168.1.2'), port: 6783 });
  const selector = startWorkingPath();
  selector.setOtherAddresses([OTHER, lan]);
  for (let ms = 0; ms < 90_000; ms += 250) selector.checkForSilence(ms);
  assert.deepEqual([takeFrames(selector, lan).length, selector.path?.remote], [2, PEER]);
  selector.checkForSilence(90_000);
  selector.handleFrame(ReachabilityFrame.answer, lan, 90_001, takeToken(selector, lan));
  assert.equal(selector.path?.remote, lan);
});

test('a link over IPv6 probes IPv4 and reports probes from it, without moving', () => {
  const remote = SocketAddress.of({ ip: parseIp('2001:db8::1'), port: 6783 });
  const selector = new UdpPathSelector({
    remote,
    source: null,
    traffic: new PeerTrafficCounters(),
  });
  selector.start(0);
  selector.handleFrame(ReachabilityFrame.answer, remote, 10, takeToken(selector, remote));
  selector.setOtherAddresses([PEER]);
  selector.handleFrame(ReachabilityFrame.answer, PEER, 20, takeToken(selector, PEER));
  selector.handleFrame(ReachabilityFrame.question, PEER, 30, 0);
  const data = Uint8Array.of(198, 51, 100, 1, 0x1a, 0x7f);
  assert.deepEqual(selector.pollAction(), {
    type: 'control',
    subTag: LinkControlMessageType.seen,
    data,
  });
  selector.handleTimeout(500);
  assert.equal(selector.path?.remote, remote);
});

/** Returns the selector of a connection's initiator, which chose the path to PEER after 10 ms. */
function startInitiator(): UdpPathSelector {
  const traffic = new PeerTrafficCounters();
  const options = { remote: PEER, source: null, traffic, winsPathConflicts: true };
  const selector = new UdpPathSelector(options);
  selector.start(0);
  selector.handleFrame(ReachabilityFrame.answer, PEER, 10, takeToken(selector, PEER));
  takeFrames(selector, PEER);
  return selector;
}

const countHeartbeats = (selector: UdpPathSelector): number =>
  takeFrames(selector, PEER).filter(({ frameBytes }) => frameBytes === ReachabilityFrame.heartbeat)
    .length;

test('the initiator repeats its choice of path when the responder has chosen another', () => {
  const selector = startInitiator();
  selector.handleFrame(ReachabilityFrame.moved, OTHER, 100, 0);
  assert.deepEqual([selector.path?.remote, countHeartbeats(selector)], [PEER, 1]);
});

test('frames that are rejected for their source cause an announcement every three seconds', () => {
  const selector = startInitiator();
  for (let ms = 20; ms < 10_000; ms += 10) selector.handleRejectedSource(ms);
  assert.deepEqual([selector.path?.remote, countHeartbeats(selector)], [PEER, 3]);
});

test('a rejected frame does not interrupt the move to a path that the peer has announced', () => {
  const selector = startInitiator();
  selector.handleFrame(ReachabilityFrame.moved, OTHER, 5_000, 0);
  selector.handleRejectedSource(5_001);
  selector.handleFrame(ReachabilityFrame.answer, OTHER, 5_010, takeToken(selector, OTHER));
  assert.equal(selector.path?.remote, OTHER);
});

test("the peer's probes from its own choice of path do not suppress the announcement", () => {
  const selector = startInitiator();
  selector.handleFrame(ReachabilityFrame.question, OTHER, 5_000, 1);
  selector.handleFrame(ReachabilityFrame.answer, PEER, 5_010, takeToken(selector, PEER));
  selector.handleRejectedSource(5_020);
  assert.equal(countHeartbeats(selector), 1);
});
