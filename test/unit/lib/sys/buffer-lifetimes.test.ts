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
import { requireBpf } from '../../../support/requirements.ts';
import type { Scenario } from './buffer-lifetimes-agent.ts';
import { addNetns, sysctl } from './netns-lab.ts';

const AGENT = fileURLToPath(new URL('./buffer-lifetimes-agent.ts', import.meta.url));
/** Without inlining, the start of the collections does not deoptimise the spy's callers. */
const FLAGS = [
  ...['--expose-gc', '--no-concurrent-array-buffer-sweeping', '--no-concurrent-recompilation'],
  ...['--no-lazy-feedback-allocation', '--no-maglev', '--no-turbo-inlining'],
];
const ENVIRONMENT = {
  ...process.env,
  GLIBC_TUNABLES: 'glibc.malloc.perturb=165:glibc.malloc.tcache_count=0',
  UV_THREADPOOL_SIZE: '1',
};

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

test('the scenarios detect a call that holds only the address of a buffer', (t) => {
  assert.throws(() => runScenario(t, 'control'), /used freed memory/);
});

for (const [scenario, subject] of Object.entries(SUBJECTS)) {
  test(`the buffers of ${subject} survive a garbage collection before the C call`, (t) => {
    if (scenario !== 'bpf' || requireBpf(t)) runScenario(t, scenario);
  });
}
