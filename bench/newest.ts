/**
 * Builds the newest releases of the competing overlays, and reports which version of each overlay
 * will be measured. Distribution packages can be years old and several times slower, so the results
 * must state when an older release was used.
 */

import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, renameSync } from 'node:fs';
import { basename, delimiter, dirname, join } from 'node:path';
import { projectRoot } from '../test/support/vectors.ts';
import type { CompetitorRelease } from './sample.ts';
import type { SourceBuildSpec, SystemUnderTest } from './system.ts';

/**
 * The directory in which the competing overlays are built. It is kept between benchmark runs, so an
 * overlay is rebuilt only when it has a new release.
 */
const CACHE = join(projectRoot, 'node_modules/.cache/bench-peers');
/** The time limit for building one system with an empty cache. */
const BUILD_TIMEOUT_MS = 15 * 60_000;
/** The maximum number of older releases to try if the newest release fails to build. */
const MAX_OLDER = 6;
/** The limit within one minor version, whose releases usually all need the same version of Go. */
const MAX_OLDER_PER_MINOR = 2;

/**
 * Runs a build command. In the result, `error` is null on success, and is a one-line error message
 * on failure.
 */
export type BuildCommandRunner = (
  argv: readonly string[],
  env?: Readonly<Record<string, string>>,
) => { readonly stdout: string; readonly error: string | null };

const runTool: BuildCommandRunner = ([tool = '', ...args], env = {}) => {
  const { status, stdout, stderr, error } = spawnSync(tool, args, {
    encoding: 'utf8',
    timeout: BUILD_TIMEOUT_MS,
    env: { ...process.env, ...env },
  });
  if (status === 0) return { stdout, error: null };
  // Use the last line of stderr as the reason. Go continues long error messages on lines that start
  // with a tab, so join those lines first.
  const reason = error?.message ?? stderr.trim().replaceAll('\n\t', ' ').split('\n').at(-1);
  return { stdout: '', error: reason || `${tool} exited with status ${status}` };
};

/** Returns the module version that a Go program was built from, such as `v1.12.0`. */
function goModuleVersion(path: string, run: BuildCommandRunner): string | null {
  return /^\tmod\t\S+\t(\S+)/m.exec(run(['go', 'version', '-m', path]).stdout)?.[1] ?? null;
}

/**
 * Builds the newest release of a Go module and installs it as `path`. If that release fails to
 * build, older releases are tried. Returns null if the newest release was installed, or otherwise
 * the reason why it was not.
 */
function buildWithGo(
  source: SourceBuildSpec,
  path: string,
  run: BuildCommandRunner,
): string | null {
  const { module, programs = [], rename } = source;
  const bin = dirname(path);
  const install = (version: string): string | null => {
    // Skip the build if the cached binary already has this version. The binary may have been built
    // with a newer Go toolchain than the one that is installed now. A rebuild could then fail, and
    // the benchmark would fall back to an older release.
    if (goModuleVersion(path, run) === version) return null;
    const packages = programs.map((program) => `${module}${program}@${version}`);
    const { error } = run(['go', 'install', ...packages], { GOBIN: bin });
    if (error === null && rename !== undefined) {
      renameSync(join(bin, rename[0]), join(bin, rename[1]));
    }
    // Strip the source position and the download URL from the Go error, so that neither a local
    // path nor the address of a module proxy appears in published results.
    return error?.replace(/^\/\S+:\d+:\d+: /, '').replace(/reading https?:\S+ /, '') ?? null;
  };
  const latest = run(['go', 'list', '-m', '-f', '{{.Version}}', `${module}@latest`]);
  if (latest.error !== null) return `the newest release could not be looked up (${latest.error})`;
  const newest = latest.stdout.trim();
  const error = install(newest);
  if (error === null) return null;
  const listed = run(['go', 'list', '-m', '-versions', module]).stdout.trim().split(' ').slice(1);
  const older = listed.filter((version) => version !== newest && !version.includes('-'));
  const minorOf = (version = ''): string => version.replace(/\.\d+$/, '');
  const candidates = older.filter(
    (version, index) => minorOf(version) !== minorOf(older[index + MAX_OLDER_PER_MINOR]),
  );
  for (const version of candidates.reverse().slice(0, MAX_OLDER)) {
    if (install(version) === null) break;
  }
  const newestName = `the newest release, ${readVersion(newest)},`;
  const neededGo = /requires go >= (\d+\.\d+)(\.\d+)?/.exec(error);
  if (neededGo === null) return `${newestName} failed to build (${error})`;
  const go = `${neededGo[1]}${neededGo[2] ?? '.0'}`;
  return `${newestName} needs Go ${go}; set GOTOOLCHAIN=go${go} to build it`;
}

