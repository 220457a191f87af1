/**
 * A reporter for `node --test-reporter` that prints Node's spec output without the per-file totals.
 */
import { Readable } from 'node:stream';
import { spec, type TestEvent } from 'node:test/reporters';

const CLOSING_COUNT = /^(tests|suites|pass|fail|cancelled|skipped|todo|duration_ms) [\d.]+$/;

async function* withoutCounts(events: AsyncIterable<TestEvent>): AsyncGenerator<TestEvent> {
  for await (const event of events) {
    const isCount = event.type === 'test:diagnostic' && CLOSING_COUNT.test(event.data.message);
    if (!isCount) yield event;
  }
}

export default async function* report(events: AsyncIterable<TestEvent>): AsyncGenerator<string> {
  yield* Readable.from(withoutCounts(events)).compose(new spec());
}
