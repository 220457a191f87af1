/**
 * Tests the bootstrap script that `npm start` and `npm test` run before anything is installed.
 *
 * @suite ci
 */

import assert from 'node:assert/strict';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { DIST } from '../../support/bundles.ts';
import { requireTool } from '../../support/requirements.ts';
import { type RunResult, run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const scripts = join(projectRoot, 'scripts');

function temporaryFolder(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'bootstrap-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  return folder;
}

test('npm start, test and release print --help without installing or building anything', async (t) => {
  const folder = temporaryFolder(t);
  for (const path of ['package.json', 'scripts', 'lib', 'cli'])
    cpSync(join(projectRoot, path), join(folder, path), { recursive: true });
  for (const verb of ['start', 'test', 'release']) {
    const argv = [process.execPath, join(folder, 'scripts/bootstrap.mjs'), verb, '--help'];
    const { code, stdout, stderr } = await run(argv);
    assert.deepEqual([code, stderr], [0, '']);
    assert.match(stdout, new RegExp(`^npm (run )?${verb}\\s`));
  }
  assert.ok(!existsSync(join(folder, 'node_modules')) && !existsSync(join(folder, 'dist')));
});

test('npm start reports an unsupported CPU architecture', async (t) => {
  const folder = temporaryFolder(t);
  cpSync(scripts, join(folder, 'scripts'), { recursive: true });
  cpSync(join(projectRoot, 'package.json'), join(folder, 'package.json'));
  const pretend = "data:text/javascript,Object.defineProperty(process,'arch',{value:'arm'})";
  const argv = [process.execPath, '--import', pretend, join(folder, 'scripts/bootstrap.mjs')];
  const { code, stderr } = await run([...argv, 'start']);
  assert.equal(code, 1);
  assert.match(stderr, /^This Node binary is for arm, .* only x64 and arm64\. .*64-bit/);
});

test('npm start downloads a newer Node if the installed one is too old', async (t) => {
  const folder = temporaryFolder(t);
  cpSync(scripts, join(folder, 'scripts'), { recursive: true });
  for (const file of ['package.json', 'deploy/package/node-runtime.json'])
    cpSync(join(projectRoot, file), join(folder, file));
  const start = (npm: string): Promise<RunResult> => {
    mkdirSync(join(folder, 'bin'), { recursive: true });
    writeFileSync(join(folder, 'bin/npm'), `#!/bin/sh\n${npm}\n`, { mode: 0o755 });
    const versions = "{...process.versions,node:'18.20.4'}";
    const pretend = `data:text/javascript,Object.defineProperty(process,'versions',{value:${versions}})`;
    const argv = [process.execPath, '--import', pretend, join(folder, 'scripts/bootstrap.mjs')];
    return run([...argv, 'start', '--demo'], { env: { PATH: `${folder}/bin:/usr/bin:/bin` } });
  };
  const refused = await start('exit 1');
  assert.equal(refused.code, 1);
  assert.match(refused.stderr, /^Node 18\.20\.4 is too old.*\n.*weave-net package.*nodejs\.org/);
  const fetched = await start(`while [ "$1" != --prefix ]; do shift; done
    grep -q '"integrity":"sha512-' "$2/package-lock.json" || exit
    folder=$2/node_modules/node-linux-${process.arch}/bin
    mkdir -p "$folder"; printf '#!/bin/sh\\necho "$*"\\n' > "$folder/node"; chmod +x "$folder/node"`);
  assert.equal(fetched.stdout, `${join(folder, 'scripts/bootstrap.mjs')} start --demo\n`);
});

test('npm start does not restart itself if the downloaded Node is unsuitable too', async (t) => {
  const folder = temporaryFolder(t);
  cpSync(scripts, join(folder, 'scripts'), { recursive: true });
  cpSync(join(projectRoot, 'package.json'), join(folder, 'package.json'));
  const pretend = `data:text/javascript,process.execPath='${folder}/node_modules/.node/node'`;
  const options = ['--no-strip-types', '--import', pretend];
  const argv = [process.execPath, ...options, join(folder, 'scripts/bootstrap.mjs'), 'start'];
  const { code, stderr } = await run(argv);
  assert.equal(code, 1);
  assert.match(stderr, /^[^\n]* cannot run TypeScript\. .* delete \S+\/\.node and try again\.\n$/);
});

test('only the Node versions that `engines` admits are supported', async () => {
  const program = `import { findNodeProblem } from '${pathToFileURL(join(scripts, 'supported-node.mjs'))}';
    console.log(['20.19.0', '24.24.0', '25.9.0', '26.0.0', '100.0.0'].filter((node) => {
      Object.defineProperty(process, 'versions', { value: { node } });
      return findNodeProblem() === null;
    }).join());
    Object.defineProperty(process.features, 'typescript', { value: false });
    console.log(findNodeProblem());`;
  const { stdout } = await run([process.execPath, '--input-type=module', '--eval', program]);
  assert.equal(stdout, '26.0.0,100.0.0\nThis build of Node 100.0.0 cannot run TypeScript.\n');
});

test('the npm package, which has no lock file, gets the dependencies that the tests use', () => {
  const read = (name: string) => JSON.parse(readFileSync(join(projectRoot, name), 'utf8'));
  const { packages } = read('package-lock.json');
  for (const [name, version] of Object.entries(read('package.json').dependencies))
    assert.equal(version, packages[`node_modules/${name}`].version, name);
});

test('package.json has none of the scripts that make a global install from Git fail', () => {
  const { scripts } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8'));
  // The list is from #prepareDir in lib/git.js of pacote, which npm 11 uses.
  for (const name of ['postinstall', 'build', 'preinstall', 'install', 'prepack', 'prepare'])
    assert.ok(!scripts[name], name);
});

test('an unreachable npm registry produces a clear error message', async (t) => {
  if (!requireTool(t, 'npm')) return;
  const folder = temporaryFolder(t);
  const dependencies = { 'weave-needs-this': '1.0.0' };
  const packages = {
    '': { dependencies },
    'node_modules/weave-needs-this': { version: '1.0.0' },
  };
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ dependencies }));
  writeFileSync(
    join(folder, 'package-lock.json'),
    JSON.stringify({ lockfileVersion: 3, requires: true, packages }),
  );
  const module = pathToFileURL(join(scripts, 'install-npm-packages.ts')).href;
  const program = `
    const { installPackages } = await import(${JSON.stringify(module)});
    console.log(await installPackages(${JSON.stringify(folder)}, 'runtime', 0, 1000));
    process.exit();`;
  // Nothing listens on this port.
  const env = {
    npm_config_registry: 'http://127.0.0.1:9',
    npm_config_cache: join(folder, 'cache'),
  };
  const argv = [process.execPath, '--input-type=module', '--eval', program];
  const { stdout } = await run(argv, { env, timeoutMs: 300_000 });
  assert.match(stdout, /the npm registry is not responding/);
});

