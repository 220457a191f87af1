/** Checks that an attacker cannot predict where the data plane's native memory is. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import type { AddressLayout } from './address-layout-agent.ts';

const AGENT = fileURLToPath(new URL('./address-layout-agent.ts', import.meta.url));
const PROCESSES = 3;

/** The layouts of two threads in each process. */
const layouts = Array.from({ length: PROCESSES }).flatMap(() =>
  execFileSync(process.execPath, [AGENT], { encoding: 'utf8' })
    .trim()
    .split('\n')
    .map((line): AddressLayout => JSON.parse(line)),
);

for (const [region, other] of [
  ['packets', 'callList'],
  ['callList', 'trampoline'],
  ['trampoline', 'packets'],
] as const) {
  test(`the address of ${region} differs in every process and thread`, () => {
    const addresses = layouts.map((layout) => layout[region].toString(16));
    assert.equal(new Set(addresses).size, 2 * PROCESSES, addresses.join(' '));
  });

  test(`the address of ${region} does not reveal the address of ${other}`, () => {
    // Mappings that the kernel places are neighbours, so their distance would vary far less.
    const distances = layouts.map((layout) => layout[region] - layout[other]);
    assert.ok(Math.max(...distances) - Math.min(...distances) > 2 ** 33, distances.join(' '));
  });
}
