/**
 * Runs the router as a Docker managed plugin in a swarm. The plugin uses the files of the container
 * image, and none of the test machine's directories.
 *
 *   c1, c2 (--net=spread) ── dockerd ── plugin with the router, in the host's network
 *
 * @suite release
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.js';
import { DockerHost, IMAGE } from '../../support/lab/docker.js';
import type { Host } from '../../support/lab/host.js';
import { buildImageTree } from '../../support/lab/image-tree.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { projectRoot } from '../../support/vectors.js';
import { waitFor } from '../../support/wait.js';

const SOURCES = join(projectRoot, 'deploy/docker-plugin');
const PLUGIN = 'weave-managed';
const START_MS = 20_000;
/** Directories that the container runtime provides, which are not mounted from the image. */
const OWN_FOLDERS = ['proc', 'sys', 'dev', 'tmp', 'run', 'var', 'host'];

interface Config {
  readonly mounts: readonly {
    readonly type: string;
    readonly destination: string;
    readonly source: string;
    readonly options: readonly string[];
  }[];
}

/**
 * Builds the plugin directory for `docker plugin create`.
 * @param image The image's root directory. It is bind-mounted, because Docker would take 30 s to
 *   pack it.
 * @param own Replacement mount sources, keyed by destination.
 */
function buildPlugin(folder: string, image: string, own: Readonly<Record<string, string>>): void {
  mkdirSync(join(folder, 'rootfs'));
  copyFileSync(join(SOURCES, 'start.sh'), join(folder, 'rootfs/start.sh'));
  const config = JSON.parse(readFileSync(join(SOURCES, 'config.json'), 'utf8')) as Config;
  const mounts = config.mounts.map((mount) => ({
    ...mount,
    source: own[mount.destination] ?? mount.source,
  }));
  for (const name of readdirSync(image)) {
    if (OWN_FOLDERS.includes(name)) continue;
    const source = join(image, name);
    const destination = `/${name}`;
    mounts.push({ type: 'bind', source, destination, options: ['rbind', 'ro'] });
  }
  writeFileSync(join(folder, 'config.json'), JSON.stringify({ ...config, mounts }));
}

/** Installs the plugin on a node of the swarm. */
async function enablePlugin(host: Host, docker: DockerHost, image: string): Promise<void> {
  const [folder, state, settings] = ['plugin', 'var-lib', 'etc'].map((name) => {
    const path = join(host.folder, name);
    mkdirSync(path);
    return path;
  }) as [string, string, string];
  // Peer names are derived from the machine ID.
  writeFileSync(join(settings, 'machine-id'), host.label.padEnd(32, '0'));
  buildPlugin(folder, image, {
    '/host/var/lib': state,
    '/host/etc': settings,
    '/var/run/docker.sock': docker.socket,
  });
  await docker.ok('plugin', 'create', PLUGIN, folder);
  await docker.ok('plugin', 'set', PLUGIN, 'WEAVE_MULTICAST=1', 'IPALLOC_RANGE=10.36.0.0/16');
  // Retry, because a busy machine can exceed Docker's 12 s limit for a plugin to open its socket.
  await waitFor('start of the plugin', START_MS, async () => {
    return (await docker.docker('plugin', 'enable', PLUGIN)).code === 0;
  });
}

const createNetwork = (docker: DockerHost): Promise<string> => {
  const options = [`--driver=${PLUGIN}:latest`, '--attachable', '--subnet=10.50.0.0/24'];
  return docker.ok('network', 'create', ...options, 'spread');
};

const reaches = async (docker: DockerHost, from: string, to: string): Promise<boolean> =>
  / 0% packet loss/.test(await docker.exec(from, 'ping', '-c', '1', '-w', '5', to));

/** Checks connectivity between two standalone containers on one node. */
async function checkContainers(docker: DockerHost): Promise<void> {
  await docker.run('c1', '--net=spread');
  await docker.run('c2', '--net=spread');
  const address = await docker.addressOf('c2', 'spread');
  assert.match(address, /^10\.50\.0\./);
  assert.ok(await reaches(docker, 'c1', address));
  assert.match(await docker.exec('c1', 'ip', 'route'), /^224\.0\.0\.0\/4 dev ethwe0/m);
  await docker.ok('rm', '-f', 'c1', 'c2');
}

e2e(
  'the Docker managed plugin connects swarm services and standalone containers',
  ['tar'],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const body = async (manager: DockerHost, worker: DockerHost): Promise<void> => {
      await manager.ok('swarm', 'init', '--advertise-addr', h1.address);
      const token = await manager.ok('swarm', 'join-token', '-q', 'worker');
      await worker.ok(
        'swarm',
        'join',
        '--token',
        token,
        '--advertise-addr',
        h2.address,
        h1.address,
      );
      const image = join(lab.folder, 'image');
      buildImageTree(image);
      await enablePlugin(h1, manager, image);
      await enablePlugin(h2, worker, image);
      await createNetwork(manager);
      const nodes = await manager.ok('node', 'ls', '-f', 'role=worker', '-q');
      for (const [name, constraint] of [
        ['web', `node.id!=${nodes}`],
        ['db', `node.id==${nodes}`],
      ] as const) {
        // Docker supports virtual IPs only on its own overlay driver, so use DNS round-robin.
        const mode = ['--endpoint-mode=dnsrr', '--network=spread'];
        const options = ['--detach', '--no-resolve-image', ...mode, '--name', name];
        const command = [IMAGE, 'sleep', '1000'];
        await manager.ok('service', 'create', ...options, '--constraint', constraint, ...command);
      }
      const taskOf = (docker: DockerHost, name: string): Promise<string> =>
        waitFor(`task of ${name}`, START_MS, async () => {
          return (await docker.ok('ps', '-q', '-f', `name=${name}.`)) || null;
        });
      const web = await taskOf(manager, 'web');
      const db = await taskOf(worker, 'db');
      await waitFor('web to reach db', START_MS, () => reaches(manager, web, 'db'));
      await waitFor('db to reach web', START_MS, () => reaches(worker, db, 'web'));
      await checkContainers(manager);
      await manager.ok('service', 'rm', 'web', 'db');
      await manager.ok('plugin', 'disable', '-f', PLUGIN);
    };
    const options = { liveRestore: false };
    await DockerHost.with(
      t,
      h1,
      (manager) => DockerHost.with(t, h2, (worker) => body(manager, worker), options),
      options,
    );
  },
);
