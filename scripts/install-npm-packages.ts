/**
 * Installs missing npm packages and reports progress. It fails early if the registry is
 * unreachable, whereas npm would retry for many minutes.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { spawnNpm } from './fetch-node.mjs';

/**
 * How long to wait for npm's first HTTP response before checking whether the registry is reachable.
 */
const SILENCE_MS = 8_000;
/** Timeout for the registry ping. */
const ANSWER_MS = 15_000;
const PROGRESS_MS = 5_000;

/** An entry of a lock file. */
interface LockedPackage {
  readonly version?: string;
  readonly optional?: boolean;
  readonly dev?: boolean;
  readonly devOptional?: boolean;
}

export type PackageScope = 'runtime' | 'development';

/** Returns whether the `wanted` entries of the lock file are installed. */
function packagesAreCurrent(root: string, wanted: readonly [string, LockedPackage][]): boolean {
  const installedPath = join(root, 'node_modules/.package-lock.json');
  if (!existsSync(installedPath)) return false;
  const installed = readPackages(installedPath);
  return wanted.every(
    ([path, { version }]) => installed[path]?.version === version && existsSync(join(root, path)),
  );
}

function readPackages(path: string): Record<string, LockedPackage> {
  return JSON.parse(readFileSync(path, 'utf8')).packages ?? {};
}

/**
 * Returns whether the registry responds, even with an HTTP error. It uses `npm ping` so that npm's
 * proxy and certificate settings apply.
 */
function registryAnswers(root: string, answerMs: number): Promise<boolean> {
  const child = spawnNpm(root, ['ping', '--fetch-retries=0', `--fetch-timeout=${answerMs}`]);
  let text = '';
  child.stderr.setEncoding('utf8').on('data', (chunk) => {
    text += chunk;
  });
  return new Promise((resolve) => {
    child.once('error', () => resolve(false));
    child.once('close', (code) => resolve(code === 0 || /\bcode E[45]\d\d\b/.test(text)));
  });
}

/**
 * Installs the npm packages if needed. Returns an error message, or null on success.
 * @param root The directory that contains the lock file.
 * @param scope `runtime` omits the compiler, the linters and the test libraries.
 */
export async function installPackages(
  root: string,
  scope: PackageScope = 'development',
  silenceMs = SILENCE_MS,
  answerMs = ANSWER_MS,
): Promise<string | null> {
  const withDev = scope === 'development';
  // Optional packages are ignored, because most are for other platforms.
  const wanted = Object.entries(readPackages(join(root, 'package-lock.json'))).filter(
    ([path, { optional, dev, devOptional }]) =>
      path !== '' && !optional && (withDev || !(dev || devOptional)),
  );
  if (packagesAreCurrent(root, wanted)) return null;
  console.error(`Installing ${wanted.length} npm packages …`);
  // Use `npm install --no-save` rather than `npm ci`, which fails if the registry lacks the
  // optional packages for other platforms. This command also installs the locked versions and
  // leaves the lock file unchanged.
  const quiet = ['--no-save', '--no-audit', '--no-fund', '--prefer-offline', '--loglevel=http'];
  // Include dev dependencies explicitly, because NODE_ENV=production would omit the compiler.
  const child = spawnNpm(root, ['install', withDev ? '--include=dev' : '--omit=dev', ...quiet]);
  const messages: string[] = [];
  let responses = 0;
  createInterface({ input: child.stderr }).on('line', (line) => {
    if (!line.startsWith('npm http ')) messages.push(line);
    else if (/ [2-5]\d\d /.test(line)) responses += 1;
  });
  const progress = setInterval(() => {
    if (responses > 0) console.error(`  ${responses} files fetched`);
  }, PROGRESS_MS);
  let unreachable = false;
  const watch = setTimeout(async () => {
    if (responses > 0 || (await registryAnswers(root, answerMs)) || responses > 0) return;
    unreachable = true;
    child.kill('SIGKILL');
  }, silenceMs);
  const code = await new Promise<number | null>((resolve) => {
    child.once('error', (error) => {
      messages.push(error.message);
      resolve(1);
    });
    child.once('close', resolve);
  });
  clearInterval(progress);
  clearTimeout(watch);
  if (unreachable) {
    return (
      'Packages are missing, and the npm registry is not responding. Check the network, or select ' +
      'another registry: `npm config set registry URL` (`npm config get registry` shows the current one).'
    );
  }
  if (code === 0) return null;
  return `${messages.join('\n')}\nnpm install failed (${code}).`;
}
