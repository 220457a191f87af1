/** Tests the plugin's queries to container engines, using fake engine sockets. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { DockerEngineClient } from '../../../docker/engine-client.js';

const CONTAINER = 'c'.repeat(64);

async function listen(t: TestContext, path: string, answer: RequestListener): Promise<string> {
  const server = createServer(answer);
  await new Promise<void>((resolve) => server.listen(path, resolve));
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return path;
}

test('an unresponsive Docker engine is treated as still starting, even if Podman responds', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'engines-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const docker = await listen(t, join(folder, 'docker'), () => {});
  const podman = await listen(t, join(folder, 'podman'), ({ url }, response) => {
    if (url === '/_ping') response.end('OK');
    else if (url === '/version') response.end('{"Components":[{"Name":"Podman Engine"}]}');
    else response.writeHead(404).end('{"message":"no such container"}');
  });
  const engines = new DockerEngineClient([docker, podman]);
  assert.equal(await engines.findStarting([CONTAINER]), null);
});
