#!/usr/bin/env node
/**
 * `npm run build`: compiles to `dist/` and bundles each thread into one file. Does nothing if no source
 * has changed since the last successful build. It is plain JavaScript, because it builds the rest.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import {
  chmodSync,
  existsSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const projectRoot = dirname(dirname(fileURLToPath(import.meta.url)));
const dist = join(projectRoot, 'dist');
/** Contains the digest of the sources from which `dist/` was built. */
const STAMP = join(dist, '.sources');

/** Other files that influence the result. */
const SETTINGS = ['tsconfig.json', 'package-lock.json', 'deploy/build.mjs'];
/** Commands, which people also link into their PATH. */
const PROGRAMS = {
  weave: 'cli/weave.js',
  weaver: 'router/main.js',
  'weave-net': 'cni/plugin/weave-net.js',
};

/** Runs in browsers, so it is checked against their types. */
const PAGE = 'dashboard/browser';

function sources() {
  const { include } = JSON.parse(readFileSync(join(projectRoot, 'tsconfig.json'), 'utf8'));
  const inFolder = (folder) =>
    readdirSync(join(projectRoot, folder), { recursive: true, encoding: 'utf8' })
      .filter((name) => /\.(ts|json|html|css)$/.test(name))
      .map((name) => join(folder, name));
  return include.filter((folder) => existsSync(join(projectRoot, folder))).flatMap(inFolder);
}

function digestOf(files) {
  const hash = createHash('sha256').update(process.version);
  for (const file of [...files, ...SETTINGS].sort()) {
    const { size, mtimeMs } = statSync(join(projectRoot, file));
    hash.update(`${file} ${size} ${mtimeMs}\n`);
  }
  return hash.digest('hex');
}

/**
 * Deletes compiled files whose sources are gone. Otherwise their tests would still run.
 * @param folder with compiled files.
 * @param files sources, relative to the project's root.
 */
export function removeOrphans(folder, files) {
  const known = new Set(files.map((file) => file.replace(/\.ts$/, '.js')));
  for (const name of readdirSync(folder, { recursive: true, encoding: 'utf8' })) {
    const isCompiled = /\.(js|js\.map|json)$/.test(name);
    if (isCompiled && !known.has(name.replace(/\.map$/, ''))) rmSync(join(folder, name));
  }
}

function runStep(program, args) {
  const { status, error } = spawnSync(program, args, { cwd: projectRoot, stdio: 'inherit' });
  if (error) console.error(`cannot run ${program}: ${error.message}`);
  return status === 0;
}

/**
 * `npx weave` looks for commands there first. Named as `bin` in package.json, npx would check on each
 * call whether the whole project is installed in its cache.
 */
function linkPrograms() {
  const folder = join(projectRoot, 'node_modules/.bin');
  for (const [name, program] of Object.entries(PROGRAMS)) {
    const [file, link] = [join(dist, program), join(folder, name)];
    // After `sudo npm start` these files belong to root, so correct ones are left alone.
    if ((statSync(file).mode & 0o777) !== 0o755) chmodSync(file, 0o755);
    if (existsSync(link) && realpathSync(link) === realpathSync(file)) continue;
    rmSync(link, { force: true });
    symlinkSync(join('../../dist', program), link);
  }
}

/** @returns whether `dist/` is up to date. */
export function build() {
  if (!compile()) return false;
  linkPrograms();
  return true;
}

function compile() {
  const files = sources();
  const digest = digestOf(files);
  if (existsSync(STAMP) && readFileSync(STAMP, 'utf8') === digest) return true;
  console.error('Building …');
  rmSync(STAMP, { force: true });
  const compiler = join(projectRoot, 'node_modules/.bin/tsc');
  if (!runStep(compiler, ['-p', 'tsconfig.json'])) return false;
  if (!runStep(compiler, ['-p', PAGE])) return false;
  removeOrphans(dist, files);
  if (!runStep(process.execPath, [join(dist, 'deploy/bundle.js')])) return false;
  writeFileSync(STAMP, digest);
  return true;
}

const isProgram = realpathSync(process.argv[1] ?? '.') === fileURLToPath(import.meta.url);
if (isProgram && !build()) process.exitCode = 1;
