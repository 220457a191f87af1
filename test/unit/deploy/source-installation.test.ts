/** Tests which Node.js `npm start` installs. boot/source-installation tests the whole service. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { type Architecture, NODE_RUNTIME } from '../../../deploy/package/executables.ts';
import { provideNode } from '../../../deploy/package/source-installation.ts';

/** Creates an empty download cache on a host without npm, and collects the printed messages. */
function rig(t: TestContext) {
  const cache = mkdtempSync(join(tmpdir(), 'weave-node-'));
  const path = process.env['PATH'];
  process.env['PATH'] = cache;
  t.after(() => {
    process.env['PATH'] = path;
    rmSync(cache, { recursive: true });
  });
  const printed: string[] = [];
  t.mock.method(console, 'error', (text: string) => printed.push(text));
  return { cache, printed };
}

/** Stores a shell script in the cache as the downloaded Node.js, and returns its path. */
function cacheNode(cache: string, script: string) {
  const hash = NODE_RUNTIME.integrity[process.arch as Architecture].slice(0, 20);
  const name = `node-linux-${process.arch}@${NODE_RUNTIME.version}-${hash}`.replaceAll('/', '+');
  const bin = join(cache, name, 'package/bin');
  mkdirSync(bin, { recursive: true });
  writeFileSync(join(bin, 'node'), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  return join(bin, 'node');
}

test("the service gets the Node.js of the packages, not the user's", (t) => {
  const { cache } = rig(t);
  const node = cacheNode(cache, 'exit 0');
  assert.equal(provideNode(cache), node);
});

test('a downloaded Node.js that cannot start is not installed, and the cause is named', (t) => {
  const { cache, printed } = rig(t);
  const node = cacheNode(cache, 'echo libatomic.so.1: cannot open >&2; exit 127');
  try {
    assert.notEqual(provideNode(cache), node);
  } catch (error) {
    // A Node.js with shared libraries is no fallback.
    printed.push(String(error));
  }
  assert.match(printed.join(), /libatomic\.so\.1: cannot open/);
});

test("if the download fails, the user's Node.js is never copied without a warning", (t) => {
  const { cache, printed } = rig(t);
  if (/"node_shared\w*":true/.test(JSON.stringify(process.config))) {
    assert.throws(() => provideNode(cache), /ENOENT/);
    return;
  }
  assert.equal(provideNode(cache), process.execPath);
  assert.ok(printed.join().includes(`Node.js ${process.version}, which gets no security updates`));
});
