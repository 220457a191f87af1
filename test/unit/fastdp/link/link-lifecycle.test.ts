/**
 * Tests the per-neighbour link state machine: heartbeats, address learning, control messages,
 * probes and timeouts.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeerTrafficCounters } from '../../../../fastdp/counters.ts';
import { SLOW_HEARTBEAT_INTERVAL_MS } from '../../../../fastdp/link/legacy/heartbeat-monitor.ts';
import {
  LINK_DOWN_REPORT_DELAY_MS,
  type LinkAction,
  LinkLifecycle,
  type LinkLifecycleOptions,
} from '../../../../fastdp/link/link-lifecycle.ts';
import { ReachabilityFrame } from '../../../../fastdp/link/reachability-monitor.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import { SocketAddress } from '../../../../lib/core/socket-address.ts';
import type { DataCipher } from '../../../../mesh/transport/overlay-transport.ts';
import { UID } from '../../../sim/world/data-planes.ts';

const HIGH = Number(UID >> 32n);
const LOW = Number(UID & 0xffff_ffffn);
const at = (port: number, ip = '198.51.100.2'): SocketAddress =>
  SocketAddress.of({ ip: parseIp(ip), port });
const SOURCE = at(0, '198.51.100.1');

function make(remotePort: number, cipher: DataCipher = 'none'): LinkLifecycle {
  const options = { connectionUid: UID, cipher, source: SOURCE, isV3Peer: false };
  return new LinkLifecycle({
    ...options,
    traffic: new PeerTrafficCounters(),
    remote: at(remotePort),
  });
}

function makeV3Link(options: Partial<LinkLifecycleOptions> = {}): LinkLifecycle {
  const needed = { connectionUid: UID, cipher: 'none', source: SOURCE, isV3Peer: true } as const;
  const roundTripMs = (): number => 10;
  return new LinkLifecycle({
    ...needed,
    roundTripMs,
    traffic: new PeerTrafficCounters(),
    remote: at(6783),
    ...options,
  });
}

const hear = (
  link: LinkLifecycle,
  from: SocketAddress,
  nowMs: number,
  frameBytes: number = ReachabilityFrame.heartbeat,
): boolean => link.handleReachabilityFrame(frameBytes, HIGH, LOW, from, nowMs, tokenFor(from));

/** Returns the token that a link without a secret sends to an address. */
function tokenFor(remote: SocketAddress): number | undefined {
  const link = makeV3Link({ remote });
  link.confirm(0);
  return actions(link).find((next) => next.type === 'send-contact')?.token;
}

function actions(lifecycle: LinkLifecycle): LinkAction[] {
  const out: LinkAction[] = [];
  for (let next = lifecycle.pollAction(); next !== null; next = lifecycle.pollAction()) {
    out.push(next);
  }
  return out;
}

const types = (lifecycle: LinkLifecycle): string[] => actions(lifecycle).map(({ type }) => type);

test('the accepting side of a connection waits for the first heartbeat and acknowledges it once', () => {
  const lifecycle = make(0);
  lifecycle.confirm(0);
  assert.deepEqual(types(lifecycle), []);
  assert.equal(lifecycle.handleReachabilityFrame(22, HIGH, LOW ^ 1, at(6783), 1), false);
  assert.equal(lifecycle.sendPath === null, true);
  assert.ok(hear(lifecycle, at(40_000), 2));
  assert.deepEqual(actions(lifecycle), [
    { type: 'send-contact', frameBytes: 22, way: { remote: at(40_000), source: SOURCE } },
    { type: 'control', subTag: 1, data: new Uint8Array(0) },
  ]);
  hear(lifecycle, at(40_001), 3);
  assert.deepEqual(types(lifecycle), []);
  assert.equal(lifecycle.sendPath?.remote.port, 40_001);
});

