/**
 * Tests how nodes follow and rotate the password in their Secret. The nodes have real trust stores,
 * and share a fake clock, a fake Secret and a network that delivers all records once a second.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type {
  ClusterApi,
  StoredPassword,
} from '../../../../../features/kubernetes/node/cluster-api.ts';
import type { RunContext } from '../../../../../features/kubernetes/node/context.ts';
import { PasswordSecretSync } from '../../../../../features/kubernetes/node/password-secret-sync.ts';
import { encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import { generateNetworkPassword } from '../../../../../lib/core/crypto/network-password.ts';
import { HealthTracker } from '../../../../../lib/core/health-tracker.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { type PeerName, parsePeerName } from '../../../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../../../mesh/members/network-membership.ts';
import { SeededRandom } from '../../../../sim/world/seeded-random.ts';
import { fake } from '../../../../support/context.ts';
import { membersOf } from '../../../../support/members.ts';
import { problemLines } from '../../../../support/problems.ts';

const FIRST_PASSWORD = generateNetworkPassword(new SeededRandom(1000));
const SECRET = { namespace: 'kube-system', name: 'weave-password', key: 'password' };
const DELETED = '00:00:00:00:00:63';

interface TestNode {
  readonly members: NetworkMembership;
  readonly sync: PasswordSecretSync;
  readonly health: HealthTracker;
  /** The number of times that the node has discarded its records, which closes all its sessions. */
  resets: number;
  cached: string | null;
}

type StartedCluster = TestCluster & { nodes: [TestNode, TestNode, TestNode] };

class TestCluster {
  secret: StoredPassword | null = { password: FIRST_PASSWORD, rotation: null };
  /** How the API server treats writes. `reply-lost` applies the write and then fails. */
  writes: 'ok' | 'forbidden' | 'reply-lost' | 'reply-lost-then-down' = 'ok';
  isApiDown = false;
  deliversRecords = true;
  /** Whether every node has a connection that was refused because of another CA key. */
  isRefused = false;
  /** The cluster size that the nodes assume, or null for the real size. */
  claimedSize: number | null = null;
  reads = 0;
  nodes: TestNode[] = [];
  /** A worker outside the cluster, which cannot read the Secret. */
  readonly outside = membersOf(
    parsePeerName('00:00:00:00:00:64'),
    encodeUtf8(FIRST_PASSWORD),
  ) as NetworkMembership;
  #nowMs = 0;

  /** Starts three nodes that also know the outside host and the admin `DELETED`. */
  static async start(): Promise<StartedCluster> {
    const cluster = new TestCluster();
    const deleted = membersOf(parsePeerName(DELETED), encodeUtf8(FIRST_PASSWORD));
    for (let count = 0; count < 3; count++) cluster.addNode(FIRST_PASSWORD);
    cluster.outside.receive([...(deleted?.store.records.values() ?? [])], 'gossip');
    await cluster.run(5);
    return cluster as StartedCluster;
  }

  addNode(password: string, reliesOnSecret = false): TestNode {
    const name = (this.nodes.length + 1) as PeerName;
    const members = membersOf(name, encodeUtf8(password)) as NetworkMembership;
    const clock = { nowMs: () => this.#nowMs, wallMs: () => this.#nowMs };
    const health = new HealthTracker({ clock, log: silentLogger });
    const lastError = { code: 'other-ca', text: '' };
    const countNodes = () => this.claimedSize ?? this.nodes.length;
    const context = fake<RunContext>({
      runner: {
        status: () => ({
          connections: [
            ...(this.#hasPeer(members) ? [{ state: 'established', lastError: null } as const] : []),
            ...(this.isRefused ? [{ state: 'failed', lastError } as const] : []),
          ],
        }),
      },
      mesh: { findPeer: () => undefined, hasLeftPermanently: () => false },
      passwordStorage: { commitRotation: (rotation) => rotation.apply() },
      processEnv: reliesOnSecret ? {} : { WEAVE_PASSWORD: password },
      api: this.#createSecretClient(),
      passwordCache: {
        read: () => null,
        write: async (text) => {
          node.cached = text;
        },
      },
      membership: {
        nodes: {
          get count() {
            return countNodes();
          },
        },
      },
      env: { clock, log: silentLogger, random: new SeededRandom(name + 100) },
    });
    const sync = new PasswordSecretSync(context, members, SECRET);
    health.watch(() => sync.problem);
    const node: TestNode = { members, sync, health, resets: 0, cached: null };
    members.subscribe(({ caKeyChange }) => {
      if (caKeyChange === 'replaced') node.resets++;
    });
    this.nodes.push(node);
    return node;
  }

  #hasPeer(host: NetworkMembership): boolean {
    return this.nodes.some(({ members }) => members !== host && members.caKey === host.caKey);
  }

  #createSecretClient(): Pick<ClusterApi, 'readPassword' | 'writePassword'> {
    let lastRead: StoredPassword | null = null;
    return {
      readPassword: async () => {
        this.reads++;
        if (this.isApiDown) throw new Error('connection refused');
        lastRead = this.secret;
        return lastRead;
      },
      writePassword: async (_secret, password, rotation = null) => {
        if (this.writes === 'forbidden') throw new Error('not allowed to update secrets');
        if (lastRead !== this.secret) return false;
        this.secret = { password, rotation };
        this.isApiDown = this.writes === 'reply-lost-then-down';
        if (this.writes !== 'ok') throw new Error('timed out');
        return true;
      },
    };
  }

