/** Tests that a large state file keeps every change, and writes little for each. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import * as z from 'zod';
import { DurableFile } from '../../../../lib/core/io/durable-file.ts';
import { JournalledFile } from '../../../../lib/core/io/journalled-file.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { fc } from '../../../support/fast-check.ts';

const schema = z.object({ id: z.number(), names: z.array(z.string()), vms: z.array(z.string()) });
const LARGE = { id: 1, names: Array.from({ length: 2000 }, (_, at) => `name-${at}`), vms: [] };

function setUp(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'journalled-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const paths = { file: join(folder, 'state'), journal: join(folder, 'journal') };
  const errors: string[] = [];
  const log = { ...silentLogger, error: (text: string) => void errors.push(text) };
  const plain = new DurableFile(paths.file, schema, { log });
  return { paths, errors, plain, open: () => new JournalledFile(paths, schema, log) };
}

test('after a crash, the file has whatever was last written', async (t) => {
  const { open, errors } = setUp(t);
  const edit = fc.record({
    key: fc.constantFrom('names' as const, 'vms' as const),
    at: fc.nat(2000),
    count: fc.oneof(fc.nat(2), fc.nat(2000)),
    items: fc.array(fc.constantFrom('name-1', 'a\nb', ''), { maxLength: 3 }),
    id: fc.constantFrom(1, 1, 1, 1, 2),
  });
  const property = fc.property(fc.array(edit, { maxLength: 8 }), async (edits) => {
    const file = open();
    let content: z.infer<typeof schema> = LARGE;
    await file.write(content);
    for (const { key, at, count, items, id } of edits) {
      content = { ...content, id, [key]: content[key].toSpliced(at, count, ...items) };
      await file.write(content);
      assert.deepEqual(open().load(), content);
    }
    await file.close();
  });
  await fc.assert(property, { numRuns: 15 });
  assert.deepEqual(errors, []);
});

test('one more item leaves the file alone, until it is closed', async (t) => {
  const { open, paths, plain } = setUp(t);
  const [file, more] = [open(), { ...LARGE, names: [...LARGE.names, 'new'] }];
  await file.write(LARGE);
  await file.write(more);
  assert.deepEqual(plain.load(), LARGE);
  assert.ok(statSync(paths.journal).size < 200);
  await file.close();
  assert.deepEqual([plain.load(), existsSync(paths.journal)], [more, false]);
});

test('a journal counts up to its damage, and not at all for another file', async (t) => {
  const { open, paths, plain, errors } = setUp(t);
  const file = open();
  t.after(() => file.close());
  for (const vms of [[], ['a'], ['a', 'b'], ['a', 'b', 'c']]) await file.write({ ...LARGE, vms });
  const intact = readFileSync(paths.journal, 'utf8');
  writeFileSync(paths.journal, intact.slice(0, -5));
  assert.deepEqual([open().load()?.vms, errors], [['a', 'b'], []]);
  writeFileSync(paths.journal, intact.replace('"b"', '"x"'));
  assert.deepEqual([open().load()?.vms, errors.length], [['a'], 1]);
  // An earlier version ignores the journal, and replaces the file.
  writeFileSync(paths.journal, intact);
  plain.replaceSync({ ...LARGE, vms: ['z'] });
  assert.deepEqual(open().load()?.vms, ['z']);
});

test('a frozen item is serialised once, and an edit inside another item is saved', async (t) => {
  const { paths } = setUp(t);
  const objects = schema.extend({ vms: z.array(z.object({ seen: z.number() })) });
  const open = () => new JournalledFile(paths, objects, silentLogger);
  const toJSON = t.mock.fn(() => ({ seen: 1 }));
  const [frozen, edited] = [Object.freeze({ seen: 1, toJSON }), { seen: 2 }];
  const [file, content] = [open(), { ...LARGE, vms: [frozen, edited] }];
  await file.write(content);
  toJSON.mock.resetCalls();
  edited.seen = 3;
  await file.write(content);
  assert.equal(toJSON.mock.callCount(), 0);
  assert.deepEqual(open().load()?.vms, [{ seen: 1 }, { seen: 3 }]);
  await file.close();
});
