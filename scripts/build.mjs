#!/usr/bin/env node
/**
 * Implements `npm run build`, which compiles the project to `dist/` and bundles the code of each
 * router thread into one file. It does nothing if no source file has changed since the last
 * successful build. This file is plain JavaScript because it runs before the compiler.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { deriveBuildVersion } from './build-version.mjs';

const projectRoot = dirname(dirname(fileURLToPath(import.meta.url)));
const dist = join(projectRoot, 'dist');
/** Path of the file that records from which sources `dist/` was built, and whether completely. */
const STAMP = join(dist, '.sources');

/** Configuration files that affect the build output, in addition to the sources. */
const SETTINGS = ['tsconfig.json', 'package-lock.json', 'scripts/build.mjs'];
/** Executables to link into node_modules/.bin. Users may also link them into their PATH. */
const PROGRAMS = {
  weave: 'cli/weave.js',
  weaver: 'router/main.js',
  'weave-net': 'workloads/cni/plugin/weave-net.cjs',
};

/** The dashboard's directory. It is compiled separately, against the browser's type definitions. */
const DASHBOARD = 'features/dashboard/browser';

function sources() {
  const { include } = JSON.parse(readFileSync(join(projectRoot, 'tsconfig.json'), 'utf8'));
  const listDirectory = (directory) =>
    readdirSync(join(projectRoot, directory), { recursive: true, encoding: 'utf8' })
      .filter((name) => /\.(tsx?|json|html|css)$/.test(name))
      .map((name) => join(directory, name));
  return include
    .filter((directory) => existsSync(join(projectRoot, directory)))
    .flatMap(listDirectory);
}

function computeDigest(files) {
  // A build for coverage differs from a normal one; see bundle.ts.
  const hash = createHash('sha256').update(`${process.version} ${process.env.NODE_V8_COVERAGE}`);
  for (const file of [...files, ...SETTINGS].sort()) {
    const { size, mtimeMs } = statSync(join(projectRoot, file));
    hash.update(`${file} ${size} ${mtimeMs}\n`);
  }
  return hash.digest('hex');
}

/**
 * Deletes compiled files whose sources no longer exist, so that deleted tests do not keep running.
 * @param directory The build output directory.
 * @param files The source files, relative to the project root.
 */
export function removeOrphans(directory, files) {
  const known = new Set(files.map((file) => file.replace(/\.tsx?$/, '.js')));
  for (const name of readdirSync(directory, { recursive: true, encoding: 'utf8' })) {
    const isCompiled = /\.(js|js\.map|json)$/.test(name);
    if (isCompiled && !known.has(name.replace(/\.map$/, ''))) rmSync(join(directory, name));
  }
}

function runStep(program, args) {
  const { status, error } = spawnSync(program, args, { cwd: projectRoot, stdio: 'inherit' });
  if (error) console.error(`cannot run ${program}: ${error.message}`);
  return status === 0;
}

/** Creates symlinks to the project's executables in node_modules/.bin. */
function linkPrograms() {
  const directory = join(projectRoot, 'node_modules/.bin');
  for (const [name, program] of Object.entries(PROGRAMS)) {
    const file = join(dist, program);
    const link = join(directory, name);
    // Only change the mode and the link if necessary. After `sudo npm start`, these files belong to
    // root and other users cannot modify them.
    if ((statSync(file).mode & 0o777) !== 0o755) chmodSync(file, 0o755);
    if (existsSync(link) && realpathSync(link) === realpathSync(file)) continue;
    rmSync(link, { force: true });
    symlinkSync(join('../../dist', program), link);
  }
}

/**
 * Builds the project if needed. Returns whether `dist/` is up to date.
 * @param scope `runtime` builds only the bundles. `development` also runs the compiler, which checks
 *   the types and emits the tests, but needs more memory than a small server has.
 */
export function build(scope = 'development') {
  const files = sources();
  const given = process.env.WEAVE_BUILD_VERSION;
  const version = deriveBuildVersion(projectRoot, [...files, ...SETTINGS], given);
  // The build runs the programs to fill their code caches, and they fail without a version.
  if (!existsSync(join(dist, 'version'))) saveVersion(version);
  if (!compile(files, scope)) return false;
  saveVersion(version);
  linkPrograms();
  return true;
}

/** Writes the file from which the programs read their version; see lib/core/io/package-file.ts. */
function saveVersion(version) {
  const file = join(dist, 'version');
  if (existsSync(file) && readFileSync(file, 'utf8') === `${version}\n`) return;
  // After `sudo npm start`, other users can replace the file, but cannot write to it.
  rmSync(file, { force: true });
  mkdirSync(dist, { recursive: true });
  writeFileSync(file, `${version}\n`);
}

function compile(files, scope) {
  const digest = computeDigest(files);
  const stamp = existsSync(STAMP) ? readFileSync(STAMP, 'utf8') : '';
  if ([`${scope} ${digest}`, `development ${digest}`].includes(stamp)) return true;
  console.error('Building …');
  rmSync(STAMP, { force: true });
  if (scope === 'development') {
    const compiler = join(projectRoot, 'node_modules/.bin/tsc');
    if (!runStep(compiler, ['-p', 'tsconfig.json'])) return false;
    if (!runStep(compiler, ['-p', DASHBOARD])) return false;
    removeOrphans(dist, files);
  }
  const bundler = join(dist, 'scripts/bundle.js');
  // esbuild may not have been installed yet when this module was loaded.
  const esbuild = createRequire(import.meta.url)('esbuild');
  esbuild.buildSync({
    entryPoints: [join(projectRoot, 'scripts/bundle.ts')],
    outfile: bundler,
    bundle: true,
    packages: 'external',
    platform: 'node',
    format: 'esm',
  });
  // Free the memory of its thread and process, which would otherwise last until the router runs.
  void esbuild.stop();
  if (!runStep(process.execPath, [bundler])) return false;
  writeFileSync(STAMP, `${scope} ${digest}`);
  return true;
}

const isProgram = realpathSync(process.argv[1] ?? '.') === fileURLToPath(import.meta.url);
if (isProgram && !build()) process.exitCode = 1;
