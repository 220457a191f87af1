/** Tests which connection targets the router saves, and how long it waits for its peers. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { HostFacts } from '../../../../host/facts.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { doubtAllFacts } from '../../../../lib/core/facts.ts';
import { parseIp } from '../../../../lib/core/ip.ts';
import { TcpTransport } from '../../../../mesh/io/tcp-transport.ts';
import { PeerCommands } from '../../../../router/peers/peer-commands.ts';
import {
  PeerConnectionService,
  type PeersContext,
} from '../../../../router/peers/peer-connection-service.ts';
import { EMPTY_STATE, type RouterState } from '../../../../router/state/state-store.ts';
import { fake, testContext } from '../../../support/context.ts';

/** Creates a service whose configured peers, host2 and host3, never resolve. */
function setup(t: TestContext, stored: Partial<RouterState> = {}, peers = ['host2', 'host3']) {
  const time = { skippedMs: 0 };
  const state = { ...EMPTY_STATE, ...stored };
  const context = testContext({
    config: { peers },
    env: { clock: { ...systemClock, nowMs: () => systemClock.nowMs() + time.skippedMs } },
    store: { state, update: (change) => void Object.assign(state, change), flush: async () => {} },
    membershipStore: { members: null },
    host: { facts: new HostFacts(), routes: { setPeerPorts() {} } },
    hostDeps: { ipv6Mapping: { range: null } },
  });
  t.after(() => context.scope.stop());
  const dataPlane = fake<PeersContext['dataPlane']>({
    sleeve: { name: 'sleeve', setForwarding() {} },
    lanes: [],
    kernelForwarding: { transport: null },
  });
  const service = new PeerConnectionService({ ...context, dataPlane, changeIdentity() {} });
  const { runner: mesh, hostnameResolver } = service;
  t.mock.method(TcpTransport.prototype, 'dial', () => {});
  t.mock.method(hostnameResolver, 'resolve', () => Promise.reject(new Error('no such host')));
  const commands = new PeerCommands({ ...context, peers: service }, dataPlane.sleeve);
  const skipTime = (ms: number): void => {
    time.skippedMs += ms;
    // The timers of deadlines do not notice the skip.
    doubtAllFacts();
    context.env.scheduler.catchUp();
  };
  return { service, state, commands, mesh, skipTime };
}

test('a peer whose hostname does not resolve stays saved until it is forgotten', async (t) => {
  const { service, state, commands, mesh } = setup(t);
  await service.connect();
  await service.initialDialsStarted;
  assert.deepEqual(state.targets, ['host2', 'host3']);
  await commands.forget(['host2']);
  assert.deepEqual(state.targets, ['host3']);
  await mesh.stop();
  assert.deepEqual(state.targets, ['host3']);
});

test('the end of startup does not restore a target that was dropped during startup', async (t) => {
  const { service, state, commands, mesh } = setup(t);
  t.after(() => mesh.stop());
  await service.connect();
  await service.initialDialsStarted;
  await commands.forget(['host2']);
  service.saveNameAndTargets();
  assert.deepEqual(state.targets, ['host3']);
});

test('a router that stops before it dials keeps its targets', async (t) => {
  const { state, mesh } = setup(t);
  await mesh.stop();
  assert.deepEqual(state.targets, ['host2', 'host3']);
});

test('a reload keeps an offline neighbour, as a restart does, unless it names other peers', async (t) => {
  const peers = ['192.0.2.2'];
  const neighbours = [{ name: '00:00:00:00:00:02', address: '192.0.2.2:6783' }];
  for (const [reloaded, expected] of [
    [[], neighbours],
    [['host3'], []],
  ] as const) {
    const { service, state, mesh } = setup(t, { configuredTargets: peers, neighbours }, peers);
    mesh.connect([{ text: '192.0.2.2', ips: [parseIp('192.0.2.2')], port: null }], false);
    await service.setPeers(reloaded);
    const { targets } = service.status();
    await mesh.stop();
    assert.deepEqual([targets, state.neighbours], [reloaded, expected]);
  }
});

const SAVED = { peerName: '00:00:00:00:00:01' };
for (const [host, stored, peers, isSynced] of [
  ['whose peers are offline', SAVED, ['host2'], false],
  ['that has lost its state', {}, [], false],
  ['that has never had a peer', SAVED, [], true],
] as const) {
  test(`a host ${host} stops waiting, and is ${isSynced ? '' : 'not '}synced`, async (t) => {
    const { service, mesh, skipTime } = setup(t, stored, [...peers]);
    t.after(() => mesh.stop());
    await service.connect();
    await service.initialDialsStarted;
    assert.equal(service.hasWaitedForPeers(), peers.length === 0);
    skipTime(10_000);
    assert.deepEqual([service.hasWaitedForPeers(), service.isSynced()], [true, isSynced]);
  });
}

test('the wait for peers lasts while a neighbour is still sending its records', async (t) => {
  const { service, mesh, skipTime } = setup(t);
  t.after(() => mesh.stop());
  await service.connect();
  await service.initialDialsStarted;
  const pending = t.mock.getter(service.mesh.catchUp, 'isPending', () => true);
  assert.equal(service.hasWaitedForPeers(), false);
  skipTime(15_000);
  assert.equal(service.hasWaitedForPeers(), false);
  pending.mock.restore();
  skipTime(0);
  assert.equal(service.hasWaitedForPeers(), true);
});
