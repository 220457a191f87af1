/**
 * `npm start -- --demo`: two network namespaces act as hosts, each with a router and a workload,
 * and the workloads exchange traffic over the encrypted overlay.
 *
 *   host1 (the namespace of this process)      host2
 *   weaver, bridge weave                       weaver, bridge weave
 *     | workload client                          | workload web
 *   eth0 192.0.2.1/24 -------- veth -------- eth0 192.0.2.2/24
 *
 * run-demo.mjs starts this program in namespaces of its own. All files are on a private tmpfs, so
 * everything disappears when this process exits.
 */
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import {
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { type AddressInfo, connect, type Server } from 'node:net';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { createHttpTransport } from '../lib/api/io/http-transport.ts';
import { RouterClient } from '../lib/api/router-client.ts';
import { generateNetworkPassword } from '../lib/core/crypto/network-password.ts';
import { errorText } from '../lib/core/errors.ts';

const dist = dirname(import.meta.dirname);
const CONNECT_TIMEOUT_MS = 60_000;
const DASHBOARD_PORT = 6782;

const HOSTS = ['host1', 'host2'] as const;
type Host = (typeof HOSTS)[number];
type Argv = readonly [program: string, ...args: string[]];

const UNDERLAY = { host1: '192.0.2.1', host2: '192.0.2.2' };
const hostFilePath = (host: Host, name: string): string => join('/run', host, name);

/** Returns the command's output, and throws if the command fails. */
async function run(...[program, ...args]: Argv): Promise<string> {
  return (await promisify(execFile)(program, args)).stdout.trimEnd();
}

/** Returns the command line that runs a script from `dist/` in a network namespace. */
function nodeIn(netns: string, script: string, ...args: string[]): Argv {
  const argv: Argv = [process.execPath, join(dist, script), ...args];
  return netns === 'host1' ? argv : ['ip', 'netns', 'exec', netns, ...argv];
}

function background([program, ...args]: Argv, output: number | 'ignore' = 'ignore') {
  return spawn(program, args, { stdio: ['ignore', output, output] });
}

const weave = (host: Host, ...args: string[]): Promise<string> =>
  run(...nodeIn(host, 'cli/weave.js', `--socket=${hostFilePath(host, 'weave.sock')}`, ...args));

const workload = (netns: string, ...args: string[]): Argv =>
  nodeIn(netns, 'scripts/demo-workload.js', ...args);

/**
 * Mounts a private /run and /etc, so that the routers cannot read this machine's settings or edit
 * its files. The new /etc has a symlink to each entry of the real /etc, except for the entries that
 * routers use.
 */
async function isolateFiles(): Promise<void> {
  await run('mount', '-t', 'tmpfs', 'tmpfs', '/run');
  await run('mount', '-t', 'sysfs', 'sysfs', '/sys');
  mkdirSync('/run/etc');
  await run('mount', '--rbind', '/etc', '/run/etc');
  await run('mount', '-t', 'tmpfs', 'tmpfs', '/etc');
  for (const entry of readdirSync('/run/etc', { withFileTypes: true })) {
    if (['hosts', 'netns', 'resolv.conf', 'weave'].includes(entry.name)) continue;
    const path = join('/run/etc', entry.name);
    symlinkSync(entry.isSymbolicLink() ? readlinkSync(path) : path, join('/etc', entry.name));
  }
  writeFileSync('/etc/hosts', '127.0.0.1 localhost\n');
  // The demo sends no DNS queries, but a router without an upstream resolver shows a warning.
  writeFileSync('/etc/resolv.conf', 'nameserver 192.0.2.53\n');
}

async function createHosts(): Promise<void> {
  for (const netns of ['host2', 'client', 'web']) await run('ip', 'netns', 'add', netns);
  await run('ip', 'link', 'add', 'eth0', 'type', 'veth', 'peer', 'name', 'eth0', 'netns', 'host2');
  for (const host of HOSTS) {
    const ip: Argv = host === 'host1' ? ['ip'] : ['ip', '-n', host];
    await run(...ip, 'address', 'add', `${UNDERLAY[host]}/24`, 'dev', 'eth0');
    for (const link of ['lo', 'eth0']) await run(...ip, 'link', 'set', link, 'up');
  }
}

/** Starts a router and waits until it is connected to the other router. */
async function startRouter(host: Host, password: string): Promise<void> {
  mkdirSync(hostFilePath(host, ''));
  writeFileSync(hostFilePath(host, 'password'), `${password}\n`, { mode: 0o600 });
  const options = [
    `--name=82:00:00:00:00:0${HOSTS.indexOf(host) + 1}`,
    `--nickname=${host}`,
    `--password-file=${hostFilePath(host, 'password')}`,
    `--db-prefix=${hostFilePath(host, 'weave')}`,
    `--socket=${hostFilePath(host, 'weave.sock')}`,
    ...['--docker-api=', '--plugin=false'],
    ...(host === 'host2' ? [UNDERLAY.host1] : []),
  ];
  const log = hostFilePath(host, 'weave.log');
  const child = background(nodeIn(host, 'router/main.js', ...options), openSync(log, 'w'));
  const router = new RouterClient(
    createHttpTransport([{ kind: 'unix', path: hostFilePath(host, 'weave.sock') }]),
  );
  const deadlineMs = performance.now() + CONNECT_TIMEOUT_MS;
  while (child.exitCode === null && performance.now() < deadlineMs) {
    const report = await router.report().catch(() => null);
    if (report?.connections.some(({ state }) => state === 'established')) return;
    await sleep(100);
  }
  const what = child.exitCode === null ? 'did not connect' : 'exited';
  throw new Error(`the router on ${host} ${what}. Its log:\n${readFileSync(log, 'utf8')}`);
}

/** Runs a `weave` command, and prints the command line and its output. */
async function show(host: Host, ...args: string[]): Promise<string> {
  const output = await weave(host, ...args);
  console.log(`${host}# weave ${args.join(' ')}\n${output}`);
  return output;
}

/** Forwards connections from the user's browser to the dashboard of host1. */
function forwardToDashboard(server: Server): void {
  server.on('connection', (browser) => {
    const dashboard = connect(DASHBOARD_PORT, '127.0.0.1');
    browser.on('error', () => dashboard.destroy());
    dashboard.on('error', () => browser.destroy());
    browser.pipe(dashboard).pipe(browser);
  });
}

/**
 * Runs the demo.
 * @param server The socket on which the user's browser reaches the dashboard. It listens in the
 *   user's network namespace, and is undefined unless `--keep` was given.
 */
async function demo(server: Server | undefined): Promise<void> {
  if (server !== undefined) forwardToDashboard(server);
  console.log('Starting two hosts in network namespaces, each with a router and a workload …\n');
  await isolateFiles();
  await createHosts();
  const password = generateNetworkPassword({ bytes: randomBytes });
  await Promise.all(HOSTS.map((host) => startRouter(host, password)));
  await show('host1', 'status', 'connections');
  const client = await show('host1', 'attach', 'client');
  const web = await show('host2', 'attach', 'web');
  background(workload('web', 'serve'));
  console.log(`\nFrom client (${client}) to web (${web}), over the encrypted overlay:`);
  console.log(await run(...workload('client', 'measure', web)));
  if (server === undefined) {
    console.log(
      `\nThe demo has finished. To explore its dashboard, run: ${process.env['DEMO_COMMAND']} --keep`,
    );
    process.exit(0);
  }
  background(workload('client', 'trickle', web));
  const { port } = server.address() as AddressInfo;
  console.log(`\nDashboard:   http://127.0.0.1:${port}\nPress Ctrl+C to remove the two hosts.`);
}

// Refuse to run outside the demo's private namespaces. The demo mounts a tmpfs on /run, which would
// otherwise hide the real machine's /run.
if (process.pid !== 1 || process.send === undefined) {
  console.error('Start the demo with: npm start -- --demo');
  process.exit(1);
}
process.on('disconnect', () => process.exit(0));
process.send('ready');
const [, server] = await once(process, 'message');
await demo(server).catch((error: unknown) => {
  console.error(`The demo failed: ${errorText(error)}`);
  process.exit(1);
});
