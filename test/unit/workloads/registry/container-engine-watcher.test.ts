/**
 * Tests watching containers through the Docker API: listing, events, broken streams and invalid
 * events.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type Server, type ServerResponse } from 'node:http';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { silentLogger } from '../../../../lib/core/log.ts';
import { ContainerEngineWatcher } from '../../../../workloads/registry/container-engine-watcher.ts';
import { isContainerEngineAvailable } from '../../../../workloads/registry/engine-availability.ts';
import { waitFor } from '../../../support/wait.ts';

const [A, B, C] = ['a', 'b', 'c'].map((digit) => digit.repeat(64)) as [string, string, string];

class FakeEngine {
  readonly path: string;
  containers: { Id: string; State?: string }[] = [];
  streams: ServerResponse[] = [];
  #server: Server | null = null;

  constructor(path: string) {
    this.path = path;
  }

  async start(): Promise<void> {
    this.#server = createServer((request, response) => {
      if (request.url?.startsWith('/events') === true) {
        response.writeHead(200).flushHeaders();
        this.streams.push(response);
        return;
      }
      // This engine hangs, as far as pings can tell.
      if (request.url === '/_ping') return;
      assert.equal(request.url, '/containers/json?all=true');
      response.end(JSON.stringify(this.containers));
    });
    await new Promise<void>((resolve) => this.#server?.listen(this.path, resolve));
  }

  say(text: string): void {
    for (const stream of this.streams) stream.write(text);
  }

  event(Action: string, ID: string, Attributes = {}): void {
    this.say(`${JSON.stringify({ Type: 'container', Action, Actor: { ID, Attributes } })}\n`);
  }

  stop(): void {
    this.streams = [];
    this.#server?.closeAllConnections();
    this.#server?.close();
  }
}

function rig(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-engine-'));
  const engine = new FakeEngine(join(folder, 'engine.sock'));
  const seen: string[] = [];
  const watch = new ContainerEngineWatcher(
    [join(folder, 'absent.sock'), engine.path],
    {
      onEvent: ({ kind, id, formerName = '' }) =>
        seen.push(`${kind} ${id[0]} ${formerName}`.trim()),
      onListed: () => seen.push('listed'),
    },
    silentLogger,
  );
  t.after(() => {
    watch.stop();
    engine.stop();
    rmSync(folder, { recursive: true });
  });
  return { engine, watch, seen };
}

test('container state is updated from container engine events and resynchronised after the engine restarts', async (t) => {
  const { engine, watch, seen } = rig(t);
  const states = () => [A, B, C].map((id) => watch.stateOf(id));
  assert.deepEqual(states(), [null, null, null], 'states are unknown without an engine');
  engine.containers = [{ Id: A }, { Id: C, State: 'exited' }];
  await engine.start();
  watch.start();
  await waitFor('the container list', 2_000, () => seen.includes('listed'));
  assert.deepEqual(states(), ['running', 'gone', 'stopped']);
  assert.equal(watch.engineOf(A), engine.path);
  const other = join(dirname(engine.path), 'absent.sock');
  assert.equal(watch.stateOf(B, other), null, "the container's engine is unreachable");
  engine.event('start', B);
  // Send a Podman-style event split across two writes, followed by invalid events.
  const died = JSON.stringify({ Type: 'container', status: 'died', Actor: { ID: A } });
  engine.say(`${died.slice(0, 20)}`);
  engine.say(`${died.slice(20)}\ngarbage\n{}\nnull\n{"Action":"die"}\n`);
  engine.event('exec_start', A);
  engine.event('rename', B, { oldName: '/web' });
  await waitFor('events', 2_000, () => seen.length === 4);
  assert.deepEqual(seen, ['listed', 'started b', 'died a', 'renamed b web']);
  assert.deepEqual(states(), ['stopped', 'running', 'stopped']);
  const created = 'd'.repeat(64);
  engine.event('create', created);
  await waitFor('a new container', 2_000, () => watch.stateOf(created) === 'stopped');
  engine.stop();
  await waitFor('the engine to disconnect', 2_000, () => watch.stateOf(B) === null);
  engine.containers = [];
  await engine.start();
  await waitFor('new list', 5_000, () => seen.at(-1) === 'listed' && seen.length === 6);
  assert.equal(watch.stateOf(B), 'gone');
});

test('watching containers does not start a socket-activated Docker engine', async (t) => {
  const root = mkdtempSync(join(tmpdir(), 'weave-host-'));
  t.after(() => rmSync(root, { recursive: true }));
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  };
  const docker = '/run/docker.sock';
  const podman = '/run/podman/podman.sock';
  const isAwake = () => [
    isContainerEngineAvailable(docker, root),
    isContainerEngineAvailable(podman, root),
  ];
  write('/proc/1/comm', 'systemd\n');
  assert.deepEqual(isAwake(), [false, false]);
  for (const path of [docker, podman]) write(path, '');
  assert.deepEqual(isAwake(), [false, true]);
  write('/proc/4711/comm', 'dockerd\n');
  assert.deepEqual(isAwake(), [true, true]);
  rmSync(join(root, '/proc/4711'), { recursive: true });
  assert.deepEqual(isAwake(), [false, true]);
  // The process list is rescanned only if the last PID in /proc/loadavg has changed.
  write('/proc/loadavg', '0.00 0.01 0.05 1/123 4711\n');
  assert.deepEqual(isAwake(), [false, true]);
  write('/proc/4712/comm', 'dockerd\n');
  assert.deepEqual(isAwake(), [false, true]);
  write('/proc/loadavg', '0.00 0.01 0.05 1/124 4712\n');
  assert.deepEqual(isAwake(), [true, true]);
  rmSync(join(root, '/proc/4712'), { recursive: true });
  assert.deepEqual(isAwake(), [false, true]);
  // If PID 1 is not systemd, as in a container, connecting cannot activate the engine.
  write('/proc/1/comm', 'weaver\n');
  assert.deepEqual(isAwake(), [true, true]);
  // The watcher does not connect until the engine is running.
  const { engine, seen } = rig(t);
  await engine.start();
  let isUp = false;
  const asked: string[] = [];
  const handlers = { onEvent: () => {}, onListed: () => seen.push('listed') };
  const watch = new ContainerEngineWatcher([engine.path], handlers, silentLogger, async (path) => {
    asked.push(path);
    if (asked.length === 1) throw new Error('EMFILE');
    return isUp;
  });
  t.after(() => watch.stop());
  watch.start();
  await waitFor('a second query', 5_000, () => asked.length === 2);
  assert.deepEqual([engine.streams.length, watch.stateOf(A)], [0, null]);
  isUp = true;
  await waitFor('the container list', 5_000, () => seen.includes('listed'));
});

test('a stopped container engine is polled with backoff', async (t) => {
  const { engine } = rig(t);
  await engine.start();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  let polls = 0;
  const handlers = { onEvent: () => {}, onListed: () => {} };
  const watch = new ContainerEngineWatcher([engine.path], handlers, silentLogger, async () => {
    polls += 1;
    return false;
  });
  t.after(() => watch.stop());
  watch.start();
  for (let seconds = 0; seconds < 60; seconds++) {
    await setImmediate();
    t.mock.timers.tick(1000);
  }
  assert.ok(polls >= 12 && polls < 20, `${polls} times within a minute`);
});

test('an engine that starts after the router is noticed within a second', async (t) => {
  const { engine } = rig(t);
  t.mock.timers.enable({ apis: ['setInterval'] });
  let polls = 0;
  const handlers = { onEvent: () => {}, onListed: () => {} };
  const watch = new ContainerEngineWatcher([engine.path], handlers, silentLogger, async () => {
    polls += 1;
    return false;
  });
  t.after(() => watch.stop());
  watch.start();
  await engine.start();
  assert.equal(polls, 0);
  t.mock.timers.tick(1000);
  assert.equal(polls, 1);
});

test('resetting the backoff brings the next attempt forward, however often it is repeated', async (t) => {
  const { engine } = rig(t);
  await engine.start();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  let polls = 0;
  const handlers = { onEvent: () => {}, onListed: () => {} };
  const watch = new ContainerEngineWatcher([engine.path], handlers, silentLogger, async () => {
    polls += 1;
    return false;
  });
  t.after(() => watch.stop());
  watch.start();
  await setImmediate();
  while (polls < 6) {
    t.mock.timers.tick(1000);
    await setImmediate();
  }
  for (let step = 0; step < 4; step++) {
    watch.resetBackoff();
    t.mock.timers.tick(250);
  }
  assert.equal(polls, 7);
});

test('an engine that keeps its event stream open but does not answer is no longer trusted', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const { engine, watch, seen } = rig(t);
  engine.containers = [{ Id: A, State: 'running' }];
  await engine.start();
  watch.start();
  await waitFor('the list', 30_000, () => seen.includes('listed'));
  assert.equal(watch.stateOf(A), 'running');
  t.mock.timers.tick(30_000);
  await waitFor('the ping to time out', 30_000, () => watch.stateOf(A) === null);
});
