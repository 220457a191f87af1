/**
 * Derives the version of a build from its sources. docs/development/releasing.md describes the
 * format. The result depends neither on the time of the build nor on the length of the history, so
 * that every clone of a commit gets the same version.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, lstatSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

const HASH_CHARS = 7;
/** A version that dpkg and rpm accept, and that fits into the record that peers exchange. */
const VALID_VERSION = /^(?=.{1,40}$)\d+\.\d+\.\d+([-+][0-9A-Za-z.+-]+)?$/;

const readManifestVersion = (root: string): string =>
  JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')).version;

/** Runs git and returns its output, or null if it fails or `root` is not a clone. */
function git(root: string, ...args: string[]): string | null {
  // Without this check, git would describe a repository in a parent directory.
  if (!existsSync(join(root, '.git'))) return null;
  // `npm start` runs as root, often in a clone that belongs to a user. Leave the index untouched.
  const options = ['--no-optional-locks', '-c', `safe.directory=${root}`];
  const { status, stdout } = spawnSync('git', [...options, ...args], {
    cwd: root,
    encoding: 'utf8',
  });
  return status === 0 ? stdout : null;
}

/** Lists the tracked files and the new source files that differ from the commit. */
function listChangedFiles(root: string, sources: readonly string[]): readonly string[] {
  const status = git(root, 'status', '--porcelain', '-z', '--no-renames', '--untracked-files=all');
  if (status === null) return sources;
  return status
    .split('\0')
    .filter((entry) => entry !== '' && (entry[0] !== '?' || sources.includes(entry.slice(3))))
    .map((entry) => entry.slice(3));
}

/** Returns when a file was last changed or deleted, in Unix seconds. */
function readChangeSeconds(path: string): number {
  const stats = lstatSync(path, { throwIfNoEntry: false });
  return stats === undefined ? readChangeSeconds(dirname(path)) : Math.floor(stats.mtimeMs / 1000);
}

function hashFiles(root: string, commit: string, files: readonly string[]): string {
  const hash = createHash('sha256').update(commit);
  for (const file of files.toSorted()) {
    const path = join(root, file);
    const isFile = lstatSync(path, { throwIfNoEntry: false })?.isFile();
    hash.update(`\0${file}\0`).update(isFile ? readFileSync(path) : '');
  }
  return hash.digest('hex');
}

/**
 * Returns the start of an untagged build's version, which places the build after the last tag of
 * the same X.Y.Z and before the next. A suffix cannot do the latter for a release candidate,
 * because semver sorts 3.0.0-rc.1-dev after 3.0.0-rc.1, and even after 3.0.0-rc.2.
 */
function derivePrefix(root: string, version: string): string {
  const [final] = version.split('-');
  const listTags = (pattern: string): string =>
    git(root, 'tag', '--list', '--merged=HEAD', '--sort=-version:refname', pattern) ?? '';
  if (listTags(`v${final}`) !== '') return `${final}+`;
  const [, candidate] = /^v(.*-rc\.\d+)$/m.exec(listTags(`v${final}-rc.*`)) ?? [];
  return candidate === undefined ? `${final}-` : `${candidate}.`;
}

/**
 * Returns the version of the sources in `root`.
 * @param sources The source files, relative to `root`.
 * @param given The value of WEAVE_BUILD_VERSION, which overrides the result unless it is empty.
 * @throws {Error} If `given` is not a valid version.
 */
export function deriveBuildVersion(root: string, sources: readonly string[], given = ''): string {
  if (VALID_VERSION.test(given)) return given;
  if (given !== '') throw new Error(`WEAVE_BUILD_VERSION: expected a version like 3.0.0: ${given}`);
  const version = readManifestVersion(root);
  const head = git(root, 'log', '-1', '--no-show-signature', '--format=%H %ct');
  const [commit = '', commitSeconds = 0] = head?.trim().split(' ') ?? [];
  const changed = head === null ? sources : listChangedFiles(root, sources);
  const isTagged = Boolean(git(root, 'tag', '--list', '--points-at=HEAD', `v${version}`));
  if (changed.length === 0 && isTagged) return version;

  const times = changed.map((file) => readChangeSeconds(join(root, file)));
  const seconds = Math.max(Number(commitSeconds), ...times);
  const time = new Date(seconds * 1000).toISOString().replace(/\.\d+Z|\D/g, '');
  // `m` sorts after `g`, so a modified tree is newer than its commit even within the same second.
  const id = changed.length === 0 ? `g${commit}` : `m${hashFiles(root, commit, changed)}`;
  return `${derivePrefix(root, version)}dev.${time}.${id.slice(0, 1 + HASH_CHARS)}`;
}

/** Returns the version of an installed npm package, whose files have neither history nor times. */
export const derivePackageVersion = (root: string, sources: readonly string[]): string =>
  `${readManifestVersion(root)}+m${hashFiles(root, '', sources).slice(0, HASH_CHARS)}`;