  async run(seconds: number): Promise<void> {
    for (let second = 0; second < seconds; second++) {
      this.#nowMs += 1000;
      const hosts = [this.outside, ...this.nodes.map(({ members }) => members)];
      for (const from of hosts) {
        if (!this.deliversRecords) break;
        for (const to of hosts) to.receive([...from.store.records.values()], 'gossip');
      }
      for (const { sync } of this.nodes) await sync.poll();
    }
  }

  /** Asserts that every node is an admin with the Secret's password, and has no warning. */
  assertInSync(): void {
    for (const { members, cached, health } of this.nodes) {
      assert.equal(members.password(), this.secret?.password);
      assert.equal(cached, this.secret?.password);
      assert.deepEqual(problemLines(health), []);
    }
  }

  /** Asserts that `DELETED` was removed, and that no other host lost its records or membership. */
  assertRemovedWithoutPause(): void {
    this.assertInSync();
    for (const { members, resets } of this.nodes) {
      assert.equal(resets, 0);
      assert.equal(members.keyOf(parsePeerName(DELETED)), null);
      assert.equal(members.caKey, this.outside.caKey);
    }
    assert.equal(this.outside.status, 'member');
    assert.equal(this.outside.isAdmin, false);
  }
}

test('all nodes regain the admin role within seconds of a password rotation', async () => {
  const cluster = await TestCluster.start();
  await cluster.nodes[0].sync.rotate([DELETED]);
  await cluster.run(3);
  cluster.assertRemovedWithoutPause();
  assert.notEqual(cluster.secret?.password, FIRST_PASSWORD);
  assert.equal(cluster.secret?.rotation, null);
});

test('a node that finds a new password in the Secret waits for the matching membership records before switching to it', async () => {
  const cluster = await TestCluster.start();
  const [first, second] = cluster.nodes;
  cluster.deliversRecords = false;
  await first.sync.rotate([DELETED]);
  // Without the note, the other nodes can only wait.
  cluster.secret = { password: first.members.password(), rotation: null };
  cluster.isRefused = true;
  const reads = cluster.reads;
  await cluster.run(25);
  assert.ok(cluster.reads > reads + 6);
  assert.equal(second.members.password(), FIRST_PASSWORD);
  cluster.deliversRecords = true;
  await cluster.run(3);
  cluster.assertRemovedWithoutPause();
});

test('a node eventually adopts a new password from the Secret even if the matching membership records never arrive', async () => {
  const cluster = await TestCluster.start();
  cluster.secret = { password: cluster.nodes[0].members.generatePassword(), rotation: null };
  await cluster.run(120);
  cluster.assertInSync();
});

test('if a node crashes after writing a new password to the Secret, another node completes the rotation', async () => {
  const cluster = await TestCluster.start();
  const [first] = cluster.nodes;
  await first.sync.storeNewPassword(first.members.generatePassword(), [DELETED], false);
  cluster.nodes.shift();
  await cluster.run(60);
  cluster.assertRemovedWithoutPause();
});

test('a node that was offline during a password rotation does not restore a deleted access rule', async () => {
  const cluster = await TestCluster.start();
  const [first] = cluster.nodes;
  const rule = { type: 'rule', text: 'any db' } as const;
  first.members.setPolicies([{ ...rule, isActive: true }]);
  await cluster.run(1);
  const offline = cluster.nodes.pop() as TestNode;
  first.members.setPolicies([{ ...rule, isActive: false }]);
  await first.sync.rotate([DELETED]);
  await cluster.run(5);
  cluster.nodes.push(offline);
  cluster.deliversRecords = false;
  await cluster.run(120);
  cluster.deliversRecords = true;
  await cluster.run(2);
  cluster.assertInSync();
  assert.deepEqual(first.members.policies('rule'), []);
});

