/**
 * Tests the data plane thread with real devices and sockets. See overlay-lab.ts for the topology.
 *
 * @suite release
 * @tools aegis
 */

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { OFFLOAD_NAMES, type OffloadName } from '../../../../fastdp/io/offload-state-tracker.ts';
import { SleeveTransport } from '../../../../fastdp/io/sleeve-transport.ts';
import type { DataPlaneDeviceEvent } from '../../../../fastdp/io/thread-messages.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { UdpSocketPair } from '../../../../lib/sys/udp/udp-socket-pair.ts';
import type { DataCipher } from '../../../../mesh/transport/overlay-transport.ts';
import { ALL_CIPHERS } from '../../../sim/world/two-planes.ts';
import { AGENT } from '../../../support/lab/workload.ts';
import {
  requireAegis,
  requireIpv6,
  requireNetns,
  requireTool,
  requireTun,
} from '../../../support/requirements.ts';
import { searchSize } from '../../../support/thoroughness.ts';
import type { GroupsResult } from '../../../support/traffic/udp-groups.ts';
import { generousTimeoutMs } from '../../../support/wait.ts';
import { addNetns, type TestNetns } from '../../lib/sys/netns-lab.ts';
import {
  addPair,
  attachToBridge,
  type LabHost,
  type PairOptions,
  renewKeys,
  startSleeve,
  waitFor,
} from './overlay-lab.ts';

const localPeer = 1 as PeerName;
/** Only stops a test that hangs. The steps have their own load-adjusted timeouts. */
const TEST_TIMEOUT_MS = 300_000;

function hasPrerequisites(t: TestContext): boolean {
  return requireTun(t) && requireNetns(t) && requireTool(t, 'ping');
}

/** Runs a command in a network namespace and returns its exit code and combined output. */
async function run(netns: TestNetns, ...command: string[]): Promise<[number | null, string]> {
  const child = spawn('ip', ['netns', 'exec', netns.name, ...command], {
    timeout: generousTimeoutMs(10_000),
  });
  let text = '';
  child.stdout.on('data', (data) => (text += data));
  child.stderr.on('data', (data) => (text += data));
  const [code] = await once(child, 'close');
  return [code, text];
}

const hasUdpListener = ({ name }: TestNetns, port: number): boolean =>
  execFileSync('ss', ['-N', name, '-Hlun'], { encoding: 'utf8' }).includes(`:${port} `);

/** Pings until `count` replies have arrived. */
async function assertReplies({ workload }: LabHost, address: string, count: number): Promise<void> {
  const deadline = `-w${Math.ceil(generousTimeoutMs(3_000) / 1000)}`;
  const [code, text] = await run(workload, 'ping', `-c${count}`, '-i0.1', deadline, address);
  assert.equal(code, 0, text);
}

const MEGABYTES = searchSize(10, 30);
/**
 * A TCP server script that sends a known pattern to its client and prints the SHA-256 hash of the
 * data.
 */
const SENDER = `
const hash = require('node:crypto').createHash('sha256');
require('node:net').createServer((socket) => {
  let left = ${MEGABYTES};
  const next = () => {
    if (left === 0) return socket.end(() => { console.log(hash.digest('hex')); process.exit(); });
    const chunk = Buffer.alloc(1e6, String(left--));
    hash.update(chunk);
    socket.write(chunk, next);
  };
  next();
}).listen(7000, () => console.error('listening'));`;
const RECEIVER = `
const hash = require('node:crypto').createHash('sha256');
require('node:net').connect(7000, '10.32.0.1')
  .on('data', (data) => hash.update(data))
  .on('end', () => console.log(hash.digest('hex')));`;

/**
 * Covers every cipher, and every offload disabled individually. e2e/overlay/engines disables all
 * offloads together.
 */
const VARIANTS: readonly (PairOptions & { cipher: DataCipher; changesKeys?: boolean })[] = [
  ...ALL_CIPHERS.map((cipher) => ({ cipher })),
  { cipher: 'aegis-256' },
  { cipher: 'chacha20-poly1305' },
  ...OFFLOAD_NAMES.map((name) => ({ cipher: 'aes-256-gcm' as const, disabled: [name] })),
  ...(['nacl', 'aes-256-gcm'] as const).map((cipher) => ({ cipher, changesKeys: true })),
  ...ALL_CIPHERS.map((cipher) => ({ cipher, underlay: 6 as const })),
];