test("on an unencrypted link in a trusted subnet, the peer's port may change but its IP address may not", () => {
  for (const remotePort of [6783, 0]) {
    const lifecycle = makeV3Link({ remote: at(remotePort), isRemoteIpPinned: true });
    lifecycle.confirm(0);
    assert.equal(hear(lifecycle, at(6783, '198.51.100.3'), 10), false);
    assert.equal(lifecycle.sendPath?.remote.ip, remotePort === 0 ? undefined : '198.51.100.2');
    assert.equal(hear(lifecycle, at(7000), 20), true);
    hear(lifecycle, at(7000), 30, ReachabilityFrame.answer);
    actions(lifecycle);
    lifecycle.handleUnexpectedAddress(at(7000, '198.51.100.3'), 40);
    assert.deepEqual(actions(lifecycle), []);
    assert.deepEqual(lifecycle.sendPath, { remote: at(7000), source: SOURCE });
  }
});

test('a link ignores heartbeats that arrive over a different IP address family', () => {
  const lifecycle = make(6783);
  lifecycle.confirm(0);
  assert.equal(hear(lifecycle, at(6783, '2001:db8::2'), 10), false);
  assert.deepEqual(lifecycle.sendPath, { remote: at(6783), source: SOURCE });
});

const probedEndpoints = (link: LinkLifecycle): string[] =>
  actions(link).flatMap((next) =>
    next.type === 'send-contact' && next.frameBytes === ReachabilityFrame.question
      ? [`${next.way.remote.ip}:${next.way.remote.port}`]
      : [],
  );

const runTo = (link: LinkLifecycle, untilMs: number): void => {
  for (let atMs = link.nextTimeoutMs(); atMs <= untilMs;) {
    link.handleTimeout(atMs);
    atMs = link.nextTimeoutMs();
  }
};

test('a link falls back to an alternative IPv6 endpoint when the IPv4 endpoint does not reply', () => {
  const others = [at(6783, '2001:db8::2')];
  const link = makeV3Link({ otherAddresses: others });
  link.confirm(0);
  runTo(link, 200);
  assert.deepEqual(
    new Set(probedEndpoints(link)),
    new Set(['198.51.100.2:6783']),
    "the TCP connection's address is probed first",
  );
  runTo(link, 1_000);
  assert.ok(probedEndpoints(link).includes('2001:db8::2:6783'));
  hear(link, at(6783, '2001:db8::2'), 1_010, ReachabilityFrame.answer);
  assert.equal(link.state, 'established');
  assert.deepEqual(link.sendPath, { remote: others[0], source: null });
  const heartbeats = actions(link).filter((next) => next.type === 'send-contact');
  assert.deepEqual(
    heartbeats.map(({ frameBytes }) => frameBytes),
    [ReachabilityFrame.heartbeat],
    'a heartbeat moves the peer to the same path',
  );
});

test('a link probes a new source address at a limited rate, and rarely if its path still works', () => {
  const link = makeV3Link();
  link.confirm(0);
  hear(link, at(6783), 10, ReachabilityFrame.answer);
  actions(link);
  const countProbes = (nowMs: number): number => {
    link.handleUnexpectedAddress(at(40_001), nowMs);
    return probedEndpoints(link).filter((to) => to.endsWith(':40001')).length;
  };
  assert.deepEqual([1_000, 1_100, 1_200].map(countProbes), [1, 0, 1]);
  hear(link, at(6783), 1_210, ReachabilityFrame.answer);
  assert.deepEqual([1_400, 3_000, 3_200].map(countProbes), [0, 0, 1]);
});

/**
 * Simulates a workload that sends every 100 ms. Returns the time at which the link was declared
 * down, or null if it stayed up.
 */
function lossOf(
  link: LinkLifecycle,
  traffic: PeerTrafficCounters,
  answers: () => boolean,
): number | null {
  link.confirm(0);
  hear(link, at(6783), 0, ReachabilityFrame.answer);
  for (let ms = 0; ms < 60_000; ms += 50) {
    traffic.framesSent += ms % 100 === 0 ? 1 : 0;
    if (ms % 250 === 0) link.checkForSilence(ms);
    runTo(link, ms);
    for (const _ of probedEndpoints(link)) if (answers()) traffic.datagramsReceived += 1;
    if (link.state !== 'established') return ms;
  }
  return null;
}

