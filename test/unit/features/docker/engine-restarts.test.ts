/** Tests what the router does about a Docker engine that started without it, or that stays down. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DeferredStarts } from '../../../../features/docker/deferred-starts.ts';
import type { ListedContainer } from '../../../../features/docker/engine-client.ts';
import { EngineOutageMonitor } from '../../../../features/docker/engine-outage-monitor.ts';
import type { FailedStart } from '../../../../features/docker/state.ts';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';
import { testEnv } from '../../../support/env.ts';
import { dockerContext } from './config-rig.ts';

const ENGINE = '/var/run/docker.sock';
const NOT_FOUND = 'failed to set up container networking: plugin "mesh" not found';
const NO_NAMESPACE = 'cannot join network namespace of a non running container';

interface FakeContainer extends Partial<ListedContainer> {
  state?: string;
  startError: string;
  hasRestartPolicy?: boolean;
  /** The error with which every start fails. */
  readonly failure?: string;
}

function startRig(containers: Record<string, FakeContainer>, stored: readonly FailedStart[] = []) {
  const env = testEnv();
  const attempts: string[] = [];
  const defaults = { engine: ENGINE, state: 'exited', networkMode: '', replica: undefined };
  const starts = new DeferredStarts(
    dockerContext({
      engines: {
        runningSockets: async () => [ENGINE],
        listContainers: async () =>
          Object.entries(containers)
            .map(([id, container]) => ({ id, name: id, ...defaults, ...container }))
            .reverse(),
        container: async (_, id) => ({ hasRestartPolicy: true, ...containers[id] }),
        start: async (_, id) => {
          attempts.push(id);
          const container = containers[id] as FakeContainer;
          container.startError = container.failure ?? '';
          if (container.failure !== undefined) throw new Error(container.failure);
          container.state = 'running';
        },
      },
      networks: { drivers: ['mesh'] },
      saved: { loaded: { failedStarts: stored } },
      env,
    }),
  );
  return { starts, attempts, warnings: () => env.health.list().map(formatProblem) };
}

test('only containers with a restart policy that missed the plugin are started', async () => {
  const late = { startError: NOT_FOUND, state: 'restarting' };
  const { starts, attempts, warnings } = startRig({
    missing: { startError: NOT_FOUND },
    sidecar: { startError: NO_NAMESPACE, networkMode: 'container:missing' },
    refused: {
      startError: 'dial unix /run/docker/plugins/mesh.sock: connect: connection refused',
    },
    stopped: { startError: '' },
    stoppedSidecar: { startError: '', networkMode: 'container:missing' },
    job: { startError: NOT_FOUND, hasRestartPolicy: false },
    neverRan: { startError: NOT_FOUND, state: 'created' },
    foreign: { startError: 'plugin "othermesh" not found' },
    late,
  });
  await starts.startAll();
  assert.deepEqual(attempts, ['missing', 'sidecar', 'refused']);
  late.state = 'exited';
  await starts.retry();
  assert.deepEqual([attempts.slice(3), warnings()], [['late'], []]);
});

test('a failed start is not repeated, and is reported until the container runs or is removed', async () => {
  const app = { startError: NOT_FOUND, failure: 'port is already allocated', state: 'exited' };
  const first = startRig({
    app,
    sidecar: { startError: NO_NAMESPACE, networkMode: 'container:app' },
    db: { startError: NOT_FOUND, failure: NOT_FOUND },
  });
  await first.starts.startAll();
  await first.starts.retry();
  assert.deepEqual(first.attempts, ['app', 'db']);
  const commands = first.warnings().map((warning) => /'(.*)'$/.exec(warning)?.[1]);
  assert.deepEqual(commands, ['docker start app', 'docker start sidecar', 'docker start db']);
  first.starts.clearFailure('db');
  assert.equal(first.warnings().length, 2);

  // The sidecar is removed while the router restarts.
  const second = startRig({ app }, first.starts.listFailures());
  await second.starts.startAll();
  assert.match(second.warnings().join('\n'), /^.*port is already allocated.*start app'$/);
  app.state = 'running';
  await second.starts.startAll();
  assert.deepEqual([second.attempts, second.warnings()], [[], []]);
});

test('an engine is reported if it has containers and stays unreachable', () => {
  let nowMs = 0;
  const isWatched = new OwnedFact(false);
  let isInstalled = true;
  const env = testEnv({ clock: { nowMs: () => nowMs, wallMs: () => nowMs } });
  const leases = [
    { container: { engine: ENGINE } },
    { container: { engine: '/removed.sock' }, expiresAtMs: 1 },
  ];
  new EngineOutageMonitor(
    dockerContext({
      config: { engineSockets: [ENGINE, '/removed.sock', '/unused.sock'] },
      leases: { list: () => leases },
      workloads: { containerState: () => (isWatched.value ? 'gone' : null) },
      engines: { isDockerInstalled: () => isInstalled },
      env,
    }),
  );
  const after = (seconds: number): string[] => {
    nowMs += seconds * 1000;
    env.scheduler.catchUp();
    return env.health.list().map(({ subject }) => subject);
  };
  const reported = [`Docker/${ENGINE}`];
  assert.deepEqual([after(0), after(59), after(1)], [[], [], reported]);
  isWatched.value = true;
  assert.deepEqual(after(5), []);
  isWatched.value = false;
  assert.deepEqual([after(5), after(59), after(1)], [[], [], reported]);
  isInstalled = false;
  assert.deepEqual(after(5), []);
});

test("Docker's firewall rules are listed once after each change to the host", () => {
  const changes = new OwnedFact(0);
  let chains = [{ table: 'nat', name: 'DOCKER', family: 2 }];
  const env = testEnv();
  const monitor = new EngineOutageMonitor(
    dockerContext({
      config: { engineSockets: [ENGINE] },
      leases: { list: () => [{ container: { engine: ENGINE } }] },
      workloads: { containerState: () => 'gone' },
      hostDeps: {
        nft: { listChains: () => chains },
        netns: {},
        monitor: { changeCount: () => changes.value },
      },
      env,
    }),
  );
  const check = (): string[] => {
    assert.ok(monitor.needsFirewallCheck);
    monitor.checkFirewallRules();
    assert.ok(!monitor.needsFirewallCheck);
    return env.health.list().map(({ subject }) => subject);
  };
  assert.deepEqual(check(), []);
  chains = [];
  changes.value += 1;
  assert.deepEqual(check(), ['Docker/firewall']);
});
