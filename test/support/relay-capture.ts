/**
 * Checks what a relay can read of the traffic that it forwards. The underlay is a trusted subnet,
 * so there is no hop-by-hop encryption and a capture shows exactly what the relay sees.
 *
 *   w1 ── [h1] ── [h2: tcpdump] ── [h3] ── w3
 */
import assert from 'node:assert/strict';
import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import type { Host } from './lab/host.ts';
import type { Workload } from './lab/workload.ts';
import { waitFor } from './wait.ts';

export const TRUSTED = ['--trusted-subnets', '198.51.100.0/24'];
/** The ping payload pattern, which is `marker of two w` in hex. */
const MARKER = '6d61726b6572206f662074776f2077';
export const PINGS = 50;

/**
 * Pings through the relay, asserts that no ping is lost, and returns how often the marker appears
 * in the relay's capture.
 */
export async function countMarkers(relay: Host, from: Workload, to: Workload): Promise<number> {
  const file = join(relay.folder, 'relayed.pcap');
  const argv = ['tcpdump', '-U', '--immediate-mode', '-p', '-i', 'eth0', '-w', file];
  const capture = relay.lab.start(relay.netns, argv, { label: 'tcpdump' });
  await waitFor('tcpdump', 10_000, async () =>
    readFileSync(capture.logPath, 'utf8').includes('listening on'),
  );
  const options = { count: PINGS, intervalSeconds: 0.02, pattern: MARKER };
  const { sent, received, output } = await from.ping(to.address, options);
  assert.deepEqual([sent, received], [PINGS, PINGS], output);
  // tcpdump discards the packets that it has not read when it is interrupted.
  await waitFor('the captured pings', 10_000, () => statSync(file).size > 4 * PINGS * 100);
  capture.kill('SIGINT');
  await capture.ended;
  const captured = readFileSync(file);
  return captured.toString('hex').split(MARKER).length - 1;
}

/** Waits until `weave trace` prints `text` on both endpoints. */
export async function waitTrace(ends: readonly [Host, Host], text: string): Promise<void> {
  const [first, last] = ends;
  for (const host of ends) {
    await waitFor(`"${text}" at ${host.label}`, 20_000, async () =>
      (await host.weave('trace', first.nickname, last.nickname)).stdout.includes(text),
    );
  }
}
