/** Checks the speed figures in README.md against the recorded run in bench/results. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { computePathMedian } from '../../../bench/paths/report.js';
import { computeRatioBetweenSystems } from '../../../bench/report/targets.js';
import { type BenchSample, computeMedians, type MachineInfo } from '../../../bench/sample.js';
import { projectRoot } from '../../support/vectors.js';

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');
const { machine, samples } = JSON.parse(read('bench/results/latest.json')) as {
  machine: MachineInfo;
  samples: BenchSample[];
};
const paragraph = /^## Speed\n+((?:.+\n)+)/m.exec(read('README.md'))?.[1] ?? '';
const claim = paragraph.replaceAll(/\s+/g, ' ');

const describeCpu = ({ processors, cpu }: MachineInfo): string =>
  `${processors}-core ${cpu.replaceAll(/\(R\)| Processor.*/g, '')}`;
const gbits = (system: string): string =>
  ((computeMedians(samples, system).tcp1Mbps ?? Number.NaN) / 1000).toFixed(1);
const ratio = (system: string, competitor: string): string | undefined =>
  computeRatioBetweenSystems(samples, system, 'tcp1Mbps', competitor)?.toFixed(1);

test('the benchmark figures and test setup in the README match the recorded benchmark run', () => {
  const version = /^wireguard-go, user space, (\S+)/m.exec(read('bench/results/latest.txt'))?.[1];
  const phrases = [
    describeCpu(machine),
    `${gbits('ours-aes')} Gbit/s with AES-256-GCM`,
    `${gbits('ours-aegis')} Gbit/s with AEGIS-256`,
    `${ratio('ours-aes', 'wireguard-go')} and ${ratio('ours-aegis', 'wireguard-go')} times as fast as wireguard-go (${version},`,
  ];
  assert.deepEqual(
    phrases.filter((phrase) => !claim.includes(phrase)),
    [],
  );
});

test('the comparison with Tailscale in the README matches three recorded rounds', () => {
  const paths = JSON.parse(read('bench/results/paths.json'));
  const ours = (path: string) =>
    computePathMedian(paths.samples, path, 'Weave Net', 'megabits')?.toFixed(0);
  const theirs = (path: string) =>
    computePathMedian(paths.samples, path, 'Tailscale', 'megabits')?.toFixed(0);
  const phrases = [
    `${ours('direct')} Mbit/s against ${theirs('direct')} for Tailscale ${paths.release.version}`,
    `Relayed, it is ${ours('relayed')} against ${theirs('relayed')}`,
    `UDP blocked, ${ours('no-udp')} against ${theirs('no-udp')}`,
    `${describeCpu(paths.machine)}, with the packages' ${paths.cipher.toUpperCase()}`,
  ];
  assert.deepEqual(
    phrases.filter((phrase) => !claim.includes(phrase)),
    [],
  );
  assert.equal(claim.includes('not its newest release'), paths.release.fallbackReason !== null);
  assert.ok(paths.samples.at(-1).round >= 3);
});

test('the recorded benchmark run has enough rounds for its medians to exclude an outlier', () => {
  const rounds = new Set(samples.map(({ round }) => round));
  assert.ok(rounds.size >= 3, 'Record three rounds with `npm run bench -- --minutes 65`.');
});

test('the README compares speeds with Nebula only if Nebula was benchmarked with its offloads enabled', () => {
  const runs = samples.filter(({ system }) => system === 'nebula');
  const hadOffloads =
    runs.length > 0 &&
    runs.every(({ notes }) =>
      notes.includes('offloads: TUN TSO on, TUN USO on, UDP GSO on, UDP GRO on'),
    );
  assert.ok(hadOffloads || !claim.includes('Nebula'), 'Measure Nebula 1.12 or later first.');
  if (claim.includes('Nebula')) {
    const version = /^Nebula, AES, (\S+)/m.exec(read('bench/results/latest.txt'))?.[1];
    const phrase = `${ratio('ours-aes', 'nebula')} and ${ratio('ours-aegis', 'nebula')} times as fast as Nebula ${version}`;
    assert.ok(claim.includes(phrase), `The README should say "${phrase}".`);
  }
});
