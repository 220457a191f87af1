/**
 * Tests the plugin side of the Node Resource Interface (NRI) against traffic recorded from the
 * reference implementation (containerd/nri `pkg/adaptation` 0.12.5 and 0.8.0).
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { NriClient } from '../../../../../features/kubernetes/runtime/nri-client.ts';
import {
  type NriAction,
  NriSession,
} from '../../../../../features/kubernetes/runtime/nri-session.ts';
import {
  encodeTtrpc,
  TtrpcMessageType,
} from '../../../../../features/kubernetes/runtime/ttrpc-framing.ts';
import { systemClock } from '../../../../../lib/core/clock.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { waitFor } from '../../../../support/wait.ts';

const RUNTIME = {
  registered: '000000020000000a00000000000000010200',
  configure:
    '00000001000000540000004a0000000101000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
    '1209436f6e6669677572651a1a120466616b651a03312e3020882728d00f320776302e31322e3520ff9cd2b907',
  synchronize:
    '00000001000000f5000000eb0000000301000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
    '120b53796e6368726f6e697a651ab8010a8c010a0b73616e64626f78313030301208706f642d313030301a08756964' +
    '2d31303030220764656661756c742a060a0161120162321b0a1377656176652e776f726b732f6e6574776f726b1204' +
    '74727565423b2a150a03697063120e2f70726f632f312f6e732f6970632a220a076e6574776f726b12172f7661722f' +
    '72756e2f6e65746e732f636e692d3130303012270a026330120b73616e64626f783130303042144545454545454545' +
    '454545454545454545454545209492c7b907',
  run:
    '00000001000000cd000000c30000000501000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
    '120d52756e506f6453616e64626f781a8e010a8b010a0873616e64626f78301205706f642d301a057569642d302207' +
    '64656661756c742a060a0161120162321b0a1377656176652e776f726b732f6e6574776f726b12047472756532090a' +
    '047761697412013042382a150a03697063120e2f70726f632f312f6e732f6970632a1f0a076e6574776f726b12142f' +
    '7661722f72756e2f6e65746e732f636e692d3020b0bfceb907',
  create:
    '00000001000000f0000000e60000000701000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
    '120f437265617465436f6e7461696e65721aaf010a8b010a0873616e64626f78301205706f642d301a057569642d30' +
    '220764656661756c742a060a0161120162321b0a1377656176652e776f726b732f6e6574776f726b12047472756532' +
    '090a047761697412013042382a150a03697063120e2f70726f632f312f6e732f6970632a1f0a076e6574776f726b12' +
    '142f7661722f72756e2f6e65746e732f636e692d30121f0a096373616e64626f7830120873616e64626f783052005a' +
    '061a040a00120020e0b8c7b907',
  stop:
    '00000001000000ce000000c40000000901000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
    '120e53746f70506f6453616e64626f781a8e010a8b010a0873616e64626f78301205706f642d301a057569642d3022' +
    '0764656661756c742a060a0161120162321b0a1377656176652e776f726b732f6e6574776f726b1204747275653209' +
    '0a047761697412013042382a150a03697063120e2f70726f632f312f6e732f6970632a1f0a076e6574776f726b1214' +
    '2f7661722f72756e2f6e65746e732f636e692d3020fea3d4b907',
} as const;

/** Before NRI 0.12, runtimes send all events through a single StateChange call. */
const OLD_RUN =
  '00000001000000cd000000c30000000501000a1b6e72692e706b672e6170692e7631616c706861312e506c7567696e' +
  '120b53746174654368616e67651a90010801128b010a0873616e64626f78301205706f642d301a057569642d302207' +
  '64656661756c742a060a016112016232090a0477616974120130321b0a1377656176652e776f726b732f6e6574776f' +
  '726b12047472756542382a150a03697063120e2f70726f632f312f6e732f6970632a1f0a076e6574776f726b12142f' +
  '7661722f72756e2f6e65746e732f636e692d3020c0fdcfb907';

