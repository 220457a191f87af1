/**
 * Tests that an ephemeral host returns after an expiry, and that a removed one never does. The
 * hosts run the real mesh, expiry, join exchange and allocator.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import {
  JoinExchange,
  type JoiningIdentity,
  runJoinInitiator,
} from '../../../lib/api/join/exchange.ts';
import { parseJoinToken } from '../../../lib/api/join/token.ts';
import { concatBytes } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { JoinGrant } from '../../../mesh/members/membership-types.ts';
import { memberContext, startJoinServices } from '../../support/member-context.ts';
import { problemLines } from '../../support/problems.ts';
import { addExpiry, SimAllocator } from '../world/machines.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const MINUTE = 60_000;

interface Worker {
  readonly node: MemberNode;
  readonly grant: JoinGrant;
}

/** Starts two admins. The first issues a token for three hosts, which is valid for a minute. */
function start(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-return-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const world = new MembersWorld(new SeededRandom(1));
  const [issuer, other] = [world.launch(1), world.launch(2)];
  other.connect([issuer]);
  const { members, mesh, clock } = issuer;
  const context = memberContext(members, {
    config: { dbPrefix: `${folder}/` },
    env: { clock },
    mesh: {
      registerChannel: () => ({ unicast: () => false }),
      catchUp: { isPending: false },
      hasAnnouncedDeparture: () => false,
      canReach: (name) => mesh.canReach(name),
    },
  });
  const service = startJoinServices(context);
  const issued = service.tokens.issueToken({ validMs: MINUTE, uses: 3, removeAfterSeconds: 60 });
  const token = parseJoinToken(issued.token) ?? assert.fail();

  const redeem = (identity: JoiningIdentity): JoinGrant => {
    // Stay within the rate limit for joins.
    world.run(1_000);
    const exchange = new JoinExchange(runJoinInitiator(token, identity, world.random));
    const replies: Uint8Array[] = [];
    const write = (bytes: Uint8Array): void => void replies.push(bytes);
    const server = service.listener.protocol.open({
      remoteAddr: '192.0.2.9:1',
      write,
      close: () => {},
    });
    try {
      do {
        const request = exchange.handleBytes(concatBytes(...replies.splice(0)));
        issuer.input(() => server.handleBytes(request));
      } while (replies.length > 0);
    } finally {
      server.handleClosed();
    }
    return exchange.result?.grant ?? assert.fail('no reply');
  };
  const addWorker = (number: number): Worker => {
    const hostKey = world.newKey();
    const grant = redeem({ name: number as PeerName, hostKey, nickname: `job${number}` });
    const node = world.start(number, { hostKey, grant });
    node.connect([issuer]);
    return { node, grant };
  };
  /** Does what `RejoinService` does: redeems the token for a new key, and restarts the router. */
  const rejoin = ({ node, grant: stored }: Worker, formerKey = node.members.hostKey): Worker => {
    const hostKey = world.newKey();
    const former = { hostKey: formerKey, certificate: Uint8Array.fromHex(stored.certificate) };
    const grant = redeem({ name: node.name, hostKey, runningNetwork: node.members, former });
    const restarted = world.reboot(node, { hostKey, grant });
    restarted.connect([issuer]);
    return { node: restarted, grant };
  };
  const expire = ({ node }: Worker): void => {
    node.kill();
    issuer.input(() => members.expire(members.list().filter(({ name }) => name === node.name)));
    world.run(10_000);
  };
  return { world, issuer, other, tokenId: token.id.toHex(), addWorker, rejoin, expire };
}

