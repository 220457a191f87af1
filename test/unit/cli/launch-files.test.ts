/** Tests restoring files after a failed launch. */
import assert from 'node:assert/strict';
import {
  existsSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { snapshotFiles } from '../../../cli/io/launch-daemon.ts';

function tempDirectory(t: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), 'weave-launch-'));
  t.after(() => rmSync(path, { recursive: true }));
  return path;
}

test('a failed weave launch restores the previous settings file and password file', (t) => {
  const path = tempDirectory(t);
  const [settings, password, absent] = ['a', 'b', 'c'].map((name) => join(path, name)) as [
    string,
    string,
    string,
  ];
  writeFileSync(settings, 'port: 7000\n');
  writeFileSync(password, 'right\n');
  const restore = snapshotFiles([settings, password, absent]);
  writeFileSync(password, 'wrong\n');
  writeFileSync(absent, 'new\n');
  restore();
  assert.equal(readFileSync(password, 'utf8'), 'right\n');
  assert.equal(readFileSync(settings, 'utf8'), 'port: 7000\n');
  assert.ok(!existsSync(absent));
  renameSync(password, `${password}.old`);
  restore();
  assert.equal(readFileSync(password, 'utf8'), 'right\n');
  assert.equal(statSync(password).mode & 0o777, 0o600);
});
