/** Tests how container summaries are tracked, replicated and used to select DNS answers. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { LocalDnsZone } from '../../../../dns/local-zone.ts';
import type { DnsNameEntry } from '../../../../dns/name-entry.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import type { ContainerHealth, ContainerState } from '../../../../lib/core/containers.ts';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { GossipData } from '../../../../mesh/gossip/gossip-channel.ts';
import type { PeerPresence } from '../../../../mesh/records/peer-presence-tracker.ts';
import { RecordStore } from '../../../../mesh/records/record-store.ts';
import { decodeSignedRecords, HOST_RECORD_TYPE } from '../../../../mesh/records/signed-record.ts';
import {
  ContainerDirectory,
  type ContainerSummary,
  decodeContainerSummaries,
  encodeContainerSummaries,
  selectReplicas,
} from '../../../../workloads/containers/container-directory.ts';
import { LocalContainerTracker } from '../../../../workloads/containers/local-container-tracker.ts';
import type { InspectedContainer } from '../../../../workloads/registry/container-inspector.ts';
import { fake, testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';

const [H1, H2, H3] = [1, 2, 3] as [PeerName, PeerName, PeerName];
const SIGHUP = 1;
const SIGTERM = 15;

const idOf = (n: number): string => n.toString(16).padStart(64, '0');
const summary = (n: number, health: ContainerHealth, number: number | null = n) => ({
  id: idOf(n),
  name: `shop-app-${n}`,
  replica: { project: 'shop', service: 'app', number },
  health,
  cidrs: [`10.32.0.${n}/12`],
});

/** Creates a host of a network without a password. */
function createHost(localPeer: PeerName, wallMs = 1) {
  const records = new RecordStore({
    localPeer,
    keys: null,
    isPresent: () => true,
    nowMs: () => 0,
    wallMs: () => wallMs,
    countEvent: () => {},
  });
  const sent: GossipData[] = [];
  records.sender = { ...records.sender, broadcast: (data) => void sent.push(data) };
  const view = { state: 'here' as PeerPresence, sinceRestartMs: 60_000 };
  const unicast = new Map([H1, H2, H3].map((peer) => [peer, peer]));
  const watched = new Set<PeerName>();
  const directory = new ContainerDirectory(
    testContext({
      localPeer,
      mesh: {
        records,
        nextHops: unicast,
        peerState: () => view.state,
        msSinceStateChange: () => view.sinceRestartMs,
      },
      watchHost: (host) => void watched.add(host),
    }),
  );
  const receiveFrom = (other: { records: RecordStore }): void => {
    for (const payload of other.records.completeState()?.encode() ?? [])
      records.onGossip(payload, H3, 0);
  };
  return { records, directory, sent, view, unicast, watched, receiveFrom };
}

test('summaries have a fixed encoding, and the longest ones fit in a record', () => {
  const bytes = encodeContainerSummaries([summary(2, 'unhealthy')]);
  assert.equal(
    bytes.toHex(),
    `${idOf(2)}03000000020a73686f702d6170702d320473686f7003617070010a2000020c`,
  );
  assert.deepEqual(decodeContainerSummaries(bytes), [summary(2, 'unhealthy')]);
  assert.throws(() => decodeContainerSummaries(bytes.subarray(0, -1)), { code: 'truncated' });
  const longPrefix = Uint8Array.of(...bytes.subarray(0, -1), 33);
  assert.throws(() => decodeContainerSummaries(longPrefix), { code: 'record-invalid' });
  const cidrs = Array(8).fill('10.32.0.1/12');
  const crowded = { ...summary(1, 'none'), cidrs: [...cidrs, '10.48.0.1/16'] };
  assert.deepEqual(decodeContainerSummaries(encodeContainerSummaries([crowded]))[0]?.cidrs, []);
  const tooMany = encodeContainerSummaries(Array(65).fill(summary(1, 'none')));
  assert.throws(() => decodeContainerSummaries(tooMany), { code: 'record-invalid' });

  const text = 'ü'.repeat(1000);
  const replica = { project: text, service: text, number: 2 ** 40 };
  const { directory } = createHost(H1);
  directory.publish(
    Array.from({ length: 1100 }, (_, n) => ({ ...summary(n, 'none'), name: text, replica, cidrs })),
  );
  assert.equal(directory.list().length, 1024);
});

