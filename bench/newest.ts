/**
 * The newest releases of other overlays. Distributions package versions that are years old and some
 * of them several times slower, so they are built where Go or Rust is installed. The versions that
 * were measured are part of the results.
 */
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, renameSync } from 'node:fs';
import { delimiter, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Source, System } from './system.js';

const projectRoot = join(dirname(fileURLToPath(import.meta.url)), '../..');
/** Kept between runs, so that only new releases are built. */
const FOLDER = join(projectRoot, 'node_modules/.cache/bench-peers');
const PROGRAMS = join(FOLDER, 'bin');
/** For one system, from nothing. */
const BUILD_TIMEOUT_MS = 15 * 60_000;

/** Releases before the newest one that are tried if this machine's Go is too old for it. */
const MAX_OLDER = 6;

function runTool(tool: string, args: readonly string[]) {
  const { status, stdout, stderr, error } = spawnSync(tool, args, {
    encoding: 'utf8',
    timeout: BUILD_TIMEOUT_MS,
    env: { ...process.env, GOBIN: PROGRAMS },
  });
  const fault = error?.message ?? stderr.trim().split('\n').at(-1) ?? `${tool} failed`;
  return { stdout, fault: status === 0 ? null : fault };
}

/** @returns null, or why it could not be built. */
function build({ tool, module, programs = [], rename }: Source): string | null {
  let fault: string | null;
  if (tool === 'cargo') {
    fault = runTool('cargo', ['install', '--root', FOLDER, module]).fault;
  } else {
    const install = (version: string): string | null =>
      runTool('go', ['install', ...programs.map((path) => `${module}${path}@${version}`)]).fault;
    fault = install('latest');
    if (fault?.includes('requires go >=') === true) {
      const listed = runTool('go', ['list', '-m', '-versions', module]).stdout.trim().split(' ');
      const older = listed
        .slice(1, -1)
        .filter((version) => !version.includes('-'))
        .reverse();
      for (const version of older.slice(0, MAX_OLDER)) {
        fault = install(version);
        if (fault === null) break;
      }
    }
  }
  if (fault === null && rename !== undefined) {
    const [built, wanted] = rename.map((name) => join(PROGRAMS, name)) as [string, string];
    renameSync(built, wanted);
  }
  return fault;
}

/** Builds what is missing or out of date. @param say told what is going on. */
export function buildNewest(systems: readonly System[], say: (text: string) => void): void {
  mkdirSync(PROGRAMS, { recursive: true });
  process.env['PATH'] = `${PROGRAMS}${delimiter}${process.env['PATH'] ?? ''}`;
  for (const { label, source } of systems) {
    if (source === undefined) continue;
    if (spawnSync(source.tool, ['version']).error !== undefined) {
      say(`${label}: the distribution's version, as ${source.tool} is not installed`);
      continue;
    }
    const fault = build(source);
    if (fault !== null) say(`${label}: the newest release can't be built: ${fault}`);
  }
}

/** @returns e.g. `1.10.3`, or the day for what has no releases; null: not known. */
export function versionOf({ needs, source }: System): string | null {
  const [[program, debianPackage] = ['', '']] = Object.entries(needs);
  if (source !== undefined && existsSync(join(PROGRAMS, program))) {
    const path = join(PROGRAMS, program);
    const [command, ...args] =
      source.tool === 'go' ? ['go', 'version', '-m', path] : [path, '--version'];
    return readVersion(spawnSync(command as string, args, { encoding: 'utf8' }).stdout ?? '');
  }
  const query = ['--show', debianPackage];
  const { status, stdout } = spawnSync('dpkg-query', query, { encoding: 'utf8' });
  return status === 0 ? readVersion(stdout.split('\t').at(-1) ?? '') : null;
}

/** @param text of `go version -m`, `--version` or a Debian package. */
export function readVersion(text: string): string | null {
  const version = /^\tmod\t\S+\tv(\S+)/m.exec(text)?.[1] ?? text.trim();
  // A commit without a release: v0.0.0-20250521234502-f333402bd9cb, 0.0.20220316-1+b9
  const day = /(?:^|\D)(20\d\d)([01]\d)([0-3]\d)/.exec(version);
  if (day !== null) return day.slice(1).join('-');
  return /\d+(?:\.\d+)+/.exec(version)?.[0] ?? null;
}