const REGISTRATION =
  '00000002000000490000003f0000000101000a1c6e72692e706b672e6170692e7631616c706861312e52756e74696d' +
  '65120e5265676973746572506c7567696e1a0f0a0977656176652d6e657412023930';
const CONFIGURED = '0000000100000012000000080000000102001206100f1a021001';
/** Returns an empty response, in hex, for the call ID given as two hex digits. */
const done = (call: string): string => `000000010000000c00000002000000${call}02001200`;

const POD = {
  id: 'sandbox0',
  name: 'pod-0',
  uid: 'uid-0',
  namespace: 'default',
  annotations: new Map([
    ['weave.works/network', 'true'],
    ['wait', '0'],
  ]),
  netns: '/var/run/netns/cni-0',
};

/** Drains the session's actions, converting writes to hex strings. */
function take(session: NriSession): (string | Exclude<NriAction, { type: 'write' }>)[] {
  const actions: (string | Exclude<NriAction, { type: 'write' }>)[] = [];
  for (let action = session.pollAction(); action !== null; action = session.pollAction()) {
    actions.push(action.type === 'write' ? action.bytes.toHex() : action);
  }
  return actions;
}

function connected(): NriSession {
  const session = new NriSession('weave-net', 0);
  for (const text of [RUNTIME.registered, RUNTIME.configure, RUNTIME.synchronize]) {
    session.handleBytes(Uint8Array.fromHex(text), 0);
  }
  take(session);
  return session;
}

test('the NRI plugin registers, receives the pod list and is notified when pods start and stop', () => {
  const session = new NriSession('weave-net', 0);
  assert.deepEqual(take(session), [REGISTRATION]);
  session.handleBytes(Uint8Array.fromHex(RUNTIME.registered + RUNTIME.configure), 1);
  assert.deepEqual(take(session), [CONFIGURED]);
  session.handleBytes(Uint8Array.fromHex(RUNTIME.synchronize), 2);
  const [answer, connected] = take(session);
  assert.equal(answer, done('03'));
  assert.deepEqual(connected, { type: 'connected', runtime: 'fake 1.0' });
  session.handleBytes(Uint8Array.fromHex(RUNTIME.run), 3);
  assert.deepEqual(take(session), [{ type: 'run', pod: POD, call: 5 }]);
  session.answer(5, null);
  assert.deepEqual(take(session), [done('05')]);
  session.handleBytes(Uint8Array.fromHex(RUNTIME.create), 4);
  assert.deepEqual(take(session), [{ type: 'create', pod: POD, call: 7 }]);
  session.answer(7, 'the address 198.18.0.7 is taken');
  assert.deepEqual(take(session), [
    '000000010000002f000000250000000702000a230809121f74686520616464726573732031' +
      '39382e31382e302e372069732074616b656e',
  ]);
  session.handleBytes(Uint8Array.fromHex(RUNTIME.stop), 5);
  // A stop event is acknowledged immediately.
  assert.deepEqual(take(session), [done('09'), { type: 'stop', pod: POD }]);
});

test('the NRI plugin parses messages that arrive one byte at a time', () => {
  const session = new NriSession('weave-net', 0);
  take(session);
  const all = Object.values(RUNTIME).join('');
  for (const byte of Uint8Array.fromHex(all)) session.handleBytes(Uint8Array.of(byte), 1);
  const types = take(session).map((action) => (typeof action === 'string' ? 'write' : action.type));
  assert.deepEqual(types, ['write', 'write', 'connected', 'run', 'create', 'write', 'stop']);
});

test('the NRI plugin handles the StateChange call that runtimes used before NRI 0.12', () => {
  const session = connected();
  session.handleBytes(Uint8Array.fromHex(OLD_RUN), 1);
  const [action] = take(session);
  assert.ok(typeof action === 'object' && action.type === 'run');
  assert.deepEqual(
    new Map([...action.pod.annotations].sort()),
    new Map([...POD.annotations].sort()),
  );
});

