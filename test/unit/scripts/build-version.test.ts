/**
 * Tests the versions that builds get, and how semver, dpkg and rpm order them.
 *
 * @tools git rpm
 * @suite ci
 */

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { toPackageManagerVersion } from '../../../deploy/package/package-contents.ts';
import { isSafeWord } from '../../../lib/core/untrusted-text.ts';
import { deriveBuildVersion } from '../../../scripts/build-version.ts';
import { findPreviousReleaseTag } from '../../support/lab/previous-release.ts';
import { requireTool } from '../../support/requirements.ts';

/** Creates a repository whose clock starts at 2027-01-15 08:00:00 and advances with each change. */
function createRepository(t: TestContext) {
  const parent = mkdtempSync(join(tmpdir(), 'weave-version-'));
  t.after(() => rmSync(parent, { recursive: true }));
  const root = join(parent, 'clone');
  mkdirSync(root);
  let seconds = 1_800_000_000;
  const git = (...args: string[]): void => {
    const env = { PATH: process.env['PATH'], GIT_COMMITTER_DATE: `${++seconds} +0200` };
    const user = ['-c', 'user.name=a', '-c', 'user.email=a@example.com'];
    execFileSync('git', [...user, ...args], { cwd: root, env, stdio: 'ignore' });
  };
  const write = (file: string, text: string): void => {
    writeFileSync(join(root, file), text);
    utimesSync(join(root, file), ++seconds, seconds);
  };
  const commit = (version: string): void => {
    write('package.json', JSON.stringify({ version }));
    git('add', '.');
    git('commit', '--allow-empty', '--message=x');
  };
  git('init');
  write('a.ts', 'one');
  commit('3.0.0');
  const version = (directory = root): string => deriveBuildVersion(directory, ['a.ts']);
  return { parent, root, git, write, commit, version };
}

/** Compares two versions by precedence. Source: Semantic Versioning 2.0.0, section 11. */
function compareSemver(a: string, b: string): number {
  const [left = [], right = []] = [a, b].map((version) => {
    // A release sorts after its prereleases, as `~` does after every identifier.
    const [, final = '', prerelease = '~'] = /^([\d.]+)(?:-([^+]+))?/.exec(version) ?? [];
    // The padding sorts numbers by value, and before words.
    return `${final}.${prerelease}`.split('.').map((id) => (/\D/.test(id) ? id : id.padStart(20)));
  });
  const [x, y] = [left.join('\0'), right.join('\0')];
  return Number(x > y) - Number(x < y);
}

test('each change gives a higher version, and only a clean tagged commit is the release', (t) => {
  if (!requireTool(t, 'git') || !requireTool(t, 'dpkg-deb')) return;
  const { git, write, commit, version } = createRepository(t);
  const steps: readonly (readonly [() => void, RegExp])[] = [
    [() => {}, /^3\.0\.0-dev\.20270115080005\.g[0-9a-f]{7}$/],
    [() => write('a.ts', 'two'), /^3\.0\.0-dev\.\d{14}\.m[0-9a-f]{7}$/],
    [() => write('a.ts', 'three'), /^3\.0\.0-dev\..*\.m/],
    [() => commit('3.0.0'), /^3\.0\.0-dev\..*\.g/],
    // A rebase may shorten the history.
    [() => [git('reset', '--soft', 'HEAD~'), git('commit', '--amend', '--no-edit')], /-dev/],
    [() => commit('3.0.0-rc.1'), /^3\.0\.0-dev\./],
    [() => git('tag', 'v3.0.0-rc.1'), /^3\.0\.0-rc\.1$/],
    [() => commit('3.0.0-rc.1'), /^3\.0\.0-rc\.1\.dev\./],
    [() => commit('3.0.0-rc.2'), /^3\.0\.0-rc\.1\.dev\./],
    [() => git('tag', 'v3.0.0-rc.2'), /^3\.0\.0-rc\.2$/],
    [() => [commit('3.0.0-rc.10'), git('tag', 'v3.0.0-rc.10')], /^3\.0\.0-rc\.10$/],
    [() => commit('3.0.0'), /^3\.0\.0-rc\.10\.dev\./],
    [() => [commit('3.0.0'), git('tag', '-a', '-mx', 'v3.0.0'), write('notes', '')], /^3\.0\.0$/],
    [() => write('a.ts', 'four'), /^3\.0\.0\+dev\..*\.m/],
    [() => commit('3.0.0'), /^3\.0\.0\+dev\..*\.g/],
    [() => commit('3.0.1'), /^3\.0\.1-dev\./],
  ];
  let previousVersion = '2.8.1';
  for (const [change, pattern] of steps) {
    change();
    assert.match(version(), pattern);
    assert.ok(isSafeWord(version(), 40), 'peers show the version unchanged');
    // Semver ignores everything after a `+`.
    const order = version().includes('+') ? 0 : -1;
    assert.equal(compareSemver(previousVersion, version()), order, version());
    const previous = toPackageManagerVersion(previousVersion);
    const next = toPackageManagerVersion(version());
    const { status } = spawnSync('dpkg', ['--compare-versions', previous, 'lt', next]);
    assert.equal(status, 0, `${previous} < ${next}`);
    if (requireTool(t, 'rpm')) {
      const compare = `%{lua:print(rpm.vercmp("${previous}", "${next}"))}`;
      assert.equal(execFileSync('rpm', ['--eval', compare], { encoding: 'utf8' }), '-1\n');
    }
    previousVersion = version();
  }
});

test('a shallow clone gets the version of its commit, and an archive gets its time', (t) => {
  if (!requireTool(t, 'git')) return;
  const { parent, root, git, commit, version } = createRepository(t);
  commit('3.0.0');
  git('clone', '--depth=1', `file://${root}`, '../shallow');
  assert.equal(version(join(parent, 'shallow')), version());

  const expected = version().replace(/g\w+$/, 'm');
  git('archive', '--prefix=unpacked/', '--output=../source.tar', 'HEAD');
  // The archive is unpacked inside a repository, which must be ignored.
  execFileSync('tar', ['-xf', '../source.tar'], { cwd: root });
  const unpacked = join(root, 'unpacked');
  const first = version(unpacked);
  assert.ok(first.startsWith(expected), first);
  writeFileSync(join(unpacked, 'a.ts'), 'patched');
  assert.notEqual(version(unpacked).slice(-7), first.slice(-7));
});

test('the previous release is the highest earlier tag, which may be a release candidate', async (t) => {
  if (!requireTool(t, 'git')) return;
  const { root, git, commit } = createRepository(t);
  let previous: string | null = null;
  for (const version of ['3.0.0-rc.1', '3.0.0-rc.2', '3.0.0-rc.10', '3.0.0', '3.1.0-rc.1']) {
    commit(version);
    git('tag', `v${version}`);
    assert.equal(await findPreviousReleaseTag(root), previous);
    previous = `v${version}`;
  }
});

test('WEAVE_BUILD_VERSION overrides the version, and must be valid', () => {
  assert.equal(deriveBuildVersion('/nowhere', [], '3.1.0-rc.2'), '3.1.0-rc.2');
  assert.throws(() => deriveBuildVersion('/nowhere', [], 'v3 final'), /expected a version like/);
});
