/**
 * Tests the CNI files that `weave setup` installs, and that a container runtime can execute them.
 */
import assert from 'node:assert/strict';
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { installCniPlugin } from '../../../cli/io/install-cni-plugin.ts';
import '../../support/bundles.ts';
import { run } from '../../support/shell.ts';

test('installing the CNI plugin creates weave-net and weave-ipam, replacing the Weave Net 2 plugin', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cni-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const folders = { binDir: join(folder, 'bin'), confDir: join(folder, 'net.d') };
  const { changed, notes } = installCniPlugin(folders, { hairpin: true });
  const [note = ''] = notes;
  assert.deepEqual([changed, installCniPlugin(folders, { hairpin: true }).changed], [true, false]);
  assert.match(note, /no configuration was written/);
  mkdirSync(folders.confDir);
  writeFileSync(join(folders.binDir, 'weave-plugin-2.8.1'), 'old');
  rmSync(join(folders.binDir, 'weave-net'));
  symlinkSync('weave-plugin-2.8.1', join(folders.binDir, 'weave-net'));
  assert.equal(installCniPlugin(folders, { hairpin: false }).changed, true);
  const path = join(folders.confDir, '10-weave.conflist');
  assert.match(readFileSync(path, 'utf8'), /"hairpinMode": false/);
  installCniPlugin(folders, { hairpin: true });
  assert.match(readFileSync(path, 'utf8'), /"hairpinMode": true/);
  writeFileSync(path, 'changed by another process');
  assert.match(
    installCniPlugin(folders, { hairpin: false }).notes.join(),
    /Warning: .* has been edited/,
  );
  assert.equal(readFileSync(path, 'utf8'), 'changed by another process');
  assert.deepEqual(readdirSync(folders.confDir), ['10-weave.conflist']);
  // The plugin must work even if Node is not on the runtime's PATH.
  for (const name of ['weave-net', 'weave-ipam']) {
    const env = { PATH: '/nowhere', CNI_COMMAND: 'VERSION' };
    const { stdout, stderr } = await run([join(folders.binDir, name)], { env });
    assert.match(stdout, /"supportedVersions"/, stderr);
  }
});
