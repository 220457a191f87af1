/** Tests the `weave` script of a clone, and the advice that it prints. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { copyFileSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { withProgramPath } from '../../../cli/source-checkout-program-path.ts';
import { projectRoot } from '../../support/vectors.ts';

function shell(command: string, cwd = projectRoot) {
  const { status, stdout, stderr } = spawnSync('sh', ['-c', command], { cwd, encoding: 'utf8' });
  return { status, output: stdout + stderr };
}

function temporaryDirectory(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'weave-script-'));
  t.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

test('advice from ./weave works when it is pasted', () => {
  const advice = /see '(.*)'/.exec(shell('./weave attach').output)?.[1];
  assert.equal(advice, './weave attach --help');
  assert.equal(shell(advice).status, 0);
});

test('advice uses the plain name if the script is linked into the PATH', (t) => {
  const directory = temporaryDirectory(t);
  symlinkSync(join(projectRoot, 'weave'), join(directory, 'weave'));
  assert.match(shell(`PATH=${directory}:$PATH weave attach`, '/').output, /see 'weave attach/);
});

test('./weave explains how to build a new clone', (t) => {
  const directory = temporaryDirectory(t);
  copyFileSync(join(projectRoot, 'weave'), join(directory, 'weave'));
  const { status, output } = shell('./weave status', directory);
  assert.equal(status, 1);
  assert.match(output, /run: npm start/);
});

test('only suggested commands get the path', () => {
  const advice = "-> @ stop && @ launch; see '@ status'\n    echo TOKEN | sudo @ join h1";
  const adapted = withProgramPath(advice.replaceAll('@', 'weave'), '../src/weave');
  assert.equal(adapted, advice.replaceAll('@', '../src/weave'));
  const other = "weave attach: failed; run 'ip link set weave up' or 'systemctl restart weave'";
  assert.equal(withProgramPath(other, './weave'), other);
  assert.equal(withProgramPath("'weave stop'", '/my $clone/weave'), "'./weave stop'");
});

test('the instructions never use npx, which would download an unrelated package', () => {
  for (const file of [
    'README.md',
    'docs/getting-started.md',
    'scripts/start.ts',
    'scripts/bootstrap.mjs',
  ]) {
    assert.doesNotMatch(readFileSync(join(projectRoot, file), 'utf8'), /npx weave/, file);
  }
});

test('a command that fails still exits with an error if its output pipe is closed', (t) => {
  const fifo = join(temporaryDirectory(t), 'pipe');
  const closedPipe = `mkfifo ${fifo}; exec 3<>${fifo} 4>${fifo} 3<&-; rm ${fifo}`;
  assert.equal(shell(`${closedPipe}; ./weave help >&4`).status, 0);
  assert.equal(shell(`${closedPipe}; ./weave --socket ${fifo} doctor >&4`).status, 1);
});
