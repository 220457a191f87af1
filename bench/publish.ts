#!/usr/bin/env node
/**
 * Implements `npm run bench -- publish`, which compares a published port with a reverse tunnel of
 * OpenSSH between the same hosts. The two take turns, so that background load affects both equally.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import type { Host } from '../test/support/lab/host.ts';
import { Lab } from '../test/support/lab/lab.ts';
import { createPublishedHome, SERVER_ADDRESSES } from '../test/support/lab/published-home.ts';
import { runSync } from '../test/support/shell.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { waitForTcpListener } from './measure/tcp.ts';
import { median } from './report/statistics.ts';
import { formatTargets } from './report/table.ts';
import { atLeast, hasRegression } from './report/verdict.ts';

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '5' },
    check: { type: 'boolean', default: false },
  },
});

/** The home's ports. The server publishes the same numbers, and the tunnel uses the next ones. */
const PORTS = { bulk: 5201, echo: 5301 };
const SSH_PORT = 2222;
const RATIO_LIMITS = { goal: 2, floor: 1 };
const PUBLIC = SERVER_ADDRESSES[4];

const ECHO_SERVICE = `require('net')
  .createServer((socket) => socket.on('error', () => {}).once('data', (data) => socket.end(data)))
  .listen(${PORTS.echo}, '0.0.0.0', 4096)`;
/** Keeps 32 connections in progress, each of which exchanges one byte, and prints their rate. */
const ECHO_CLIENT = `const [, host, port, seconds] = process.argv;
let count = 0;
const next = () => require('net').connect(port, host).on('error', () => {}).on('close', next)
  .once('data', () => count++).write('?');
for (let i = 0; i < 32; i++) next();
setTimeout(() => { console.log(count / seconds); process.exit(); }, seconds * 1000);`;

async function startTunnel(lab: Lab, home: Host, server: Host): Promise<void> {
  const key = join(lab.folder, 'key');
  runSync(['ssh-keygen', '-q', '-t', 'ed25519', '-N', '', '-f', key]);
  mkdirSync('/run/sshd', { recursive: true });
  const toOptions = (all: string[]): string[] => all.flatMap((option) => ['-o', option]);
  const sshd = runSync(['sh', '-c', 'command -v sshd']).trim();
  const settings = toOptions([
    ...[`HostKey=${key}`, `AuthorizedKeysFile=${key}.pub`, 'StrictModes=no', 'PidFile=none'],
    ...['GatewayPorts=yes', 'UsePAM=yes', 'AuthenticationMethods=publickey'],
  ]);
  const argv = [sshd, '-De', '-f', '/dev/null', '-p', `${SSH_PORT}`, ...settings];
  const daemon = lab.start(server.netns, argv, { label: 'sshd' });
  await waitForTcpListener('sshd', daemon, SSH_PORT);
  const ports = Object.values(PORTS);
  lab.start(
    home.netns,
    [
      ...['ssh', '-NT', '-F', '/dev/null', '-i', key, '-p', `${SSH_PORT}`],
      ...['-c', 'aes256-gcm@openssh.com'],
      ...toOptions(['StrictHostKeyChecking=no', 'UserKnownHostsFile=/dev/null', 'BatchMode=yes']),
      ...ports.flatMap((port) => ['-R', `0.0.0.0:${port + 1}:127.0.0.1:${port}`]),
      server.address,
    ],
    { label: 'ssh' },
  );
  for (const port of ports) await waitForTcpListener('tunnel', daemon, port + 1);
}

console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
console.log(runSync(['sh', '-c', 'ssh -V 2>&1']).trim());
using lab = new Lab();
const { home, server, client } = await createPublishedHome(lab);
const run = async (...argv: string[]): Promise<string> => {
  const timeoutMs = Number(values.seconds) * 1000 + 30_000;
  const { code, stdout, stderr } = await lab.exec(client, argv, { timeoutMs });
  if (code !== 0) throw new Error(`${argv[0]} failed: ${stderr}${stdout}`);
  return stdout;
};
const services = { bulk: ['iperf3', '-s'], echo: [process.execPath, '-e', ECHO_SERVICE] };
for (const name of ['bulk', 'echo'] as const) {
  const port = PORTS[name];
  await waitForTcpListener(name, lab.start(home.netns, services[name], { label: name }), port);
  await home.weaveOk('publish', `${server.nickname}:${port}`, `${home.nickname}:${port}`);
}
await startTunnel(lab, home, server);
const transfer = async (offset: number, ...flags: string[]): Promise<number> => {
  const target = ['-c', PUBLIC, '-p', `${PORTS.bulk + offset}`];
  const { end } = JSON.parse(await run('iperf3', '-J', '-t', values.seconds, ...target, ...flags));
  return end.sum_received.bits_per_second / 1e6;
};
const tests: Record<string, (offset: number) => Promise<number>> = {
  'upload, Mbit/s': (offset) => transfer(offset),
  'download, Mbit/s': (offset) => transfer(offset, '-R'),
  'connections per second': async (offset) => {
    const words = [PUBLIC, `${PORTS.echo + offset}`, values.seconds];
    return Number(await run(process.execPath, '-e', ECHO_CLIENT, ...words));
  },
};
const targets = [];
for (const [what, measure] of Object.entries(tests)) {
  const ratios: number[] = [];
  for (let round = 1; round <= Number(values.rounds); round++) {
    const [ours, tunnel] = [await measure(0), await measure(1)];
    console.log(`${what}: Weave Net ${ours.toFixed(0)}, OpenSSH ${tunnel.toFixed(0)}`);
    ratios.push(ours / tunnel);
  }
  targets.push(atLeast(`${what}, relative to OpenSSH`, RATIO_LIMITS, median(ratios)));
}
console.log(formatTargets(targets));
if (values.check && hasRegression(targets)) process.exitCode = 1;