test('only one of two concurrent password rotations succeeds', async () => {
  const cluster = await TestCluster.start();
  const [first, second, third] = cluster.nodes;
  const results = await Promise.allSettled(
    [first, second].map(({ sync }) => sync.rotate([DELETED])),
  );
  assert.deepEqual(results.map(({ status }) => status).sort(), ['fulfilled', 'rejected']);
  await assert.rejects(third.sync.rotate([DELETED]), /another rotation is in progress/);
  await cluster.run(3);
  cluster.assertRemovedWithoutPause();
});

test('a password rotation fails without side effects if the Secret cannot be written', async () => {
  const cluster = await TestCluster.start();
  cluster.writes = 'forbidden';
  await assert.rejects(
    cluster.nodes[0].sync.rotate([DELETED]),
    /could not be updated: not allowed/,
  );
  await cluster.run(60);
  cluster.assertInSync();
  assert.equal(cluster.secret?.password, FIRST_PASSWORD);
});

test('a password rotation succeeds even if the response to the Secret update is lost', async () => {
  const cluster = await TestCluster.start();
  cluster.writes = 'reply-lost';
  await cluster.nodes[0].sync.rotate([DELETED]);
  cluster.writes = 'ok';
  await cluster.run(3);
  cluster.assertRemovedWithoutPause();
});

test('a password rotation interrupted by an API server outage completes after the outage', async () => {
  const cluster = await TestCluster.start();
  cluster.writes = 'reply-lost-then-down';
  await assert.rejects(cluster.nodes[0].sync.rotate([DELETED]), /was not confirmed/);
  await cluster.run(100);
  assert.equal(cluster.nodes[0].members.password(), FIRST_PASSWORD);
  cluster.writes = 'ok';
  cluster.isApiDown = false;
  await cluster.run(60);
  cluster.assertRemovedWithoutPause();
});

for (const [content, password] of [
  ['emptied', null],
  ['set to an empty string', ''],
  ['restored from a backup', FIRST_PASSWORD],
] as const) {
  test(`the current password is stored again after the Secret is ${content}`, async () => {
    const cluster = await TestCluster.start();
    await cluster.nodes[0].sync.rotate([DELETED]);
    await cluster.run(3);
    cluster.secret = { password, rotation: null };
    await cluster.run(60);
    cluster.assertRemovedWithoutPause();
  });
}

test('a status report shows a deleted Secret immediately, and a recreated Secret is filled', async () => {
  const cluster = await TestCluster.start();
  const [{ sync, health }] = cluster.nodes;
  cluster.secret = null;
  const reads = cluster.reads;
  await Promise.all([sync.refresh(), sync.refresh()]);
  await sync.refresh();
  assert.equal(cluster.reads, reads + 1);
  const [problem = ''] = problemLines(health);
  assert.match(
    problem,
    /does not exist.*'kubectl -n kube-system create secret generic weave-password && .* name=weave-net'/,
  );
  await assert.rejects(sync.rotate([DELETED]), /create secret generic/);
  await cluster.run(300);
  cluster.secret = { password: null, rotation: null };
  await cluster.run(35);
  assert.equal(cluster.secret.password, FIRST_PASSWORD);
  cluster.assertInSync();
});

test('a Secret that cannot be read or written is reported until the next attempt succeeds', async () => {
  const cluster = await TestCluster.start();
  const [{ sync, health }] = cluster.nodes;
  cluster.isApiDown = true;
  await sync.refresh();
  assert.match(problemLines(health).join(), /failed to sync .*connection refused/);
  cluster.isApiDown = false;
  cluster.secret = { password: null, rotation: null };
  cluster.writes = 'forbidden';
  await cluster.run(3);
  assert.match(problemLines(health).join(), /new nodes cannot join.*not allowed to update/);
  cluster.writes = 'ok';
  await cluster.run(20);
  cluster.assertInSync();
});

test('a node that has restarted without the Secret reports it, and fills it once it exists', async () => {
  const cluster = new TestCluster();
  cluster.secret = null;
  const { health } = cluster.addNode(FIRST_PASSWORD, true);
  await cluster.run(2);
  assert.match(problemLines(health).join(), /does not exist/);
  cluster.secret = { password: null, rotation: null };
  await cluster.run(20);
  cluster.assertInSync();
});

