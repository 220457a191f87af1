/** Checks the properties of the bundles that keep memory use and startup time low. */

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Script } from 'node:vm';
import { CACHED_BUNDLES, INSTALLED_BUNDLES } from '../../../deploy/package/executables.ts';
import { getCodeCachePath, withoutCompilationCache } from '../../../lib/core/io/code-cache.ts';
import { DIST, WEAVE } from '../../support/bundles.ts';
import { projectRoot } from '../../support/vectors.ts';

for (const name of ['weaver.bundle.js', 'data-plane.worker.js']) {
  const source = readFileSync(join(DIST, 'router', name), 'utf8');

  test(`${name} contains only ASCII, so that V8 stores one byte per character`, () => {
    assert.equal(/\P{ASCII}.{0,80}/u.exec(source)?.[0], undefined);
  });

  test(`${name} does not import node:http as an ES module, which would load the fetch client`, () => {
    assert.equal(/from\s*"node:http"/.exec(source)?.[0], undefined);
  });

  test(`${name} neither contains the libraries of optional features nor imports them at startup`, () => {
    // esbuild labels each lazily evaluated module with its path.
    const pattern = /(node_modules\/|(from|import)\s*")(@bufbuild|re2js)/;
    assert.equal(pattern.exec(source)?.[0], undefined);
  });
}

for (const bundle of CACHED_BUNDLES) {
  test(`${bundle.path} is ASCII, and the build has written a code cache that V8 accepts`, () => {
    const path = join(DIST, bundle.path);
    const source = readFileSync(path, 'latin1');
    assert.equal(/\P{ASCII}.{0,80}/u.exec(source)?.[0], undefined);
    const cachedData = readFileSync(getCodeCachePath(path)).subarray(4);
    const script = withoutCompilationCache(() => new Script(source, { cachedData }));
    assert.equal(script.cachedDataRejected, false);
  });
}

test('an installation has every npm package that a bundle loads', () => {
  const read = (file: string): string => readFileSync(join(projectRoot, file), 'utf8');
  const { dependencies, unbundledDependencies } = JSON.parse(read('package.json'));
  const bundles = globSync([...INSTALLED_BUNDLES, 'dist/scripts/stop.js'], { cwd: projectRoot });
  // esbuild breaks long lines even inside a string.
  const code = bundles.map((file) => read(file).replaceAll(/\\?\n/g, '')).join('');
  const loaded = Object.keys(dependencies).filter((name) =>
    new RegExp(`((require\\w*|import|\\))\\(|from ?)"${name}"`).test(code),
  );
  // yargs is bundled, but reads its messages from its directory.
  assert.deepEqual([...loaded, 'yargs'], unbundledDependencies);
});

test("the router's code cache includes the modules that are loaded on demand", () => {
  const path = getCodeCachePath(join(DIST, 'router/weaver.bundle.js'));
  // V8 stores the name of this method of the DNS server once it has compiled the class.
  assert.ok(readFileSync(path).includes('#probeForLoops'), 'the warm-up run ended early');
});

test("weave --version loads none of Node's slow modules", () => {
  const listModules = 'process.on("exit", () => console.error(process.moduleLoadList.join("\\n")))';
  const args = [WEAVE, '--socket=/dev/null', '--version'];
  const { status, stderr } = spawnSync(
    process.execPath,
    ['--import', `data:text/javascript,${encodeURIComponent(listModules)}`, ...args],
    { encoding: 'utf8', env: {} },
  );
  assert.equal(status, 0, stderr);
  assert.match(stderr, /^NativeModule http$/m);
  assert.doesNotMatch(stderr, /^NativeModule (child_process|crypto|dns\/promises|readline)$/m);
});