test('a fleet that was cut off from its admins returns with its names and addresses', (t) => {
  const { world, issuer, other, addWorker, rejoin } = start(t);
  const admins = [issuer, other];
  const seed = { mode: 'seed', peers: admins.map(({ name }) => name) } as const;
  const observer = { mode: 'observer' } as const;
  const heirs = admins.map((node) => new SimAllocator(node, null, seed));
  const [health] = admins.map((node) => addExpiry(node));
  const listProblems = () => problemLines(health ?? assert.fail()).join();
  const fleet = [3, 4, 5].map((number) => {
    const worker = addWorker(number);
    return { ...worker, allocator: new SimAllocator(worker.node, null, observer) };
  });
  const nodes = fleet.map(({ node }) => node);
  world.awaitMesh([...admins, ...nodes]);
  issuer.input(() =>
    issuer.members.setPolicies([{ type: 'rule', text: 'job3 [db]', isActive: true }]),
  );
  for (const { allocator } of fleet) allocator.allocate('before');
  world.run(20_000);

  world.partition(admins, nodes);
  world.runUntil(
    () => /all ephemeral hosts are absent/.test(listProblems()),
    2 * MINUTE,
    'a warning',
  );
  world.run(3 * MINUTE);
  const ownersOn = ({ machine }: SimAllocator) =>
    machine.status(world.nowMs).owners.map(({ peer }) => peer);
  assert.deepEqual(heirs.flatMap(ownersOn).sort(), [1, 1, 2, 2]);
  for (const { allocator } of fleet) allocator.allocate('during');
  world.heal();
  const haveLearned = () => nodes.every(({ members }) => members.status === 'expired');
  world.runUntil(haveLearned, 2 * MINUTE, 'the news of the expiry');
  world.run(1_000);

  // The token has expired, and is used up.
  const returned = fleet.map((worker) => {
    const { disk } = worker.allocator;
    const { node } = rejoin(worker);
    return { node, allocator: new SimAllocator(node, disk, observer) };
  });
  world.awaitMesh([...admins, ...returned.map(({ node }) => node)]);
  world.run(2 * MINUTE);
  const allocators = [...heirs, ...returned.map(({ allocator }) => allocator)];
  for (const allocator of allocators) for (let i = 0; i < 20; i++) allocator.allocate(`after${i}`);
  world.run(20_000);
  const all = [...allocators, ...fleet.map(({ allocator }) => allocator)];
  assert.equal(new Set(all.flatMap(({ addresses }) => addresses)).size, 5 * 20 + 3 * 2);
  for (const { node, allocator } of returned) {
    assert.equal(other.members.hostNames.nameOf(node.name), `job${node.name}`);
    const { summary, stranded } = allocator.machine.status(world.nowMs);
    assert.deepEqual([summary, stranded], ['ready', []]);
  }
});

test('a host returns only with its former key, and only while no other key has its name', (t) => {
  const { world, addWorker, rejoin, expire } = start(t);
  const worker = addWorker(3);
  assert.throws(() => rejoin(worker), { code: 'join-name-held' });
  expire(worker);
  assert.throws(() => rejoin(worker, world.newKey()), /token is unknown/);
  rejoin(worker);
  assert.throws(() => rejoin(worker), { code: 'join-name-held' });
});

test('a host does not get back a name that it has lost, or that another host has taken', (t) => {
  const { issuer, addWorker, rejoin, expire } = start(t);
  const { members } = issuer;
  const [first, second] = [addWorker(3), addWorker(4)];
  expire(first);
  members.rename(second.node.name, 'job3');
  const returned = rejoin(first);
  assert.match(members.hostNames.nameOf(first.node.name) ?? '', /^job3-/);
  members.rename(second.node.name, 'job4');
  members.setPolicies([{ type: 'rule', text: 'job3 [db]', isActive: true }]);
  expire(returned);
  rejoin(first);
  assert.match(members.hostNames.nameOf(first.node.name) ?? '', /^job3-/);
});

for (const when of ['before', 'after'] as const) {
  test(`a host that is removed ${when} its expiry cannot return with any of its keys`, (t) => {
    const { issuer, addWorker, rejoin, expire } = start(t);
    const first = addWorker(3);
    expire(first);
    const second = rejoin(first);
    if (when === 'after') expire(second);
    issuer.members.removeWorkers([first.node.name]);
    for (const worker of [first, second]) assert.throws(() => rejoin(worker), /has removed it/);
  });
}

test('a removed host cannot return with a key that expired before it joined by hand', (t) => {
  const { issuer, addWorker, rejoin, expire } = start(t);
  const first = addWorker(3);
  expire(first);
  const second = addWorker(3);
  second.node.kill();
  issuer.members.removeWorkers([first.node.name]);
  assert.throws(() => rejoin(first), /has removed it/);
  // An operator lets the host back in, after which an expiry can be undone again.
  const third = addWorker(3);
  expire(third);
  rejoin(third);
});

test('a host that returns through an admin which missed its removal is removed again', (t) => {
  const { world, issuer, other, addWorker, rejoin, expire } = start(t);
  addExpiry(other);
  const worker = addWorker(3);
  world.awaitMesh([issuer, other, worker.node]);
  expire(worker);
  world.partition([other], [issuer, worker.node]);
  world.run(2 * MINUTE);
  other.input(() => other.members.removeWorkers([worker.node.name]));
  const { node } = rejoin(worker);
  world.awaitMesh([issuer, node]);
  world.heal();
  world.runUntil(() => node.members.status === 'removed', 2 * MINUTE, 'the removal');
});

test('a revoked token or a new password keeps an expired host out', (t) => {
  const { issuer, tokenId, addWorker, rejoin, expire } = start(t);
  const worker = addWorker(3);
  expire(worker);
  issuer.members.revokeToken(tokenId);
  assert.throws(() => rejoin(worker), /an admin revoked it/);
  issuer.members.prepareRotation().apply();
  assert.throws(() => rejoin(worker), /password has changed/);
});
