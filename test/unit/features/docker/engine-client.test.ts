/** Tests the plugin's queries to container engines, using fake engine sockets. */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { DockerEngineClient } from '../../../../features/docker/engine-client.ts';
import { DockerNetworkManager } from '../../../../features/docker/network-manager.ts';
import { removeNetworks } from '../../../../features/docker/remove-networks.ts';
import { testContext } from '../../../support/context.ts';
import { waitFor } from '../../../support/wait.ts';

async function listen(t: TestContext, path: string, answer: RequestListener): Promise<string> {
  const server = createServer(answer);
  await new Promise<void>((resolve) => server.listen(path, resolve));
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return path;
}

function createDirectory(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'engines-'));
  t.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

test('an engine is silent only while it accepts connections without answering', async (t) => {
  const folder = createDirectory(t);
  const engines = new DockerEngineClient([]);
  let answer: (() => void) | null = null;
  const docker = await listen(t, join(folder, 'docker'), (_, response) => {
    if (answer === null) answer = () => void response.end('OK');
    else response.end('OK');
  });
  assert.equal(await engines.isSilent(docker), true);
  (answer as (() => void) | null)?.();
  await waitFor('the answer', 5000, async () => !(await engines.isSilent(docker)));
  assert.equal(await engines.isSilent(join(folder, 'missing')), false);
});

test('an engine is asked for its version once, and again when another takes its socket', async (t) => {
  const socket = join(createDirectory(t), 'engine');
  const paths: unknown[] = [];
  const serve = (Name: string) =>
    listen(t, socket, ({ url }, response) => {
      paths.push(url);
      response.end(url === '/version' ? JSON.stringify({ Components: [{ Name }] }) : 'OK');
    });
  const engines = new DockerEngineClient([await serve('Engine')]);
  assert.deepEqual(await engines.responsiveSockets(), [socket]);
  assert.deepEqual(await engines.responsiveSockets(), [socket]);
  const { ctimeMs } = statSync(socket);
  await waitFor('a later change time', 5000, async () => {
    rmSync(socket);
    return statSync(await serve('Podman Engine')).ctimeMs > ctimeMs;
  });
  assert.deepEqual(await engines.responsiveSockets(), []);
  assert.deepEqual(paths, ['/version', '/_ping', '/version']);
});

test('an engine that does not answer is an error, but the socket of a stopped engine is not', async (t) => {
  const directory = createDirectory(t);
  const plugin = join(directory, 'weavemesh.sock');
  const silent = await listen(t, join(directory, 'silent'), ({ socket }) => socket.destroy());
  await assert.rejects(new DockerEngineClient([silent]).findByEntryPoint(['/w/w']));
  assert.match(`${await removeNetworks([silent], plugin)}`, /cannot remove .* Docker networks/);

  const stopped = join(directory, 'stopped');
  writeFileSync(stopped, '');
  assert.deepEqual(await new DockerEngineClient([stopped]).findByEntryPoint(['/w/w']), []);
  assert.deepEqual(await removeNetworks([stopped], plugin), []);
});

test('a network that Docker refuses to delete is reported, and the others are still deleted', async (t) => {
  const networks = ['busy', 'idle'].map((Id) => ({ Id, Name: Id, Driver: 'weavemesh', IPAM: {} }));
  const deleted: unknown[] = [];
  const socket = await listen(
    t,
    join(createDirectory(t), 'docker'),
    ({ method, url }, response) => {
      if (url === '/networks/docker_gwbridge') {
        response.writeHead(404).end();
      } else if (method === 'GET') {
        response.end(JSON.stringify(networks.find(({ Id }) => url?.endsWith(Id)) ?? networks));
      } else if (url === '/networks/busy') {
        response.writeHead(403).end('{"message":"has active endpoints"}');
      } else {
        deleted.push(url);
        response.writeHead(204).end();
      }
    },
  );
  const manager = new DockerNetworkManager(
    testContext(),
    new DockerEngineClient([socket]),
    [],
    () => {},
  );
  assert.deepEqual(await manager.removeAll([socket]), [
    'cannot remove the Docker network "busy": Docker: has active endpoints',
  ]);
  assert.deepEqual(deleted, ['/networks/idle']);
});
