/**
 * Tests the offload self-test, first with simulated packet exchanges and then against real kernels.
 *
 * @suite ci
 * @tools user-mode-linux
 */
import assert from 'node:assert/strict';
import { readdirSync, readlinkSync } from 'node:fs';
import { test } from 'node:test';
import { runOffloadSelfTest } from '../../../../fastdp/io/offload-self-test.ts';
import {
  findPacketMismatch,
  makeTestFrame,
  makeTestSegments,
  type TestPacket,
  verifyTapOffloads,
  verifyUdpOffloads,
} from '../../../../fastdp/io/offload-self-test-traffic.ts';
import {
  OFFLOAD_NAMES,
  type OffloadName,
  OffloadStateTracker,
} from '../../../../fastdp/io/offload-state-tracker.ts';
import { PartialChecksum } from '../../../../fastdp/packet/partial-checksum.ts';
import { TCP, UDP } from '../../../../fastdp/packet/transport-protocol.ts';
import { requireUserModeLinux } from '../../../support/lab/user-mode-linux.ts';
import { requireNetns, requireTun } from '../../../support/requirements.ts';

const copies = (sent: readonly TestPacket[]): TestPacket[] => sent.map((bytes) => bytes.slice());
const swapped = (sent: readonly TestPacket[]): TestPacket[] => [...copies(sent)].reverse();
const shortened = (sent: readonly TestPacket[]): TestPacket[] => copies(sent).slice(1);
const flipped = (sent: readonly TestPacket[]): TestPacket[] => {
  const out = copies(sent);
  const last = out.at(-1) as TestPacket;
  last[last.length - 1] = (last[last.length - 1] as number) ^ 1;
  return out;
};
/** Simulates a correct kernel by completing the checksum of each frame. */
const completed = (sent: readonly TestPacket[]): TestPacket[] => {
  const open = new PartialChecksum();
  return copies(sent).map((frame) => {
    open.complete(frame, 0, frame.length);
    return frame;
  });
};
const isSingle = (sent: readonly TestPacket[]): boolean => sent.length === 1;
const isUdp = ([frame]: readonly TestPacket[]): boolean =>
  frame?.[frame[12] === 0x86 ? 20 : 23] === UDP.protocol;

function off(offloads: OffloadStateTracker): OffloadName[] {
  return OFFLOAD_NAMES.filter((name) => !offloads.isEnabled(name));
}

test('the offload self-test disables only the UDP offload that corrupts, drops or reorders datagrams', () => {
  const good = { sendWithoutGro: copies, sendWithGro: copies };
  const cases: [Parameters<typeof verifyUdpOffloads>[1], OffloadName[]][] = [
    [good, []],
    [{ ...good, sendWithoutGro: flipped }, ['udp-segment']],
    [{ ...good, sendWithoutGro: () => [] }, ['udp-segment']],
    [{ ...good, sendWithGro: shortened }, ['udp-gro']],
    [{ ...good, sendWithGro: swapped }, ['udp-gro']],
    [{ sendWithoutGro: swapped, sendWithGro: flipped }, ['udp-segment', 'udp-gro']],
  ];
  for (const [exchanges, expected] of cases) {
    const offloads = new OffloadStateTracker();
    verifyUdpOffloads(offloads, exchanges);
    assert.deepEqual(off(offloads), expected);
    assert.ok(offloads.status().every(({ failed, enabled }) => failed === !enabled));
  }
  const offloads = new OffloadStateTracker(['udp-segment']);
  const asked: boolean[] = [];
  const joined = (sent: readonly TestPacket[], grouped: boolean): TestPacket[] => {
    asked.push(grouped);
    return copies(sent);
  };
  verifyUdpOffloads(offloads, {
    sendWithoutGro: () => assert.fail('called although disabled'),
    sendWithGro: joined,
  });
  assert.deepEqual(asked, [false]);
});

test('the offload self-test disables only the TAP offloads that the device handles incorrectly', () => {
  const good = { sendToPlainTap: completed, sendToOffloadingTap: completed };
  const all: OffloadName[] = ['tap-checksum', 'tap-segmentation', 'tap-join', 'tap-udp'];
  const cases: [Parameters<typeof verifyTapOffloads>[1], OffloadName[]][] = [
    [good, []],
    [{ ...good, sendToPlainTap: copies }, all],
    [
      { ...good, sendToPlainTap: (sent) => (isSingle(sent) ? completed(sent) : flipped(sent)) },
      ['tap-join', 'tap-udp'],
    ],
    [{ ...good, sendToOffloadingTap: shortened }, ['tap-segmentation', 'tap-udp']],
    [
      {
        ...good,
        sendToOffloadingTap: (sent) => (sent[0]?.[12] === 0x86 ? flipped(sent) : copies(sent)),
      },
      ['tap-segmentation', 'tap-udp'],
    ],
    [
      {
        ...good,
        sendToPlainTap: (sent) =>
          isUdp(sent) && !isSingle(sent) ? swapped(sent) : completed(sent),
      },
      ['tap-udp'],
    ],
    [
      { ...good, sendToOffloadingTap: (sent) => (isUdp(sent) ? flipped(sent) : copies(sent)) },
      ['tap-udp'],
    ],
  ];
  for (const [exchanges, expected] of cases) {
    const offloads = new OffloadStateTracker();
    verifyTapOffloads(offloads, exchanges);
    assert.deepEqual(off(offloads), expected);
  }
  const plain = new OffloadStateTracker(['tap-checksum']);
  const never = (): TestPacket[] => assert.fail('called although disabled');
  verifyTapOffloads(plain, { sendToPlainTap: never, sendToOffloadingTap: never });
});

