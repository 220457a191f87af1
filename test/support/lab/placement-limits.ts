/**
 * Checks that a placement acts only on its own project's containers, and only while it binds the
 * host. The containers get Compose's labels from `docker run`, so Compose itself is not needed.
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { DEFAULT_SOCKET_PATH } from '../../../lib/api/host-resource-names.ts';
import { PLACEMENT_ENDPOINT, type PlacementRequest } from '../../../lib/api/placement-endpoints.ts';
import { sh } from '../../../lib/core/shell.ts';
import { waitFor } from '../wait.ts';
import { inspect } from './compose-hosts.ts';
import type { WholeHost } from './whole-host.ts';

const SOON_MS = 20_000;
const PROJECT = 'docker';
const fileIn = (directory: string): string => `/srv/${directory}/${PROJECT}/compose.yaml`;

const post = (host: WholeHost, change: Omit<PlacementRequest, 'project'>) =>
  host.ok(
    sh`curl -fsS --unix-socket ${DEFAULT_SOCKET_PATH} -H Content-Type:application/json -d ${JSON.stringify({ project: PROJECT, ...change })} http://weave${PLACEMENT_ENDPOINT.path}`,
  );

/** Returns the command that starts the container `DIRECTORY-SERVICE`. */
const run = (directory: string, service: string): string =>
  `docker run -d --stop-signal KILL --net host --restart always --name ${directory}-${service} \
    -l com.docker.compose.project=${PROJECT} -l com.docker.compose.service=${service} \
    -l com.docker.compose.project.config_files=${fileIn(directory)} \
    -l com.docker.compose.container-number=1 busybox`;

/** Removes `worker` from the network, so call this last. */
export async function testPlacementLimits(
  t: TestContext,
  admin: WholeHost,
  worker: WholeHost,
): Promise<void> {
  const nameOf = async (host: WholeHost): Promise<string> => (await host.ok('hostname')).trim();
  const [adminName, workerName] = [await nameOf(admin), await nameOf(worker)];
  const stateOf = (name: string): Promise<string> =>
    inspect(worker, name, '.State.Status}}/{{.HostConfig.RestartPolicy.Name');
  const waitForState = (name: string, state: string) =>
    waitFor(`${name} to be ${state}`, SOON_MS, async () => (await stateOf(name)) === state);
  const places = [
    { host: adminName, services: ['db'] },
    { host: workerName, services: ['web'] },
  ];

  await t.test('a placement spares another project with its name', async () => {
    await post(admin, { sign: places });
    const paths = [fileIn('shop')];
    await post(worker, {
      apply: { places, services: ['web'], heldNetworks: [], otherNetworks: [], paths },
    });
    await worker.ok(`set -e; ${run('home', 'dns')}; ${run('home', 'db')}; ${run('shop', 'new')}`);
    // The router handles starts in order, so it has then decided about the others.
    await worker.ok(run('shop', 'db'));
    await waitForState('shop-db', 'exited/no');
    const status = await worker.ok('weave status || true');
    for (const name of ['home-dns', 'home-db', 'shop-new']) {
      assert.equal(await stateOf(name), 'running/always', name);
      assert.match(status, new RegExp(`${name} (is not from the files|runs here)`));
    }
  });

  await t.test('a removed host enforces nothing, and restores what it changed', async () => {
    await admin.ok(`weave remove --yes ${workerName}`);
    await waitForState('shop-db', 'exited/always');
    await worker.ok('docker start shop-db');
    assert.match(await worker.ok(`weave compose --remove -p ${PROJECT}`), /no longer placed/);
    assert.equal(await stateOf('shop-db'), 'running/always');
  });
}
