/**
 * Checks that no buffer is freed while C code or the kernel can still use its address. Each
 * scenario runs optimised code, collects garbage before every C call, and checks the call's effect.
 * glibc overwrites freed memory, so a call that uses a freed buffer has the wrong effect.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { requireBpf } from '../../../support/requirements.js';
import type { Scenario } from './buffer-lifetimes-agent.js';
import { addNetns, sysctl } from './netns-lab.js';

const AGENT = fileURLToPath(new URL('./buffer-lifetimes-agent.js', import.meta.url));
const FLAGS = ['--expose-gc', '--no-concurrent-array-buffer-sweeping'];
const ENVIRONMENT = {
  ...process.env,
  GLIBC_TUNABLES: 'glibc.malloc.perturb=165:glibc.malloc.tcache_count=0',
  UV_THREADPOOL_SIZE: '1',
};
/** In Node.js 24, V8 does not optimise a first call, so the scenarios could not fail. */
const skip = !process.version.startsWith('v20.') && 'forcing optimisation requires Node.js 20';

const SUBJECTS: Record<Exclude<Scenario, 'control'>, string> = {
  heartbeat: 'VXLAN heartbeats',
  offloads: 'UDP batches and TAP frames',
  ciphers: 'ciphers',
  bpf: 'eBPF maps and programs',
  socketFilter: 'socket filters',
  socketOptions: 'socket options',
  socketAddresses: 'socket addresses',
  ioctls: 'interface ioctls',
  rawPacket: 'raw packets',
  rawFrame: 'raw frames',
  ping: 'ICMP echo requests',
  nftables: 'nftables transactions',
  threadPool: 'calls on the thread pool',
};

function runScenario(t: TestContext, scenario: string): void {
  const { name } = addNetns(t, 'gc');
  // An injected frame has no route yet, and the kernel would drop its loopback addresses.
  sysctl(name, 'net.ipv4.conf.lo.route_localnet', '1');
  sysctl(name, 'net.ipv4.conf.lo.accept_local', '1');
  const argv = ['netns', 'exec', name, process.execPath, ...FLAGS, AGENT, scenario];
  const { status, signal, stderr } = spawnSync('ip', argv, { env: ENVIRONMENT, encoding: 'utf8' });
  assert.equal(signal ?? status, 0, stderr);
}

test('the scenarios detect a call that holds only the address of a buffer', { skip }, (t) => {
  assert.throws(() => runScenario(t, 'control'), /used freed memory/);
});

for (const [scenario, subject] of Object.entries(SUBJECTS)) {
  test(`the buffers of ${subject} survive a garbage collection before the C call`, {
    skip,
  }, (t) => {
    if (scenario !== 'bpf' || requireBpf(t)) runScenario(t, scenario);
  });
}
