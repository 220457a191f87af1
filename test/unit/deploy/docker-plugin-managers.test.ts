/** Tests how the Docker plugin finds its initial peers. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { run } from '../../support/shell.js';
import { projectRoot } from '../../support/vectors.js';

test('the plugin asks the engine for the Swarm managers again after a response that is not JSON', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'managers-'));
  const socket = join(directory, 'api.sock');
  const managers = ['192.0.2.7:2377', '[2001:db8::1:1234]:2377', '[2001:db8::9]:2377'];
  const RemoteManagers = managers.map((Addr) => ({ Addr }));
  const swarm = { Swarm: { NodeAddr: '2001:db8:0::9', RemoteManagers } };
  const engineResponses = ['the engine is starting', JSON.stringify(swarm)];
  const routerRequests: string[] = [];
  // One server plays both the engine and the router.
  const server = createServer(async (request, response) => {
    if (request.url === '/info') response.write(engineResponses.shift());
    else routerRequests.push(`${request.url} ${await text(request)}`);
    response.end();
  });
  t.after(() => {
    server.close();
    rmSync(directory, { recursive: true, force: true });
  });
  await once(server.listen(socket), 'listening');

  const program = join(projectRoot, 'dist/deploy/docker-plugin/connect-to-swarm-managers.js');
  const { code, stderr } = await run([process.execPath, program, socket, socket]);
  assert.equal(code, 0, stderr);
  assert.match(routerRequests.join('\n'), /^\/connect .*$/);
  const form = new URLSearchParams(routerRequests[0]?.split(' ')[1]);
  assert.deepEqual(form.getAll('peer'), ['192.0.2.7', '[2001:db8::1:1234]']);
});