/** Sends a TCP stream from the first host to the second and checks that it arrives intact. */
async function transfer(t: TestContext, a: LabHost, b: LabHost): Promise<void> {
  const inside = ['netns', 'exec', a.workload.name, process.execPath, '-e', SENDER];
  const sender = spawn('ip', inside, { timeout: generousTimeoutMs(10_000) });
  t.after(() => sender.kill());
  await once(sender.stderr, 'data');
  const sent = once(sender.stdout, 'data');
  const [, received] = await run(b.workload, process.execPath, '-e', RECEIVER);
  assert.equal(received, String((await sent)[0]));
}

/**
 * Exchanges UDP GSO traffic. `isSplit` and `isJoined` specify whether TAP reads and writes are
 * expected to carry whole GSO frames. Null allows either.
 */
async function exchangeUdp(
  t: TestContext,
  a: LabHost,
  b: LabHost,
  { isSplit, isJoined }: { isSplit: boolean; isJoined: boolean | null },
): Promise<void> {
  const inside = ['netns', 'exec', b.workload.name, process.execPath, AGENT, 'echo', '7100'];
  const echo = spawn('ip', inside, { stdio: 'ignore' });
  t.after(() => echo.kill());
  await waitFor(() => hasUdpListener(b.workload, 7100), 'the echo server');
  const before = [await a.overlay.status(), await b.overlay.status()] as const;
  const groups = [process.execPath, AGENT, 'groups', '10.32.0.2', '7100'];
  const [code, text] = await run(a.workload, ...groups);
  assert.equal(code, 0, text);
  const { sent, changed, misplaced } = JSON.parse(text) as GroupsResult;
  assert.equal(changed + misplaced, 0);
  const reads = (await a.overlay.status()).io.tapReads - before[0].io.tapReads;
  const writes = (await b.overlay.status()).io.tapWrites - before[1].io.tapWrites;
  assert.equal(reads < sent / 2, isSplit, `${sent} datagrams in ${reads} frames`);
  if (isJoined !== null)
    assert.equal(writes < sent / 2, isJoined, `${sent} datagrams in ${writes} frames`);
}

for (const { cipher, changesKeys = false, disabled = [], underlay = 4 } of VARIANTS) {
  const changes = changesKeys ? ', while rekeying' : '';
  const off = disabled.length === 0 ? '' : `, without ${disabled.join(', ')}`;
  const over = underlay === 4 ? '' : `, over IPv${underlay}`;
  const name = `carries ping, TCP and UDP between two hosts with cipher ${cipher}${changes}${off}${over}`;
  test(name, { timeout: TEST_TIMEOUT_MS }, async (t) => {
    if (!hasPrerequisites(t) || !requireIpv6(t, underlay)) return;
    if (cipher === 'aegis-256' && !requireAegis(t)) return;
    const key = cipher === 'none' ? null : new Uint8Array(32).fill(5);
    const [a, b] = await addPair(t, key, cipher, { disabled, underlay });
    await assertReplies(a, '10.32.0.2', 3);
    let epoch = 1;
    do {
      let isDone = false;
      const transferred = transfer(t, a, b).finally(() => {
        isDone = true;
      });
      while (changesKeys && !isDone) {
        await renewKeys([a, b], ++epoch);
        // A key is discarded after two more rekeys. A reply proves that the datagrams which were
        // queued under the previous key have arrived, in both directions.
        await assertReplies(a, '10.32.0.2', 2);
      }
      await transferred;
    } while (changesKeys && epoch < 6);
    const left = await a.overlay.status();
    const right = await b.overlay.status();
    for (const status of [left, right]) {
      assert.equal(status.io.loopErrors, 0);
      assert.equal(status.io.tapMalformed, 0);
      for (const reason of ['forged', 'replayed', 'epoch-unknown']) {
        assert.equal(status.drops[reason], 0, reason);
      }
    }
    const segments = left.traffic[0]?.framesSent as number;
    assert.ok(segments >= (MEGABYTES * 1e6) / 1376);
    // Without an offload, each packet takes one call. With it, each TSO frame does, and on a slow
    // machine the kernel paces with frames of only two segments (tcp_min_tso_segs).
    const isBatched = (calls: number, packets: number): boolean => calls < 0.75 * packets;
    const uses = (...names: OffloadName[]): boolean =>
      !names.some((name) => disabled.includes(name));
    const isSplit = uses('tap-checksum', 'tap-segmentation');
    assert.equal(isBatched(left.io.tapReads, segments), isSplit, 'frames segmented');
    // Datagrams that arrive one by one are coalesced only if the receiver happens to fall behind.
    const arriveInGroups = uses('udp-segment', 'udp-gro');
    const isJoined = uses('tap-checksum', 'tap-join') && (arriveInGroups || null);
    if (isJoined !== null)
      assert.equal(isBatched(right.io.tapWrites, segments), isJoined, 'frames coalesced');
    const isGrouped = isBatched(left.io.messagesSent, left.io.datagramsSent);
    assert.equal(isGrouped, uses('udp-segment'), 'datagrams batched');
    const isOld = left.offloads.some(({ reason }) => reason === 'requires Linux 6.2 or later');
    const isLarge = uses('tap-udp') && !isOld;
    const udp = { isSplit: isSplit && isLarge, isJoined: isLarge && isJoined };
    await exchangeUdp(t, a, b, udp);
    await waitFor(() => a.overlay.loopAgeMs() < 3000, 'a recent turn of the loop');
    assert.ok(left.macs.some((mac) => mac.peer === 2));
  });
}

