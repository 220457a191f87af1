/** Tests a VXLAN path whose control messages arrive late, because TCP is still backing off. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../core/ip.js';
import { FastPathControlMessageType } from '../../../../fastdp/kernel/heartbeat-frame.js';
import { VxlanTunnelStateMachine } from '../../../../fastdp/kernel/path-lifecycle.js';

test('an idle VXLAN tunnel sends a heartbeat when a delayed liveness reply arrives from the peer', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1280 });
  path.confirm(0);
  path.handleHeartbeat(remoteIp, 1280, true, 0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 0), 0);
  path.handleTimeout(0);
  while (path.pollAction() !== null);
  assert.equal(path.nextTimeout(), null);
  path.handleControl(FastPathControlMessageType.alive, new Uint8Array(0), 300);
  path.handleTimeout(300);
  assert.deepEqual(path.pollAction(), { type: 'send-heartbeat', frameBytes: 1280 });
});
