/**
 * Tests the data plane in user-mode Linux on a host with IPv6 disabled (`ipv6.disable=1`).
 *
 * @tools user-mode-linux
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { requireUserModeLinux } from '../../../support/lab/user-mode-linux.ts';

const TIMEOUT_MS = 120_000;

const PROGRAM = `
import { SleeveTransport } from '${new URL('../../../../fastdp/io/sleeve-transport.ts', import.meta.url)}';
const say = (text) => console.log('log: ' + text);
const log = { error: say, warn: say, info: say, debug: () => {} };
const overlay = new SleeveTransport({ localPeer: 1, udpPort: 6783, tapName: 'wtap' }, log);
await overlay.open();
overlay.onEvent = async ({ type, code }) => {
  console.log([type, code].join(' '));
  const { offloads } = await overlay.status();
  console.log('faults: ' + offloads.filter(({ failed }) => failed).length);
  await overlay.close();
};
const common = { localPeer: 1, remotePeer: 2, connectionUid: 1n, outbound: true, remotePort: 6783 };
const clear = { cipher: 'none', sessionKey: null };
overlay.prepare({ ...common, ...clear, connId: 1, localIp: '192.0.2.1', remoteIp: '192.0.2.2' });
overlay.prepare({ ...common, ...clear, connId: 2, localIp: 'fd00::1', remoteIp: 'fd00::2' });
`;

test('a host without IPv6 logs one notice and continues over IPv4', async (t) => {
  const uml = requireUserModeLinux(t);
  if (uml === null) return;
  const deps = ['lib/crc-ccitt.ko', 'drivers/net/tun.ko', 'net/ipv6/ipv6.ko disable=1'];
  const script = [
    ...deps.map((module) => `insmod ${uml.modules}/kernel/${module}`),
    `cat > /run/program.mjs <<'END'${PROGRAM}END`,
    `${process.execPath} /run/program.mjs 2>&1`,
  ];
  const output = (await uml.run(script.join('\n'), TIMEOUT_MS)).replaceAll('\r', '');
  const lines = output.split('\n').filter((line) => /^(log|failed|faults)/.test(line));
  assert.deepEqual(
    lines,
    [
      'log: IPv6 is not available on this host; connecting to peers over IPv4 only',
      'failed no-udp-socket',
      'faults: 0',
    ],
    output,
  );
});