test('only changed records are sent, ahead of names, and redeployments add no records', () => {
  const { directory, records, sent } = createHost(H1);
  records.publish(HOST_RECORD_TYPE.names, 0, Uint8Array.of(1));
  directory.publish([]);
  assert.equal(sent.length, 1);
  for (let n = 1; n <= 100; n++) {
    directory.publish([summary(n, 'healthy')]);
    directory.publish([summary(n, 'healthy')]);
  }
  assert.equal(sent.length, 101);
  const all = [...(records.completeState()?.encode() ?? [])].flatMap(decodeSignedRecords);
  assert.deepEqual(
    all.map(({ recordType }) => recordType),
    [HOST_RECORD_TYPE.containers, HOST_RECORD_TYPE.names],
  );
});

test('a restarted host withdraws the containers of its previous run, even if its clock went back', () => {
  const [before, peer] = [createHost(H1, 1_000_000), createHost(H2)];
  before.directory.publish(Array.from({ length: 70 }, (_, n) => summary(n, 'healthy')));
  peer.receiveFrom(before);
  assert.equal(peer.directory.list().length, 70);
  const after = createHost(H1);
  after.directory.publish([summary(99, 'starting')]);
  after.receiveFrom(peer);
  peer.receiveFrom(after);
  const expected = { ...summary(99, 'starting'), origin: H1 };
  assert.deepEqual(peer.directory.list(), [{ ...expected, isDown: false }]);
  peer.unicast.delete(H1);
  assert.deepEqual(peer.directory.list(), [{ ...expected, isDown: true }]);
  peer.view.state = 'left';
  assert.deepEqual(peer.directory.list(), []);
});

/** Registers one name for the given workloads. Workload `n` has the addresses 10.0.0.n and fd00::n. */
function createZone(workloads: readonly [n: number, origin: PeerName, id?: string][]) {
  const [local, remote] = [createHost(H1), createHost(H2)];
  const nameTable = new DnsNameTable(H1);
  for (const [n, origin, containerId = idOf(n)] of workloads) {
    const entry = { hostname: 'app.weave.local.', origin, containerId, version: 0, tombstone: 0 };
    const entries: DnsNameEntry[] = [
      { ...entry, type: 'A', data: `10.0.0.${n}` },
      { ...entry, type: 'AAAA', data: `fd00::${n}` },
    ];
    nameTable.merge(entries);
  }
  const zone = new LocalDnsZone(
    { domain: 'weave.local.', ttlSeconds: 1 },
    {
      nameTable,
      overlayNetworks: () => [],
      selectReplicas: (entries) => selectReplicas(entries, local.directory),
    },
  );
  /** Publishes the summaries of H1 and H2, and returns the workloads in the answer. */
  const ask = (own: ContainerSummary[], others: ContainerSummary[] = []): string => {
    local.directory.publish(own);
    remote.directory.publish(others);
    local.receiveFrom(remote);
    const [a, aaaa] = ['A', 'AAAA'].map((type) => {
      const answer = zone.resolve('app.weave.local.', type);
      assert.ok(answer.kind === 'answer');
      return answer.records.map(({ data }) => String(data).at(-1)).join('');
    });
    assert.equal(a, aaaa);
    return a ?? '';
  };
  return { ...local, ask };
}

test('an answer has the ready replicas, or all replicas if none is ready', () => {
  const { ask } = createZone([
    [1, H1],
    [2, H2],
  ]);
  assert.equal(ask([summary(1, 'none')], [summary(2, 'healthy')]), '12');
  for (const health of ['starting', 'unhealthy', 'paused', 'stopping'] as const) {
    assert.equal(ask([summary(1, health)], [summary(2, 'healthy')]), '2');
    assert.equal(ask([summary(1, health)], [summary(2, health)]), '12');
  }
  assert.equal(ask([summary(1, 'starting')]), '2', 'a workload without a summary is ready');
  assert.equal(
    ask([], [summary(1, 'unhealthy')]),
    '12',
    "a host cannot describe another's container",
  );
});

