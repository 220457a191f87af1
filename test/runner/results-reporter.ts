/**
 * A reporter for `node --test-reporter` that writes one JSON line per finished test, excluding
 * suites, and a final line with the CPU time. The runner reads these lines after the test file
 * exits.
 */
import { readFileSync } from 'node:fs';
import type { TestEvent } from 'node:test/reporters';

/** USER_HZ, which is 100 on every Linux platform that Node supports. */
const CLOCK_TICKS_PER_SECOND = 100;

export type ResultLine =
  | { readonly kind: 'passed' | 'failed'; readonly name: string }
  | { readonly kind: 'skipped'; readonly name: string; readonly reason: string }
  | { readonly kind: 'cpu'; readonly seconds: number };

export default async function* report(events: AsyncIterable<TestEvent>): AsyncGenerator<string> {
  for await (const event of events) {
    const line = resultOf(event);
    if (line !== null) yield `${JSON.stringify(line)}\n`;
  }
  yield `${JSON.stringify({ kind: 'cpu', seconds: cpuSeconds() } satisfies ResultLine)}\n`;
}

function resultOf(event: TestEvent): ResultLine | null {
  if (event.type !== 'test:pass' && event.type !== 'test:fail') return null;
  const { name, skip, details } = event.data;
  if (details.type === 'suite') return null;
  if (event.type === 'test:fail') return { kind: 'failed', name };
  if (skip === undefined) return { kind: 'passed', name };
  return { kind: 'skipped', name, reason: typeof skip === 'string' ? skip : 'no reason given' };
}

/** Returns the user and system CPU time of this process and its terminated children. */
function cpuSeconds(): number {
  const stat = readFileSync('/proc/self/stat', 'utf8');
  // Sum fields 14 to 17 of proc(5). Skip past the process name first, because it may contain
  // spaces.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  const ticks = fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0);
  return ticks / CLOCK_TICKS_PER_SECOND;
}
