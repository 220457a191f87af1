/** The machine of one neighbour: heartbeats, address, control messages, tests, time-outs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../core/ip.js';
import { SocketAddress } from '../../../../core/socket-address.js';
import { Traffic } from '../../../../fastdp/counters.js';
import { ContactFrame } from '../../../../fastdp/link/contact-interface.js';
import { SLOW_HEARTBEAT_MS } from '../../../../fastdp/link/legacy/heartbeats.js';
import {
  DOUBT_MS,
  type LinkAction,
  LinkLifecycle,
  type LinkLifecycleOptions,
} from '../../../../fastdp/link/link-lifecycle.js';
import type { DataCipher } from '../../../../mesh/overlay.js';
import { UID } from '../../../sim/world/data-planes.js';

const HIGH = Number(UID >> 32n);
const LOW = Number(UID & 0xffff_ffffn);
const at = (port: number, ip = '198.51.100.2'): SocketAddress =>
  SocketAddress.of({ ip: parseIp(ip), port });
const SOURCE = at(0, '198.51.100.1');

function make(remotePort: number, cipher: DataCipher = 'none'): LinkLifecycle {
  const options = { connectionUid: UID, cipher, source: SOURCE, isOurs: false };
  return new LinkLifecycle({ ...options, traffic: new Traffic(), remote: at(remotePort) });
}

function makeOurs(options: Partial<LinkLifecycleOptions> = {}): LinkLifecycle {
  const needed = { connectionUid: UID, cipher: 'none', source: SOURCE, isOurs: true } as const;
  const roundTripMs = (): number => 10;
  return new LinkLifecycle({
    ...needed,
    roundTripMs,
    traffic: new Traffic(),
    remote: at(6783),
    ...options,
  });
}

const hear = (
  link: LinkLifecycle,
  from: SocketAddress,
  nowMs: number,
  frameBytes: number = ContactFrame.heartbeat,
): boolean => link.handleContact(frameBytes, HIGH, LOW, from, nowMs);

function actions(forwarder: LinkLifecycle): LinkAction[] {
  const out: LinkAction[] = [];
  for (let next = forwarder.pollAction(); next !== null; next = forwarder.pollAction()) {
    out.push(next);
  }
  return out;
}

const types = (forwarder: LinkLifecycle): string[] => actions(forwarder).map(({ type }) => type);

test('the inbound end waits for a heartbeat and answers once', () => {
  const forwarder = make(0);
  forwarder.confirm(0);
  assert.deepEqual(types(forwarder), []);
  assert.equal(forwarder.handleContact(22, HIGH, LOW ^ 1, at(6783), 1), false);
  assert.equal(forwarder.way === null, true);
  assert.ok(hear(forwarder, at(40_000), 2));
  assert.deepEqual(actions(forwarder), [
    { type: 'send-contact', frameBytes: 22, way: { remote: at(40_000), source: SOURCE } },
    { type: 'control', subTag: 1, data: new Uint8Array(0) },
  ]);
  hear(forwarder, at(40_001), 3);
  assert.deepEqual(types(forwarder), []);
  assert.equal(forwarder.way?.remote.port, 40_001);
});

test('frames that are in the clear because of a trusted network do not leave it', () => {
  for (const remotePort of [6783, 0]) {
    const forwarder = makeOurs({ remote: at(remotePort), isPinned: true });
    forwarder.confirm(0);
    assert.equal(hear(forwarder, at(6783, '198.51.100.3'), 10), false);
    assert.equal(forwarder.way?.remote.ip, remotePort === 0 ? undefined : '198.51.100.2');
    assert.equal(hear(forwarder, at(7000), 20), true);
    assert.deepEqual(forwarder.way, { remote: at(7000), source: SOURCE });
  }
});

test('datagrams of the other family belong to no connection', () => {
  const forwarder = make(6783);
  forwarder.confirm(0);
  assert.equal(hear(forwarder, at(6783, '2001:db8::2'), 10), false);
  assert.deepEqual(forwarder.way, { remote: at(6783), source: SOURCE });
});

const asked = (link: LinkLifecycle): string[] =>
  actions(link).flatMap((next) =>
    next.type === 'send-contact' && next.frameBytes === ContactFrame.question
      ? [`${next.way.remote.ip}:${next.way.remote.port}`]
      : [],
  );

const runTo = (link: LinkLifecycle, untilMs: number): void => {
  for (let next = link.nextTimeout(); next !== null && next.atMs <= untilMs; ) {
    link.handleTimeout(next.atMs);
    next = link.nextTimeout();
  }
};

test('a way that does not answer is left for one that does, whatever its family', () => {
  const others = [at(6783, '2001:db8::2')];
  const link = makeOurs({ others });
  link.confirm(0);
  runTo(link, 200);
  assert.deepEqual(new Set(asked(link)), new Set(['198.51.100.2:6783']), 'that of TCP comes first');
  runTo(link, 1_000);
  assert.ok(asked(link).includes('2001:db8::2:6783'));
  hear(link, at(6783, '2001:db8::2'), 1_010, ContactFrame.answer);
  assert.equal(link.state, 'established');
  assert.deepEqual(link.way, { remote: others[0], source: null });
  const heartbeats = actions(link).filter((next) => next.type === 'send-contact');
  assert.deepEqual(
    heartbeats.map(({ frameBytes }) => frameBytes),
    [ContactFrame.heartbeat],
    'the other end takes the same way',
  );
});

test('the neighbour is asked at another port whenever frames come from there', () => {
  const link = makeOurs();
  link.confirm(0);
  hear(link, at(6783), 10, ContactFrame.answer);
  actions(link);
  const asks = (port: number, nowMs: number): number => {
    link.handleOtherPort(at(port), nowMs);
    return asked(link).length;
  };
  assert.deepEqual([asks(40_001, 1_000), asks(40_001, 1_500)], [1, 0]);
  // The question or its answer was lost. Frames may also come from two ports for good.
  assert.deepEqual([asks(40_001, 2_000), asks(40_001, 3_000)], [1, 0]);
  hear(link, at(40_001), 3_100, ContactFrame.answer);
  assert.equal(link.way?.remote.port, 40_001);
  assert.equal(asks(40_002, 4_100), 1);
});

/** A workload sends every 100 ms. @returns when the link was given up; null: never */
function lossOf(link: LinkLifecycle, traffic: Traffic, answers: () => boolean): number | null {
  link.confirm(0);
  hear(link, at(6783), 0, ContactFrame.answer);
  for (let ms = 0; ms < 60_000; ms += 50) {
    traffic.framesSent += ms % 100 === 0 ? 1 : 0;
    if (ms % 250 === 0) link.watch(ms);
    runTo(link, ms);
    for (const _ of asked(link)) if (answers()) traffic.datagramsReceived += 1;
    if (link.state !== 'established') return ms;
  }
  return null;
}

