/** Checks the speed figures in README.md against the recorded run in bench/results. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { computePathMedian } from '../../../bench/paths/report.ts';
import type { BenchSample, MachineInfo } from '../../../bench/sample.ts';
import { projectRoot } from '../../support/vectors.ts';

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');
const { samples } = JSON.parse(read('bench/results/latest.json')) as {
  samples: BenchSample[];
};
const paragraph = /^## Speed\n+((?:.+\n)+)/m.exec(read('README.md'))?.[1] ?? '';
const claim = paragraph.replaceAll(/\s+/g, ' ');

const describeCpu = ({ processors, cpu }: MachineInfo): string =>
  `${processors}-core ${cpu.replaceAll(/\(R\)| Processor.*/g, '')}`;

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
    `${describeCpu(paths.machine)}, with ${paths.cipher.toUpperCase()}`,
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
