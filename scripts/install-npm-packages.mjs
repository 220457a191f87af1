/**
 * Installs missing npm packages and reports progress. It fails early if the registry is
 * unreachable, whereas npm would retry for many minutes.
 */
import { spawn } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { createInterface } from 'node:readline';

/**
 * How long to wait for npm's first HTTP response before checking whether the registry is reachable.
 */
const SILENCE_MS = 8_000;
/** Timeout for the registry ping. */
const ANSWER_MS = 15_000;
const PROGRESS_MS = 5_000;

/**
 * Installs the packages' version of Node inside this project, and returns the path of its binary.
 * Returns null if the npm registry is unreachable, or its package does not have the pinned hash.
 */
export async function installNode(root) {
  const name = `node-linux-${process.arch}`;
  // Install Node in a directory whose name starts with a dot. A later `npm install` would delete
  // any other unknown directory from node_modules.
  const directory = join(root, 'node_modules/.node');
  const node = join(directory, 'node_modules', name, 'bin/node');
  if (!existsSync(node)) {
    mkdirSync(directory, { recursive: true });
    const pins = readFileSync(join(root, 'deploy/package/node-runtime.json'), 'utf8');
    const { version, integrity } = JSON.parse(pins);
    // `npm ci` checks the hash in a lock file.
    const project = { dependencies: { [name]: version } };
    const locked = { version, integrity: integrity[process.arch] };
    const lock = {
      lockfileVersion: 3,
      packages: { '': project, [`node_modules/${name}`]: locked },
    };
    writeFileSync(join(directory, 'package.json'), JSON.stringify(project));
    writeFileSync(join(directory, 'package-lock.json'), JSON.stringify(lock));
    const quiet = ['--no-audit', '--no-fund', '--fetch-retries=1', '--loglevel=error'];
    const child = npm(root, ['ci', '--prefix', directory, '--ignore-scripts', ...quiet]);
    child.stderr.pipe(process.stderr);
    await new Promise((resolve) => child.once('error', resolve).once('close', resolve));
    if (!existsSync(node)) return null;
  }
  // Link the downloaded Node into node_modules/.bin. npm and npx put that directory first on PATH,
  // so their scripts will use this Node.
  const link = join(root, 'node_modules/.bin/node');
  mkdirSync(dirname(link), { recursive: true });
  rmSync(link, { force: true });
  symlinkSync(node, link);
  return link;
}

/** Returns whether the `wanted` entries of the lock file are installed. */
function packagesAreCurrent(root, wanted) {
  const installedPath = join(root, 'node_modules/.package-lock.json');
  if (!existsSync(installedPath)) return false;
  const installed = readPackages(installedPath);
  return wanted.every(
    ([path, { version }]) => installed[path]?.version === version && existsSync(join(root, path)),
  );
}

function readPackages(path) {
  return JSON.parse(readFileSync(path, 'utf8')).packages ?? {};
}

function npm(root, args) {
  // Remove node_modules/.bin from PATH, so that npm runs with the system's Node rather than a
  // downloaded one. Debian's npm cannot find its own modules under any other Node.
  const directories = (process.env.PATH ?? '').split(':');
  const path = directories
    .filter((directory) => directory !== join(root, 'node_modules/.bin'))
    .join(':');
  // `npm install --global` and `npm pack --dry-run` pass their options on to the `prepare` script.
  const local = { npm_config_global: 'false', npm_config_location: 'user', npm_config_dry_run: '' };
  const env = { ...process.env, ...local, PATH: path };
  return spawn('npm', args, { cwd: root, env, stdio: ['ignore', 'ignore', 'pipe'] });
}

/**
 * Returns whether the registry responds, even with an HTTP error. It uses `npm ping` so that npm's
 * proxy and certificate settings apply.
 */
function registryAnswers(root, answerMs) {
  const child = npm(root, ['ping', '--fetch-retries=0', `--fetch-timeout=${answerMs}`]);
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
  root,
  scope = 'development',
  silenceMs = SILENCE_MS,
  answerMs = ANSWER_MS,
) {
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
  const child = npm(root, ['install', withDev ? '--include=dev' : '--omit=dev', ...quiet]);
  const messages = [];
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
  const code = await new Promise((resolve) => {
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
