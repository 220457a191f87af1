/** Tests address conflicts, the default network and the shutdown of the Docker service. */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';
import { DockerService } from '../../../../features/docker/docker-service.ts';
import { dockerStateSection, type StoredLease } from '../../../../features/docker/state.ts';
import { type Ip, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { fake, testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { problemLines } from '../../../support/problems.ts';
import { waitFor } from '../../../support/wait.ts';

const ADDRESS = '10.36.0.5';

function makeService({
  stored = [],
  held = new Map(),
  meshSocket = null,
  engineSockets = [],
}: {
  readonly stored?: readonly StoredLease[];
  readonly held?: Map<Ip, string>;
  readonly meshSocket?: string | null;
  readonly engineSockets?: readonly string[];
}) {
  const kept = new Map<string, () => unknown>();
  const client = {
    findOwner: (address: Ip) => held.get(address) ?? null,
    freeIfOwnedBy: async (_: string, address: Ip) => void held.delete(address),
  };
  const env = testEnv();
  const tasks = new Map<string, () => unknown>();
  env.scheduler.every = (_ms, name, task) => {
    tasks.set(name, task);
    return () => tasks.delete(name);
  };
  const context = testContext({
    config: { docker: { meshSocket, globalSocket: null }, engineSockets },
    workloadStore: {
      section: () => ({
        loaded: { ...dockerStateSection.empty, leases: stored },
        registerProvider: (part: string, list: () => unknown) => void kept.set(part, list),
        markDirty: () => {},
        flush: async () => {},
      }),
    },
    hostDeps: {
      ipv6Mapping: new Ipv4ToIpv6Mapping(null),
      ip: { links: () => [] },
      netns: {},
      monitor: { subscribe: () => async () => {}, changeCount: () => 0 },
    },
    ipam: { client, defaultSubnet: parseCidr('10.36.0.0/16') },
    env,
    host: {
      reconciler: IDLE_RECONCILER,
      bootProtector: { register: () => () => {} },
    },
    mesh: { records: { subscribe: () => {}, publish: () => {}, recordsFrom: () => [] } },
    isSynced: () => false,
    hasWaitedForPeers: () => false,
    workloads: {
      subscribe: () => {},
      handleListed: async () => {},
      containerState: () => 'gone',
    },
  });
  const service = new DockerService(context, fake({}));
  return {
    service,
    scope: context.scope,
    leases: () => kept.get('leases')?.(),
    tasks,
    env,
  };
}

test("a stopped container's address is released if another host is using the same address", async () => {
  const held = new Map([[parseIp(ADDRESS), ADDRESS]]);
  const lease: StoredLease = {
    cidr: `${ADDRESS}/16`,
    isReleased: true,
    isExternal: false,
    endpoint: null,
    container: { id: 'c'.repeat(64), name: 'web', engine: '/run/docker.sock' },
  };
  const { service, leases } = makeService({ stored: [lease], held });
  assert.deepEqual(leases(), [lease]);
  assert.equal(await service.renumber(parseIp(ADDRESS)), null);
  assert.deepEqual([leases(), held.size], [[], 0]);
});

test('the Docker plugin socket is not opened if Docker becomes available while the router is shutting down', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-docker-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const asked: string[] = [];
  let answer = (): void => {};
  const engine = createServer((request, response) => {
    asked.push(request.url ?? '');
    answer = () => void response.end('{"Components":[]}');
    if (asked.length > 1) answer();
  });
  const engineSocket = join(folder, 'engine.sock');
  const meshSocket = join(folder, 'mesh.sock');
  engine.listen(engineSocket);
  await once(engine, 'listening');
  t.after(() => engine.close());
  const { service, scope } = makeService({ meshSocket, engineSockets: [engineSocket] });
  t.after(() => scope.stop());
  const listed = service.handleContainersListed();
  await waitFor('the first request', 2000, () => asked.length > 0);
  await scope.stop();
  answer();
  await listed;
  assert.deepEqual([asked.length, existsSync(meshSocket)], [1, false]);
});

/** Starts a fake engine. `respond` returns the body of a response, or null for status 404. */
async function startEngine(t: TestContext, respond: (path: string) => unknown) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-docker-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const posted = new Map<string, Record<string, unknown>>();
  const engine = createServer(async (request, response) => {
    const path = request.url ?? '';
    if (request.method === 'POST') posted.set(path, JSON.parse(await text(request)));
    const body = request.method === 'POST' ? {} : respond(path);
    response.writeHead(body === null ? 404 : 200).end(JSON.stringify(body));
  });
  const socket = join(folder, 'engine.sock');
  await once(engine.listen(socket), 'listening');
  t.after(() => engine.close());
  return { folder, socket, posted };
}