test('TCP keeps working when the underlay drops UDP GSO batches', {
  timeout: TEST_TIMEOUT_MS,
}, async (t) => {
  if (!hasPrerequisites(t) || !requireTool(t, 'nft')) return;
  const [a, b] = await addPair(t, new Uint8Array(32).fill(5), 'aes-256-gcm');
  // A GSO batch crosses a veth pair as one oversized packet, so a length filter drops only batches.
  const hook = '{ type filter hook prerouting priority 0; }';
  const drop = 'meta l4proto udp meta length > 3000 drop';
  const rules = `add table ip t; add chain ip t c ${hook}; add rule ip t c ${drop}`;
  assert.deepEqual(await run(b.host, 'nft', rules), [0, '']);
  const ping = ['ping', '-q', '-i0.2', '-s1300', '10.32.0.2'];
  const pings = spawn('ip', ['netns', 'exec', a.workload.name, ...ping], { stdio: 'ignore' });
  t.after(() => pings.kill());
  const isFound = async (): Promise<boolean> => {
    const { offloads } = await a.overlay.status();
    return offloads.some(({ reason }) => /^disabled for peer .* are being lost$/.test(reason));
  };
  while (!(await isFound())) await delay(200);
  await transfer(t, a, b);
});

test('if the TAP device is deleted, the router reports it, recreates the device and resumes forwarding', {
  timeout: TEST_TIMEOUT_MS,
}, async (t) => {
  if (!hasPrerequisites(t)) return;
  const [a, b] = await addPair(t, new Uint8Array(32).fill(5), 'aes-256-gcm');
  const seen: DataPlaneDeviceEvent[] = [];
  a.overlay.onDeviceEvent = (event) => {
    seen.push(event);
    if (event.type === 'tap-opened') attachToBridge(a.host, event.name);
  };
  a.host.ip('link', 'del', 'wtap');
  await waitFor(() => seen.some((event) => event.type === 'tap-opened'), 'a new device');
  // The kernel brings the device down before deleting it, so a `tap-down` event may come first.
  assert.deepEqual(
    seen.find(({ type }) => type !== 'tap-down'),
    { type: 'tap-lost', code: 'EBADFD' },
  );
  await assertReplies(b, '10.32.0.1', 2);

  a.host.ip('link', 'set', 'wtap', 'down');
  await run(b.workload, 'ping', '-c1', '-W1', '10.32.0.1');
  await waitFor(() => seen.at(-1)?.type === 'tap-down', 'tap-down');
  a.host.ip('link', 'set', 'wtap', 'up');
  await run(b.workload, 'ping', '-c1', '-W1', '10.32.0.1');
  await waitFor(() => seen.at(-1)?.type === 'tap-up', 'tap-up');
});

test('if the sleeve transport fails to start, it reports the cause and releases its UDP port and TAP device', async (t) => {
  if (!hasPrerequisites(t)) return;
  const netns = addNetns(t, 'h');
  const options = { localPeer, udpPort: 6783, tapName: 'wtap', netnsPath: netns.path };
  const portOwner = withNetns(netns.path, () => UdpSocketPair.open({ port: 6783 }));
  await assert.rejects(startSleeve(options), {
    code: 'udp-port-in-use',
    message: 'failed to listen on UDP 0.0.0.0:6783: address already in use',
  });
  portOwner.close();
  const nowhere = { ...options, netnsPath: '/run/netns/no-such-name' };
  await assert.rejects(startSleeve(nowhere), { code: 'ENOENT' });
  netns.ip('link', 'add', 'other', 'type', 'bridge');
  await assert.rejects(startSleeve({ ...options, tapName: 'other' }), {
    code: 'EINVAL',
    message: /not a TAP device/,
  });
  const first = await startSleeve(options);
  t.after(() => first.close());
  const second = { ...options, udpPort: 6784 };
  await assert.rejects(startSleeve(second), { message: /in use by another/ });
});

