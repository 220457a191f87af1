/**
 * Tests multiple overlays on one connection: numbering, control message routing, selection and
 * failover.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type {
  OverlayTransport,
  TransportConnectionParams,
  TransportEvent,
} from '../../../../mesh/transport/overlay-transport.ts';
import {
  findSharedTransports,
  MAX_OVERLAY_CONTROL_MESSAGE_BYTES,
  OVERLAY_CONTROL_MESSAGE_BURST,
  TransportSelector,
  type TransportSelectorAction,
} from '../../../../mesh/transport/transport-selector.ts';

class Recorder implements OverlayTransport {
  onEvent: (event: TransportEvent) => void = () => {};
  readonly name: string;
  isPartial = false;
  readonly calls: string[] = [];
  key: Uint8Array | null = null;

  constructor(name: string) {
    this.name = name;
  }

  prepare(peering: TransportConnectionParams): void {
    this.key = peering.sessionKey;
    this.calls.push(`prepare ${peering.connId}`);
  }

  confirm(connId: number): void {
    this.calls.push(`confirm ${connId}`);
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.calls.push(`control ${connId} ${subTag} ${[...data]}`);
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.calls.push(`renew ${connId} ${epoch} ${key[0]}`);
    key.fill(0);
  }

  useNewKey(connId: number): void {
    this.calls.push(`use ${connId}`);
  }

  stop(connId: number): void {
    this.calls.push(`stop ${connId}`);
  }

  setForwarding(): void {
    this.calls.push('forwarding');
  }

  forgetPeer(peer: PeerName): void {
    this.calls.push(`forget ${peer}`);
  }
}

function setUp(names: readonly string[], theirs: readonly string[], isSealed = true) {
  const overlays = names.map((name) => new Recorder(name));
  const overlaySwitch = new TransportSelector({ overlays, onPending: () => {} });
  const peering: TransportConnectionParams = {
    connId: 7,
    localPeer: 1 as PeerName,
    remotePeer: 2 as PeerName,
    connectionUid: 3n,
    outbound: true,
    localIp: '192.0.2.1',
    remoteIp: '192.0.2.2',
    remotePort: 6783,
    cipher: isSealed ? 'nacl' : 'none',
    sessionKey: isSealed ? new Uint8Array(32).fill(9) : null,
  };
  overlaySwitch.prepare(peering, theirs);
  const poll = (): TransportSelectorAction[] => {
    const actions: TransportSelectorAction[] = [];
    for (let next = overlaySwitch.pollAction(); next !== null; next = overlaySwitch.pollAction()) {
      actions.push(next);
    }
    return actions;
  };
  return { overlays: overlays as [Recorder, Recorder], overlaySwitch, poll };
}

test('the transports that both peers support are indexed in the local order of preference', () => {
  assert.deepEqual(findSharedTransports(['fastdp', 'sleeve'], ['sleeve', 'fastdp']), [
    'fastdp',
    'sleeve',
  ]);
  assert.deepEqual(findSharedTransports(['fastdp', 'sleeve'], ['sleeve', 'x']), ['sleeve']);
  assert.deepEqual(findSharedTransports(['sleeve'], []), []);
});

test('a path keeps its name when traffic returns to it, but not its version', () => {
  const { overlays, overlaySwitch } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  const events: [Recorder, TransportEvent][] = [
    [sleeve, { type: 'established', connId: 7 }],
    [fastdp, { type: 'established', connId: 7 }],
    [fastdp, { type: 'held', connId: 7, reason: 'no reply' }],
    [fastdp, { type: 'established', connId: 7 }],
    [fastdp, { type: 'failed', connId: 7, code: 'kernel-path-lost', reason: 'no device' }],
    [sleeve, { type: 'established', connId: 7, udpFault: 'blocked' }],
  ];
  const paths = events.map(([transport, event]) => {
    transport.onEvent(event);
    return overlaySwitch.pathOf(7);
  });
  assert.deepEqual(
    paths.map((path) => [path?.name, path?.isFallback]),
    [
      ['sleeve', true],
      ['fastdp, sleeve', false],
      ['sleeve', true],
      ['fastdp, sleeve', false],
      ['sleeve', false],
      ['sleeve over TCP', true],
    ],
  );
  assert.equal(new Set(paths.map((path) => path?.version)).size, events.length);
  sleeve.onEvent({ type: 'control', connId: 7, subTag: 3, data: Uint8Array.of(4, 0) });
  assert.deepEqual([overlaySwitch.pathOf(7), overlaySwitch.pathOf(8)], [paths.at(-1), null]);
});

test('a control message is delivered to the transport with the given index', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  overlaySwitch.confirm(7);
  overlaySwitch.handleControl(7, Uint8Array.of(1, 3, 5, 6), 0);
  overlaySwitch.handleControl(7, Uint8Array.of(0, 1), 0);
  assert.deepEqual(fastdp.calls, ['prepare 7', 'confirm 7', 'control 7 1 ']);
  assert.deepEqual(sleeve.calls, ['prepare 7', 'confirm 7', 'control 7 3 5,6']);
  sleeve.onEvent({ type: 'control', connId: 7, subTag: 3, data: Uint8Array.of(4, 0) });
  assert.deepEqual(poll(), [{ type: 'send', connId: 7, payload: Uint8Array.of(1, 3, 4, 0) }]);
});

test('the malformed control messages that crash Weave Net 2 are counted and ignored', () => {
  const { overlays, overlaySwitch } = setUp(['sleeve'], ['sleeve']);
  overlaySwitch.handleControl(7, new Uint8Array(0), 0);
  overlaySwitch.handleControl(7, Uint8Array.of(0), 0);
  overlaySwitch.handleControl(7, Uint8Array.of(1, 1), 0);
  overlaySwitch.handleControl(99, Uint8Array.of(0, 1), 0);
  // Oversized messages are dropped because each would be copied to the data plane thread.
  overlaySwitch.handleControl(7, new Uint8Array(MAX_OVERLAY_CONTROL_MESSAGE_BYTES + 1), 0);
  assert.deepEqual(overlays[0].calls, ['prepare 7']);
  assert.equal(overlaySwitch.counters['overlay-control-unreadable'], 3);
  assert.equal(overlaySwitch.counters['overlay-control-bad-index'], 1);
});

test('rate-limits control messages before they reach the data plane', () => {
  const { overlays, overlaySwitch } = setUp(['sleeve'], ['sleeve']);
  for (let i = 0; i < 10 * OVERLAY_CONTROL_MESSAGE_BURST; i++) {
    overlaySwitch.handleControl(7, Uint8Array.of(0, 3, 5, 6), 1000);
  }
  assert.equal(overlays[0].calls.length, 1 + OVERLAY_CONTROL_MESSAGE_BURST);
  assert.equal(
    overlaySwitch.counters['overlay-control-too-often'],
    9 * OVERLAY_CONTROL_MESSAGE_BURST,
  );
  overlaySwitch.handleControl(7, Uint8Array.of(0, 3, 5, 6), 2000);
  assert.equal(
    overlays[0].calls.length,
    2 + OVERLAY_CONTROL_MESSAGE_BURST,
    'later messages are delivered again',
  );
});

test('a connection starts on the first transport that works, and switches to a preferred transport once it is available', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  const used = () => overlaySwitch.selectedTransport(7)?.transportName;
  assert.equal(used(), 'fastdp');
  sleeve.onEvent({ type: 'attributes', connId: 7, attributes: { mtu: 1410 } });
  sleeve.onEvent({ type: 'established', connId: 7 });
  assert.equal(used(), 'sleeve');
  assert.deepEqual(overlaySwitch.selectedTransport(7)?.attributes, { mtu: 1410 });
  assert.match(
    overlaySwitch.selectedTransport(7)?.reason ?? '',
    /the preferred transport, fastdp, is not working yet/,
  );
  fastdp.onEvent({ type: 'established', connId: 7 });
  assert.equal(used(), 'fastdp');
  assert.deepEqual(poll(), [
    { type: 'established', connId: 7, overlay: 'sleeve' },
    { type: 'switched', connId: 7, overlay: 'fastdp', fault: null },
  ]);
});

test('a connection closes only when all of its transports have failed', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  fastdp.onEvent({ type: 'failed', connId: 7, code: 'a', reason: 'no device' });
  fastdp.onEvent({ type: 'established', connId: 7 });
  assert.deepEqual(poll(), []);
  assert.equal(overlaySwitch.selectedTransport(7)?.transportName, 'sleeve');
  assert.match(overlaySwitch.selectedTransport(7)?.reason ?? '', /fastdp failed: no device/);
  overlaySwitch.handleControl(7, Uint8Array.of(0, 1), 0);
  assert.equal(overlaySwitch.counters['overlay-control-after-failure'], 1);
  sleeve.onEvent({ type: 'failed', connId: 7, code: 'b', reason: 'silence' });
  sleeve.onEvent({ type: 'failed', connId: 7, code: 'b', reason: 'silence' });
  assert.deepEqual(poll(), [{ type: 'exhausted', connId: 7, code: 'b', reason: 'silence' }]);
  assert.equal(overlaySwitch.selectedTransport(7), null);
});

test('each transport gets its own copy of the session key, and its events are ignored after stop()', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  fastdp.key?.fill(0);
  assert.equal(sleeve.key?.[0], 9);
  overlaySwitch.stop(7);
  overlaySwitch.stop(7);
  sleeve.onEvent({ type: 'established', connId: 7 });
  assert.deepEqual(poll(), []);
  assert.deepEqual(sleeve.calls, ['prepare 7', 'stop 7']);
});

test('traffic uses a fallback transport only while the preferred transport is down', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  fastdp.onEvent({ type: 'established', connId: 7 });
  sleeve.onEvent({ type: 'established', connId: 7 });
  fastdp.onEvent({ type: 'held', connId: 7, reason: 'no heartbeat for 5 s' });
  const choice = overlaySwitch.selectedTransport(7);
  assert.equal(choice?.transportName, 'sleeve');
  assert.match(choice?.reason ?? '', /fastdp is currently not working: no heartbeat for 5 s/);
  assert.equal(choice?.isPreferredSilent, true);
  fastdp.onEvent({ type: 'established', connId: 7 });
  assert.equal(overlaySwitch.selectedTransport(7)?.transportName, 'fastdp');
  const fault = 'no heartbeat for 5 s';
  assert.deepEqual(poll(), [
    { type: 'established', connId: 7, overlay: 'fastdp' },
    { type: 'switched', connId: 7, overlay: 'sleeve', fault },
    { type: 'switched', connId: 7, overlay: 'fastdp', fault: null },
  ]);
  assert.equal(overlaySwitch.counters['overlay-switched'], 2);
});

test('the connection status explains why the preferred transport is not in use', () => {
  const fault = (
    names: readonly string[],
    theirs: readonly string[],
  ): string | null | undefined => {
    const { overlays, overlaySwitch } = setUp(names, theirs);
    overlays.at(-1)?.onEvent({ type: 'established', connId: 7 });
    return overlaySwitch.selectedTransport(7)?.fallbackReason;
  };
  assert.equal(fault(['sleeve'], ['fastdp', 'sleeve']), null);
  assert.equal(fault(['fastdp', 'sleeve'], ['sleeve']), 'the peer does not support this transport');
  assert.equal(fault(['fastdp', 'sleeve'], ['fastdp', 'sleeve']), 'no heartbeat received yet');
});

test('a connection is not established if its only working transport cannot carry all types of traffic', () => {
  const { overlays, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  fastdp.isPartial = true;
  fastdp.onEvent({ type: 'established', connId: 7 });
  assert.deepEqual(poll(), []);
  sleeve.onEvent({ type: 'established', connId: 7 });
  assert.deepEqual(poll(), [{ type: 'established', connId: 7, overlay: 'sleeve' }]);
  sleeve.onEvent({ type: 'failed', connId: 7, code: 'a', reason: 'gone' });
  assert.equal(poll()[0]?.type, 'exhausted');
});

test('a new session key is ready once every working transport has installed it', () => {
  const { overlays, overlaySwitch, poll } = setUp(['fastdp', 'sleeve'], ['fastdp', 'sleeve']);
  const [fastdp, sleeve] = overlays;
  const ready = (epoch: number): TransportEvent => ({ type: 'key-ready', connId: 7, epoch });
  const key = new Uint8Array(32).fill(8);
  overlaySwitch.renewKey(7, 2, key);
  assert.deepEqual(fastdp.calls.slice(1), ['renew 7 2 8']);
  assert.deepEqual(sleeve.calls.slice(1), ['renew 7 2 8'], 'each overlay gets its own copy');
  sleeve.onEvent(ready(2));
  assert.deepEqual(poll(), []);
  fastdp.onEvent(ready(2));
  assert.deepEqual(poll(), [ready(2)]);
  overlaySwitch.useNewKey(7);
  assert.deepEqual([fastdp.calls.at(-1), sleeve.calls.at(-1)], ['use 7', 'use 7']);
  overlaySwitch.renewKey(7, 3, key);
  sleeve.onEvent(ready(3));
  fastdp.onEvent({ type: 'failed', connId: 7, code: 'gone', reason: 'gone' });
  assert.deepEqual(poll(), [ready(3)]);
  overlaySwitch.renewKey(7, 4, key);
  sleeve.onEvent(ready(4));
  assert.deepEqual(poll(), [ready(4)]);
  assert.equal(fastdp.calls.at(-1), 'stop 7');
  overlaySwitch.renewKey(99, 2, key);
  assert.deepEqual(poll(), []);
});

test('rekeying an unencrypted connection completes without involving its transports', () => {
  const { overlays, overlaySwitch, poll } = setUp(['sleeve'], ['sleeve'], false);
  overlaySwitch.renewKey(7, 2, new Uint8Array(32));
  assert.deepEqual(poll(), [{ type: 'key-ready', connId: 7, epoch: 2 }]);
  overlaySwitch.useNewKey(7);
  assert.deepEqual(overlays[0].calls, ['prepare 7']);
});

test('additional data plane threads are reported as part of the active transport, not as separate transports', () => {
  const names = ['sleeve', 'lane1', 'lane2'];
  const { overlays, overlaySwitch } = setUp(names, names);
  const [sleeve, first, second] = [...overlays] as Recorder[] as [Recorder, Recorder, Recorder];
  for (const lane of [first, second]) Object.assign(lane, { isPartial: true, isLane: true });
  for (const overlay of overlays) overlay.onEvent({ type: 'established', connId: 7 });
  for (const overlay of [sleeve, second]) overlay.onEvent({ type: 'held', connId: 7, reason: '' });
  const { transportName, attributes } = overlaySwitch.selectedTransport(7) ?? {};
  assert.deepEqual([transportName, attributes], ['sleeve', { lanes: 1, blocked: 'lane2' }]);
  assert.equal(overlaySwitch.counters['overlay-switched'], 0);
});