test('a dead link is declared down within a second, but a lossy link stays up', () => {
  const traffic = new PeerTrafficCounters();
  const deadMs = lossOf(makeV3Link({ traffic }), traffic, () => false);
  assert.ok(deadMs !== null && deadMs <= 1_000, `${deadMs} ms`);
  let probes = 0;
  assert.equal(
    lossOf(makeV3Link({ traffic }), traffic, () => ++probes % 4 === 0),
    null,
  );
});

test('a link probes its neighbour when it sends frames but receives none', () => {
  const probe = { datagramsReceived: 1 };
  const frames = { datagramsReceived: 1, framesReceived: 1 };
  const probesAfter = (heard: Partial<PeerTrafficCounters>, isOptional = false): number => {
    const traffic = new PeerTrafficCounters();
    const link = makeV3Link({ traffic, isOptional });
    link.confirm(0);
    hear(link, at(6783), 0, ReachabilityFrame.answer);
    actions(link);
    Object.assign(traffic, { framesSent: 1 }, heard);
    for (const ms of [250, 500]) link.checkForSilence(ms);
    return probedEndpoints(link).length;
  };
  assert.equal(probesAfter({}), 1);
  assert.equal(probesAfter(probe), 1);
  assert.equal(probesAfter(frames), 0);
  assert.equal(probesAfter(frames, true), 1, 'a lane is abandoned before TCP backs off');
});

test('an idle link sends about two keepalive probes per minute', () => {
  const traffic = new PeerTrafficCounters();
  const link = makeV3Link({ traffic, winsPathConflicts: true });
  link.confirm(0);
  hear(link, at(6783), 0, ReachabilityFrame.answer);
  actions(link);
  let count = 0;
  for (let ms = 0; ms < 600_000; ms += 100) {
    runTo(link, ms);
    for (const _ of probedEndpoints(link)) {
      count += 1;
      traffic.datagramsSent += 1;
      traffic.datagramsReceived += 1;
    }
  }
  assert.ok(count >= 20 && count <= 26, `${count} in ten minutes`);
  assert.equal(link.state, 'established');
});

test('a link resends its heartbeat acknowledgement to a legacy peer that missed it', () => {
  const lifecycle = make(0);
  lifecycle.confirm(0);
  const answersUntil = (fromMs: number, toMs: number, everyMs: number): number => {
    let count = 0;
    for (let ms = fromMs; ms < toMs; ms += everyMs) {
      hear(lifecycle, at(6783), ms);
      count += types(lifecycle).filter((type) => type === 'control').length;
    }
    return count;
  };
  assert.equal(answersUntil(1_000, 4_900, 500), 1);
  assert.equal(answersUntil(5_000, 9_000, 500), 1, 'the peer is still sending fast heartbeats');
  assert.equal(answersUntil(19_000, 200_000, SLOW_HEARTBEAT_INTERVAL_MS), 0);
});

test('a link fails 60 s after the last heartbeat', () => {
  const lifecycle = make(6783);
  lifecycle.confirm(0);
  hear(lifecycle, at(6783), 30_000);
  actions(lifecycle);
  lifecycle.handleTimeout(89_999);
  assert.equal(lifecycle.state, 'probing');
  actions(lifecycle);
  lifecycle.handleTimeout(90_000);
  const [failed] = actions(lifecycle);
  assert.equal(failed?.type === 'failed' && failed.code, 'heartbeat-timeout');
  assert.equal(lifecycle.nextTimeoutMs(), Infinity);
  lifecycle.handleControl(1, new Uint8Array(0), 90_001);
  hear(lifecycle, at(6783), 90_001);
  assert.deepEqual(types(lifecycle), []);
});