test('a way that died is given up within a second, and a bad one is kept', () => {
  const traffic = new Traffic();
  const deadMs = lossOf(makeOurs({ traffic }), traffic, () => false);
  assert.ok(deadMs !== null && deadMs <= 1_000, `${deadMs} ms`);
  let questions = 0;
  assert.equal(
    lossOf(makeOurs({ traffic }), traffic, () => ++questions % 4 === 0),
    null,
  );
});

test('silence after a few frames is questioned, unless frames have answered them', () => {
  const probe = { datagramsReceived: 1 };
  const frames = { datagramsReceived: 1, framesReceived: 1 };
  const questionsAfter = (heard: Partial<Traffic>, isOptional = false): number => {
    const traffic = new Traffic();
    const link = makeOurs({ traffic, isOptional });
    link.confirm(0);
    hear(link, at(6783), 0, ContactFrame.answer);
    actions(link);
    Object.assign(traffic, { framesSent: 1 }, heard);
    for (const ms of [250, 500]) link.watch(ms);
    return asked(link).length;
  };
  assert.equal(questionsAfter({}), 1);
  assert.equal(questionsAfter(probe), 1);
  assert.equal(questionsAfter(frames), 0);
  assert.equal(questionsAfter(frames, true), 1, 'a lane is left before TCP backs off');
});

