/**
 * Assembles the router, CLI and CNI plugin in one self-contained directory that includes Node. Node
 * and koffi's native library are downloaded from the npm registry.
 *
 *   weaver, weave, …  scripts that start the programs
 *   lib/              Node, the bundles and the packages that they load
 */

import {
  chmodSync,
  copyFileSync,
  cpSync,
  existsSync,
  globSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { arch } from 'node:os';
import { join, relative } from 'node:path';
import { stripNativeCode } from './elf-files.ts';
import {
  type Architecture,
  INSTALLED_BUNDLES,
  NODE_PROGRAMS,
  writeCodeCaches,
} from './executables.ts';
import { fetchNode, fetchPackage } from './fetch-npm-package.ts';
import {
  BUILD_TOOL,
  LICENCE_FILE,
  readLockedPackages,
  writeSbomAndLicences,
} from './sbom-and-licences.ts';

/**
 * Patterns for the files in an npm package that are not needed at runtime. The patterns are matched
 * against paths relative to the package directory.
 */
const NOT_NEEDED = [
  /^(tests?|docs?|examples?|bench(marks?)?|vendor)(\/|$)/,
  /(^|\/)\./,
  /\.(c|cc|cpp|h|hh|inc|S|asm|[cm]?ts|map|html|sh)$/,
  /(^|\/)(README|CHANGELOG)\.md$/i,
  // Skip native builds for the Bare runtime and for musl libc.
  /\.bare$|^musl_/,
];

/** Returns a shell script that runs `entry`, a path relative to `dist/`, with the bundled Node. */
const launcherScript = (entry: string): string => `#!/bin/sh
lib=$(dirname "$(readlink -f "$0")")/lib
exec "$lib/node" "$lib/dist/${entry}" "$@"
`;

/**
 * Returns the directories of `names` and of their dependencies, by name. It follows them as Node
 * does, because npm may have installed them next to `root` instead of in it.
 */
function findPackages(root: string, names: readonly string[]): Map<string, string> {
  const outermost = new Map<string, string>();
  const directories = new Set([join(root, '.')]);
  for (const directory of directories) {
    const manifest = join(directory, 'package.json');
    const { dependencies, optionalDependencies } = JSON.parse(readFileSync(manifest, 'utf8'));
    const declared = Object.keys({ ...dependencies, ...optionalDependencies });
    for (const name of directory === join(root, '.') ? names : declared) {
      const parent = createRequire(manifest)
        .resolve.paths(`${name}/`)
        ?.find((path) => existsSync(join(path, name)));
      // The optional packages for other platforms are missing.
      if (parent === undefined || BUILD_TOOL.test(name)) continue;
      directories.add(join(parent, name));
      // Nested packages are copied along with their parents.
      const isNested = outermost.values().some((path) => parent.startsWith(`${path}/`));
      if (!isNested) outermost.set(name, join(parent, name));
    }
  }
  return outermost;
}

/** Copies an npm package. Source files, tests and other platforms' binaries are left out. */
function copyPackage(from: string, to: string, architecture: Architecture): void {
  const filter = (source: string): boolean => {
    const path = relative(from, source).replace(/^.*node_modules\/(@[^/]+\/)?[^/]+\/?/, '');
    const platform = /^prebuilds\/([^/]+)/.exec(path)?.[1];
    if (platform !== undefined && platform !== `linux-${architecture}`) return false;
    return !NOT_NEEDED.some((pattern) => pattern.test(path));
  };
  cpSync(from, to, { recursive: true, dereference: true, filter });
}

/**
 * Copies `package.json`, the bundles and the packages that they load from the project root to the
 * existing directory `lib`. Of a package that is inside a bundle, it copies only the licence.
 */
export function copyRuntimeFiles(root: string, lib: string, architecture: Architecture): void {
  copyFileSync(join(root, 'package.json'), join(lib, 'package.json'));
  const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  for (const file of globSync([...INSTALLED_BUNDLES, `dist/aegis/{${architecture}.so,LICENSE}`], {
    cwd: root,
  }))
    cpSync(join(root, file), join(lib, file), { dereference: true });
  const unbundled = findPackages(root, manifest.unbundledDependencies);
  for (const [name, from] of findPackages(root, Object.keys(manifest.dependencies))) {
    const to = join(lib, 'node_modules', name);
    if (unbundled.has(name)) copyPackage(from, to, architecture);
    else
      for (const licence of readdirSync(from).filter((file) => LICENCE_FILE.test(file)))
        cpSync(join(from, licence), join(to, licence), { dereference: true });
  }
}

/**
 * Clears the executable bit and removes the `#!` line from all scripts in `lib`, so that the
 * bundled Node is the only executable there. The scripts must not be run directly, because their
 * `#!` lines refer to a Node that may not be installed on the host.
 */
function disableScripts(lib: string): void {
  for (const entry of readdirSync(lib, { recursive: true, withFileTypes: true })) {
    if (!entry.isFile()) continue;
    const path = join(entry.parentPath, entry.name);
    chmodSync(path, path === join(lib, 'node') ? 0o755 : 0o644);
    if (!/\.[cm]?js$/.test(path)) continue;
    const text = readFileSync(path, 'utf8');
    if (text.startsWith('#!')) writeFileSync(path, text.replace(/^.*/, ''));
  }
}

/** Fills `directory` with the programs, and a copy of the Node binary `node` that runs them. */
export function assemblePrograms(
  root: string,
  directory: string,
  node: string,
  architecture: Architecture,
): void {
  const lib = join(directory, 'lib');
  mkdirSync(lib, { recursive: true });
  copyFileSync(node, join(lib, 'node'));
  copyRuntimeFiles(root, lib, architecture);
  for (const { name, entry } of NODE_PROGRAMS) {
    writeFileSync(join(directory, name), launcherScript(entry), { mode: 0o755 });
  }
}

/**
 * Builds the directory `weave-linux-ARCHITECTURE` in `out`. Throws if the npm registry is
 * unreachable.
 * @param root The project root.
 * @param cache The download cache directory.
 */
export function buildNodePrograms(
  root: string,
  out: string,
  architecture: Architecture,
  cache: string,
): void {
  const directory = join(out, `weave-linux-${architecture}`);
  rmSync(directory, { recursive: true, force: true });
  const lib = join(directory, 'lib');
  const node = fetchNode(architecture, cache);
  assemblePrograms(root, directory, join(node, 'bin/node'), architecture);
  if (architecture !== arch()) {
    const koromix = join(lib, 'node_modules/@koromix');
    rmSync(koromix, { recursive: true, force: true });
    const name = `@koromix/koffi-linux-${architecture}`;
    const locked = readLockedPackages(root)[`node_modules/${name}`];
    if (locked === undefined) throw new Error(`package-lock.json lacks ${name}; run npm install`);
    const koffi = fetchPackage(`${name}@${locked.version}`, locked.integrity, cache);
    copyPackage(koffi, join(koromix, `koffi-linux-${architecture}`), architecture);
  }
  disableScripts(lib);
  stripNativeCode(lib, architecture);
  if (architecture === arch()) writeCodeCaches(join(lib, 'node'), join(lib, 'dist'));
  writeSbomAndLicences(root, directory, architecture, node);
}
