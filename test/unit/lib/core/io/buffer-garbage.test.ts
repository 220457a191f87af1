/** Tests that a stream of short-lived buffers does not cause collections of the whole heap. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';

const MODULE = new URL('../../../../../lib/core/io/buffer-garbage.ts', import.meta.url);

function countFullCollections(isNoted: boolean): number {
  const script = `
    const { noteBufferGarbage } = await import(${JSON.stringify(MODULE)});
    globalThis.live = Array.from({ length: 200_000 }, (_, i) => ({ name: 'host' + i }));
    gc();
    for (let i = 0; i < 4000; i++) {
      const { length } = new Uint8Array(65_000);
      if (${isNoted}) noteBufferGarbage(length);
      await new Promise(setImmediate);
    }`;
  const flags = ['--expose-gc', '--heap-growing-percent=20', '--trace-gc', '--input-type=module'];
  const output = execFileSync(process.execPath, [...flags, '-e', script], { encoding: 'utf8' });
  return output.split('\n').filter((line) => /Mark-Compact/.test(line) && !/testing/.test(line))
    .length;
}

test('noted buffers are freed without collecting the whole heap', () => {
  const [without, noted] = [false, true].map(countFullCollections) as [number, number];
  assert.ok(
    without >= 3,
    `V8 needs only ${without} full collections, so the module may be obsolete`,
  );
  assert.ok(noted < without / 2, `${noted} full collections against ${without}`);
});
