/**
 * Checks that the state files of a release still load with their meaning, and what happens to a
 * later version's files after a downgrade. See test/vectors/README.md.
 */

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join, resolve } from 'node:path';
import { type TestContext, test } from 'node:test';
import * as z from 'zod';
import { dockerStateSection } from '../../features/docker/state.ts';
import { createIdentityFile } from '../../features/kubernetes/node/network-identity.ts';
import { NodeFileManager } from '../../features/kubernetes/node/node-file-manager.ts';
import { PodRange } from '../../features/kubernetes/node/pod-range.ts';
import { issuedTokenSchema } from '../../features/membership/join-token-registry.ts';
import { MembershipStore } from '../../features/membership/membership-store.ts';
import { formatPorts } from '../../features/publications/publication.ts';
import { formatCniAttachmentId } from '../../lib/api/cni-endpoint.ts';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import {
  hasSpooledRequest,
  listSpooledRequests,
  readSpooledRequest,
} from '../../lib/api/io/cni-spool.ts';
import {
  readJoinHistory,
  readKnownPasswords,
  readPendingJoin,
} from '../../lib/api/join/io/join-files.ts';
import { DurableFile, STATE_VERSION } from '../../lib/core/io/durable-file.ts';
import { formatIpv4, type Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import { formatPeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { checkStateFiles } from '../../router/state/check-state-files.ts';
import { StateStore } from '../../router/state/state-store.ts';
import { IpamFileStore } from '../../workloads/addresses/ipam-store.ts';
import { cniStoreSection, spooledRequestSchema } from '../../workloads/cni/index.ts';
import { WorkloadStore } from '../../workloads/registry/workload-store.ts';
import { fake } from '../support/context.ts';
import { testEnv } from '../support/env.ts';
import { listPublications } from '../support/policy-authority.ts';
import { assertIncludes, projectRoot } from '../support/vectors.ts';

const FIXTURES = join(projectRoot, 'test/vectors/data/3.0.0');
const FILES = readdirSync(FIXTURES, { recursive: true, encoding: 'utf8' }).filter(
  (file) => basename(file) !== file,
);
const env = testEnv();
const hostNumber = (index: number) => parsePeerName(`7a:00:00:00:00:0${index}`);
const readState = (path: string) => JSON.parse(readFileSync(path, 'utf8')).state;

/** Copies a host's files, because loading may rename them. Returns their `--db-prefix`. */
function copyHost(t: TestContext, host: string): string {
  const directory = mkdtempSync(join(tmpdir(), 'released-'));
  t.after(() => rmSync(directory, { recursive: true }));
  cpSync(resolve(FIXTURES, host), directory, { recursive: true });
  return `${directory}/`;
}

function openNodeFiles(dbPrefix: string): NodeFileManager {
  const cniDirectories = { pluginDirectory: dbPrefix, configDirectory: dbPrefix };
  return new NodeFileManager(fake({ dbPrefix, hostRoot: dbPrefix, cniDirectories, log: env.log }));
}

function loadMembers(dbPrefix: string, name: string) {
  const store = new MembershipStore({ dbPrefix, password: null, passwordFile: null }, env);
  return store.peekMembers(parsePeerName(name)) ?? assert.fail('the membership did not load');
}

/** Loads each kind of file. A file without a loader has its own test, or the reason given here. */
const LOADERS: Record<keyof typeof StateFileName, ((dbPrefix: string) => unknown) | null> = {
  router: (dbPrefix) => new StateStore({ dbPrefix }, env).load(),
  workloads: (dbPrefix) => {
    const { peerName } = readState(dbPrefix + StateFileName.workloads);
    const sections = [cniStoreSection, dockerStateSection];
    return {
      peerName,
      ...new WorkloadStore({ dbPrefix, localPeer: peerName, sections }, env).loaded,
    };
  },
  records: (dbPrefix) =>
    new DurableFile(dbPrefix + StateFileName.records, z.array(z.string()), env).load(),
  joinTokens: (dbPrefix) =>
    new DurableFile(dbPrefix + StateFileName.joinTokens, z.array(issuedTokenSchema), env).load(),
  pendingJoin: readPendingJoin,
  joinHistory: readJoinHistory,
  cluster: (dbPrefix) => createIdentityFile(dbPrefix, env).load(),
  bridge: (dbPrefix) => openNodeFiles(dbPrefix).bridgeAddresses.load(),
  podRange: (dbPrefix) =>
    new PodRange(fake({ config: { dbPrefix }, env }), async () => null).find(),
  addresses: null,
  addressJournal: null,
  workloadJournal: null,
  hostKey: null,
  members: null,
  // A router depends only on the names of these files.
  lock: null,
  routerMarker: null,
  exitNodeMarker: null,
  bootRules: null,
  // Every start replaces this file.
  exitReason: null,
};

for (const [kind, load] of Object.entries(LOADERS)) {
  const name = StateFileName[kind as keyof typeof LOADERS];
  const files = FILES.filter((file) => basename(file) === name);
  test(`the state file ${name} has a fixture`, () => assert.notDeepEqual(files, []));
  if (load === null) continue;
  // The file in `journal` is a copy, whose values the journal changes.
  for (const file of files.filter((each) => dirname(each) !== 'journal')) {
    test(`every value in the released ${file} is loaded`, async (t) => {
      assertIncludes(await load(copyHost(t, dirname(file))), readState(join(FIXTURES, file)));
    });
  }
}

test("the released workloads' journal adds its name to those of the file", (t) => {
  const dbPrefix = copyHost(t, 'journal');
  const { peerName, names } = readState(dbPrefix + StateFileName.workloads);
  const { loaded } = new WorkloadStore({ dbPrefix, localPeer: peerName, sections: [] }, env);
  assert.deepEqual(
    loaded.names.map(({ hostname }) => hostname),
    [...names.map(({ hostname }: { hostname: string }) => hostname), 'nas.weave.local.'],
  );
});

test('the released IPAM snapshot and journal restore the ranges and addresses', (t) => {
  const { ring, owned } =
    new IpamFileStore({ dbPrefix: copyHost(t, 'admin') }, env).load() ?? assert.fail('no state');
  assert.deepEqual(
    ring.entries.map(([start, owner, version]) => [formatIpv4(start as Ipv4), owner, version]),
    [
      ['10.36.0.0', hostNumber(1), 2],
      ['10.36.0.128', hostNumber(2), 0],
      ['10.36.0.144', hostNumber(1), 4097],
      ['10.36.0.160', hostNumber(1), 0],
    ],
  );
  assert.deepEqual(
    owned.flatMap(({ ident, cidrs }) =>
      cidrs.map(([address, bits]) => `${ident} ${formatIpv4(address as Ipv4)}/${bits}`),
    ),
    ['weave:expose 10.36.0.1/24', 'wt28444-1-web 10.36.0.2/24'],
  );
});

test('a released admin keeps its role, its rules and the removal of a host', (t) => {
  const members = loadMembers(copyHost(t, 'admin'), '7a:00:00:00:00:01');
  assert.deepEqual([members.status, members.isAdmin], ['member', true]);
  assert.equal(members.hostNames.nameOf(hostNumber(2)), 'host2');
  assert.equal(members.revocationReasonOf(hostNumber(3)), 'removed');
  assert.deepEqual(
    members
      .policies('rule')
      .map(({ text }) => text)
      .sort(),
    ['db [printer]:631/TCP', 'db [web]:80/TCP', 'web [db]:5432/TCP'],
  );
  const { psk, password, keyId, tokenEpoch, denylist, retiredCaKeys } = readState(
    join(FIXTURES, 'admin/members.json'),
  );
  assertIncludes(members.state(), { psk, password, keyId, tokenEpoch, denylist, retiredCaKeys });
});

test('a released home keeps its grants and its publication', (t) => {
  const members = loadMembers(copyHost(t, 'home'), '9e:e8:c8:60:ba:7f');
  const grants = members.policies('grant').flatMap(({ text, isActive }) => (isActive ? text : []));
  assert.deepEqual(grants.sort(), [
    'db token:7ec0c1292602340a',
    'web aa:e1:fa:d4:7e:d7 8abf8a30f720aa6c26bb123a2259fed2',
  ]);
  assert.deepEqual(
    listPublications(members).map(({ server, target }) =>
      [server, target].map(({ host, ports }) => `${formatPeerName(host)} ${formatPorts(ports)}`),
    ),
    [['aa:e1:fa:d4:7e:d7 25/tcp', '9e:e8:c8:60:ba:7f 25/tcp']],
  );
});

test('a released worker is still a member, even if its join has not been applied', (t) => {
  for (const [host, name] of Object.entries({
    worker: 'b2:e8:09:9c:63:3d',
    joining: '0e:1d:12:1a:1a:88',
  })) {
    const { status, isAdmin } = loadMembers(copyHost(t, host), name);
    assert.deepEqual([status, isAdmin], ['member', false]);
  }
});

test("a spooled CNI request is read, even with a later version's fields", () => {
  const spool = join(FIXTURES, 'node/cni');
  assert.ok(hasSpooledRequest(spool, formatCniAttachmentId('weave', 'c0ffee', 'eth0')));
  const [request] = listSpooledRequests(spool).map(readSpooledRequest) as object[];
  for (const added of [{}, { later: 1, arguments: { later: 1 } }])
    assertIncludes(spooledRequestSchema.parse({ ...request, ...added }), request);
});

test("a later version's keys and events do not make state.json corrupt", (t) => {
  const store = new StateStore({ dbPrefix: copyHost(t, 'admin') }, env);
  const { eventLog, ...others } = readState(store.path);
  eventLog.events[0].kind = 'later';
  new DurableFile(store.path, z.unknown(), env).replaceSync({ ...others, eventLog, later: 1 });
  assertIncludes(store.load(), others);
});

test('a newer format of any state file stops the start, and is left unchanged', (t) => {
  const { exitReason, ...names } = StateFileName;
  for (const name of Object.values(names).filter((each) => /\.(json|journal)$/.test(each))) {
    const dbPrefix = copyHost(t, dirname(FILES.find((file) => basename(file) === name) ?? ''));
    checkStateFiles(dbPrefix, env.log);
    const path = dbPrefix + name;
    const newer = readFileSync(path, 'utf8').replace(
      /"schema":\d+/,
      `"schema":${STATE_VERSION + 1}`,
    );
    writeFileSync(path, newer);
    assert.throws(() => checkStateFiles(dbPrefix, env.log), { code: 'state-newer' }, name);
    assert.equal(readFileSync(path, 'utf8'), newer);
  }
});

const DIRECTORIES = join(projectRoot, 'test/vectors/data/state');
/** The commits whose state directories are kept, each with a hash that must never change. */
const HASHES_BY_COMMIT = {
  '0ab76268b': '96aec628d4d9feba',
  '458db8118': '7f837dfe7d3d5120',
  e217e6c2e: '65f86dd477c435e6',
};
/** The rules that `weave publish` had added in those directories. */
const ADDED_RULES: Record<string, string[]> = { e217e6c2e: ['any [web]:80/TCP'] };

test('every format version since the first release has a state directory', () => {
  const versions = Object.keys(HASHES_BY_COMMIT).map(
    (commit) =>
      JSON.parse(readFileSync(join(DIRECTORIES, commit, 'admin/weavestate.json'), 'utf8')).schema,
  );
  for (let version = 2; version <= STATE_VERSION; version++) assert.ok(versions.includes(version));
});

/** Replays an IPAM journal without the product's code: the last header and allocations win. */
function readAllocatorState(dbPrefix: string) {
  const snapshot = readState(dbPrefix + StateFileName.addresses);
  const lines = readFileSync(dbPrefix + StateFileName.addressJournal, 'utf8').match(/\{.*/g) ?? [];
  const changes = lines.map((line) => JSON.parse(line));
  const { id: _, owned, ...header } = snapshot;
  const allocations = [...owned, ...changes.flatMap(({ updated = [] }) => updated)];
  return {
    ...(changes.findLast((change) => change.snapshotHeader)?.snapshotHeader ?? header),
    owned: [...new Map(allocations.map((each) => [each.ident, each])).values()],
  };
}

for (const [commit, expectedHash] of Object.entries(HASHES_BY_COMMIT)) {
  const root = join(DIRECTORIES, commit);
  test(`the state directories of ${commit} are as that commit wrote them`, () => {
    const hash = createHash('sha256');
    for (const host of ['admin', 'worker']) {
      for (const name of readdirSync(join(root, host)).sort())
        hash.update(name).update(readFileSync(join(root, host, name)));
    }
    assert.equal(hash.digest('hex').slice(0, 16), expectedHash);
  });

  for (const host of ['admin', 'worker']) {
    test(`every value in the ${host}'s state directory of ${commit} is loaded`, async (t) => {
      const original = join(root, host, 'weave');
      const dbPrefix = `${copyHost(t, dirname(original))}weave`;
      checkStateFiles(dbPrefix, env.log);
      for (const [kind, load] of Object.entries(LOADERS)) {
        const path = original + StateFileName[kind as keyof typeof LOADERS];
        if (load !== null && existsSync(path))
          assertIncludes(await load(dbPrefix), readState(path));
      }
      const allocator = new IpamFileStore({ dbPrefix }, env).load();
      const asJson = JSON.stringify(allocator, (_, each) =>
        typeof each === 'bigint' ? `${each}` : each,
      );
      assertIncludes(JSON.parse(asJson), readAllocatorState(original));

      const members = loadMembers(dbPrefix, readState(original + StateFileName.router).peerName);
      // The store keeps the token, and the configured key is that of the current start.
      const { records, reusableToken, configuredCaKey, ...values } = readState(
        original + StateFileName.members,
      );
      assertIncludes(members.state(), values);
      assert.deepEqual([...members.state().records].sort(), records.sort());
      assert.deepEqual([members.status, members.isAdmin], ['member', host === 'admin']);
      assert.deepEqual(
        members
          .policies('rule')
          .map(({ text }) => text)
          .sort(),
        [...(ADDED_RULES[commit] ?? []), 'db [web]:53/UDP', 'web [db]:5432/TCP'],
      );
      const password = readFileSync(join(root, 'password'), 'utf8').trimEnd();
      assert.equal(readKnownPasswords(dbPrefix).text, host === 'admin' ? password : null);
    });
  }
}
