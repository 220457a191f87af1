/**
 * Tests editing files in place and replacing them. Neither follows symlinks, and a failure leaves
 * the old content.
 */
import assert from 'node:assert/strict';
import fs, {
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { editFile } from '../../../../../lib/core/io/edit-file.ts';
import { replaceFile, replaceFileSync } from '../../../../../lib/core/io/replace-file.ts';

test('editFile keeps the inode, preserves non-UTF-8 bytes and rejects symlinks', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-edit-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'hosts');
  const before = process.umask(0o077);
  t.after(() => process.umask(before));
  assert.throws(() => editFile(path, () => 'a'), { code: 'ENOENT' });
  editFile(path, () => 'first line\n', { createIfMissing: true });
  const { ino, mode } = statSync(path);
  assert.equal(mode & 0o777, 0o644);
  const bytes = Buffer.from([0x23, 0xfc, 0x0a]);
  writeFileSync(path, bytes);
  editFile(path, (text) => `${text}a\n`, { encoding: 'latin1' });
  assert.deepEqual(readFileSync(path), Buffer.concat([bytes, Buffer.from('a\n')]));
  editFile(path, () => 'b', { encoding: 'latin1' });
  assert.equal(readFileSync(path, 'utf8'), 'b');
  assert.equal(statSync(path).ino, ino);
  symlinkSync(path, join(folder, 'link'));
  assert.throws(() => editFile(join(folder, 'link'), () => 'c'), { code: 'ELOOP' });
});

test('editFile restores the old content when the disk fills up', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-edit-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'hosts');
  writeFileSync(path, '127.0.0.1 localhost\n');
  const { writeSync } = fs;
  const maxFileBytes = 25;
  const write = (
    file: number,
    bytes: Buffer,
    offset: number,
    length: number,
    at: number,
  ): number => {
    if (at >= maxFileBytes) throw new Error('ENOSPC');
    return writeSync(file, bytes, offset, Math.min(length, maxFileBytes - at), at);
  };
  t.mock.method(fs, 'writeSync', write as never);
  syncBuiltinESMExports();
  t.after(() => {
    t.mock.restoreAll();
    syncBuiltinESMExports();
  });
  assert.throws(() => editFile(path, (text) => `10.32.0.1 web\n${text}`), /ENOSPC/);
  assert.equal(readFileSync(path, 'utf8'), '127.0.0.1 localhost\n');
});

test('replacing a file does not follow a symlink at the temporary path', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-edit-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'state');
  const victim = join(folder, 'victim');
  writeFileSync(victim, 'precious');
  for (const replace of [replaceFileSync, replaceFile]) {
    symlinkSync(victim, `${path}.new`);
    await replace(path, replace.name);
    assert.equal(readFileSync(victim, 'utf8'), 'precious');
    assert.equal(readFileSync(path, 'utf8'), replace.name);
  }
});
