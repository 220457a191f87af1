/**
 * Tests that every state file has a schema version, and that files from a newer version are left
 * untouched.
 */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { createIdentityFile } from '../../../../features/kubernetes/node/network-identity.ts';
import { NodeFileManager } from '../../../../features/kubernetes/node/node-file-manager.ts';
import { PodRange } from '../../../../features/kubernetes/node/pod-range.ts';
import { JoinTokenService } from '../../../../features/membership/join-token-service.ts';
import { MembershipStore } from '../../../../features/membership/membership-store.ts';
import type { IpamSnapshot } from '../../../../ipam/allocator-types.ts';
import { StateFileName } from '../../../../lib/api/host-resource-names.ts';
import { saveJoinHistory, savePendingJoin } from '../../../../lib/api/join/io/join-files.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { STATE_VERSION } from '../../../../lib/core/io/durable-file.ts';
import { JournalFile } from '../../../../lib/core/io/journal-file.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { silentLogger as log } from '../../../../lib/core/log.ts';
import { peerNameFromNumber } from '../../../../lib/core/peer-name.ts';
import { systemRandom as random } from '../../../../lib/sys/random.ts';
import { persistRecords } from '../../../../router/peers/persist-records.ts';
import {
  checkStateFiles,
  findDamagedStateFiles,
  recordDeletedState,
} from '../../../../router/state/check-state-files.ts';
import { StateStore } from '../../../../router/state/state-store.ts';
import { IpamFileStore } from '../../../../workloads/addresses/ipam-store.ts';
import { WorkloadStore } from '../../../../workloads/registry/workload-store.ts';
import { fake, testContext } from '../../../support/context.ts';
import { newHealth, testEnv } from '../../../support/env.ts';

type FileKind = keyof typeof StateFileName;
/** State files that have no schema version, with the reason why they need none. */
const UNVERSIONED: Readonly<Partial<Record<FileKind, string>>> = {
  lock: 'nothing is written to it',
  routerMarker: 'it is empty',
  exitNodeMarker: 'it is empty',
  bootRules: 'it is an nftables script, which every start replaces',
  hostKey: '32 bytes in every version',
  exitReason: 'of one process; the refusal itself is written to it',
};
const NAME = peerNameFromNumber(1);
const ADDRESSES: IpamSnapshot = {
  localPeer: 1,
  universe: { start: 0, end: 256 },
  ring: { seeds: [1], entries: [] },
  owned: [],
  vote: null,
  uid: '7',
  reclaimAfterMs: null,
};

/** Writes every state file that a router creates on a host or a Kubernetes node. */
async function writeAll(dbPrefix: string): Promise<void> {
  const deps = { log, random, clock: systemClock, health: newHealth() };
  const state = new StateStore({ dbPrefix }, deps);
  state.update({});
  const workloads = new WorkloadStore({ dbPrefix, localPeer: NAME, sections: [] }, deps);
  workloads.markDirty();
  const password = encodeUtf8('sesame');
  const members = new MembershipStore({ dbPrefix, password, passwordFile: null }, testEnv());
  members.open(NAME);
  members.handleMembershipChanged();
  for (const store of [state, workloads, members]) await store.flush();
  const addresses = new IpamFileStore({ dbPrefix }, deps);
  const { owned: _, ...stateWithoutAllocations } = ADDRESSES;
  await addresses.save({
    stateWithoutAllocations,
    changedAllocations: new Map(),
    snapshot: () => ADDRESSES,
  });
  await addresses.close();
  const join = { name: '', isRenamed: false, hostKeySeed: '', grant: null, reusableToken: null };
  savePendingJoin(dbPrefix, join);
  const lastJoin = { tokenId: '', caKey: null, peer: '', options: {} };
  saveJoinHistory(dbPrefix, { lastJoin, unfinished: null });
  const context = testContext({
    config: { dbPrefix },
    mesh: { registerChannel: () => ({}) },
    membershipStore: { saveSync: () => {} },
  });
  new JoinTokenService(context).issueToken({
    validMs: 60_000,
    uses: 1,
  });
  persistRecords(context, fake({ restoreRecords: () => {}, listRecordsToSave: () => ['00'] }));
  await context.scope.stop();
  const host = new NodeFileManager({
    dbPrefix,
    log,
    hostRoot: '/none',
    pluginPath: '/none',
    runDirectory: '/none',
    hairpin: false,
    cniDirectories: {
      pluginDirectory: '/none',
      pluginDirectoryOnHost: '/opt/cni/bin',
      configDirectory: '/none',
    },
  });
  const journal = await JournalFile.create(dbPrefix + StateFileName.workloadJournal, {
    schema: STATE_VERSION,
  });
  await journal.close();
  await createIdentityFile(dbPrefix, testEnv()).replace({});
  await host.bridgeAddresses.replace([]);
  const podRange = new PodRange(fake({ config: { dbPrefix }, env: testEnv() }), async () => null);
  const ipam = { universe: parseCidr('10.32.0.0/12'), ipv6Range: null };
  await podRange.checks(ipam)['save the pod range']?.();
}

test('the router refuses to start, and changes nothing, if a state file has a newer schema version', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-newer-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const dbPrefix = join(folder, 'weave');
  await writeAll(dbPrefix);
  checkStateFiles(dbPrefix, log);
  // A normal start would move this directory aside, so it reveals any change made before the
  // refusal.
  mkdirSync(dbPrefix + StateFileName.exitReason);
  const contents = (): string[] =>
    readdirSync(folder).map((name) =>
      name.endsWith(StateFileName.exitReason)
        ? name
        : `${name} ${readFileSync(join(folder, name), 'hex')}`,
    );
  for (const kind of Object.keys(StateFileName) as FileKind[]) {
    if (kind in UNVERSIONED) continue;
    const path = dbPrefix + StateFileName[kind];
    const text = readFileSync(path, 'utf8');
    writeFileSync(path, text.replace(/"schema":\d+/, '"schema":1000'));
    const before = contents();
    assert.throws(() => checkStateFiles(dbPrefix, log), { code: 'state-newer' }, kind);
    assert.deepEqual(contents(), before, kind);
    writeFileSync(path, text);
  }
});

test('lost settings are a problem until the copy of the damaged file is deleted', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'damaged-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const dbPrefix = join(directory, 'weave');
  writeFileSync(`${dbPrefix}state.json`, '{"schema":');
  assert.deepEqual(findDamagedStateFiles(dbPrefix), []);
  new StateStore({ dbPrefix }, { log, health: newHealth() }).load();
  const [problem] = findDamagedStateFiles(dbPrefix);
  assert.match(problem?.message ?? '', /weavestate\.json was damaged.* exit node/);
  rmSync(/rm -r (.*)'/.exec(problem?.fix?.text ?? '')?.[1] ?? '');
  assert.deepEqual(findDamagedStateFiles(dbPrefix), []);
});

test('a deleted state file is reported once, but a first start is not', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'deleted-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const dbPrefix = join(directory, 'weave');
  const countProblemsAtStart = (): number => {
    recordDeletedState(dbPrefix, log);
    return findDamagedStateFiles(dbPrefix).length;
  };
  assert.equal(countProblemsAtStart(), 0);
  const store = new StateStore({ dbPrefix }, { log, health: newHealth() });
  store.update({});
  await store.flush();
  assert.equal(countProblemsAtStart(), 0);
  rmSync(store.path);
  assert.deepEqual([countProblemsAtStart(), countProblemsAtStart()], [1, 1]);
});