test('a one-off container is answered only if the name has no other workload', () => {
  const oneOff = [summary(1, 'none', null)];
  assert.equal(
    createZone([
      [1, H1],
      [2, H2],
    ]).ask(oneOff, [summary(2, 'unhealthy')]),
    '2',
  );
  assert.equal(createZone([[1, H1]]).ask(oneOff), '1');
});

test('an unreachable host leaves the answers unless its router is restarting', () => {
  const { ask, unicast, view, watched } = createZone([
    [1, H1],
    [2, H2],
    [3, H3, 'weave:extern'],
  ]);
  unicast.clear();
  assert.equal(ask([]), '13');
  assert.deepEqual([...watched], [H2]);
  view.sinceRestartMs = 1_000;
  assert.equal(ask([]), '123');

  const single = createZone([
    [1, H2],
    [2, H2],
  ]);
  assert.equal(single.ask([]), '12');
  assert.equal(single.watched.size, 0);
});

function createTracker(directory = createHost(H1).directory, stored: ContainerSummary[] = []) {
  const id = idOf(1);
  const host = {
    nowMs: 0,
    isAttached: stored.length === 0,
    hasNames: false,
    isFailing: false,
    state: 'running' as ContainerState | null,
  };
  const container = {
    ...{
      id,
      name: 'app',
      hostname: '',
      domainname: '',
      labels: {},
      claimedLabels: {},
      pid: 1,
      isRunning: true as boolean,
    },
    ...{ health: 'healthy' as ContainerHealth, stopSignal: SIGTERM, stopTimeoutMs: 30_000 },
    hasWritableVolume: false as boolean,
  } satisfies InspectedContainer;
  const published: string[] = [];
  const cidrs = ['10.46.0.1/16', 'fd00::1/112'];
  const ports = [{ target: '7', ident: '7', portName: 'veth', cidrs }];
  const bridgePorts = new OwnedFact<readonly number[]>([1]);
  const latest = { cidrs: [] as readonly string[] };
  const env = testEnv({ clock: { nowMs: () => host.nowMs, wallMs: () => 0 } });
  const context = testContext({
    env,
    containers: {
      runsElsewhere: (replica) => directory.runsElsewhere(replica),
      publish: ([first]) => {
        const health = first?.health ?? 'absent';
        if (health !== published.at(-1)) published.push(health);
        latest.cidrs = first?.cidrs ?? [];
      },
    },
    host: { attachments: async () => ports },
    workloads: {
      containerState: () => host.state,
      bridgePorts,
      registry: {
        ports: () => new Map([['veth', id]]),
        isAttached: () => host.isAttached,
        attachedWorkloads: () =>
          host.isAttached ? [{ id, port: 'veth', engine: null, spec: null, routes: [] }] : [],
      },
    },
    workloadStore: {
      loaded: { containers: stored },
      registerProvider: () => {},
      markDirty: () => {},
    },
  });
  const tracker = new LocalContainerTracker({
    ...context,
    nameLabel: null,
    nameTable: fake<DnsNameTable>({
      entriesOfContainer: () => (host.hasNames ? [fake<DnsNameEntry>({})] : []),
    }),
    inspect: async () => {
      if (host.isFailing) throw new Error('no response');
      return host.state === null || host.state === 'gone' ? null : container;
    },
  });
  const signal = (number: number): Promise<void> => {
    tracker.handleContainer({ kind: 'signalled', id, signal: number });
    return setImmediate();
  };
  return { id, tracker, host, container, published, signal, ports, bridgePorts, latest, env };
}

