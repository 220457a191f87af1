/**
 * Tests the data path with each cipher and offload mode over a link that drops and reorders
 * packets. No data may be corrupted, and retransmitted data must arrive.
 *
 *   w1 10.40.0.1 ── [h1] ══ loses 1 %, reorders 2 % ══ [h2] ── 10.40.0.2 w2
 *
 * WEAVE_TRANSFER_BYTES sets the length of each TCP stream; `npm run soak -- transfers` sends more.
 *
 * @tools socat tcpdump
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { attachWorkloadPerHost, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Lab } from '../../support/lab/lab.ts';
import { hostsOnLossyLink } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.ts';
import { searchSize } from '../../support/thoroughness.ts';
import {
  CIPHERS,
  dataPlaneOf,
  ENGINES,
  LOSSY_LINK_RATES,
  transfer,
  transferLimitMs,
} from '../../support/traffic/transfers.ts';
import type { GroupsResult } from '../../support/traffic/udp-groups.ts';
import { vlanPing } from '../../support/traffic/vlan-ping.ts';
import { waitFor } from '../../support/wait.ts';

const TRANSFER_BYTES = Number(process.env['WEAVE_TRANSFER_BYTES'] ?? searchSize(4, 16) * 1024 ** 2);
const TRANSFER_LIMIT_MS = transferLimitMs(TRANSFER_BYTES);
const TOOLS = ['nft', 'ping', 'tcpdump', 'socat'];
/** Offloads that the kernel may not support. */
const OPTIONAL_OFFLOADS = ['tap-udp'];

/** Checks that the report and metrics show the expected offloads. */
async function checkEngine(host: Host, engine: string): Promise<void> {
  const { offloads } = await dataPlaneOf(host);
  const isOff = engine === 'no offloads';
  for (const { name, enabled } of offloads) {
    if (!OPTIONAL_OFFLOADS.includes(name)) assert.equal(enabled, !isOff, name);
  }
  const { body } = await host.api('GET', '/metrics');
  assert.ok(body.includes(`weave_offload_enabled{offload="udp-segment"} ${isOff ? 0 : 1}\n`), body);
}

async function checkTransfer(from: Workload, to: Workload, port: string): Promise<void> {
  const options = { port, bytes: TRANSFER_BYTES, limitMs: TRANSFER_LIMIT_MS };
  const { sent, received } = await transfer(from, to, options);
  assert.deepEqual(received, { bytes: TRANSFER_BYTES, sha256: sent.sha256 });
}

async function echoSizes(from: Workload, host: string, range: readonly number[]): Promise<void> {
  const args = [host, '5010', ...range.map(String)];
  const result = await from.agentResult<object>(60_000, 'sizes', ...args);
  const { missing, changed } = result as { missing: number[]; changed: number[] };
  assert.deepEqual({ missing, changed }, { missing: [], changed: [] });
}

async function exchangeGroups(from: Workload, host: string): Promise<void> {
  const { changed } = await from.agentResult<GroupsResult>(60_000, 'groups', host, '5010');
  assert.equal(changed, 0);
}

async function exercise(t: TestContext, w1: Workload, w2: Workload): Promise<void> {
  await waitFor('first reply', 10_000, () => w1.reaches(w2.address));
  await Promise.all([checkTransfer(w1, w2, '5001'), checkTransfer(w2, w1, '5002')]);
  w2.agent('echo', '5010');
  await echoSizes(w1, w2.address, [1, 9000, 61]);
  await echoSizes(w1, w2.address, [1300, 1420, 1]);
  await exchangeGroups(w1, w2.address);
  const { lab } = w1.host;
  lab.ip(w1.netns, ['addr add fd00:40::1/64 dev ethwe nodad']);
  lab.ip(w2.netns, ['addr add fd00:40::2/64 dev ethwe nodad']);
  await waitFor('first reply over IPv6', 10_000, () => w1.reaches('fd00:40::2'));
  await echoSizes(w1, 'fd00:40::2', [1, 9000, 251]);
  await exchangeGroups(w1, 'fd00:40::2');
  await vlanPing(t, w1, w2);
}

/** The default combinations, which cover each cipher once. `--thorough` runs all of them. */
const DEFAULT_PAIRS = ['aes-256-gcm, offloads', 'nacl, offloads', 'plain, no offloads'];
const PAIRS = Object.entries(CIPHERS).flatMap(([cipher, { sealed, args }]) =>
  Object.entries(ENGINES).map(([engine, engineArgs], index) => {
    return { cipher, engine, sealed, args: [...args, ...engineArgs], seed: index + 1 };
  }),
);

for (const { cipher, engine, sealed, args, seed } of PAIRS) {
  const pair = `${cipher}, ${engine}`;
  if (searchSize(1, 2) === 1 && !DEFAULT_PAIRS.includes(pair)) continue;
  test(`data arrives intact over a lossy, reordering link (${pair})`, async (t) => {
    if (!requireTun(t) || !requireNetns(t)) return;
    if (!TOOLS.every((tool) => requireTool(t, tool))) return;
    const lab = Lab.forTest(t);
    await lab.withLogsOnFailure(t, async () => {
      const hosts = await hostsOnLossyLink(lab, { seed, ...LOSSY_LINK_RATES });
      const password = sealed ? { password: PASSWORD } : {};
      await startMesh(hosts, { ...password, args });
      const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
      for (const host of hosts) await checkEngine(host, engine);
      await exercise(t, w1, w2);
      for (const host of hosts) {
        const { drops } = await dataPlaneOf(host);
        assert.equal(drops['forged'], 0);
        assert.equal(drops['tap-refused'], 0);
      }
    });
  });
}