test('a link uses kernel IP fragmentation only if its latest probe showed that fragments get through', () => {
  const traffic = new PeerTrafficCounters();
  const lifecycle = makeV3Link({ traffic, isV3Peer: false });
  lifecycle.confirm(0);
  hear(lifecycle, at(6783), 0);
  lifecycle.handleControl(2, new Uint8Array(0), 1);
  assert.equal(lifecycle.isKernelFragmentationTrusted, false, 'no probe was sent');
  lifecycle.handleControl(1, new Uint8Array(0), 2);
  lifecycle.handleControl(2, new Uint8Array(0), 3);
  assert.ok(lifecycle.isKernelFragmentationTrusted);
  for (let ms = 10_000; ms < 300_002; ms += 10_000) {
    hear(lifecycle, at(6783), ms);
    lifecycle.handleTimeout(ms);
  }
  actions(lifecycle);
  lifecycle.handleTimeout(300_002);
  assert.ok(lifecycle.isKernelFragmentationTrusted, 'an idle link is not probed again');
  traffic.framesSent += 1;
  hear(lifecycle, at(6783), 600_000);
  lifecycle.handleTimeout(600_002);
  assert.equal(lifecycle.isKernelFragmentationTrusted, false);
  assert.ok(
    actions(lifecycle).some((next) => next.type === 'send-test' && next.frameBytes === 60_001),
  );
});

test('a decrease in the path MTU triggers a new fragmentation probe', () => {
  const lifecycle = make(6783);
  lifecycle.confirm(0);
  hear(lifecycle, at(6783), 0);
  lifecycle.handleControl(1, new Uint8Array(0), 0);
  lifecycle.handleControl(2, new Uint8Array(0), 1);
  lifecycle.handleTooBig(1500, 2);
  lifecycle.handleControl(3, new Uint8Array([0x05, 0x9e]), 3);
  assert.ok(lifecycle.isKernelFragmentationTrusted, 'initial MTU discovery changes nothing');
  actions(lifecycle);
  lifecycle.handleTooBig(1300, 4);
  lifecycle.handleControl(3, new Uint8Array([0x04, 0xd6]), 5);
  assert.equal(lifecycle.isKernelFragmentationTrusted, false);
  const sent = actions(lifecycle).filter((next) => next.type === 'send-test');
  assert.ok(sent.some(({ frameBytes, df }) => frameBytes === 60_001 && !df));
  lifecycle.handleControl(2, new Uint8Array(0), 6);
  assert.ok(lifecycle.isKernelFragmentationTrusted);
});

test('a fragmentation probe never fits the path, even if the MTU search takes several rounds', () => {
  const pathMtu = 660;
  const lifecycle = makeV3Link();
  const probes: number[] = [];
  lifecycle.confirm(0);
  lifecycle.handleTooBig(1500, 0);
  for (let ms = 0; ms < 9_000; ms += 10) {
    lifecycle.handleTimeout(ms);
    for (const action of actions(lifecycle)) {
      if (action.type === 'test-fragments') probes.push(action.frameBytes);
      const mtu = action.type === 'send-test' ? action.frameBytes - 14 : Infinity;
      if (mtu <= pathMtu) lifecycle.handleControl(3, Uint8Array.of(mtu >> 8, mtu & 0xff), ms);
    }
  }
  assert.deepEqual(probes, [pathMtu + 100]);
});

