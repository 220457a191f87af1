/**
 * Tests the Kubernetes client against an in-process API server: TLS, credential rotation and
 * errors.
 *
 * @tools openssl
 */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PassThrough } from 'node:stream';
import { type TestContext, test } from 'node:test';
import {
  KubernetesApiError,
  KubernetesClient,
} from '../../../../../features/kubernetes/client/client.ts';
import { ResourceWatcher } from '../../../../../features/kubernetes/client/resource-watcher.ts';
import { systemClock } from '../../../../../lib/core/clock.ts';
import { systemRandom } from '../../../../../lib/sys/random.ts';
import { fake } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { KubernetesApi } from '../../../../support/fakes/kubernetes-api.ts';
import { problemLines } from '../../../../support/problems.ts';
import { requireTool } from '../../../../support/requirements.ts';
import { waitFor } from '../../../../support/wait.ts';

const LIMIT_MS = 20_000;
const LIST_NODES = { method: 'GET', path: '/api/v1/nodes', permission: 'list nodes' } as const;

function tempFolder(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'weave-api-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

/** Creates a certificate. It is self-signed, unless `issuer` names an earlier one in the folder. */
function certificate(folder: string, name = 'api', issuer?: string) {
  const key = join(folder, `${name}.key`);
  const cert = join(folder, `${name}.pem`);
  const subject = ['-subj', `/CN=${name}`, '-addext', 'subjectAltName=IP:127.0.0.1,IP:::1'];
  const form = '-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'.split(' ');
  const signer = issuer === undefined ? [] : ['-CA', `${issuer}.pem`, '-CAkey', `${issuer}.key`];
  execFileSync('openssl', ['req', ...form, '-keyout', key, '-out', cert, ...subject, ...signer], {
    cwd: folder,
    stdio: 'ignore',
  });
  return { key: readFileSync(key, 'utf8'), cert: readFileSync(cert, 'utf8') };
}

async function patchAs(client: KubernetesClient, api: KubernetesApi): Promise<string | undefined> {
  const body = { type: 'application/strategic-merge-patch+json', value: {} };
  const path = '/api/v1/nodes/a/status';
  await client.requestJson({ method: 'PATCH', path, permission: 'patch nodes/status', body });
  return api.patches.at(-1)?.authorization;
}

test('the Kubernetes client picks up a rotated CA certificate and service account token', async (t) => {
  if (!requireTool(t, 'openssl')) return;
  const folder = tempFolder(t);
  const first = certificate(folder);
  writeFileSync(join(folder, 'ca.crt'), first.cert);
  writeFileSync(join(folder, 'token'), 'one\n');
  const api = KubernetesApi.start({ tls: first });
  const client = new KubernetesClient({ KUBE_API: api.url, KUBE_CREDENTIALS: folder });
  t.after(() => client.close());
  assert.equal(await patchAs(client, api), 'Bearer one');
  writeFileSync(join(folder, 'token'), 'two\n');
  assert.equal(await patchAs(client, api), 'Bearer two');
  const port = Number(new URL(api.url).port);
  api.down();
  const second = certificate(folder);
  const next = KubernetesApi.start({ tls: second, port });
  t.after(() => next.down());
  await assert.rejects(patchAs(client, next), /self-signed|certificate/);
  writeFileSync(join(folder, 'ca.crt'), second.cert);
  assert.equal(await patchAs(client, next), 'Bearer two');
  rmSync(join(folder, 'token'));
  assert.equal(await patchAs(client, next), 'Bearer two');
});

test('an intermediate certificate in ca.crt is trusted for the addresses that it has certified', async (t) => {
  if (!requireTool(t, 'openssl')) return;
  const folder = tempFolder(t);
  certificate(folder, 'root');
  const [own, sibling] = ['own', 'sibling'].map((name) => certificate(folder, name, 'root').cert);
  const api = KubernetesApi.start({ tls: certificate(folder, 'api', 'own') });
  t.after(() => api.down());
  writeFileSync(join(folder, 'token'), 'one');
  const connectTo = (host: string): Promise<string | undefined> => {
    const url = api.url.replace('127.0.0.1', host);
    const client = new KubernetesClient({ KUBE_API: url, KUBE_CREDENTIALS: folder });
    return patchAs(client, api).finally(() => client.close());
  };
  writeFileSync(join(folder, 'ca.crt'), own ?? '');
  for (const host of ['127.0.0.1', '[::1]']) assert.equal(await connectTo(host), 'Bearer one');
  for (const host of ['127.0.0.2', '[::ffff:127.0.0.2]'])
    await assert.rejects(connectTo(host), /does not match/);
  writeFileSync(join(folder, 'ca.crt'), sibling ?? '');
  await assert.rejects(connectTo('127.0.0.1'), /certificate/);
});

async function clientOf(t: TestContext, answer: RequestListener): Promise<KubernetesClient> {
  const server = createServer(answer).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const client = new KubernetesClient({ KUBE_API: `http://127.0.0.1:${port}` });
  t.after(() => {
    client.close();
    server.close();
  });
  return client;
}

test('a request is repeated only if the server asks for it, it is safe, and time remains', async (t) => {
  let requests = 0;
  const client = await clientOf(t, ({ url = '' }, response) => {
    const [, status, seconds] = url.split('/');
    requests += 1;
    response.writeHead(Number(status), seconds ? { 'Retry-After': seconds } : {}).end();
  });
  for (const [method, path, expected] of [
    ['GET', '/429/0', 11],
    ['PUT', '/429/0', 11],
    ['GET', '/503/0', 11],
    ['PUT', '/503/0', 1],
    ['GET', '/403/0', 1],
    ['GET', '/429', 1],
    ['GET', '/429/soon', 1],
    ['GET', '/429/45', 1],
  ] as const) {
    requests = 0;
    const status = Number(path.split('/')[1]);
    await assert.rejects(client.requestJson({ method, path, permission: '' }), { status });
    assert.equal(requests, expected, `${method} ${path}`);
  }
  requests = 0;
  const waiting = client.requestJson({ ...LIST_NODES, path: '/429/20' });
  await waitFor('the first attempt', LIMIT_MS, () => requests > 0);
  client.close();
  await assert.rejects(waiting);
});

test('only a GET is repeated after a new connection has been reset', async (t) => {
  const methods: unknown[] = [];
  const client = await clientOf(t, ({ method, socket }) => {
    methods.push(method);
    socket.destroy();
  });
  for (const method of ['GET', 'POST'] as const)
    await assert.rejects(client.requestJson({ ...LIST_NODES, method }));
  assert.deepEqual(methods, ['GET', 'GET', 'POST']);
});

test('a watcher waits for Retry-After, and does not list again after status 429', async (t) => {
  const seen: { readonly isWatch: boolean; readonly atMs: number }[] = [];
  const client = await clientOf(t, ({ url = '' }, response) => {
    seen.push({ isWatch: url.includes('watch=true'), atMs: performance.now() });
    const throttled = { type: 'ERROR', object: { code: 429 } };
    if (seen.length === 1) response.end('{"metadata":{"resourceVersion":"7"}}');
    else if (seen.length === 2) response.writeHead(429, { 'Retry-After': '1' }).end();
    else if (seen.length === 3) response.end(`${JSON.stringify(throttled)}\n`);
  });
  const sink = { replaceAll() {}, set() {}, remove() {} };
  const env = testEnv({ clock: systemClock });
  const watcher = new ResourceWatcher(client, [{ path: LIST_NODES.path, sink }], env);
  watcher.start();
  t.after(() => watcher.stop());
  await waitFor('the third watch', LIMIT_MS, () => seen.length === 4);
  assert.deepEqual(
    seen.map(({ isWatch }) => isWatch),
    [false, true, true, true],
  );
  assert.ok((seen[2]?.atMs ?? 0) - (seen[1]?.atMs ?? 0) >= 1000);
});

test('Kubernetes client errors identify a missing permission or an unresponsive API server', async (t) => {
  const api = KubernetesApi.start();
  t.after(() => api.down());
  const client = new KubernetesClient({ KUBE_API: api.url });
  t.after(() => client.close());
  api.forbidden = 'nodes';
  await assert.rejects(client.requestJson(LIST_NODES), (error) => {
    assert.ok(error instanceof KubernetesApiError);
    assert.equal(error.status, 403);
    assert.match(error.message, /is not allowed to list nodes/);
    return true;
  });
  api.isSilent = true;
  await assert.rejects(
    client.requestJson({ ...LIST_NODES, timeoutMs: 200 }),
    /API server timed out/,
  );
});

test('a Kubernetes watcher recovers from API outages, closed watches and expired resource versions', async (t) => {
  const api = KubernetesApi.start();
  t.after(() => api.down());
  const client = new KubernetesClient({ KUBE_API: api.url });
  const seen = new Set<string>();
  const nameOf = (object: unknown): string =>
    (object as { metadata: { name: string } }).metadata.name;
  const sink = {
    replaceAll: (objects: readonly unknown[]) => {
      seen.clear();
      for (const object of objects) seen.add(nameOf(object));
    },
    set: (object: unknown) => seen.add(nameOf(object)),
    remove: (object: unknown) => seen.delete(nameOf(object)),
  };
  // A second subscriber to the same resource.
  const seenByOther = new Set<string>();
  const other = {
    replaceAll: (objects: readonly unknown[]) => {
      seenByOther.clear();
      for (const object of objects) seenByOther.add(nameOf(object));
    },
    set: (object: unknown) => seenByOther.add(nameOf(object)),
    remove: (object: unknown) => seenByOther.delete(nameOf(object)),
  };
  const kinds = [sink, other].map((consumer) => ({ path: LIST_NODES.path, sink: consumer }));
  const env = testEnv({ random: { ...systemRandom, float: () => 0.5 } });
  const follower = new ResourceWatcher(client, kinds, env);
  follower.start();
  t.after(() => follower.stop());
  const node = (name: string) => ({ metadata: { name } });
  for (let i = 0; i < 501; i++) api.put('nodes', node(`n${i}`));
  await waitFor('two pages', LIMIT_MS, () => seen.size === 501);
  await waitFor('the watch', LIMIT_MS, () => api.watchCount > 0);
  assert.equal(api.watchCount, 1, 'the subscribers share one watch');
  api.remove('nodes', node('n0'));
  await waitFor('an event', LIMIT_MS, () => seen.size === 500);
  api.endWatches();
  api.compact();
  api.remove('nodes', node('n1'));
  await waitFor('a new watch', LIMIT_MS, () => seen.size === 499);
  api.down();
  await waitFor('a failure', LIMIT_MS, () => env.health.list().length > 0);
  assert.equal(seen.size, 499, 'cached objects are kept');
  api.remove('nodes', node('n2'));
  api.compact();
  api.up();
  await waitFor('the relist', LIMIT_MS, () => seen.size === 498);
  assert.deepEqual(seenByOther, seen);
  await waitFor('recovery', LIMIT_MS, () => env.health.list().length === 0);
});

test('the problem of a failing watch ends when its watcher stops', async () => {
  const client = new KubernetesClient({ KUBE_API: 'http://127.0.0.1:1' });
  const sink = { replaceAll: () => {}, set: () => {}, remove: () => {} };
  const env = testEnv();
  const watcher = new ResourceWatcher(client, [{ path: LIST_NODES.path, sink }], env);
  watcher.start();
  await waitFor('a failure', LIMIT_MS, () => watcher.failureCount > 0);
  const whileRunning = problemLines(env.health).join();
  await watcher.stop();
  assert.match(whileRunning, /^failed to watch nodes.*ECONNREFUSED/);
  assert.deepEqual(env.health.list(), []);
});

test('a watch is closed after an event that cannot be parsed', async (t) => {
  const response = new PassThrough();
  response.write('not JSON\n');
  let lists = 0;
  const client = fake<KubernetesClient>({
    requestJson: async () => ({ metadata: { resourceVersion: `${++lists}` } }),
    openStream: async () => (lists === 1 ? response : new PassThrough().end()),
  });
  const sink = { replaceAll: () => {}, set: () => {}, remove: () => {} };
  const env = testEnv();
  const watcher = new ResourceWatcher(client, [{ path: LIST_NODES.path, sink }], env);
  watcher.start();
  t.after(() => watcher.stop());
  await waitFor('the relist', LIMIT_MS, () => lists > 1);
  assert.ok(response.destroyed);
});

test('a watch whose token is rejected advises deleting this pod, until a token is accepted', async (t) => {
  const api = KubernetesApi.start({});
  t.after(() => api.down());
  api.rejectsTokens = true;
  const pod = { POD_NAMESPACE: 'net', POD_NAME: 'weave-net-abcde' };
  const client = new KubernetesClient({ KUBE_API: api.url, ...pod });
  t.after(() => client.close());
  const env = testEnv({ clock: systemClock });
  const sink = { replaceAll() {}, set() {}, remove() {} };
  const watcher = new ResourceWatcher(client, [{ path: '/api/v1/nodes', sink }], env);
  watcher.start();
  t.after(() => watcher.stop());
  const line = await waitFor('the problem', LIMIT_MS, () => problemLines(env.health)[0]);
  assert.match(line, /status 401.*run 'kubectl delete pod -n net weave-net-abcde'$/);
  api.rejectsTokens = false;
  await waitFor('the list', LIMIT_MS, () => watcher.isSynced);
  assert.equal(client.tokenAdvice, undefined);
});

test('names the missing route to the Services', async () => {
  // On any machine, Linux refuses TCP to a multicast address with ENETUNREACH.
  const client = new KubernetesClient({ KUBE_API: 'http://224.0.0.1' });
  await assert.rejects(client.requestJson(LIST_NODES), /224\.0\.0\.1.*route for the Service range/);
});
