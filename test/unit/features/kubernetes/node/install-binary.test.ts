/** Tests copying binaries to the host. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { installBinary } from '../../../../../features/kubernetes/node/cni-plugin-directory.ts';

const MIB = 1024 * 1024;

function createPaths(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-binary-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return { source: join(folder, 'source'), target: join(folder, 'target') };
}

test('a binary is patched once, and is replaced only if its content differs', async (t) => {
  const { source, target } = createPaths(t);
  const content = randomBytes(2.5 * MIB);
  const install = async (): Promise<number> => {
    writeFileSync(source, content);
    await installBinary(source, target, (start) => start.write('patch'));
    assert.ok(
      readFileSync(target).equals(Buffer.concat([Buffer.from('patch'), content.subarray(5)])),
    );
    return statSync(target).ino;
  };
  const inode = await install();
  assert.equal(statSync(target).mode & 0o777, 0o755);
  assert.equal(await install(), inode);
  content.write('a new version', 2 * MIB);
  assert.notEqual(await install(), inode);
});

test('copying and comparing a large binary takes little memory', (t) => {
  const { source, target } = createPaths(t);
  writeFileSync(source, '');
  truncateSync(source, 48 * MIB);
  const url = new URL(
    '../../../../../features/kubernetes/node/cni-plugin-directory.ts',
    import.meta.url,
  );
  const script = `const { installBinary } = await import('${url}');
    const before = process.resourceUsage().maxRSS;
    for (const _ of [1, 2]) await installBinary('${source}', '${target}');
    console.log(process.resourceUsage().maxRSS - before);`;
  const grownKib = Number(execFileSync(process.execPath, ['--input-type=module', '-e', script]));
  assert.ok(grownKib < 16 * 1024, `the process grew by ${grownKib} KiB`);
  assert.equal(statSync(target).size, 48 * MIB);
});