test('closing the sleeve transport frees its UDP port, and calls made after closing do not throw', async (t) => {
  if (!hasPrerequisites(t)) return;
  const netns = addNetns(t, 'h');
  const options = { localPeer, udpPort: 6783, tapName: 'wtap', netnsPath: netns.path };
  for (let round = 0; round < 2; round++) {
    const overlay = await startSleeve(options);
    assert.equal(overlay.tapName, 'wtap');
    assert.equal(overlay.port, 6783);
    assert.match(overlay.cryptoLibrary, /sodium/);
    const statuses = await Promise.all([overlay.status(), overlay.status()]);
    assert.equal(statuses.length, 2);
    await Promise.all([overlay.close(), overlay.close()]);
    await assert.rejects(overlay.status(), { code: 'data-plane-ended' });
    overlay.stop(1);
    overlay.handleControl(1, 1, new Uint8Array(0));
    assert.equal(overlay.loopAgeMs(), Number.POSITIVE_INFINITY);
  }
});

test('the data plane loop does not crash on a command with an unknown connection or an invalid address', async (t) => {
  if (!hasPrerequisites(t)) return;
  const netns = addNetns(t, 'h');
  const options = { localPeer, udpPort: 6783, tapName: 'wtap', netnsPath: netns.path };
  const overlay = await startSleeve(options);
  t.after(() => overlay.close());
  const failed: string[] = [];
  overlay.onEvent = (event) => {
    if (event.type === 'failed') failed.push(event.code);
  };
  overlay.confirm(99);
  overlay.handleControl(99, 200, new Uint8Array(5000));
  overlay.stop(99);
  overlay.forgetPeer(77 as PeerName);
  overlay.prepare({
    connId: 5,
    localPeer,
    remotePeer: 2 as PeerName,
    connectionUid: 1n,
    outbound: true,
    localIp: 'fe80::1',
    remoteIp: 'not an address',
    remotePort: 1,
    cipher: 'none',
    sessionKey: null,
  });
  await waitFor(() => failed.length > 0, 'the failed event');
  assert.deepEqual(failed, ['ip-invalid']);
  assert.equal((await overlay.status()).io.loopErrors, 0);
});

test('the sleeve transport opens its TAP device only when `open` is called', async (t) => {
  if (!hasPrerequisites(t)) return;
  const netns = addNetns(t, 'g');
  const options = { localPeer, udpPort: 6783, tapName: 'weave-tap', netnsPath: netns.path };
  const unopened = new SleeveTransport(options, silentLogger);
  await unopened.close();
  await assert.rejects(unopened.open(), { code: 'start-cancelled' });
  const overlay = new SleeveTransport(options, silentLogger);
  t.after(() => overlay.close());
  await overlay.waitUntilLoaded();
  const [, before] = await run(netns, 'ip', 'link', 'show');
  assert.ok(!before.includes('weave-tap'), before);
  await overlay.open();
  const [, after] = await run(netns, 'ip', 'link', 'show');
  assert.ok(after.includes('weave-tap'), after);
});

test('an address guard table reaches a thread that is not open yet, and the lanes', {
  timeout: TEST_TIMEOUT_MS,
}, async (t) => {
  if (!hasPrerequisites(t)) return;
  const table = {
    admins: new Set([localPeer]),
    groups: [{ cidrs: [parseCidr('10.32.0.2/32')], workers: [] }],
  };
  // This transport is never opened. Host a stands in for its lane.
  const primary = new SleeveTransport(
    { localPeer, udpPort: 6783, tapName: 'unused' },
    silentLogger,
  );
  t.after(() => primary.close());
  const refusals: string[] = [];
  const beforeOpen = (overlay: SleeveTransport): void => {
    if (primary.lanes.length > 0) return;
    primary.lanes = [overlay];
    primary.setAddressGuard(table);
    overlay.onAddressRefused = (peer, address) => refusals.push(`${peer} ${address}`);
  };
  const [, b] = await addPair(t, new Uint8Array(32).fill(5), 'aes-256-gcm', { beforeOpen });
  const [code] = await run(b.workload, 'ping', '-c1', '-W1', '10.32.0.1');
  assert.notEqual(code, 0);
  await waitFor(() => refusals.length > 0, 'a refusal');
  assert.equal(refusals[0], '2 10.32.0.2');
  primary.setAddressGuard(null);
  b.workload.ip('neigh', 'flush', 'all');
  await assertReplies(b, '10.32.0.1', 1);
  let reports = 0;
  primary.onAddressRefused = () => reports++;
  for (const peer of [2, 2, 3])
    primary.reportRefusedAddress(peer as PeerName, parseIp('10.32.0.2'));
  assert.equal(reports, 2, 'the reports of several threads share one limit');
});