test('a link acknowledges MTU and fragmentation probes, subject to a rate limit', () => {
  const lifecycle = make(6783, 'nacl');
  assert.ok(lifecycle.handleMtuProbe(1414, 0));
  assert.deepEqual(types(lifecycle), [], 'not before confirmation');
  lifecycle.confirm(0);
  actions(lifecycle);
  assert.ok(lifecycle.handleMtuProbe(1414, 0));
  assert.deepEqual(actions(lifecycle), [
    { type: 'control', subTag: 3, data: new Uint8Array([0x05, 0x86]) },
  ]);
  assert.ok(lifecycle.handleMtuProbe(0, 0));
  assert.deepEqual(types(lifecycle), [], '0 is never sent');
  assert.ok(lifecycle.handleFragmentationTest(0));
  assert.deepEqual(actions(lifecycle), [{ type: 'control', subTag: 2, data: new Uint8Array(0) }]);
  let answered = 0;
  for (let i = 0; i < 100; i++) if (lifecycle.handleMtuProbe(1000, 0)) answered += 1;
  assert.equal(answered, 62);
  assert.ok(lifecycle.handleMtuProbe(1000, 100));
});

test('a link tolerates control messages with any tag and length', () => {
  const lifecycle = make(6783);
  lifecycle.handleControl(1, new Uint8Array(0), 0);
  assert.equal(lifecycle.state, 'prepared');
  lifecycle.confirm(0);
  lifecycle.confirm(0);
  hear(lifecycle, at(6783), 0);
  for (let subTag = 0; subTag < 256; subTag++) {
    for (const length of [0, 1, 2, 3, 100]) {
      lifecycle.handleControl(subTag, new Uint8Array(length), 1);
    }
  }
  lifecycle.handleControl(1, new Uint8Array(0), 1);
  assert.equal(lifecycle.state, 'established');
  assert.equal(lifecycle.mtu, 65_535);
});

const reasons = (lifecycle: LinkLifecycle): string[] =>
  actions(lifecycle).flatMap((next) => (next.type === 'held' ? [next.reason] : []));

test('a link that works in only one direction keeps probing and reports which direction is blocked', () => {
  const heardOnly = make(6783);
  heardOnly.confirm(0);
  hear(heardOnly, at(6783), 1);
  const hearsNothing = make(6783);
  hearsNothing.confirm(0);
  hearsNothing.handleControl(1, new Uint8Array(0), 1);
  const called = make(0);
  called.confirm(0);
  const silent = make(6783);
  silent.confirm(0);
  for (const [lifecycle, reason] of [
    [
      heardOnly,
      new RegExp(
        /^UDP datagrams from this host are not reaching /.source +
          /198\.51\.100\.2; check that UDP port 6783 is open on that host/.source,
      ),
    ],
    [hearsNothing, /^no UDP datagrams received from 198\.51\.100\.2; .*open on this host/],
    [called, /^no UDP datagrams received from 198\.51\.100\.2; .*open on this host/],
    [silent, /^no UDP datagrams received from 198\.51\.100\.2:6783; .*open on both hosts/],
  ] as const) {
    lifecycle.handleTimeout(LINK_DOWN_REPORT_DELAY_MS);
    assert.match(reasons(lifecycle).join('|'), reason);
    lifecycle.handleTimeout(2 * LINK_DOWN_REPORT_DELAY_MS);
    assert.deepEqual(reasons(lifecycle), [], 'reported only once');
    assert.equal(lifecycle.state, 'probing');
  }
  heardOnly.handleControl(1, new Uint8Array(0), 20_000);
  assert.equal(heardOnly.state, 'established');
});

test('a link resumes probing when a legacy peer goes silent and recovers on the next heartbeat', () => {
  const lifecycle = make(6783);
  lifecycle.confirm(0);
  hear(lifecycle, at(6783), 0);
  lifecycle.handleControl(1, new Uint8Array(0), 0);
  actions(lifecycle);
  for (let ms = 0; ms < 24_000; ms += 500) lifecycle.handleTimeout(ms);
  assert.equal(lifecycle.state, 'established');
  for (let ms = 24_000; ms < 50_000; ms += 500) lifecycle.handleTimeout(ms);
  assert.equal(lifecycle.state, 'probing');
  assert.ok(!types(lifecycle).includes('control'));
  hear(lifecycle, at(6783), 50_000);
  assert.equal(lifecycle.state, 'established');
});
