/** Tests the plugin's HTTP client against Node's HTTP server, and against a router that dies. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';
import { CniErrorCode, type CniRequest } from '../../../../../lib/api/cni-endpoint.ts';
import { sendToRouter } from '../../../../../workloads/cni/plugin/send-to-router.ts';

const LIMIT_MS = 60_000;
/** A request that is not ASCII, and needs several reads. */
const REQUEST: CniRequest = {
  plugin: 'weave-net',
  command: 'ADD',
  containerId: 'c1',
  netns: '/run/netns/c1',
  ifName: 'eth0',
  config: { note: '€'.repeat(50_000) },
};

/** Starts a server, and returns the path of its socket. */
async function serve(t: TestContext, handle: RequestListener): Promise<string> {
  const folder = mkdtempSync(join(tmpdir(), 'cni-'));
  const path = join(folder, 'socket');
  const server = createServer(handle).listen(path);
  t.after(() => {
    server.close().closeAllConnections();
    rmSync(folder, { recursive: true });
  });
  await once(server, 'listening');
  return path;
}

test('a request and a reply that is written in pieces arrive intact', async (t) => {
  const path = await serve(t, async (request, response) => {
    const body = JSON.stringify(await json(request));
    response.write('{"result":');
    response.end(`${body}}`);
  });
  assert.deepEqual(await sendToRouter(path, REQUEST, LIMIT_MS), { result: REQUEST });
});

test('a router that is absent, or exits before the end of its reply, counts as not running', async (t) => {
  for (const sent of ['', 'HTTP/1.1 200 OK\r\n', 'HTTP/1.1 200 OK\r\n\r\n{"result":{"ips":[]}']) {
    const path = await serve(t, (request) => {
      request.resume().once('end', () => request.socket.end(sent));
    });
    assert.equal(await sendToRouter(path, REQUEST, LIMIT_MS), null, sent);
    assert.equal(await sendToRouter(`${path}.missing`, REQUEST, LIMIT_MS), null);
  }
});

test("an HTTP error fails with the router's explanation", async (t) => {
  const path = await serve(t, (request, response) => {
    request.resume().once('end', () => response.writeHead(503).end('too many requests\n'));
  });
  await assert.rejects(sendToRouter(path, REQUEST, LIMIT_MS), {
    code: CniErrorCode.io,
    message: 'the Weave router refused the request: too many requests (status 503)',
  });
});

test('a router that does not reply causes a timeout', async (t) => {
  const path = await serve(t, () => {});
  await assert.rejects(sendToRouter(path, REQUEST, 20), {
    code: CniErrorCode.io,
    message: 'timed out waiting for the Weave router',
  });
});
