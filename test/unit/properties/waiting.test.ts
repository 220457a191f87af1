/**
 * The Waiting property: each wait ends while other changes keep arriving, and not before the
 * caller's own change has taken effect.
 *
 * The last test scans the product for the signs of a wait. Each one must be covered by an entry of
 * `WAITS`, or be listed in `EXEMPT` under the reason why other changes cannot prolong it.
 */

import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Enforcement } from '../../../features/access/enforcement.ts';
import { accessStateSchema } from '../../../features/access/state.ts';
import { HostNetwork } from '../../../host/host-network.ts';
import { JobQueue } from '../../../host/job-queue.ts';
import { BatchedLinkRemover } from '../../../host/linux/batched-link-remover.ts';
import { IpamClient } from '../../../ipam/io/ipam-client.ts';
import { IpamRunner } from '../../../ipam/io/ipam-runner.ts';
import { HandshakeQueue } from '../../../ipam/peers/handshake-queue.ts';
import { decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { Env } from '../../../lib/core/env.ts';
import { DebouncedSaver } from '../../../lib/core/io/debounced-saver.ts';
import { FairQueue } from '../../../lib/core/io/fair-queue.ts';
import { singleFlight } from '../../../lib/core/io/waiting.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { InitialSyncTracker } from '../../../mesh/gossip/initial-sync-tracker.ts';
import { PeerHostnameResolver } from '../../../router/peers/peer-hostname-resolver.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { SimNetwork } from '../../sim/world/sim-network.ts';
import type { SimNode } from '../../sim/world/sim-node.ts';
import { testContext } from '../../support/context.ts';
import { testEnv } from '../../support/env.ts';
import { hostNetworkContext } from '../../support/fakes/host-store.ts';
import { withFakeNftables } from '../../support/fakes/nftables.ts';
import { MemoryState } from '../../support/policy-authority.ts';
import { projectRoot } from '../../support/vectors.ts';
import { ScriptedAllocator } from '../ipam/io/scripted-machine.ts';

/** A wait that needs more rounds than this counts as endless. */
const MAX_ROUNDS = 500;
/** The rounds that each I/O operation takes, so that changes arrive while it is in flight. */
const IO_ROUNDS = 3;
const realSetTimeout = setTimeout;

const HOST_OPTIONS = { portSecurity: true, expectNpc: true };

/** Runs rounds. Each advances the fake timers, and completes the I/O operations that are due. */
class World {
  readonly env: Env = testEnv({ clock: { nowMs: () => Date.now(), wallMs: () => Date.now() } });
  readonly #t: TestContext;
  readonly #sleepers = new Map<() => boolean, () => void>();
  #round = 0;

  constructor(t: TestContext) {
    this.#t = t;
    t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  }

  until(condition: () => boolean): Promise<void> {
    return new Promise((resolve) => this.#sleepers.set(condition, resolve));
  }

  readonly io = (): Promise<void> => {
    const dueRound = this.#round + IO_ROUNDS;
    return this.until(() => this.#round >= dueRound);
  };

  async runRound(stepMs: number): Promise<void> {
    this.#round += 1;
    this.#t.mock.timers.tick(stepMs);
    for (const [condition, resolve] of this.#sleepers)
      if (condition() && this.#sleepers.delete(condition)) resolve();
    // A real timer lets the code run that uses `setImmediate` or `node:timers/promises`.
    await new Promise((resolve) => realSetTimeout(resolve, 1));
  }
}

interface Subject {
  /** Makes a change that another caller might make. It is called in every round. */
  disturb(): unknown;
  /** Makes a change, waits for it, and asserts that it has taken effect. */
  wait(): Promise<unknown>;
}

interface Wait {
  /** The signs of a wait that this entry exercises, each as `PATH NAME...`. */
  readonly covers: readonly string[];
  /** The fake time that passes in each round. */
  readonly stepMs?: number;
  create(world: World): Subject | Promise<Subject>;
}

/** A counter, and a copy of it that `write` updates slowly. */
function createCounter({ io }: World) {
  const counter = {
    wanted: 0,
    written: 0,
    async write(given?: number): Promise<void> {
      const value = given ?? counter.wanted;
      await io();
      counter.written = value;
    },
    /** Returns a subject that increments the counter, calls `notify`, and waits with `wait`. */
    subject(notify: () => unknown, wait: () => Promise<unknown>): Subject {
      const disturb = (): number => {
        counter.wanted += 1;
        void notify();
        return counter.wanted;
      };
      return {
        disturb,
        async wait() {
          const own = disturb();
          await wait();
          assert.ok(counter.written >= own, 'the wait ended too early');
        },
      };
    },
  };
  return counter;
}

/** Returns a host whose `nft` is slow. `scripts` holds the transactions that it has completed. */
function createSlowHost({ env, io }: World) {
  const scripts: string[] = [];
  const deps = withFakeNftables(env, {
    apply: (_netns, script) => io().then(() => void scripts.push(script)),
    changeElements: () => assert.fail('only scripts are slow, so fall back to one'),
  });
  const assertApplied = (text: string): void =>
    assert.ok(
      scripts.some((script) => script.includes(text)),
      `the wait ended before ${text} was in the kernel`,
    );
  return { deps, assertApplied };
}

const savingWith =
  (method: 'flush' | 'commit' | null) =>
  (world: World): Subject => {
    const counter = createCounter(world);
    const saver = new DebouncedSaver('numbers', { save: counter.write, health: world.env.health });
    const waitUnasked = (own = counter.wanted) => world.until(() => counter.written >= own);
    return counter.subject(
      () => saver.markChanged(),
      () => (method === null ? waitUnasked() : saver[method]()),
    );
  };

/** Returns a subject for a queue whose jobs arrive faster than they finish. */
function queueing(world: World, run: (job: () => Promise<void>) => Promise<unknown>): Subject {
  const counter = createCounter(world);
  let round = 0;
  const { wait } = counter.subject(
    () => {},
    () => run(() => counter.write()),
  );
  return { wait, disturb: () => round++ % IO_ROUNDS === 0 && run(world.io) };
}

function createIpam({ env: { clock, log }, io }: World) {
  const allocator = new ScriptedAllocator();
  let savedCount = 0;
  const store = {
    load: () => null,
    setAside: () => {},
    save: async () => {
      const count = allocator.list().length;
      await io();
      savedCount = count;
    },
  };
  const readClocks = () => ({ monotonicMs: 0, sinceBootMs: 0, wallMs: 0 });
  const runner = new IpamRunner({ allocator, store, clock, readClocks, log });
  const client = new IpamClient({ allocator, runner, clock });
  const allocate = () =>
    client.allocate({ ident: `w${allocator.list().length}`, subnet: null, watched: false });
  const waitWith = async (wait: (allocation: Promise<unknown>) => Promise<unknown>) => {
    const own = allocator.list().length + 1;
    await wait(allocate());
    assert.ok(savedCount >= own, 'the wait ended before the allocation was saved');
  };
  return { client, allocate, waitWith };
}

const WAITS: Readonly<Record<string, Wait>> = {
  "the wait for a pod's port security rules": {
    covers: ['host/port-security.ts #settle'],
    async create(world) {
      const { deps, assertApplied } = createSlowHost(world);
      const security = new HostNetwork(hostNetworkContext(deps, HOST_OPTIONS)).portSecurity;
      await security.setUp(async () => []);
      let count = 0;
      const add = async (name = `vethwepl${++count}`): Promise<string> => {
        const mac = parseMac('02:00:00:00:00:01');
        await security.add({ name, mac, addresses: [parseIp('10.32.0.1')], pod: name });
        return name;
      };
      return {
        disturb: add,
        async wait() {
          const name = await add();
          assertApplied(`"${name}"`);
          await security.delete(name);
        },
      };
    },
  },
  'the wait for a plan, such as that of the access rules': {
    covers: [
      'features/access/commands/rule-commands.ts #commit',
      'features/publications/publication-service.ts commit',
      'features/docker/networks/network-coordinator.ts waitUntilIsolated',
      'features/docker/networks/port-binder.ts waitUntilBound',
      'host/host-firewall.ts settle settleBridgeTable',
      'host/host-network.ts settleFirewall',
      'host/reconciler/reconciled-plan.ts commit settle settleAnnounced',
      'host/reconciler/reconciler.ts commit',
      'lib/core/io/follower.ts settle',
    ],
    async create(world) {
      const { deps: hostDeps, assertApplied } = createSlowHost(world);
      const store = new MemoryState(accessStateSchema.parse({}));
      const host = new HostNetwork(hostNetworkContext(hostDeps, HOST_OPTIONS));
      const enforcement = await Enforcement.start(
        testContext({
          host,
          hostDeps,
          env: world.env,
          store,
        }),
      );
      const sources = { own: 0, other: 0 };
      const change = (side: keyof typeof sources): void => {
        sources[side] += 1;
        const entries = [`10.1.${sources.own}.0/24`, `10.2.${sources.other % 256}.0/24`].map(
          (source) =>
            ({
              status: 'signed',
              author: 1,
              version: 1,
              text: `${source} [10.32.0.0/24]`,
            }) as const,
        );
        store.update({ signedRules: { caKey: null, entries } });
      };
      return {
        disturb: () => change('other'),
        async wait() {
          change('own');
          await host.reconciler.commit();
          assertApplied(`10.1.${sources.own}.0`);
          change('own');
          await enforcement.admitWorkload('web');
          assertApplied(`10.1.${sources.own}.0`);
        },
      };
    },
  },
  'a delayed save': { covers: [], create: savingWith(null) },
  'a flush of stored state': {
    covers: [
      'lib/core/io/debounced-saver.ts flush',
      'features/membership/membership-store.ts flush',
      'router/state/state-store.ts flush',
      'workloads/registry/workload-store.ts flush',
    ],
    create: savingWith('flush'),
  },
  'the wait for a save': {
    covers: [
      'lib/core/io/debounced-saver.ts commit #saveNow #waiters',
      'router/state/state-store.ts commit',
    ],
    create: savingWith('commit'),
  },
  'the wait for an allocated address to be saved': {
    covers: ['ipam/io/ipam-runner.ts #requestCallbacks while'],
    create(world) {
      const { allocate, waitWith } = createIpam(world);
      return { disturb: allocate, wait: () => waitWith((allocation) => allocation) };
    },
  },
  'a flush of the allocator': {
    covers: ['ipam/io/ipam-runner.ts flush #flushCallbacks', 'ipam/io/ipam-client.ts flush'],
    create(world) {
      const { client, allocate, waitWith } = createIpam(world);
      return { disturb: allocate, wait: () => waitWith(() => client.flush()) };
    },
  },
  'a shared call': {
    covers: ['lib/core/io/waiting.ts running'],
    create(world) {
      const counter = createCounter(world);
      const call = singleFlight(() => counter.write());
      return counter.subject(call, call);
    },
  },
  'a job in the serial queue': {
    covers: [
      'lib/core/promises.ts before',
      'workloads/cni/index.ts #drain #drainNow',
      'workloads/registry/workload-connector.ts #waitForTurn',
    ],
    create(world) {
      const queue = new SerialQueue();
      return queueing(world, (job) => queue.run('', job));
    },
  },
  "a job in the host's queue": {
    covers: ['host/job-queue.ts #tail'],
    create(world) {
      const queue = new JobQueue(MAX_ROUNDS);
      return queueing(world, (job) => queue.run(job));
    },
  },
  "a client's turn in the fair queue": {
    covers: ['lib/core/io/fair-queue.ts waitForTurn waiting'],
    create() {
      const queue = new FairQueue();
      return {
        disturb: () => Array.from({ length: 50 }, () => queue.waitForTurn('flood')),
        wait: async () => assert.ok(await queue.waitForTurn('client')),
      };
    },
  },
  'the removal of a link': {
    covers: ['host/linux/batched-link-remover.ts #runningBatch'],
    create(world) {
      const counter = createCounter(world);
      const remover = new BatchedLinkRemover(() => {
        let last = 0;
        const setGroup = (index: number): void => {
          last = index;
        };
        return { setGroup, deleteGroup: () => counter.write(last), [Symbol.dispose]: () => {} };
      });
      const remove = () => remover.remove(counter.wanted);
      return counter.subject(remove, remove);
    },
  },
  "the next lookup of a peer's hostname": {
    covers: ['router/peers/peer-hostname-resolver.ts #timer'],
    stepMs: 2000,
    async create(world) {
      let lookups = 0;
      const resolve = async (text: string): Promise<never> => {
        if (text === 'own') lookups += 1;
        throw new Error('no such host');
      };
      const resolver = new PeerHostnameResolver({ log: world.env.log, onResolved() {}, resolve });
      await resolver.add(['own']);
      return {
        disturb: () => resolver.add(['other']),
        wait: (before = lookups) => world.until(() => lookups > before),
      };
    },
  },
  "a peer's turn in the IPAM handshake queue": {
    covers: [],
    create(world) {
      const queue = new HandshakeQueue({ handshakeBatchSize: 2, handshakeBatchMs: 25 });
      const own = 100 as PeerName;
      return {
        disturb() {
          for (const peer of queue.nextBatch([], Date.now())) queue.remove(peer);
          for (const peer of [1, 2, 3, 4, 5]) queue.add(peer as PeerName, true, Date.now());
        },
        wait() {
          queue.add(own, true, Date.now());
          return world.until(() => !queue.has(own));
        },
      };
    },
  },
  'the initial download of gossip': {
    covers: ['mesh/gossip/initial-sync-tracker.ts QUIET_MS'],
    stepMs: 400,
    create(world) {
      const tracker = new InitialSyncTracker();
      tracker.start(Date.now());
      const disturb = (): void => {
        for (let i = 0; i < 100; i++) tracker.noteUpdate('records', Date.now());
        tracker.takeFinished(Date.now());
      };
      disturb();
      assert.ok(tracker.isDownloading('records'));
      return { disturb, wait: () => world.until(() => !tracker.isDownloading('records')) };
    },
  },
  "the spread of a new host's links, routes and records": {
    covers: [
      'mesh/dial/dialer.ts debounce',
      'mesh/records/record-store.ts debounce',
      'mesh/topology/route-scheduler.ts debounce',
      'mesh/topology/topology.ts debounce',
    ],
    create(world) {
      const network = new SimNetwork(new SeededRandom(1), { maxLatencyMs: 2 });
      const [hub, busy, observer] = network.addNodes(3) as [SimNode, SimNode, SimNode];
      for (const node of [busy, observer]) node.connect([hub]);
      const heard = new Set<PeerName>();
      observer.mesh.records.subscribe(1, {
        decode: decodeUtf8,
        onRecords: (origin, texts) => texts.length > 0 && heard.add(origin),
      });
      const publish = (node: SimNode): void =>
        node.input(() => node.mesh.records.publish(1, 0, encodeUtf8(`${network.nowMs}`)));
      return {
        disturb() {
          publish(busy);
          busy.input((nowMs) => busy.mesh.rename(`busy-${nowMs}`, nowMs));
          network.run(20);
        },
        wait() {
          const node = network.addNode({ name: (network.nodes.length + 1) as PeerName });
          publish(node);
          node.connect([hub]);
          // The hosts have a direct route only after one has discovered and dialled the other.
          const isDirect = (): boolean => observer.mesh.routes.unicast.get(node.name) === node.name;
          return world.until(() => isDirect() && heard.has(node.name));
        },
      };
    },
  },
};

/** The signs that other changes cannot prolong, by reason. Each has the form `PATH NAME...`. */
const EXEMPT: Readonly<Record<string, readonly string[]>> = {
  'it has a deadline, which is fixed when the wait begins': [
    'cli/commands/launch.ts waitForReload',
    'cli/describe-overlay-address.ts waitAndDescribeOverlayAddress',
    'cli/after-launch.ts waitForOverlayAddress',
    'cli/after-launch.ts waitForFirstPeerConnection',
    'fastdp/io/sleeve-transport.ts #statusRequests',
    'features/access/commands/change-confirmer.ts #waitUntil',
    'features/docker/network-manager.ts waitUntilDeleted',
    'features/docker/resolver/container-resolver.ts #holdUntilKnown while',
    'features/kubernetes/node/membership-controller.ts waitForNodes',
    'features/kubernetes/node/rollout-coordinator.ts while',
    'features/kubernetes/node/kubernetes-node.ts waitForReplacement',
    'features/membership/hand-over-service.ts while',
    'features/publications/publication-channel.ts #waiting',
    'host/port-security.ts waitUntilOpen #openWaiters',
    'host/reconciler/table-writer.ts #waitForRepair',
    'lib/core/io/waiting.ts waitAtMost',
    'router/peers/peer-connection-service.ts waitForInitialConnections',
    'router/upgrade/dry-run.ts untilReady',
    'workloads/addresses/arp-address-prober.ts #waitForReplies while',
  ],
  'it waits for one event, reply or step of startup, which no change postpones': [
    'fastdp/io/sleeve-transport.ts waitUntilLoaded while',
    'features/docker/engine-client.ts waitUntilUnlocked',
    'features/kubernetes/node/prepare-node.ts waitUntil',
    'features/kubernetes/node/set-up-node.ts waitUntilSafeToAllocate waitForCondition',
    'features/kubernetes/node/initial-password.ts waitForNetworkPassword',
    'features/kubernetes/second-network/second-network-controller.ts #startWaiters',
    'lib/api/router-client.ts waitForAllocator',
    'lib/sys/netlink/netlink-event-socket.ts waitReadable',
    'lib/sys/netlink/nftables-trace-reader.ts wait',
    'workloads/names/split-dns.ts settled',
  ],
  'only a request that joins the wait prolongs it, and the API limits their number': [
    'workloads/cni/command-handler.ts #waitForBacklog',
  ],
  'it waits a limited number of times for plans, followers and stores, which are tested above': [
    'lib/core/io/commit-barrier.ts commitChanges commitTo',
    'workloads/names/dns-redirector.ts settle',
    'workloads/registry/reconciler.ts settle',
  ],
  'it is a chain of promises, in which a caller waits only for earlier callers': [
    'dns/io/listeners.ts #pendingRefresh',
    'lib/core/scope.ts #stopping',
    'router/process/config-reloader.ts #lastReload',
  ],
  'the timer is set again for the absolute deadline of a state machine': [
    'fastdp/kernel/io/vxlan-transport.ts #timer',
    'features/kubernetes/node/membership-controller.ts #timer',
    'features/kubernetes/runtime/nri-client.ts #timer',
    'features/membership/join-listener.ts #acceptTimer',
    'features/multicast/index.ts #timer',
    'ipam/io/ipam-runner.ts #timer',
    'mesh/io/mesh-runner.ts #timer',
  ],
  'a change leaves the timer running, shortens it, or does its work immediately': [
    'features/kubernetes/node/membership-controller.ts #targetsTimer debounce',
    'mesh/io/happy-eyeballs.ts #nextAttemptTimer',
    'workloads/registry/container-engine-watcher.ts #timer',
  ],
  'the timer lasts 2 ms, and only the start of a container restarts it': [
    'features/docker/resolver/resolver-manager.ts #poll',
  ],
  'it is an event loop or a measure of silence, for which no caller waits': [
    'features/kubernetes/client/resource-watcher.ts while',
    'lib/sys/netlink/host-monitor.ts while',
    'ipam/peers/handshake-epoch.ts QUIET_MS',
    'ipam/peers/range-handshake.ts UNKNOWN_PEER_QUIET_MS',
    'mesh/io/tcp-session.ts #stallTimer',
    'mesh/peer/peer-name-conflict-resolver.ts QUIET_MS',
  ],
  'while transactions postpone the fingerprint, any foreign change causes a repair': [
    'host/reconciler/table-writer.ts QUIET_MS #fingerprintTimer',
  ],
  'the host must not send traffic while any of its addresses conflicts': [
    'workloads/addresses/address-service.ts while',
  ],
};

for (const [name, { create, stepMs = 5 }] of Object.entries(WAITS)) {
  test(`${name} ends while other changes keep arriving`, async (t) => {
    const world = new World(t);
    const finish = async <T>(work: T | Promise<T>, disturb = (): unknown => null): Promise<T> => {
      let isDone = false;
      const result = Promise.resolve(work).finally(() => {
        isDone = true;
      });
      result.catch(() => {});
      for (let round = 0; !isDone; round++) {
        assert.ok(round < MAX_ROUNDS, 'the wait did not end');
        disturb();
        await world.runRound(stepMs);
      }
      return await result;
    };
    const { disturb, wait } = await finish(create(world));
    // Begin to wait in each phase of an operation that is in flight.
    for (let gap = 0; gap <= IO_ROUNDS; gap++) {
      for (let round = 0; round < gap; round++) {
        disturb();
        await world.runRound(stepMs);
      }
      await finish(wait(), disturb);
    }
  });
}

const VERBS = 'settle|flush|commit|drain|idle|saveNow|when[A-Z]|wait|until|hold';
const PARAMETERS = String.raw`(?:[^()]|\((?:[^()]|\([^()]*\))*\))*`;

/** The patterns of code that waits. The group `name` identifies the wait within its file. */
const SIGNS = [
  // An asynchronous function that is named like a wait.
  new RegExp(
    String.raw`^ *(?:export )?(?:async )?(?:function )?(?<name>#?(?:${VERBS})\w*)(?:<\w+>)?\(${PARAMETERS}\): Promise<.*\{$`,
    'gm',
  ),
  // A list of waiting callers.
  /(?<name>#?\w+)\.(?:push|add|set)\([^;()]*\bresolve\b/g,
  // A queue that is made of promises.
  /this\.(?<name>#\w+)\.(?:then|finally)\(/g,
  /= (?<name>\w+)\.then\(\w+(?:, \w+)?\);/g,
  // A timer that can be restarted.
  /clearTimeout\(this\.(?<name>#\w+)\);(?=[\s\S]*this\.\k<name> = setTimeout)/g,
  /this\.(?<name>#\w*[tT]imer)\??\.refresh\(/g,
  // An asynchronous loop whose condition other callers can change.
  /^( *)(?<name>while) \(.*this\.#.*(?:await .*;$|\{\n(?:\1 .*\n)*?\1 .*await )/gm,
  // A delay in a state machine.
  /(?:\/\/|\*) .*\b(?<name>[dD]ebounce)d?\b/g,
  /const (?<name>\w*QUIET_MS)/g,
];

test('every wait in the product is tested above, or is exempt for a stated reason', () => {
  const found = new Set<string>();
  for (const directory of 'cli dns fastdp features host ipam lib mesh router workloads'.split(
    ' ',
  )) {
    const names = readdirSync(join(projectRoot, directory), { recursive: true, encoding: 'utf8' });
    for (const path of names.filter((it) => /\.tsx?$/.test(it)).map((it) => join(directory, it))) {
      const text = readFileSync(join(projectRoot, path), 'utf8');
      for (const { groups } of SIGNS.flatMap((sign) => [...text.matchAll(sign)]))
        found.add(`${path} ${groups?.['name']?.replace('Debounce', 'debounce')}`);
    }
  }
  const listed = [...Object.values(WAITS).map(({ covers }) => covers), ...Object.values(EXEMPT)]
    .flat()
    .map((line) => line.split(' '))
    .flatMap(([path, ...names]) => names.map((name) => `${path} ${name}`));
  assert.deepEqual(
    {
      unlisted: [...found].filter((sign) => !listed.includes(sign)),
      gone: listed.filter((sign) => !found.has(sign)),
    },
    { unlisted: [], gone: [] },
  );
});
