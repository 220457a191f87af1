/**
 * Compares Weave Net with Tailscale through NATs, a relay and home lines. Each overlay has its own
 * copy of a path, so that neither can use the other as its underlay, and the two take turns.
 * Only a run of all paths writes result files.
 *
 *   npm run bench -- paths [--rounds N] [--cipher NAME] [--against COMMIT] [--out DIRECTORY]
 *                          [--check] [PATH...]
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { projectRoot } from '../../test/support/vectors.ts';
import { waitFor } from '../../test/support/wait.ts';
import { buildCommit } from '../against.ts';
import { describeMachine, formatMachineSummary } from '../machine.ts';
import { waitReachable } from '../measure/latency.ts';
import { summarisePings } from '../measure/parse.ts';
import { trackStealTime, waitForIdleCpu } from '../measure/quiet.ts';
import { measureTcp, startTcpServer } from '../measure/tcp.ts';
import { addBuiltProgramsToPath, buildNewestCompetitorRelease } from '../newest.ts';
import { formatCompetitorRelease, formatTargets } from '../report/table.ts';
import { hasRegression } from '../report/verdict.ts';
import { classifyRoute, PATHS, type Path, PathNetwork, subtractCounters } from './network.ts';
import { type RunningOverlay, startTailscale, startWeave, TAILSCALE } from './overlays.ts';
import {
  evaluatePathTargets,
  formatPathMedians,
  formatPathSample,
  type PathSample,
} from './report.ts';

const WARM_UP_SECONDS = 4;
const TRANSFER_SECONDS = 8;
/** How long a transfer runs before the first ping, so that it has left slow start. */
const SLOW_START_SECONDS = 2;
const ROUTE_DEADLINE_MS = 20_000;
const IDLE_DEADLINE_MS = 3_000;

/** Starts an overlay on a new copy of the path, and warms it up until it takes the right route. */
async function prepare(
  path: Path,
  system: string,
  start: (network: PathNetwork) => Promise<RunningOverlay>,
) {
  const network = await PathNetwork.create(path);
  const { lab } = network;
  const overlay = await start(network);
  await waitReachable(lab, overlay);
  await startTcpServer(lab, overlay);

  async function transfer(seconds: number) {
    const before = network.readArrivals();
    const { megabits, overlaySecondsPerGb, machineSecondsPerGb, retransmits } = await measureTcp(
      lab,
      overlay,
      1,
      seconds,
      'cubic',
    );
    const route = classifyRoute(subtractCounters(network.readArrivals(), before));
    if (route !== path.route) throw new Error(`${system} took ${route} instead of ${path.route}`);
    network.assertSinglePackets();
    return { route, megabits, overlaySecondsPerGb, machineSecondsPerGb, retransmits };
  }

  async function pingBesideTransfer() {
    await sleep(SLOW_START_SECONDS * 1000);
    const argv = [
      'ping',
      '-ni.05',
      `-w${TRANSFER_SECONDS - SLOW_START_SECONDS}`,
      overlay.to.address,
    ];
    const { p50Ms, p99Ms } = summarisePings([(await lab.exec(overlay.from.netns, argv)).stdout]);
    return { pingP50Ms: p50Ms, pingP99Ms: p99Ms };
  }

  const readDrops = async () => ({ ...network.readDrops(), ...(await overlay.readDrops?.()) });

  async function measure(round: number): Promise<PathSample> {
    const dropsBefore = await readDrops();
    const busyShare = await waitForIdleCpu(IDLE_DEADLINE_MS);
    const stolenShare = trackStealTime();
    const [tcp, ping] = await Promise.all([transfer(TRANSFER_SECONDS), pingBesideTransfer()]);
    const otherShare = Math.max(busyShare, stolenShare());
    const drops = subtractCounters(await readDrops(), dropsBefore);
    return { path: path.id, system, round, ...tcp, ...ping, drops, otherShare };
  }

  await waitFor(`the route of "${path.title}"`, ROUTE_DEADLINE_MS, () => transfer(WARM_UP_SECONDS));
  return { lab, measure };
}

function fail(text: string): never {
  console.error(text);
  process.exit(2);
}

const { values, positionals } = parseProgramOptions({
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '3' },
    cipher: { type: 'string', default: 'aes-256-gcm' },
    against: { type: 'string' },
    out: { type: 'string', default: join(projectRoot, 'bench/results') },
    check: { type: 'boolean', default: false },
  },
});
const { cipher, against } = values;
const selected = PATHS.filter(({ id }) => positionals.length === 0 || positionals.includes(id));
if (selected.length < positionals.length || !(Number(values.rounds) >= 1))
  fail(
    `expected at least one round, and any of these paths: ${PATHS.map(({ id }) => id).join(' ')}`,
  );
if (process.getuid?.() !== 0)
  fail('The benchmark must run as root because it creates network namespaces.');

const machine = describeMachine();
const date = new Date().toISOString().slice(0, 10);
console.log(formatMachineSummary(machine, date));
const release = buildNewestCompetitorRelease(TAILSCALE);
if (release.origin !== 'source') fail(`Cannot build Tailscale: ${release.fallbackReason}`);
addBuiltProgramsToPath();

const otherBuild = against === undefined ? null : { name: against, dist: buildCommit(against) };

const samples: PathSample[] = [];
for (const path of selected) {
  const overlays = [
    await prepare(path, 'Weave Net', (network) => startWeave(network, cipher)),
    await prepare(path, 'Tailscale', startTailscale),
  ];
  if (otherBuild !== null) {
    const { name, dist } = otherBuild;
    overlays.push(await prepare(path, name, (network) => startWeave(network, cipher, dist)));
  }
  for (let round = 1; round <= Number(values.rounds); round++) {
    for (const { measure } of overlays) {
      const sample = await measure(round);
      console.log(formatPathSample(sample));
      samples.push(sample);
    }
  }
  for (const { lab } of overlays) lab.close();
}

const targets = evaluatePathTargets(samples);
const versions = `Weave Net with ${cipher}\n${formatCompetitorRelease('Tailscale', release)}`;
const summary = [versions, formatPathMedians(samples), formatTargets(targets)].join('\n\n');
console.log(`\n${summary}`);
if (selected.length === PATHS.length) {
  const lines = [
    formatMachineSummary(machine, date),
    summary,
    '',
    ...samples.map(formatPathSample),
  ];
  const content = { date, machine, cipher, release, samples };
  mkdirSync(values.out, { recursive: true });
  writeFileSync(join(values.out, 'paths.txt'), `${lines.join('\n')}\n`);
  writeFileSync(join(values.out, 'paths.json'), `${JSON.stringify(content, null, 1)}\n`);
}
process.exitCode = values.check && hasRegression(targets) ? 1 : 0;
