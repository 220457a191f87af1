/**
 * Tests that the files of the npm package are enough to build it, inside node_modules.
 * boot/npm-package.test.ts installs it with npm.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import {
  chownSync,
  cpSync,
  globSync,
  mkdirSync,
  mkdtempDisposableSync,
  readFileSync,
  statSync,
  symlinkSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { requireRealRoot } from '../../support/requirements.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const OWNER = 1000;

test('the first commands build the package once, and leave its owner able to remove it', async (t) => {
  if (!requireRealRoot(t)) return;
  using folder = mkdtempDisposableSync(join(tmpdir(), 'weave-npm-'));
  const root = join(folder.path, 'node_modules/weave-net');
  const { files, version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8'));
  const exclude = files.flatMap((pattern: string) => /^!(.*)/.exec(pattern)?.[1] ?? []);
  mkdirSync(root, { recursive: true });
  for (const file of globSync([...files, 'package.json'], { cwd: projectRoot, exclude }))
    cpSync(join(projectRoot, file), join(root, file));
  symlinkSync(join(projectRoot, 'node_modules'), join(root, 'node_modules'));
  chownSync(root, OWNER, OWNER);

  const argv = [process.execPath, join(root, 'scripts/weave.mjs'), '--version'];
  const results = await Promise.all([1, 2].map(() => run(argv, { timeoutMs: 120_000 })));
  assert.equal(results.map(({ stderr }) => stderr).join(''), 'Building …\n');
  for (const { stdout } of results) assert.ok(stdout.includes(`${version}+m`), stdout);
  assert.equal(statSync(join(root, 'dist/router')).uid, OWNER);
});
