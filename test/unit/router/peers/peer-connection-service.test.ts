/** Tests which connection targets the router saves for its next start. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { parsePeerName } from '../../../../lib/core/peer-name.js';
import { Scope } from '../../../../lib/core/scope.js';
import { PeerCommands, type PeerCommandsDeps } from '../../../../router/peers/peer-commands.js';
import {
  PeerConnectionService,
  type PeerConnectionServiceDeps,
  type PeerManagementContext,
} from '../../../../router/peers/peer-connection-service.js';
import { peersStateSchema } from '../../../../router/state/peers-state.js';
import { testEnv } from '../../../support/env.js';
import { loadRouterConfig } from '../../../support/load-router-config.js';

/** Creates a service whose configured peers, host2 and host3, never resolve. */
function setup(t: TestContext) {
  const env = testEnv();
  const state = peersStateSchema.parse({});
  const store = { state, update: (change: object) => Object.assign(state, change), flush() {} };
  const scope = new Scope(env.log);
  t.after(() => scope.stop());
  const { config } = loadRouterConfig(['host2', 'host3']);
  const context = { config, env, store, scope, membershipStore: { members: null } };
  const sleeve = { name: 'sleeve', setForwarding() {} };
  const deps = {
    localPeer: parsePeerName('::1'),
    host: { setNeighbours() {}, routes: { setPeerPorts() {} } },
    hostDeps: { ipv6Mapping: { range: null } },
    dataPlane: { sleeve, lanes: [], kernelForwarding: { transport: null } },
  };
  const service = new PeerConnectionService(
    context as unknown as PeerManagementContext,
    deps as unknown as PeerConnectionServiceDeps,
  );
  const { runner: mesh, hostnameResolver } = service;
  t.mock.method(hostnameResolver, 'resolve', () => Promise.reject(new Error('no such host')));
  const commands = new PeerCommands(6783, {
    mesh,
    hostnameResolver,
    store,
  } as unknown as PeerCommandsDeps);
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
