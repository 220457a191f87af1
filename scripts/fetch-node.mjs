/** Downloads Node into a clone, for a host whose own Node is too old. */
import { spawn } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

/**
 * Starts npm with the system's Node rather than a downloaded one. Debian's npm cannot find its own
 * modules under any other Node.
 * @param {string} root
 * @param {string[]} args
 */
export function spawnNpm(root, args) {
  const path = (process.env.PATH ?? '')
    .split(':')
    .filter((directory) => directory !== join(root, 'node_modules/.bin'))
    .join(':');
  const env = { ...process.env, PATH: path };
  return spawn('npm', args, { cwd: root, env, stdio: ['ignore', 'ignore', 'pipe'] });
}

/**
 * Installs the packages' version of Node inside this project, and returns the path of its binary.
 * Returns null if the npm registry is unreachable, or its package does not have the pinned hash.
 * @param {string} root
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
    const child = spawnNpm(root, ['ci', '--prefix', directory, '--ignore-scripts', ...quiet]);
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