test('build tools are installed only for development, even with NODE_ENV=production', async (t) => {
  if (!requireTool(t, 'npm')) return;
  const folder = temporaryFolder(t);
  const write = (name: string, content: unknown): void =>
    writeFileSync(join(folder, name), JSON.stringify(content));
  const devDependencies = { tool: 'file:tool' };
  const link = { resolved: 'tool', link: true };
  const packages = { '': { devDependencies }, 'node_modules/tool': link, tool: { dev: true } };
  mkdirSync(join(folder, 'tool'));
  write('tool/package.json', { name: 'tool', version: '1.0.0' });
  write('package.json', { devDependencies });
  write('package-lock.json', { lockfileVersion: 3, requires: true, packages });
  const module = pathToFileURL(join(scripts, 'install-npm-packages.ts')).href;
  const program = `
    const { installPackages } = await import(${JSON.stringify(module)});
    const { existsSync } = await import('node:fs');
    process.chdir(${JSON.stringify(folder)});
    for (const scope of ['runtime', 'development', 'runtime'])
      console.log(await installPackages('.', scope), existsSync('node_modules/tool'));`;
  const argv = [process.execPath, '--input-type=module', '--eval', program];
  const env = { NODE_ENV: 'production', npm_config_cache: join(folder, 'cache') };
  assert.equal((await run(argv, { env })).stdout, 'null false\nnull true\nnull true\n');
});

test('large system packages are listed and installed only after the user confirms', async (t) => {
  const folder = temporaryFolder(t);
  writeFileSync(join(folder, 'apt-get'), '');
  const module = pathToFileURL(join(scripts, 'debian-packages.ts')).href;
  const confirm = async (isTerminal: boolean, input: string): Promise<string> => {
    const program = `
      const { confirmInstall } = await import(${JSON.stringify(module)});
      process.getuid = () => 0;
      process.stdin.isTTY = ${isTerminal};
      console.log(await confirmInstall({ 'absent-program': 'large-package', 'apt-get': 'apt' }));`;
    const argv = [process.execPath, '--input-type=module', '--eval', program];
    const { stdout, stderr } = await run(argv, { env: { PATH: folder }, input });
    assert.match(stderr, /: large-package\n/);
    return stdout.trim();
  };
  assert.equal(await confirm(true, 'y\n'), 'true');
  assert.equal(await confirm(true, '\n'), 'false');
  assert.equal(await confirm(true, ''), '', 'Ctrl+D exits');
  assert.equal(await confirm(false, 'y\n'), 'false');
});

test('the loopback demo shows a handshake, MAC learning and encryption without any tools', async () => {
  const argv = [process.execPath, join(DIST, 'scripts/demo-loopback.js')];
  const { code, stdout, stderr } = await run(argv, { env: { PATH: '' }, timeoutMs: 120_000 });
  assert.deepEqual([code, stderr], [0, '']);
  assert.match(stdout, /host2 -> host1 at 127\.0\.0\.1:\d+: established, protocol 3, aes-256-gcm/);
  assert.match(stdout, /host2's MAC table: empty.*host2's MAC table: 02:00:00:00:00:01 on host1/s);
  assert.match(stdout, /On host1's port: +46 bytes, "Yes, and only you can read this\."/);
  assert.match(stdout, /Replays dropped by host1: 1\. Frames delivered: 0\./);
});
