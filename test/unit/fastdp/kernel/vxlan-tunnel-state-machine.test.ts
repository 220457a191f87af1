/** Tests how a VXLAN path recovers after an outage. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FastPathControlMessageType } from '../../../../fastdp/kernel/heartbeat-frame.ts';
import { VxlanTunnelStateMachine } from '../../../../fastdp/kernel/vxlan-tunnel-state-machine.ts';
import { parseIp } from '../../../../lib/core/ip.ts';

test('an idle VXLAN tunnel sends a heartbeat when a delayed liveness reply arrives from the peer', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1280 });
  path.confirm(0);
  path.handleHeartbeat(remoteIp, 1280, true, 0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 0), 0);
  path.handleTimeout(0);
  while (path.pollAction() !== null);
  assert.equal(path.nextTimeoutMs(), Infinity);
  path.handleControl(FastPathControlMessageType.alive, new Uint8Array(0), 300);
  path.handleTimeout(300);
  assert.deepEqual(path.pollAction(), { type: 'send-heartbeat', frameBytes: 1280 });
});

test('a path that came up with a smaller heartbeat tries the full size within seconds', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1464 });
  path.confirm(0);
  path.handleHeartbeat(remoteIp, 1464, true, 0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 14), 0);
  const triedAtSeconds: number[] = [];
  for (let seconds = 0; seconds < 20; seconds++) {
    path.handleTimeout(seconds * 1000);
    for (let action = path.pollAction(); action !== null; action = path.pollAction()) {
      if (action.type === 'send-heartbeat' && action.frameBytes === 1464)
        triedAtSeconds.push(seconds);
    }
  }
  assert.deepEqual(triedAtSeconds, [1, 3, 7, 15]);
});

test('a path whose MTU drops while heartbeats are missing is resized, and then taken out of use', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1464 });
  path.confirm(0);
  path.handleHeartbeat(remoteIp, 1464, true, 0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 184), 0);
  path.handleFrames(false, true, 1000);
  path.handleTimeout(6000);
  while (path.pollAction() !== null);
  path.setMaxFrameBytes(1300, 6000);
  path.handleControl(FastPathControlMessageType.alive, new Uint8Array(0), 6000);
  path.handleTimeout(6500);
  const changes = [];
  for (let action = path.pollAction(); action !== null; action = path.pollAction()) {
    if (action.type === 'use' || action.type === 'leave') changes.push(action);
  }
  assert.deepEqual(changes, [
    { type: 'use', remoteIp, maxFrameBytes: 1300 },
    { type: 'leave', reason: 'no heartbeat for 5 s' },
  ]);
});

test('a path keeps asking an idle peer for a heartbeat, because the one in reply may be lost', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1280 });
  const takeRequests = (): number => {
    let count = 0;
    for (let action = path.pollAction(); action !== null; action = path.pollAction()) {
      if (action.type === 'control' && action.subTag === FastPathControlMessageType.alive) count++;
    }
    return count;
  };
  path.confirm(0);
  path.handleHeartbeat(remoteIp, 1280, true, 0);
  // After a partition, TCP delivers both messages late. The peer already uses the path.
  path.handleControl(FastPathControlMessageType.silent, new Uint8Array(0), 0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 0), 0);
  takeRequests();
  path.handleTimeout(1000);
  assert.equal(takeRequests(), 1);
  path.handleHeartbeat(remoteIp, 1280, true, 1010);
  path.handleTimeout(2000);
  assert.deepEqual([path.state, takeRequests()], ['in-use', 0]);
});

test('a path whose heartbeats were acknowledged comes up after a long one-way outage', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1280 });
  path.confirm(0);
  path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 0), 0);
  while (path.nextTimeoutMs() < 120_000) path.handleTimeout(path.nextTimeoutMs());
  path.handleHeartbeat(remoteIp, 1280, true, 120_000);
  assert.equal(path.state, 'in-use');
});

test('a suspended path ignores heartbeats, and is probed again when the suspension ends', () => {
  const remoteIp = parseIp('192.0.2.2');
  const path = new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes: 1280 });
  const hear = (nowMs: number): string => {
    path.handleHeartbeat(remoteIp, 1280, true, nowMs);
    path.handleControl(FastPathControlMessageType.heard, Uint8Array.of(5, 0), nowMs);
    return path.state;
  };
  path.confirm(0);
  assert.equal(hear(0), 'in-use');
  path.suspend(60_000, 0);
  assert.equal(hear(1_000), 'probing');
  assert.equal(path.nextTimeoutMs(), 60_000);
  assert.equal(hear(60_000), 'in-use');
});
