/** Tests the timing of the search for a UDP path, and of its failure. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeerTrafficCounters } from '../../../../fastdp/counters.js';
import {
  LinkControlMessageType,
  ReachabilityFrame,
} from '../../../../fastdp/link/reachability-monitor.js';
import { UdpPathSelector } from '../../../../fastdp/link/udp-path-selector.js';
import { parseIp } from '../../../../lib/core/ip.js';
import { SocketAddress } from '../../../../lib/core/socket-address.js';

test('a silent hole-punched link without an RTT sample fails after twice its setup time', () => {
  const remote = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote, source: null, traffic, lacksTcpConnection: true });
  selector.start(10_000);
  selector.handleFrame(ReachabilityFrame.answer, remote, 10_500);
  selector.probeNow(11_000);
  selector.handleTimeout(11_900);
  assert.equal(selector.isReachable, true);
  selector.handleTimeout(12_000);
  assert.equal(selector.isReachable, false);
});

test('a request for probes does not postpone the search for a path', () => {
  const remote = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote, source: null, traffic });
  selector.start(0);
  traffic.datagramsReceived += 1;
  selector.handleControl(LinkControlMessageType.wanted, new Uint8Array(0), 10);
  assert.equal(selector.nextTimeoutMs(), 40);
});

test('a probe from another address does not move a working path', () => {
  const remote = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
  const other = SocketAddress.of({ ip: parseIp('203.0.113.1'), port: 6783 });
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote, source: null, traffic });
  selector.start(0);
  selector.handleFrame(ReachabilityFrame.answer, remote, 10);
  selector.handleFrame(ReachabilityFrame.question, other, 20);
  assert.equal(selector.path?.remote, remote);
});
