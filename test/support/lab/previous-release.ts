/** Builds the previous release of this project from its Git history. */
import { existsSync, mkdirSync, mkdtempDisposableSync, renameSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { TestContext } from 'node:test';
import { inOuterNetwork } from '../outer-network.ts';
import { run, runOk } from '../shell.ts';
import { TOOL_CACHE } from '../tool-cache.ts';
import { projectRoot } from '../vectors.ts';

const BUILD_MS = 600_000;
const GIT = ['git', '-C', projectRoot];
/** Stands in for a release until one is tagged. */
const RELEASED_COMMIT = 'e217e6c2ef9fdd10f9b1880c4b7aa8f771bf9129';

/** Returns the tag of the highest release or release candidate before HEAD, or null. */
export async function findPreviousReleaseTag(root: string): Promise<string | null> {
  // By default, git sorts v3.0.0-rc.1 after v3.0.0.
  const git = ['git', '-C', root, '-c', 'versionsort.suffix=-rc'];
  const before = ['--merged=HEAD', '--no-contains=HEAD', '--sort=-version:refname'];
  const { stdout } = await run([...git, 'tag', '--list', 'v3.*', ...before]);
  return /^v3\.\d+\.\d+(-rc\.\d+)?$/m.exec(stdout)?.[0] ?? null;
}

/**
 * Returns the previous release's name, build directory and `weaver`. Skips the test and returns null
 * if the clone lacks it. The first build takes about a minute and is cached.
 */
export async function requirePreviousRelease(
  t: Pick<TestContext, 'skip'>,
): Promise<{ readonly name: string; readonly dist: string; readonly weaver: string } | null> {
  const name = (await findPreviousReleaseTag(projectRoot)) ?? RELEASED_COMMIT;
  const { code, stdout } = await run([...GIT, 'rev-parse', '--short', `${name}^{commit}`]);
  if (code !== 0) {
    t.skip('needs the Git history (git fetch --unshallow --tags)');
    return null;
  }
  const commit = stdout.trim();
  const folder = join(TOOL_CACHE, `release-${commit}`);
  if (!existsSync(folder)) await build(commit, folder);
  return { name, dist: join(folder, 'dist'), weaver: join(folder, 'dist/router/main.js') };
}

/** Builds a commit in a temporary directory, which is renamed to `folder` on success. */
async function build(commit: string, folder: string): Promise<void> {
  mkdirSync(dirname(folder), { recursive: true });
  using temporary = mkdtempDisposableSync(`${folder}.`);
  const started = temporary.path;
  const script = `git -C "$1" archive "$2" | tar -x -C "$3"; cd "$3"
    npm ci --prefer-offline --no-audit --no-fund; npm run build --ignore-scripts=false`;
  const argv = ['sh', '-ec', script, 'sh', projectRoot, commit, started];
  await runOk(inOuterNetwork(argv), { timeoutMs: BUILD_MS });
  renameSync(started, folder);
}