/**
 * Builds a Go file into `bin`. It is built within a release, given as MODULE@VERSION, and therefore
 * gets that release's dependencies without a go.mod of its own.
 * @throws {Error} If the build fails.
 */
function buildGoHelper(file: string, release: string, bin: string, run: BuildCommandRunner): void {
  const go = (...args: string[]): string => {
    const { stdout, error } = run(['go', ...args]);
    if (error !== null) throw new Error(`cannot build ${file} with ${release}: ${error}`);
    return stdout;
  };
  const { Dir } = JSON.parse(go('mod', 'download', '-json', release)) as { Dir: string };
  go('build', '-C', Dir, '-o', join(bin, basename(file, '.go')), file);
}

/**
 * Builds a competing overlay from source. Returns null if the newest release was installed as
 * `path`, or otherwise the reason why it was not.
 */
function build(
  source: SourceBuildSpec,
  path: string,
  cache: string,
  run: BuildCommandRunner,
): string | null {
  if (run([source.tool, 'version']).error !== null) {
    return `building the newest release needs ${source.tool}, which is not installed`;
  }
  if (source.tool === 'go') return buildWithGo(source, path, run);
  const { error } = run(['cargo', 'install', '--root', cache, source.module]);
  return error === null ? null : `the newest release failed to build (${error})`;
}

/**
 * Builds a competing overlay if its binary is missing or out of date. Returns the release that will
 * be measured.
 */
export function buildNewestCompetitorRelease(
  { needs, source }: Pick<SystemUnderTest, 'needs' | 'source'>,
  cache = CACHE,
  run = runTool,
): CompetitorRelease {
  const [[program, debianPackage] = ['', '']] = Object.entries(needs);
  const path = join(cache, 'bin', program);
  mkdirSync(dirname(path), { recursive: true });
  const fallbackReason =
    source === undefined
      ? 'building this overlay from source is not supported'
      : build(source, path, cache, run);
  if (source !== undefined && existsSync(path)) {
    const builtFrom = source.tool === 'go' ? goModuleVersion(path, run) : null;
    if (source.helper !== undefined)
      buildGoHelper(source.helper, `${source.module}@${builtFrom}`, dirname(path), run);
    const version = readVersion(builtFrom ?? run([path, '--version']).stdout);
    return { version, origin: 'source', fallbackReason };
  }
  const { stdout } = run(['dpkg-query', '--show', debianPackage]);
  const version = readVersion(stdout.split('\t').at(-1) ?? '');
  return { version, origin: 'distribution', fallbackReason };
}

/**
 * Puts the directory of the overlays built from source at the front of PATH, so that they are used
 * instead of the distribution's packages.
 */
export function addBuiltProgramsToPath(): void {
  process.env['PATH'] = `${join(CACHE, 'bin')}${delimiter}${process.env['PATH'] ?? ''}`;
}

/** Extracts a version from a Go module version, a Debian version or the output of `--version`. */
function readVersion(text: string): string | null {
  // Projects without releases have versions that contain the commit date, such as
  // `v0.0.0-20250521234502-f333402bd9cb` or `0.0.20220316-1+b9`. Report that date as the version.
  const day = /(?:^|\D)(20\d\d)([01]\d)([0-3]\d)/.exec(text);
  if (day !== null) return day.slice(1).join('-');
  return /\d+(?:\.\d+)+/.exec(text)?.[0] ?? null;
}
