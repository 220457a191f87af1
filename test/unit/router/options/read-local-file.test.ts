/** Tests reading local files at router startup. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { readLocalFile } from '../../../../router/options/read-local-file.ts';

test('a password file that is a dangling symlink causes an error instead of being treated as absent', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-files-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const link = join(folder, 'password');
  symlinkSync('/run/secrets/not-mounted', link);
  assert.deepEqual(readLocalFile(link), {
    ok: false,
    isMissing: false,
    text: `${link} is a symlink to a file that does not exist`,
  });
  for (const path of [join(folder, 'none'), `${link}.old/x`]) {
    assert.deepEqual(readLocalFile(path), {
      ok: false,
      isMissing: true,
      text: `${path} does not exist`,
    });
  }
});
