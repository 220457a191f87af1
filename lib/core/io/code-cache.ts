/**
 * Loads a program's bundle with a V8 code cache, which saves parsing and compiling it. Node's own
 * compile cache needs a directory that the program can write to.
 *
 * Only the build writes a cache, next to its bundle, so the two have the same owner. V8 checks that
 * a cache fits its version and flags, but not that it is intact or was made from the same source.
 * The file therefore starts with a CRC-32 of both. A cache that does not match is ignored.
 */
import type { Script } from 'node:vm';

// An `import` would evaluate every lazy export of these modules, which slows down each command.
const { readFileSync } = process.getBuiltinModule('node:fs');
const { createRequire } = process.getBuiltinModule('node:module');
const { pathToFileURL } = process.getBuiltinModule('node:url');
const { setFlagsFromString } = process.getBuiltinModule('node:v8');
const vm = process.getBuiltinModule('node:vm');
const { crc32 } = process.getBuiltinModule('node:zlib');

const CHECKSUM_BYTES = 4;

/** Returns the path of the cache that this Node binary uses for a bundle. */
export const getCodeCachePath = (bundlePath: string): string =>
  `${bundlePath}.${process.version}-${process.arch}.cache`;

/** Returns the contents of a cache file for V8's cached data. */
export function encodeCodeCache(source: Buffer, cachedData: Buffer): Buffer {
  const checksum = Buffer.alloc(CHECKSUM_BYTES);
  checksum.writeUInt32LE(crc32(cachedData, crc32(source)));
  return Buffer.concat([checksum, cachedData]);
}

function readCodeCache(bundlePath: string, source: Buffer): Buffer | undefined {
  try {
    const file = readFileSync(getCodeCachePath(bundlePath));
    const cachedData = file.subarray(CHECKSUM_BYTES);
    return file.readUInt32LE() === crc32(cachedData, crc32(source)) ? cachedData : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Runs `action` with V8's in-memory compilation cache disabled. That cache would keep a bundle's
 * startup code alive, which costs the router 1 MB. A code cache must be written and read with the
 * same flags, so the flag is restored for Node's own modules.
 */
export function withoutCompilationCache<T>(action: () => T): T {
  setFlagsFromString('--no-compilation-cache');
  try {
    return action();
  } finally {
    setFlagsFromString('--compilation-cache');
  }
}

/**
 * Starts a bundle from `scripts/bundle.ts`, which is an ASCII function expression. Within it,
 * `import.meta.url` is the bundle's URL.
 * @param isWarmUp Whether to load the modules that are usually loaded on demand, to cache them too.
 */
export function runBundle(path: string, isWarmUp = false): Script {
  const source = readFileSync(path);
  const cachedData = readCodeCache(path, source);
  const script = withoutCompilationCache(
    () => new vm.Script(source.toString('latin1'), { filename: path, cachedData }),
  );
  script.runInThisContext()(createRequire(path), pathToFileURL(path).href, isWarmUp);
  return script;
}