test('a Compose service with a volume gets a warning while another host runs it too', async () => {
  const labels = {
    'com.docker.compose.project': 'shop',
    'com.docker.compose.service': 'app',
    'com.docker.compose.container-number': '1',
  };
  const replica = summary(2, 'none');
  const problemsWith = async (changes: object, remote: ContainerSummary, isReachable = true) => {
    const [local, other] = [createHost(H1), createHost(H2)];
    local.directory.publish([summary(1, 'none')]);
    other.directory.publish([remote]);
    local.receiveFrom(other);
    if (!isReachable) local.unicast.delete(H2);
    const { tracker, container, env } = createTracker(local.directory);
    Object.assign(container, { labels, hasWritableVolume: true }, changes);
    await tracker.check();
    const found = env.health.list().map(({ code, subject }) => `${code} ${subject}`);
    other.directory.publish([]);
    local.receiveFrom(other);
    await tracker.check();
    assert.deepEqual(env.health.list(), []);
    return found;
  };
  assert.deepEqual(await problemsWith({}, replica), ['compose-service-split Docker/app.shop']);
  assert.deepEqual(await problemsWith({}, replica, false), []);
  assert.deepEqual(await problemsWith({}, summary(2, 'none', null)), []);
  assert.deepEqual(await problemsWith({}, summary(2, 'stopped')), []);
  for (const other of [{ project: 'blog' }, { service: 'db' }]) {
    const unrelated = { ...replica, replica: { ...replica.replica, ...other } };
    assert.deepEqual(await problemsWith({}, unrelated), []);
  }
  assert.deepEqual(await problemsWith({ hasWritableVolume: false }, replica), []);
  for (const label of ['works.weave.replicated', 'com.docker.compose.oneoff'])
    assert.deepEqual(await problemsWith({ labels: { ...labels, [label]: 'true' } }, replica), []);
});

test("a summary follows the IPv4 addresses on all of the container's ports", async () => {
  const { id, tracker, host, ports, bridgePorts, latest } = createTracker();
  await tracker.check();
  assert.deepEqual(latest.cidrs, ['10.46.0.1/16']);
  const second = { target: id, ident: '7', portName: 'veth2', cidrs: ['10.47.0.1/16'] };
  ports.push(second, { target: '8', ident: idOf(2), portName: 'veth3', cidrs: ['10.48.0.1/16'] });
  await tracker.refresh(id);
  await tracker.check();
  assert.deepEqual(latest.cidrs, ['10.46.0.1/16', '10.47.0.1/16']);
  second.cidrs = ['10.49.0.1/16'];
  host.nowMs = 60_000;
  await tracker.check();
  assert.deepEqual(latest.cidrs, ['10.46.0.1/16', '10.49.0.1/16']);
  ports.splice(1);
  bridgePorts.value = [2];
  await tracker.check();
  assert.deepEqual(latest.cidrs, ['10.46.0.1/16']);
});

test('only its stop signal marks a container as stopping, and only for its stop timeout', async () => {
  const { tracker, host, published, signal } = createTracker();
  await tracker.check();
  await signal(SIGHUP);
  assert.deepEqual(published, ['absent', 'healthy']);
  await signal(SIGTERM);
  host.nowMs = 30_000;
  await tracker.check();
  assert.deepEqual(published.slice(2), ['stopping']);
  host.nowMs = 35_000;
  await tracker.check();
  assert.deepEqual(published.slice(2), ['stopping', 'healthy']);
});

test('a container that loses its port before the engine reports its exit is listed as stopped', async () => {
  const { id, tracker, host, container, published } = createTracker();
  await tracker.check();
  host.isAttached = false;
  container.isRunning = false;
  await tracker.check();
  await tracker.check();
  assert.deepEqual(published, ['absent', 'healthy', 'stopped']);
  host.state = 'gone';
  await tracker.refresh(id, { kind: 'destroyed', id });
  assert.deepEqual(published.slice(3), ['absent']);
});

test('after a reboot, a container is listed as stopped until it runs again', async () => {
  const { tracker, host, published } = createTracker(undefined, [summary(1, 'healthy')]);
  host.state = null;
  await tracker.check();
  assert.deepEqual(published, ['stopped']);
  Object.assign(host, { state: 'running', isAttached: true });
  await tracker.check();
  assert.deepEqual(published, ['stopped', 'healthy']);
});

test('a failed inspection is retried, and a summary outlasts the names', async () => {
  const { id, tracker, host, container, published } = createTracker();
  await tracker.check();
  Object.assign(host, { isFailing: true, isAttached: false, hasNames: true });
  container.health = 'unhealthy';
  await tracker.refresh(id);
  host.isFailing = false;
  await tracker.check();
  assert.deepEqual(published, ['absent', 'healthy', 'unhealthy']);
  host.hasNames = false;
  await tracker.check();
  assert.deepEqual(published.slice(3), ['absent']);
});
