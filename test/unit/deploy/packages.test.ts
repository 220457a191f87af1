/**
 * The packages of distributions, made of small files instead of the programs.
 *
 * @tools rpm
 * @suite full
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { buildDebianPackage } from '../../../deploy/package/debian-package.js';
import { INVENTORY_FILES } from '../../../deploy/package/inventory.js';
import { buildRpmPackage } from '../../../deploy/package/rpm-package.js';
import { requireTool } from '../../support/requirements.js';
import { projectRoot } from '../../support/vectors.js';

const output = (...[program = '', ...args]: string[]): string[] =>
  execFileSync(program, args, { encoding: 'utf8' }).trim().split('\n');

test('the Debian and the RPM package install the same files', (t) => {
  if (!['dpkg-deb', 'rpmbuild', 'rpm'].every((tool) => requireTool(t, tool))) return;
  const folder = mkdtempSync(join(tmpdir(), 'weave-packages-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const programs = join(folder, 'programs');
  mkdirSync(join(programs, 'lib'), { recursive: true });
  for (const name of ['weaver', 'weave', 'weave-net', 'lib/main.js', ...INVENTORY_FILES]) {
    writeFileSync(join(programs, name), name);
  }
  for (const architecture of ['x64', 'arm64'] as const) {
    const target = { architecture, compressed: false };
    const debian = buildDebianPackage(projectRoot, programs, folder, target);
    const rpm = buildRpmPackage(projectRoot, programs, folder, target);
    const inDebian = output('dpkg-deb', '--contents', debian)
      .filter((line) => !line.startsWith('d'))
      // Mode, owner, size, date, time, name, and where a link leads.
      .map((line) => (line.split(/\s+/)[5] ?? '').slice(1));
    const inRpm = output('rpm', '-qp', '--queryformat', '[%{FILEMODES:perms} %{FILENAMES}\n]', rpm)
      .filter((line) => !line.startsWith('d'))
      .map((line) => (line.split(' ')[1] ?? '').replace('/usr/lib/systemd/', '/lib/systemd/'))
      .map((path) => path.replace('/zsh/site-functions/', '/zsh/vendor-completions/'));
    assert.deepEqual(inRpm.sort(), inDebian.sort());
    for (const path of [
      ...['/usr/bin/weave', '/usr/share/doc/weave-net/licenses.txt'],
      // Network managers leave the interfaces alone.
      '/lib/systemd/network/10-weave-net.network',
      '/usr/lib/NetworkManager/conf.d/10-weave-net.conf',
    ]) {
      assert.ok(inRpm.includes(path), path);
    }
    // Removal leaves the network, an update does not.
    assert.match(
      output('rpm', '-qp', '--scripts', rpm).join('\n'),
      /"\$1" = 0 .*\n +\S+weave reset/,
    );
  }
});