test('without frames there is a question from time to time', () => {
  const traffic = new Traffic();
  const link = makeOurs({ traffic, isLeader: true });
  link.confirm(0);
  hear(link, at(6783), 0, ContactFrame.answer);
  actions(link);
  let count = 0;
  for (let ms = 0; ms < 600_000; ms += 100) {
    runTo(link, ms);
    for (const _ of asked(link)) {
      count += 1;
      traffic.datagramsSent += 1;
      traffic.datagramsReceived += 1;
    }
  }
  assert.ok(count >= 20 && count <= 26, `${count} in ten minutes`);
  assert.equal(link.state, 'established');
});

test('an original that has missed the answer gets it again', () => {
  const forwarder = make(0);
  forwarder.confirm(0);
  const answersUntil = (fromMs: number, toMs: number, everyMs: number): number => {
    let count = 0;
    for (let ms = fromMs; ms < toMs; ms += everyMs) {
      hear(forwarder, at(6783), ms);
      count += types(forwarder).filter((type) => type === 'control').length;
    }
    return count;
  };
  assert.equal(answersUntil(1_000, 4_900, 500), 1);
  assert.equal(answersUntil(5_000, 9_000, 500), 1, 'the other end still sends them quickly');
  assert.equal(answersUntil(19_000, 200_000, SLOW_HEARTBEAT_MS), 0);
});

test('without heartbeats it fails 60 s after the last one', () => {
  const forwarder = make(6783);
  forwarder.confirm(0);
  hear(forwarder, at(6783), 30_000);
  actions(forwarder);
  forwarder.handleTimeout(89_999);
  assert.equal(forwarder.state, 'probing');
  actions(forwarder);
  forwarder.handleTimeout(90_000);
  const [failed] = actions(forwarder);
  assert.equal(failed?.type === 'failed' && failed.code, 'heartbeat-timeout');
  assert.equal(forwarder.nextTimeout(), null);
  forwarder.handleControl(1, new Uint8Array(0), 90_001);
  hear(forwarder, at(6783), 90_001);
  assert.deepEqual(types(forwarder), []);
});

test('the stack is trusted from the answer of a fragmentation test to the next test', () => {
  const traffic = new Traffic();
  const forwarder = makeOurs({ traffic, isOurs: false });
  forwarder.confirm(0);
  hear(forwarder, at(6783), 0);
  forwarder.handleControl(2, new Uint8Array(0), 1);
  assert.equal(forwarder.stackFragmentationTrusted, false, 'no test was sent');
  forwarder.handleControl(1, new Uint8Array(0), 2);
  forwarder.handleControl(2, new Uint8Array(0), 3);
  assert.ok(forwarder.stackFragmentationTrusted);
  for (let ms = 10_000; ms < 300_002; ms += 10_000) {
    hear(forwarder, at(6783), ms);
    forwarder.handleTimeout(ms);
  }
  actions(forwarder);
  forwarder.handleTimeout(300_002);
  assert.ok(forwarder.stackFragmentationTrusted, 'without frames nobody has to know');
  traffic.framesSent += 1;
  hear(forwarder, at(6783), 600_000);
  forwarder.handleTimeout(600_002);
  assert.equal(forwarder.stackFragmentationTrusted, false);
  assert.ok(
    actions(forwarder).some((next) => next.type === 'send-test' && next.frameBytes === 60_001),
  );
});

test('a path that shrinks puts the stack to the test again', () => {
  const forwarder = make(6783);
  forwarder.confirm(0);
  hear(forwarder, at(6783), 0);
  forwarder.handleControl(1, new Uint8Array(0), 0);
  forwarder.handleControl(2, new Uint8Array(0), 1);
  forwarder.handleTooBig(1500, 2);
  forwarder.handleControl(3, new Uint8Array([0x05, 0x9e]), 3);
  assert.ok(forwarder.stackFragmentationTrusted, 'finding the first size changes nothing');
  actions(forwarder);
  forwarder.handleTooBig(1300, 4);
  forwarder.handleControl(3, new Uint8Array([0x04, 0xd6]), 5);
  assert.equal(forwarder.stackFragmentationTrusted, false);
  const sent = actions(forwarder).filter((next) => next.type === 'send-test');
  assert.ok(sent.some(({ frameBytes, df }) => frameBytes === 60_001 && !df));
  forwarder.handleControl(2, new Uint8Array(0), 6);
  assert.ok(forwarder.stackFragmentationTrusted);
});

