/** Tests that a power failure cannot empty a file that is being replaced, or undo the change. */
import assert from 'node:assert/strict';
import fs from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { Readable } from 'node:stream';
import { type TestContext, test } from 'node:test';
import { replaceFile, replaceFileSync } from '../../../../../lib/core/io/replace-file.ts';

/** Creates a file that contains `old`, and calls `onSync` in place of each fsync. */
async function setUp(t: TestContext, onSync: (openFile: string) => void): Promise<string> {
  const directory = fs.mkdtempSync(join(tmpdir(), 'weave-replace-'));
  const path = join(directory, 'disk/state');
  replaceFileSync(path, 'old');
  const handle = await open(path);
  await handle.close();
  const sync = (fd: number): void => onSync(fs.readlinkSync(`/proc/self/fd/${fd}`));
  t.mock.method(fs, 'fsyncSync', sync);
  t.mock.method(Object.getPrototypeOf(handle), 'sync', async function (this: FileHandle) {
    sync(this.fd);
  });
  syncBuiltinESMExports();
  t.after(() => {
    t.mock.restoreAll();
    syncBuiltinESMExports();
    fs.rmSync(directory, { recursive: true });
  });
  return path;
}

const read = (path: string): string => fs.readFileSync(path, 'utf8');

const VARIANTS: Readonly<Record<string, (path: string) => Promise<void>>> = {
  replaceFile: (path) => replaceFile(path, 'new'),
  'replaceFile with a stream': (path) =>
    replaceFile(path, Readable.from([Buffer.from('n'), Buffer.from('ew')])),
  replaceFileSync: async (path) => replaceFileSync(path, 'new'),
};

for (const [name, replace] of Object.entries(VARIANTS)) {
  test(`${name} syncs the content before the rename, and the directory after it`, async (t) => {
    const syncs: object[] = [];
    const path: string = await setUp(t, (openFile) => {
      const synced = fs.statSync(openFile).isFile() ? read(openFile) : `${basename(openFile)}/`;
      syncs.push({ synced, visible: read(path) });
    });
    await replace(path);
    assert.deepEqual(syncs.slice(-2), [
      { synced: 'new', visible: 'old' },
      { synced: 'disk/', visible: 'new' },
    ]);
  });

  test(`${name} keeps the old content if the new content cannot be synced`, async (t) => {
    const path = await setUp(t, () => {
      throw Object.assign(new Error('input/output error'), { code: 'EIO' });
    });
    await assert.rejects(replace(path), { code: 'EIO' });
    assert.equal(read(path), 'old');
  });
}
