/** Tests the state file: saving and loading, corrupt files and permissions. */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { type Logger, silentLogger } from '../../../../lib/core/log.ts';
import { StateStore } from '../../../../router/state/state-store.ts';
import { newHealth } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';

function makeStore(
  t: TestContext,
  log: Logger = silentLogger,
  health = newHealth(log),
): StateStore {
  const directory = mkdtempSync(join(tmpdir(), 'weave-state-'));
  t.after(() => rmSync(directory, { recursive: true }));
  return new StateStore({ dbPrefix: join(directory, 'deep/weave-') }, { log, health });
}

function reopen(store: StateStore, log: Logger = silentLogger): StateStore {
  return new StateStore(
    { dbPrefix: store.path.replace(/state\.json$/, '') },
    { log, health: newHealth(log) },
  );
}

test('the state store starts empty and restores saved state when reopened', async (t) => {
  const store = makeStore(t);
  assert.deepEqual(store.load().targets, []);
  store.update({ peerName: '82:00:00:00:00:01', targets: ['192.0.2.1', 'host2:6000'] });
  store.update({ isExitNode: true });
  await store.flush();
  const again = reopen(store).load();
  assert.deepEqual(again, {
    peerName: '82:00:00:00:00:01',
    targets: ['192.0.2.1', 'host2:6000'],
    neighbours: [],
    configuredTargets: [],
    departures: [],
    exposures: null,
    externalPorts: [],
    enabledForwarding: null,
    guardedAddresses: [],
    protectedTargets: [],
    publications: { caKey: null, entries: [] },
    ipv6Forwarding: null,
    serverPorts: null,
    routeApprovals: { caKey: null, entries: [] },
    signedRules: { caKey: null, entries: [] },
    ruleNames: {
      records: [],
      closed: [],
      deletions: [],
      hostNames: [],
      hostLabel: null,
      lastHosts: [],
      workloads: [],
      vms: [],
      sourceOwners: [],
    },
    lostVmPorts: [],
    isExitNode: true,
    exitNode: null,
    hasEnabledForwarding: false,
    routeChoices: {},
    knownGateways: {},
    handshakeSettings: null,
    legacyDatabaseDigest: null,
    activeGateways: {},
    routes: [],
    withdrawnRoutes: [],
    unconfirmedHandOver: null,
    range: null,
    memberNicknames: {},
    removedPeers: [],
    adminCaKey: null,
    machineBinding: null,
    nameConflict: null,
    eventLog: { events: [], hostNicknames: {}, routerVersion: '' },
  });
  assert.equal(statSync(store.path).mode & 0o777, 0o600);
});

test('drops invalid peer names and addresses from the state file with a warning', async (t) => {
  const store = makeStore(t);
  const good = { name: '82:00:00:00:00:02', address: '192.0.2.2:6783' };
  store.update({
    peerName: 'host1',
    targets: ['192.0.2.2'],
    neighbours: [{ ...good, name: 'host2' }, good, { ...good, address: 'nowhere' }],
  });
  await store.flush();
  const warnings: unknown[] = [];
  const log = { ...silentLogger, warn: (_: string, fields?: object) => warnings.push(fields) };
  const { peerName, targets, neighbours } = reopen(store, log).load();
  assert.deepEqual(
    { peerName, targets, neighbours },
    {
      peerName: null,
      targets: ['192.0.2.2'],
      neighbours: [good],
    },
  );
  assert.match(JSON.stringify(warnings), /host1.*host2.*nowhere/);
});

test('a corrupt state file is logged and renamed to a backup', async (t) => {
  const store = makeStore(t);
  store.update({ targets: ['192.0.2.1'] });
  await store.flush();
  const good = readFileSync(store.path, 'utf8');
  const damaged = [good.slice(0, 40), '', 'null', good.replace('192.0.2.1', '192.0.2.9'), '\0\0\0'];
  for (const [index, text] of damaged.entries()) {
    writeFileSync(store.path, text);
    const errors: string[] = [];
    const log = { ...silentLogger, error: (line: string) => errors.push(line) };
    assert.deepEqual(reopen(store, log).load().targets, []);
    assert.equal(errors.length, 1);
    // Each corrupt file gets its own backup name.
    assert.equal(readFileSync(`${store.path}.damaged-${index + 1}`, 'utf8'), text);
  }
});

test('retries a failed state write and shows a warning until it succeeds', async (t) => {
  const tracker = newHealth();
  const store = makeStore(t, silentLogger, tracker);
  const folder = dirname(store.path);
  writeFileSync(folder, 'in the place of the folder');
  store.update({ targets: ['192.0.2.1'] });
  await store.flush();
  assert.match(
    problemLines(tracker).join(),
    /cannot be saved and will be lost on restart: .*ENOTDIR|EEXIST/,
  );
  rmSync(folder);
  await store.flush();
  assert.deepEqual([reopen(store).load().targets, problemLines(tracker)], [['192.0.2.1'], []]);
});

test('peek ignores an invalid peer name, as load does', async (t) => {
  const store = makeStore(t);
  store.update({ peerName: 'edited by hand' });
  await store.flush();
  assert.equal(reopen(store).readFromDisk().peerName, null);
});