test('tests are answered with what they showed, within reason', () => {
  const forwarder = make(6783, 'nacl');
  assert.ok(forwarder.handleMtuTest(1414, 0));
  assert.deepEqual(types(forwarder), [], 'not before confirmation');
  forwarder.confirm(0);
  actions(forwarder);
  assert.ok(forwarder.handleMtuTest(1414, 0));
  assert.deepEqual(actions(forwarder), [
    { type: 'control', subTag: 3, data: new Uint8Array([0x05, 0x86]) },
  ]);
  assert.ok(forwarder.handleMtuTest(0, 0));
  assert.deepEqual(types(forwarder), [], '0 is never sent');
  assert.ok(forwarder.handleFragmentationTest(0));
  assert.deepEqual(actions(forwarder), [{ type: 'control', subTag: 2, data: new Uint8Array(0) }]);
  let answered = 0;
  for (let i = 0; i < 100; i++) if (forwarder.handleMtuTest(1000, 0)) answered += 1;
  assert.equal(answered, 62);
  assert.ok(forwarder.handleMtuTest(1000, 100));
});

test('control messages of any kind and length are survived', () => {
  const forwarder = make(6783);
  forwarder.handleControl(1, new Uint8Array(0), 0);
  assert.equal(forwarder.state, 'prepared');
  forwarder.confirm(0);
  forwarder.confirm(0);
  hear(forwarder, at(6783), 0);
  for (let subTag = 0; subTag < 256; subTag++) {
    for (const length of [0, 1, 2, 3, 100]) {
      forwarder.handleControl(subTag, new Uint8Array(length), 1);
    }
  }
  forwarder.handleControl(1, new Uint8Array(0), 1);
  assert.equal(forwarder.state, 'established');
  assert.equal(forwarder.mtu, 65_535);
});

const reasons = (forwarder: LinkLifecycle): string[] =>
  actions(forwarder).flatMap((next) => (next.type === 'held' ? [next.reason] : []));

test('one direction is not enough, and the status says which one is missing', () => {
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
  for (const [forwarder, reason] of [
    [
      heardOnly,
      /^UDP datagrams from this host are not reaching 198\.51\.100\.2; check that UDP port 6783 is open on that host/,
    ],
    [hearsNothing, /^no UDP datagrams received from 198\.51\.100\.2; .*open on this host/],
    [called, /^no UDP datagrams received from 198\.51\.100\.2; .*open on this host/],
    [silent, /^no UDP datagrams received from 198\.51\.100\.2:6783; .*open on both hosts/],
  ] as const) {
    forwarder.handleTimeout(DOUBT_MS);
    assert.match(reasons(forwarder).join('|'), reason);
    forwarder.handleTimeout(2 * DOUBT_MS);
    assert.deepEqual(reasons(forwarder), [], 'said once');
    assert.equal(forwarder.state, 'probing');
  }
  heardOnly.handleControl(1, new Uint8Array(0), 20_000);
  assert.equal(heardOnly.state, 'established');
});

test('an original router is held without heartbeats, but not given up, nor asked anything', () => {
  const forwarder = make(6783);
  forwarder.confirm(0);
  hear(forwarder, at(6783), 0);
  forwarder.handleControl(1, new Uint8Array(0), 0);
  actions(forwarder);
  for (let ms = 0; ms < 24_000; ms += 500) forwarder.handleTimeout(ms);
  assert.equal(forwarder.state, 'established');
  for (let ms = 24_000; ms < 50_000; ms += 500) forwarder.handleTimeout(ms);
  assert.equal(forwarder.state, 'probing');
  assert.ok(!types(forwarder).includes('control'));
  hear(forwarder, at(6783), 50_000);
  assert.equal(forwarder.state, 'established');
});