test('the NRI plugin accepts a pod whose annotation is not valid UTF-8', () => {
  const session = connected();
  session.handleBytes(
    Uint8Array.fromHex(RUNTIME.run.replace('77616974120130', '776169741201ff')),
    1,
  );
  const annotations = new Map([...POD.annotations, ['wait', '\ufffd']]);
  assert.deepEqual(take(session), [{ type: 'run', pod: { ...POD, annotations }, call: 5 }]);
});

test("the NRI plugin replies before the runtime's deadline and never rejects a pod sandbox", () => {
  const session = connected();
  session.handleBytes(Uint8Array.fromHex(RUNTIME.run), 100);
  take(session);
  // The runtime's timeout is two seconds.
  assert.equal(session.nextTimeoutMs(), 1500);
  session.handleTimeout(1499);
  assert.deepEqual(take(session), []);
  session.handleTimeout(1500);
  assert.deepEqual(take(session), [done('05')]);
  session.answer(5, null);
  assert.deepEqual(take(session), [], 'one answer is enough');
  session.handleBytes(Uint8Array.fromHex(RUNTIME.run), 2000);
  take(session);
  session.answer(5, 'no address');
  assert.deepEqual(take(session), [done('05')]);
  // Container creation may fail on timeout, because the kubelet retries it.
  session.handleBytes(Uint8Array.fromHex(RUNTIME.create), 3000);
  take(session);
  session.handleTimeout(4400);
  assert.match(String(take(session)[0]), /0702000a/);
  assert.equal(session.nextTimeoutMs(), Infinity);
});

test('closes the NRI connection on a malformed message or a registration timeout', () => {
  const reasonOf = (hex: string): string => {
    const session = connected();
    session.handleBytes(Uint8Array.fromHex(hex), 1);
    const last = take(session).at(-1);
    return typeof last === 'object' && last.type === 'closed' ? last.reason : '';
  };
  assert.match(reasonOf('00000001ffffffff'), /exceeds the size limit/);
  assert.match(
    reasonOf('000000010000000c000000020000000501001205'),
    /invalid NRI message.*premature EOF/,
  );
  const late = new NriSession('weave-net', 0);
  take(late);
  late.handleTimeout(5000);
  assert.deepEqual(take(late), [
    {
      type: 'closed',
      reason: 'timed out waiting for the container runtime to complete the NRI handshake',
    },
  ]);
});

test('splits long NRI messages into frames of at most 4,096 bytes', () => {
  const data = new Uint8Array(9000).fill(7);
  const bytes = encodeTtrpc({ streamId: 1, callId: 3, type: TtrpcMessageType.response, data });
  const lengths: number[] = [];
  for (let at = 0; at < bytes.length; at += 8 + (lengths.at(-1) ?? 0)) {
    lengths.push(Buffer.from(bytes).readUInt32BE(at + 4));
  }
  assert.deepEqual(lengths, [4096, 4096, 818]);
});

test('the client reconnects even if a pod is attached after the runtime has gone', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'nri-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const socketPath = join(folder, 'nri.sock');
  let connections = 0;
  const server = createServer((socket) => {
    socket.on('error', () => {}).resume();
    if (++connections > 1) return;
    socket.end(
      Uint8Array.fromHex(
        RUNTIME.registered + RUNTIME.configure + RUNTIME.synchronize + RUNTIME.run,
      ),
    );
  }).listen(socketPath);
  t.after(() => server.close());
  let finishAttach = (): void => {};
  const info = (message: string): void => {
    if (message.startsWith('lost')) finishAttach();
  };
  const client = new NriClient(
    socketPath,
    { clock: systemClock, log: { ...silentLogger, info } },
    {
      handleConnected() {},
      handlePodStopped() {},
      handlePodStarting: () =>
        new Promise((resolve) => {
          finishAttach = resolve;
        }),
    },
  );
  t.after(() => client.stop());
  client.start();
  await waitFor('a second connection', 10_000, () => connections === 2);
});
