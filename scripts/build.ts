/**
 * Implements `npm run build`, which writes the bundles and the version to `dist/`. It keeps the
 * bundles if no source file has changed since the last successful build.
 */
import { hash } from 'node:crypto';
import {
  chmodSync,
  existsSync,
  globSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { isClone } from '../cli/io/installation-origin.ts';
import { NODE_PROGRAMS } from '../deploy/package/executables.ts';
import { readTextOrNull } from '../lib/core/io/tolerant-read.ts';
import { deriveBuildVersion, derivePackageVersion } from './build-version.ts';
import { returnToOwner } from './run-build.ts';

const root = dirname(import.meta.dirname);
const dist = join(root, 'dist');
/** The file that records from which sources `dist/` was built. It is written last. */
const STAMP = join(dist, '.sources');

/** Returns the files that the npm package ships, which include everything that is bundled. */
function listSources(): string[] {
  const { files } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  const patterns: string[] = [...files, 'package.json', 'package-lock.json'];
  const exclude = patterns.filter((it) => it.startsWith('!')).map((it) => it.slice(1));
  const included = patterns.filter((it) => !it.startsWith('!'));
  return globSync(included, { cwd: root, exclude }).sort();
}

function computeStamp(sources: readonly string[]): string {
  const files = sources
    .filter((file) => !file.endsWith('.md'))
    .map((file) => {
      const { size, mtimeMs } = statSync(join(root, file));
      return [file, size, mtimeMs];
    });
  // A build for coverage differs from a normal one; see bundle.ts.
  return hash('sha256', JSON.stringify([process.version, process.env['NODE_V8_COVERAGE'], files]));
}

/** Writes the file from which the programs read their version; see lib/core/io/package-file.ts. */
function saveVersion(version: string): void {
  const file = join(dist, 'version');
  if (readTextOrNull(file) === `${version}\n`) return;
  mkdirSync(dist, { recursive: true });
  writeFileSync(file, `${version}\n`);
}

/** Links the programs into node_modules/.bin. Users may also link them into their PATH. */
function linkPrograms(): void {
  for (const { name, entry } of NODE_PROGRAMS) {
    const file = join(dist, entry);
    const link = join(root, 'node_modules/.bin', name);
    // Another user may run the tests of a clone that is already built.
    if ((statSync(file).mode & 0o777) !== 0o755) chmodSync(file, 0o755);
    if (existsSync(link) && realpathSync(link) === realpathSync(file)) continue;
    rmSync(link, { force: true });
    symlinkSync(join('../../dist', entry), link);
  }
}

process.on('exit', () => returnToOwner('dist'));
const sources = listSources();
const version = isClone()
  ? deriveBuildVersion(root, sources, process.env['WEAVE_BUILD_VERSION'])
  : derivePackageVersion(root, sources);
const stamp = computeStamp(sources);
// The build runs the programs to fill their code caches, and they fail without a version.
if (!existsSync(join(dist, 'version'))) saveVersion(version);
if (readTextOrNull(STAMP) !== stamp) {
  console.error('Building …');
  rmSync(STAMP, { force: true });
  await import('./bundle.ts');
  writeFileSync(STAMP, stamp);
}
saveVersion(version);
if (isClone()) linkPrograms();