test('a self-test failure reports which packet was lost, truncated or corrupted', () => {
  const sent = makeTestSegments(false, TCP);
  assert.equal(findPacketMismatch(sent, copies(sent)), null);
  assert.equal(findPacketMismatch(sent, sent.slice(1)), '19 of 20 test packets arrived');
  assert.match(
    String(findPacketMismatch(sent, flipped(sent))),
    /^test packet 19 was corrupted at byte \d+$/,
  );
  assert.match(
    String(findPacketMismatch(sent, swapped(sent))),
    /^test packet 0 arrived with 387 bytes instead of 1255$/,
  );
  const offloads = new OffloadStateTracker();
  verifyTapOffloads(offloads, { sendToPlainTap: copies, sendToOffloadingTap: copies });
  const [checksum] = offloads.status().filter(({ name }) => name === 'tap-checksum');
  assert.match(
    checksum?.reason ?? '',
    /^self-test failed over IPv4: test packet 0 was corrupted at byte 4/,
  );
  const open = new PartialChecksum();
  for (const isIpv6 of [false, true]) {
    const frame = makeTestFrame(isIpv6, UDP, 1, true);
    open.complete(frame, 0, frame.length);
    assert.deepEqual(frame, makeTestFrame(isIpv6, UDP, 1));
  }
});

test('the offload self-test passes on the running kernel and leaks no file descriptors', (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const here = readlinkSync('/proc/thread-self/ns/net');
  const before = readdirSync('/proc/self/fd').length;
  const offloads = new OffloadStateTracker();
  const startedMs = performance.now();
  const end = runOffloadSelfTest(offloads);
  t.diagnostic(`took ${(performance.now() - startedMs).toFixed(0)} ms`);
  for (const { name, enabled, reason } of offloads.status()) {
    assert.equal(enabled, true, `${name}: ${reason}`);
    assert.equal(reason, 'passed the self-test', name);
  }
  end();
  assert.equal(readdirSync('/proc/self/fd').length, before);
  assert.equal(readlinkSync('/proc/thread-self/ns/net'), here);
});

/** A script that prints the status of each offload on the kernel that runs it. */
const PROGRAM = `
import { OffloadStateTracker } from '${new URL('../../../../fastdp/io/offload-state-tracker.ts', import.meta.url)}';
import { runOffloadSelfTest } from '${new URL('../../../../fastdp/io/offload-self-test.ts', import.meta.url)}';
import { TapDevice } from '${new URL('../../../../fastdp/io/tap-device.ts', import.meta.url)}';
const offloads = new OffloadStateTracker();
runOffloadSelfTest(offloads)();
new TapDevice({ name: 'wtap', persist: false, offloads }, () => {}).close();
for (const { name, reason, failed } of offloads.status()) console.log([name, failed, reason].join(" "));
`;
const TAP_MODULES = [
  ...['drivers/net/tun', 'lib/crc-ccitt', 'net/ipv6/ipv6'],
  ...['net/llc/llc', 'net/802/stp', 'net/bridge/bridge'],
];

test('on Linux 6.1, TAP UDP segmentation offload is reported as unsupported rather than failed', async (t) => {
  const uml = requireUserModeLinux(t);
  if (uml === null) return;
  if (!/\/6\.1\.[^/]+$/.test(uml.modules)) return t.skip('needs User-mode Linux 6.1');
  const script = [
    ...TAP_MODULES.map((name) => `insmod ${uml.modules}/kernel/${name}.ko`),
    `cat > /run/program.mjs <<'END'${PROGRAM}END`,
    `${process.execPath} /run/program.mjs`,
  ];
  const output = (await uml.run(script.join('\n'), 120_000)).replaceAll('\r', '');
  assert.ok(output.includes('tap-join false passed the self-test\n'), output);
  assert.ok(output.includes('tap-udp false requires Linux 6.2 or later\n'), output);
});

test('segmentation is not reported as tested if broken coalescing prevented its test', () => {
  const offloads = new OffloadStateTracker();
  const sendToPlainTap = (sent: readonly TestPacket[]): TestPacket[] =>
    isSingle(sent) || isUdp(sent) ? completed(sent) : flipped(sent);
  verifyTapOffloads(offloads, { sendToPlainTap, sendToOffloadingTap: completed });
  const passed = offloads.status().filter(({ reason }) => reason === 'passed the self-test');
  assert.deepEqual(
    passed.map(({ name }) => name),
    ['tap-checksum', 'tap-udp'],
  );
  assert.deepEqual(off(offloads), ['tap-join']);
});
