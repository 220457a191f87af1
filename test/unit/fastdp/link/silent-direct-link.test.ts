/** Tests how quickly a hole-punched link fails before its RTT has been measured. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../core/ip.js';
import { SocketAddress } from '../../../../core/socket-address.js';
import { PeerTrafficCounters } from '../../../../fastdp/counters.js';
import { ReachabilityFrame } from '../../../../fastdp/link/contact-interface.js';
import { UdpPathSelector } from '../../../../fastdp/link/path-failover.js';

test('a silent hole-punched link without an RTT sample fails after twice its setup time', () => {
  const remote = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
  const traffic = new PeerTrafficCounters();
  const selector = new UdpPathSelector({ remote, source: null, traffic, isDirect: true });
  selector.start(10_000);
  selector.handleFrame(ReachabilityFrame.answer, remote, 10_500);
  selector.doubt(11_000);
  selector.handleTimeout(11_900);
  assert.equal(selector.works, true);
  selector.handleTimeout(12_000);
  assert.equal(selector.works, false);
});
