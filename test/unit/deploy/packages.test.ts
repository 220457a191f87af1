/**
 * Tests the Debian and RPM packages, using small placeholder files instead of the real binaries.
 *
 * @tools rpm
 * @suite ci
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { listDebianLibraryDependencies } from '../../../deploy/package/debian-dependencies.ts';
import { buildDebianPackage } from '../../../deploy/package/debian-package.ts';
import { buildRpmPackage } from '../../../deploy/package/rpm-package.ts';
import { SBOM_AND_LICENCE_FILES } from '../../../deploy/package/sbom-and-licences.ts';
import '../../support/bundles.ts';
import { requireTool } from '../../support/requirements.ts';
import { projectRoot } from '../../support/vectors.ts';

const output = (...[program = '', ...args]: string[]): string[] =>
  execFileSync(program, args, { encoding: 'utf8' }).trim().split('\n');

const DEBIAN_ONLY = [
  '/usr/share/doc/weave-net/changelog.gz',
  '/usr/share/lintian/overrides/weave-net',
];

test('the Debian and RPM packages install the same files, which are world-readable even if built with umask 077', (t) => {
  if (!['dpkg-deb', 'rpmbuild', 'rpm'].every((tool) => requireTool(t, tool))) return;
  const umask = process.umask(0o077);
  t.after(() => process.umask(umask));
  const folder = mkdtempSync(join(tmpdir(), 'weave-packages-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const programs = join(folder, 'programs');
  mkdirSync(join(programs, 'lib'), { recursive: true });
  for (const name of ['weaver', 'weave', 'weave-net', 'lib/main.js', ...SBOM_AND_LICENCE_FILES]) {
    writeFileSync(join(programs, name), name, { mode: name.startsWith('weave') ? 0o755 : 0o644 });
  }
  for (const architecture of ['x64', 'arm64'] as const) {
    const target = { architecture, compressed: false };
    const debian = buildDebianPackage(projectRoot, programs, folder, target);
    const rpm = buildRpmPackage(projectRoot, programs, folder, target);
    const inDebian = output('dpkg-deb', '--contents', debian)
      .filter((line) => !line.startsWith('d'))
      // The columns are mode, owner, size, date, time, name and symlink target.
      .map((line) => (line.split(/\s+/)[5] ?? '').slice(1));
    const inRpm = output('rpm', '-qp', '--queryformat', '[%{FILEMODES:perms} %{FILENAMES}\n]', rpm)
      .filter((line) => !line.startsWith('d'))
      .map((line) => line.split(' ')[1] ?? '')
      .map((path) => path.replace('/zsh/site-functions/', '/zsh/vendor-completions/'));
    assert.deepEqual([...inRpm, ...DEBIAN_ONLY].sort(), inDebian.sort());
    const modes = [
      ...output('dpkg-deb', '--contents', debian),
      ...output('rpm', '-qp', '--queryformat', '[%{FILEMODES:perms}\n]', rpm),
    ].map((line) => line.slice(0, 10));
    assert.deepEqual(
      new Set(modes),
      new Set(['drwxr-xr-x', '-rwxr-xr-x', '-rw-r--r--', 'lrwxrwxrwx']),
    );
    for (const path of [
      ...['/usr/bin/weave', '/usr/share/doc/weave-net/licenses.txt'],
      // These files stop systemd-networkd and NetworkManager from managing the Weave interfaces.
      '/usr/lib/systemd/network/10-weave-net.network',
      '/usr/lib/NetworkManager/conf.d/10-weave-net.conf',
    ]) {
      assert.ok(inRpm.includes(path), path);
    }
    // Removing the package runs `weave reset`, but upgrading it does not.
    assert.match(
      output('rpm', '-qp', '--scripts', rpm).join('\n'),
      /"\$1" = 0 .*\n +if .*\n +\S+weave reset/,
    );
  }
});

test('the Debian package depends on library versions that provide every symbol it uses', () => {
  const dependencies = (libraries: Record<string, string[]>): string[] =>
    listDebianLibraryDependencies(
      new Map(Object.entries(libraries).map(([soname, versions]) => [soname, new Set(versions)])),
    );
  assert.deepEqual(
    dependencies({
      'libstdc++.so.6': ['GLIBCXX_3.4.9', 'CXXABI_1.3.12'],
      'libc.so.6': ['GLIBC_2.9', 'GLIBC_2.2.5'],
      'libm.so.6': ['GLIBC_2.27'],
      'libgcc_s.so.1': [],
    }),
    ['libc6 (>= 2.27)', 'libgcc-s1', 'libstdc++6 (>= 9)'],
  );
  assert.throws(() => dependencies({ 'libnew.so.1': [] }), /libnew\.so\.1 is unknown/);
  assert.throws(() => dependencies({ 'libstdc++.so.6': ['GLIBCXX_3.4.99'] }), /is unknown/);
});
