/** Tests how a binary looks up its own version. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, it } from 'node:test';
import { pathToFileURL } from 'node:url';
import { readPackageVersion } from '../../../../lib/core/io/package-file.ts';

describe('readPackageVersion', () => {
  it('the package version is read from the build next to the nearest package.json', (t) => {
    const root = mkdtempSync(join(tmpdir(), 'weave-version-'));
    t.after(() => rmSync(root, { recursive: true }));
    mkdirSync(join(root, 'lib/k8s/npc'), { recursive: true });
    const install = (directory: string, version: string): void => {
      mkdirSync(join(directory, 'dist'));
      writeFileSync(join(directory, 'package.json'), '{"version":"1.0.0"}');
      writeFileSync(join(directory, 'dist/version'), `${version}\n`);
    };
    install(root, '1.2.3');
    const program = pathToFileURL(join(root, 'lib/k8s/npc/main.js')).href;
    assert.equal(readPackageVersion(program), '1.2.3');
    install(join(root, 'lib'), '4.5.6');
    assert.equal(readPackageVersion(program), '4.5.6');
  });

  it('reading the package version fails with an error that includes the path if there is no package.json', () => {
    assert.throws(() => readPackageVersion('file:///nowhere/main.js'), /nowhere\/main\.js/);
  });
});
