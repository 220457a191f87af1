/** Tests which connection targets the router saves for its next start. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { PeerCommands } from '../../../../router/peers/peer-commands.js';
import {
  PeerConnectionService,
  type PeersContext,
} from '../../../../router/peers/peer-connection-service.js';
import { EMPTY_STATE, type RouterState } from '../../../../router/state/state-store.js';
import { fake, testContext } from '../../../support/context.js';

/** Creates a service whose configured peers, host2 and host3, never resolve. */
function setup(t: TestContext, stored: Partial<RouterState> = {}, peers = ['host2', 'host3']) {
  const state = { ...EMPTY_STATE, ...stored };
  const context = testContext({
    config: { peers },
    store: { state, update: (change) => void Object.assign(state, change), flush: async () => {} },
    membershipStore: { members: null },
    host: { setNeighbours() {}, routes: { setPeerPorts() {} } },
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
  t.mock.method(hostnameResolver, 'resolve', () => Promise.reject(new Error('no such host')));
  const commands = new PeerCommands({ ...context, peers: service }, dataPlane.sleeve);
  return { service, state, commands, mesh };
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
