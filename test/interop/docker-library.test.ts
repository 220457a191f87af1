/**
 * Runs the docker-py integration tests through the Docker API proxy. A test may fail only if it
 * also fails against the engine directly, for example because it needs a registry. A run takes
 * about ten minutes.
 *
 * Requires the docker-py sources (https://github.com/docker/docker-py) and the Python modules
 * docker, pytest and paramiko: `DOCKER_PY=DIRECTORY npm test -- interop --only docker-library`.
 * Use docker-py 7.1.0. With Python 3.11, every test of version 5 fails on a deprecation warning.
 *
 * @tools busybox docker iptables python3
 */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../support/e2e.js';
import { DockerHost } from '../support/lab/docker.js';
import type { Host } from '../support/lab/host.js';
import { switchedHosts } from '../support/lab/topologies.js';
import { run, runOk } from '../support/shell.js';
import { waitFor } from '../support/wait.js';

const sources = process.env['DOCKER_PY'] ?? '';
const TIMEOUT_MS = 20 * 60_000;
const ROUNDS = 5;
const BUSYBOX = '/bin/busybox';
/** The test files to run. The remaining files need a swarm or plugins from a registry. */
const FILES = [
  ...['api_build', 'api_client', 'api_container', 'api_exec', 'api_healthcheck', 'api_image'],
  ...['api_network', 'api_volume', 'client', 'errors', 'models_containers', 'models_images'],
  ...['models_networks', 'models_volumes', 'regression'],
].map((name) => `tests/integration/${name}_test.py`);

/** Imports a busybox image that stands in for the Alpine image used by the tests. */
async function importImage(docker: DockerHost, folder: string): Promise<void> {
  const root = join(folder, 'alpine');
  for (const name of ['bin', 'etc', 'tmp', 'root', 'usr/bin', 'var/opt']) {
    mkdirSync(join(root, name), { recursive: true });
  }
  copyFileSync(BUSYBOX, join(root, 'bin/busybox'));
  for (const name of (await runOk([BUSYBOX, '--list'])).trim().split('\n')) {
    if (name !== 'busybox') symlinkSync('busybox', join(root, 'bin', name));
  }
  const users = ['root:x:0:0::/root:/bin/sh', 'postgres:x:70:70::/:/bin/sh', ''];
  writeFileSync(join(root, 'etc/passwd'), users.join('\n'));
  writeFileSync(join(root, 'etc/group'), 'root:x:0:\n');
  await runOk(['tar', '-C', root, '-cf', `${root}.tar`, '.']);
  await docker.ok('import', `${root}.tar`, 'alpine:3.10');
  for (const name of ['alpine', 'busybox']) await docker.ok('tag', 'alpine:3.10', name);
}

/** Runs pytest against the given Docker address and returns the names of the failed tests. */
async function failures(
  address: string,
  tests: readonly string[] = FILES,
): Promise<readonly string[]> {
  const pytest = ['python3', '-m', 'pytest', '-q', '-p', 'no:cacheprovider', '-rfE', ...tests];
  const argv = ['sh', '-c', 'cd "$1" && shift && exec "$@"', 'sh', sources, ...pytest];
  const env = { DOCKER_HOST: address, PYTHONPATH: sources };
  const { stdout, stderr } = await run(argv, { env, timeoutMs: TIMEOUT_MS });
  assert.match(stdout, /^\d+ (failed|passed).* in [\d.]+s/m, stdout.slice(-2000) + stderr);
  return [...stdout.matchAll(/^(?:FAILED|ERROR) (\S+)/gm)].map(([, name]) => name as string);
}

e2e(
  'the docker-py test suite passes through the Docker API proxy',
  ['python3', 'tar'],
  async (lab, t) => {
    if (sources === '') {
      t.skip('needs DOCKER_PY, the folder with the sources of docker-py');
      return;
    }
    if ((await run(['python3', '-c', 'import docker, pytest, paramiko'])).code !== 0) {
      t.skip('needs the Python modules docker, pytest and paramiko');
      return;
    }
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    const body = async (docker: DockerHost): Promise<void> => {
      await importImage(docker, host.folder);
      const proxy = `unix://${join(host.folder, 'proxy.sock')}`;
      const range = ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf='];
      // The suite checks mounts and entry points, which the proxy changes in attached containers.
      const options = ['--proxy', '-H', proxy, '--no-default-ipalloc'];
      await host.startRouter({ args: [...range, ...docker.routerArgs, ...options] });
      await waitFor('network weave', 20_000, async () => {
        return (await docker.docker('network', 'inspect', 'weave')).code === 0;
      });
      const known = new Set(await failures(`unix://${docker.socket}`));
      t.diagnostic(`${known.size} tests fail on the engine itself`);
      let wrong: readonly string[] = (await failures(proxy)).filter((name) => !known.has(name));
      // Retry failures, because some tests read container output without waiting for it.
      for (let round = 0; round < ROUNDS && wrong.length > 0; round++) {
        wrong = await failures(proxy, wrong);
      }
      assert.deepEqual(wrong, []);
    };
    await DockerHost.with(t, host, body, { hasBridge: true });
  },
);