test("the default network uses the driver that is named after the plugin's socket", async (t) => {
  const { folder, socket, posted } = await startEngine(t, (path) => {
    if (path === '/version') return {};
    return path === '/networks/weave' ? null : [];
  });
  const { service, scope } = makeService({
    meshSocket: join(folder, 'mesh.sock'),
    engineSockets: [socket],
  });
  t.after(() => scope.stop());
  await service.handleContainersListed();
  assert.equal(posted.get('/networks/create')?.['Driver'], 'mesh');
});

/** Starts the service, and returns a function that runs its periodic tasks and lists problems. */
async function startService(t: TestContext, respond: (path: string) => unknown) {
  const { folder, socket, posted } = await startEngine(t, respond);
  const meshSocket = join(folder, 'mesh.sock');
  const { service, scope, tasks, env } = makeService({ meshSocket, engineSockets: [socket] });
  t.after(() => scope.stop());
  await service.servePlugin();
  await service.handleContainersListed();
  const listTasks = (): string[] => {
    env.scheduler.catchUp();
    return [...tasks.keys()];
  };
  const check = async (): Promise<string[]> => {
    for (const name of listTasks()) await tasks.get(name)?.();
    return problemLines(env.health);
  };
  return { check, listTasks, posted };
}

test('the default network is retried until a network of another driver is out of the way', async (t) => {
  let other: object | null = { Id: 'n', Name: 'weave', Driver: 'bridge', IPAM: {} };
  const { check, listTasks, posted } = await startService(t, (path) => {
    if (path === '/version') return {};
    return path === '/networks/weave' ? other : [];
  });
  assert.match((await check()).join(), /already exists with driver bridge/);
  assert.deepEqual(listTasks(), ['prepare Docker networks']);
  other = null;
  assert.deepEqual(await check(), []);
  assert.equal(posted.get('/networks/create')?.['Name'], 'weave');
  assert.deepEqual(listTasks(), []);
});

test('the warning about the Weave Net 2 router ends when its restart policy is removed', async (t) => {
  const RestartPolicy = { Name: 'always' };
  const { check } = await startService(t, (path) => {
    if (path === '/version') return {};
    if (path === '/networks/weave') return null;
    if (path.startsWith('/containers/json'))
      return [
        { Id: 'old', Command: '/home/weave/weaver --port 6783', Names: [], State: 'created' },
      ];
    if (path !== '/containers/old/json') return [];
    return {
      Id: 'old',
      Name: '/weave',
      Path: '/home/weave/weaver',
      State: { Running: false },
      Config: {},
      HostConfig: { RestartPolicy },
      NetworkSettings: {},
    };
  });
  assert.match((await check()).join(), /keep restarting the Weave Net 2 router/);
  RestartPolicy.Name = 'no';
  assert.deepEqual(await check(), []);
});

/**
 * Renumbers a container that stops in the meantime, so that it gets no new endpoint. Another
 * container is on the same network.
 * @param pings The number of tests for its presence that the engine answers.
 */
async function renumberStopping(t: TestContext, pings: number) {
  let pingsLeft = pings;
  const { socket, posted } = await startEngine(t, (path) => {
    if (['/version', '/_ping'].includes(path)) return pingsLeft-- > 0 ? {} : null;
    if (path === '/networks/net')
      return { Id: 'net', Name: 'weave', Driver: 'weavemesh', IPAM: {} };
    const Networks = posted.size > 0 ? {} : { weave: { NetworkID: 'net', Aliases: ['www'] } };
    const settings = { State: { Running: true }, Config: {}, HostConfig: {} };
    return { Id: 'web', ...settings, NetworkSettings: { Networks } };
  });
  const leaseOf = (id: string, address: string): StoredLease => ({
    cidr: `${address}/16`,
    isReleased: false,
    isExternal: false,
    endpoint: { id, network: 'net', sandbox: '', hasMulticastRoute: false },
    container: { id, name: id, engine: socket },
  });
  const { service } = makeService({
    stored: [leaseOf('web', ADDRESS), leaseOf('db', '10.36.0.6')],
    held: new Map([ADDRESS, '10.36.0.6'].map((address) => [parseIp(address), address])),
    engineSockets: [socket],
  });
  const address = await service.renumber(parseIp(ADDRESS));
  return { address, connected: posted.get('/networks/net/connect') };
}

test("renumbering a container never reports another container's address", async (t) => {
  assert.equal((await renumberStopping(t, Number.POSITIVE_INFINITY)).address, null);
});

test('a renumbered container keeps its aliases if the engine misses a health check', async (t) => {
  const { connected } = await renumberStopping(t, 1);
  assert.deepEqual(connected?.['EndpointConfig'], { Aliases: ['www'] });
});