test('a node whose password did not come from the Secret leaves the Secret empty and refuses to rotate the password', async () => {
  for (const password of [null, '']) {
    const cluster = new TestCluster();
    cluster.secret = { password, rotation: null };
    const { sync } = cluster.addNode(FIRST_PASSWORD);
    await cluster.run(60);
    await assert.rejects(sync.rotate([]), /does not supply this node's password/);
    assert.equal(cluster.secret.password, password);
  }
});

test("if the Secret contains another network's password, nodes warn and neither use nor overwrite it", async () => {
  const cluster = await TestCluster.start();
  const password = generateNetworkPassword(new SeededRandom(2000));
  cluster.secret = { password, rotation: null };
  await cluster.run(120);
  await assert.rejects(cluster.nodes[0].sync.rotate([]), /password of another network/);
  assert.equal(cluster.secret.password, password);
  for (const { members, health } of cluster.nodes) {
    assert.equal(members.password(), FIRST_PASSWORD);
    assert.match(problemLines(health).join(), /restart all Weave Net pods/);
  }
});

test('a node can force a password rotation once the cluster has been without the current password for a minute', async () => {
  const cluster = await TestCluster.start();
  const [first] = cluster.nodes;
  cluster.outside.prepareRotation().apply();
  await cluster.run(5);
  assert.match(problemLines(first.health).join(), /neither this node nor the Secret/);
  assert.doesNotMatch(problemLines(first.health).join(), /--force/);
  await assert.rejects(first.sync.rotate([DELETED]), /waiting for another node/);
  await cluster.run(60);
  assert.match(problemLines(first.health).join(), /--force/);
  await first.sync.rotate([DELETED]);
  assert.deepEqual(problemLines(first.health), []);
  await cluster.run(20);
  cluster.assertInSync();
  assert.notEqual(first.members.caKey, cluster.outside.caKey);
  for (const { members } of cluster.nodes)
    assert.equal(members.keyOf(parsePeerName(DELETED)), null);
});

test('a node that starts with an outdated password switches to the current one immediately', async () => {
  const cluster = await TestCluster.start();
  await cluster.nodes[0].sync.rotate([DELETED]);
  await cluster.run(3);
  cluster.deliversRecords = false;
  cluster.addNode(FIRST_PASSWORD);
  await cluster.run(2);
  cluster.assertInSync();
});

test('a node whose peer connections are refused rereads the password Secret within seconds, and then backs off', async () => {
  const cluster = await TestCluster.start();
  cluster.nodes.splice(1);
  cluster.claimedSize = 50;
  const reads = cluster.reads;
  cluster.isRefused = true;
  await cluster.run(6);
  assert.ok(cluster.reads > reads);
  await cluster.run(600);
  assert.ok(cluster.reads - reads < 60, `${cluster.reads - reads} reads`);
});

test('the nodes of a large cluster stagger their reads of the Secret after a password rotation', async () => {
  const cluster = await TestCluster.start();
  while (cluster.nodes.length < 20) cluster.addNode(FIRST_PASSWORD);
  await cluster.run(5);
  cluster.claimedSize = 1000;
  await cluster.nodes[0].sync.rotate([DELETED]);
  await cluster.run(5);
  assert.ok(cluster.nodes.filter(({ members }) => members.isAdmin).length < 12);
  await cluster.run(17);
  cluster.assertInSync();
});

test('a 1,000-node cluster polls the password Secret infrequently, but restores a deleted password within five minutes', async () => {
  const count = 1000;
  const admin = membersOf(parsePeerName(DELETED), encodeUtf8(FIRST_PASSWORD)) as NetworkMembership;
  const admins = Array(count).fill({ isAdmin: true });
  admin.list = () => admins;
  let nowMs = 0;
  let reads = 0;
  let password: string | null = FIRST_PASSWORD;
  const clock = { nowMs: () => nowMs, wallMs: () => nowMs };
  const context = fake<RunContext>({
    processEnv: {},
    runner: { status: () => ({ connections: [] }) },
    api: {
      readPassword: async () => {
        reads++;
        return { password, rotation: null };
      },
      writePassword: async (_secret, text) => {
        password = text;
        return true;
      },
    },
    passwordCache: { write: async () => {} },
    membership: { nodes: { count } },
    env: { clock, log: silentLogger, random: new SeededRandom(1) },
  });
  const nodes = Array.from({ length: count }, () => new PasswordSecretSync(context, admin, SECRET));
  const runUntil = async (endMs: number): Promise<void> => {
    for (; nowMs < endMs; nowMs += 5000) await Promise.all(nodes.map((node) => node.poll()));
  };
  await runUntil(60_000);
  [password, reads] = [null, 0];
  await runUntil(360_000);
  assert.equal(password, FIRST_PASSWORD);
  assert.ok(reads < 60, `${reads} reads`);
});
