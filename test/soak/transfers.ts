#!/usr/bin/env node
/**
 * Runs long bidirectional TCP transfers over a link with 1% loss and 2% reordering, and checks that
 * the data arrives intact. Every cipher and data path variant is tested. The ciphers that carry GSO
 * frames whole are also tested on a link that is good enough for that. Requires root.
 *
 *    node test/soak/transfers.ts [--gib 1] [--cipher NAME,…] [--engine NAME,…] [--seed 1]
 *
 *    w1 10.40.0.1 ── [h1] ══ 1% loss, 2% reordering ══ [h2] ── 10.40.0.2 w2
 */
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { loadAndTestAegisBackend } from '../../lib/sys/crypto/load-aead.ts';
import { attachWorkloadPerHost, PASSWORD, startMesh } from '../support/e2e.ts';
import { Lab } from '../support/lab/lab.ts';
import { hostsOnLossyLink } from '../support/lab/topologies.ts';
import type { Workload } from '../support/lab/workload.ts';
import {
  CIPHERS as COMMON_CIPHERS,
  dataPlaneOf,
  ENGINES,
  GOOD_LINK_RATES,
  LOSSY_LINK_RATES,
  type Transfer,
  transfer,
  transferLimitMs,
} from '../support/traffic/transfers.ts';
import { waitFor } from '../support/wait.ts';

const GIB = 2 ** 30;
const PORT = '5001';
/**
 * The data plane's drop counters that must stay at zero. Packet loss and reordering alone cannot
 * cause these drops, so any of them indicates a bug in the router.
 */
const FAULT_DROPS = ['forged', 'replayed', 'epoch-unknown', 'tap-refused'];

const AEAD_CIPHERS = ['aes-256-gcm', 'chacha20-poly1305'];
if (loadAndTestAegisBackend() === null) console.log('Skipping AEGIS-256, which is not built.');
else AEAD_CIPHERS.push('aegis-256');
const CIPHERS: typeof COMMON_CIPHERS = {
  ...COMMON_CIPHERS,
  ...Object.fromEntries(
    AEAD_CIPHERS.map((name) => [name, { sealed: true, args: ['--cipher', name] }]),
  ),
};
const WHOLE_FRAMES = 'whole frames';
const VARIANTS = [...Object.keys(ENGINES), WHOLE_FRAMES];

const { values } = parseProgramOptions({
  options: {
    gib: { type: 'string', default: '1' },
    cipher: { type: 'string', default: Object.keys(CIPHERS).join(',') },
    engine: { type: 'string', default: VARIANTS.join(',') },
    seed: { type: 'string', default: '1' },
  },
});
const bytes = Math.round(Number(values.gib) * GIB);
const ciphers = values.cipher.split(',');
const engines = values.engine.split(',');
const isKnown =
  ciphers.every((name) => Object.hasOwn(CIPHERS, name)) &&
  engines.every((name) => VARIANTS.includes(name));
if (!(bytes >= 1) || !isKnown || !/^\d{1,9}$/.test(values.seed)) {
  console.error(
    `usage: transfers [--gib N] [--cipher ${Object.keys(CIPHERS).join(',')}] ` +
      `[--engine '${VARIANTS.join(',')}'] [--seed N]`,
  );
  process.exit(2);
}

/**
 * Returns an error message if the data was truncated or corrupted, or null if it arrived intact.
 */
function transferError({ sent, received }: Transfer): string | null {
  if (received.bytes !== sent.bytes)
    return `only ${received.bytes} of ${sent.bytes} bytes were received`;
  return received.sha256 === sent.sha256 ? null : 'SHA-256 differs';
}

/** Runs the transfers with one cipher and data path variant, and returns the error messages. */
async function run(lab: Lab, cipher: string, engine: string): Promise<string[]> {
  const { sealed, args } = CIPHERS[cipher] as (typeof CIPHERS)[string];
  const isWhole = engine === WHOLE_FRAMES;
  const rates = isWhole ? GOOD_LINK_RATES : LOSSY_LINK_RATES;
  const hosts = await hostsOnLossyLink(lab, { seed: Number(values.seed), ...rates }, isWhole);
  const password = sealed ? { password: PASSWORD } : {};
  await startMesh(hosts, { ...password, args: [...args, ...(ENGINES[engine] ?? [])] });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('ping reply', 60_000, () => w1.reaches(w2.address));
  const options = { port: PORT, bytes, limitMs: transferLimitMs(bytes) };
  const streams = await Promise.all([transfer(w1, w2, options), transfer(w2, w1, options)]);
  const faults: string[] = [];
  for (const [index, stream] of streams.entries()) {
    const fault = transferError(stream);
    const direction = index === 0 ? 'w1 → w2' : 'w2 → w1';
    const rate = (bytes * 8) / stream.sent.ms / 1000;
    const hash = stream.received.sha256.slice(0, 16);
    console.log(`  ${direction}  ${rate.toFixed(0)} Mbit/s  SHA-256 ${hash}…  ${fault ?? 'equal'}`);
    if (fault !== null) faults.push(`${direction}: ${fault}`);
  }
  for (const host of hosts) {
    const { drops, keyChanges } = await dataPlaneOf(host);
    const incomplete = drops['pieces-missing'] ?? 0;
    if (isWhole && incomplete === 0) faults.push(`${host.label}: no whole frame lost a piece`);
    const counts = FAULT_DROPS.map((name) => [name, drops[name] ?? 0] as const);
    const found = counts.filter(([, count]) => count > 0).map((entry) => entry.join(' '));
    const faultText = found.join(', ') || 'no errors';
    console.log(
      `  ${host.label}  ${keyChanges} rekeys, ${incomplete} incomplete frames, ${faultText}`,
    );
    faults.push(...found.map((text) => `${host.label}: ${text}`));
    if (!host.router?.running()) faults.push(`the router on ${host.label} exited unexpectedly`);
  }
  return faults;
}

let failed = 0;
let total = 0;
for (const cipher of ciphers) {
  for (const engine of engines) {
    if (engine === WHOLE_FRAMES && !AEAD_CIPHERS.includes(cipher)) continue;
    total += 1;
    console.log(`${cipher}, ${engine}: ${(bytes / GIB).toFixed(2)} GiB each way …`);
    using lab = new Lab();
    try {
      const faults = await run(lab, cipher, engine);
      for (const fault of faults) console.log(`  FAILED ${fault}`);
      if (faults.length > 0) failed += 1;
    } catch (error) {
      failed += 1;
      console.log(`  FAILED ${error instanceof Error ? error.message : error}`);
    }
  }
}
console.log(failed === 0 ? `VERDICT: passed, ${total} of ${total}` : `VERDICT: ${failed} failed`);
process.exitCode = failed === 0 ? 0 : 1;
