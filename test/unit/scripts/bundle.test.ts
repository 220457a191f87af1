/** Checks the properties of the router's bundles that keep its memory use low. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { projectRoot } from '../../support/vectors.js';

for (const name of ['main.js', 'data-plane.worker.js']) {
  const source = readFileSync(join(projectRoot, 'dist/router', name), 'utf8');

  test(`${name} contains only ASCII, so that V8 stores one byte per character`, () => {
    assert.equal(/\P{ASCII}.{0,80}/u.exec(source)?.[0], undefined);
  });

  test(`${name} does not import node:http as an ES module, which would load the fetch client`, () => {
    assert.equal(/from\s*"node:http"/.exec(source)?.[0], undefined);
  });

  test(`${name} neither contains the libraries of optional features nor imports them at startup`, () => {
    // esbuild labels each lazily evaluated module with its path.
    const pattern = /(node_modules\/|(from|import)\s*")(@bufbuild|lossless-json|re2js)/;
    assert.equal(pattern.exec(source)?.[0], undefined);
  });
}
