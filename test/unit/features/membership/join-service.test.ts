/** Tests the services that admit hosts with a join token. */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import {
  planPlacement,
  readSignedPlacements,
} from '../../../../features/docker/placements/signed-placements.ts';
import type { JoinTokenLimits } from '../../../../features/membership/join-token-registry.ts';
import { formatPublication } from '../../../../features/publications/publication.ts';
import {
  JoinExchange,
  type JoiningIdentity,
  runJoinInitiator,
} from '../../../../lib/api/join/exchange.ts';
import { type JoinToken, parseJoinToken } from '../../../../lib/api/join/token.ts';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { HostKey } from '../../../../lib/core/crypto/host-key.ts';
import {
  formatNetworkPassword,
  parseNetworkPassword,
} from '../../../../lib/core/crypto/network-password.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { type PeerName, peerNameFromNumber } from '../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import type { PartialGossipChannel } from '../../../../mesh/gossip/gossip-channel.ts';
import { hostHolder } from '../../../../mesh/members/grants.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import {
  ACCEPT_INTERVAL_MS,
  ACCEPT_RATE_LIMIT_BURST,
  MAX_QUEUED_CONNECTIONS,
} from '../../../../mesh/peer/accept-rate-limiter.ts';
import { testEnv } from '../../../support/env.ts';
import { memberContext, startJoinServices } from '../../../support/member-context.ts';
import { listPublications } from '../../../support/policy-authority.ts';
import { addRule, replicate } from './member-rig.ts';

type JoinService = ReturnType<typeof startJoinServices>;

const ISSUER = peerNameFromNumber(1);
const newKey = (): HostKey => new HostKey(systemRandom.bytes(32));
const NO_BYTES: Uint8Array = new Uint8Array(0);
const PASSWORD = formatNetworkPassword(systemRandom.bytes(16), systemRandom.bytes(32));
const ANY = { validMs: 60_000, uses: null };
const ONE = { validMs: 60_000, uses: 1 };
const ADMIN = { ...ONE, isAdmin: true };
const HOST = peerNameFromNumber(2);

function serve(t: TestContext, name = ISSUER) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-join-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const time = { nowMs: 1000, wallMs: 1_700_000_000_000, hasWaited: true, isBehind: false };
  const lines: string[] = [];
  const record = (text: string): void => void lines.push(text);
  const identity = { name, hostKey: newKey() };
  const membersOf = (password: string): NetworkMembership =>
    new NetworkMembership(
      { ...identity, password: parseNetworkPassword(encodeUtf8(password)) },
      { random: systemRandom, wallMs: () => 0 },
    );
  const members = membersOf(PASSWORD);
  const reachable = new Set<PeerName>();
  const departed = new Set<PeerName>();
  const legacyOwners = new Set<PeerName>();
  const saved = { state: members.state() };
  const gossip = {
    channel: { name: '' } as PartialGossipChannel,
    send: (_payload: Uint8Array): boolean => false,
  };
  const start = (known = members): JoinService =>
    startJoinServices(
      memberContext(known, {
        config: { dbPrefix: `${folder}/` },
        env: testEnv({
          clock: { ...systemClock, nowMs: () => time.nowMs, wallMs: () => time.wallMs },
          log: { ...silentLogger, info: record, warn: record },
        }),
        mesh: {
          registerChannel: (channel) => {
            gossip.channel = channel;
            return { unicast: (_peer, payload) => gossip.send(payload) };
          },
          catchUp: {
            get isPending() {
              return time.isBehind;
            },
          },
          hasAnnouncedDeparture: (name) => departed.has(name),
          canReach: (name) => reachable.has(name),
        },
        ipam: {
          client: { status: () => ({ owners: [...legacyOwners].map((peer) => ({ peer })) }) },
        },
        membershipStore: {
          passwordFile: '/etc/weave/password',
          handleMembershipChanged: () => {
            saved.state = known.state();
          },
          saveSync: () => {
            saved.state = known.state();
          },
        },
        hasWaitedForPeers: () => time.hasWaited,
      }),
    );
  const restart = (): JoinService =>
    start(
      new NetworkMembership(
        { ...identity, password: null, state: saved.state },
        { random: systemRandom, wallMs: () => 0 },
      ),
    );
  return {
    gossip,
    restart,
    folder,
    reachable,
    departed,
    legacyOwners,
    saved,
    time,
    lines,
    members,
    membersOf,
    start,
    service: start(),
  };
}

const tokenOf = (service: JoinService, limits: JoinTokenLimits = ONE) =>
  parseJoinToken(service.tokens.issueToken(limits).token) ?? assert.fail();

let nextName = 100;

/**
 * Connects a joining host and sends its first message. The returned `proceed` function completes
 * the exchange.
 */
function startJoin(
  t: TestContext,
  service: JoinService,
  token: JoinToken,
  remoteAddr = '192.0.2.9:1',
  identity: JoiningIdentity = { name: peerNameFromNumber(nextName++), hostKey: newKey() },
) {
  const host = new JoinExchange(runJoinInitiator(token, identity, systemRandom));
  const caller = { answer: NO_BYTES, isClosed: false };
  const guest = service.listener.protocol.open({
    remoteAddr,
    write: (bytes) => {
      caller.answer = concatBytes(caller.answer, bytes);
    },
    close: () => {
      caller.isClosed = true;
    },
  });
  t.after(() => guest.handleClosed());
  guest.handleBytes(host.handleBytes());
  const proceed = () => {
    while (host.result === null && caller.answer.length > 0) {
      const { answer } = caller;
      caller.answer = NO_BYTES;
      guest.handleBytes(host.handleBytes(answer));
    }
    return host.result;
  };
  return { caller, proceed };
}

const joinAs = (
  t: TestContext,
  service: JoinService,
  token: JoinToken,
  identity: JoiningIdentity,
) => startJoin(t, service, token, '192.0.2.9:1', identity).proceed()?.grant ?? assert.fail();

test("a token's grants survive a restart of its issuer, and an admin token has none", (t) => {
  const { service, start, members } = serve(t);
  const token = tokenOf(service, { ...ANY, grants: ['web'] });
  assert.deepEqual(service.tokens.listTokens()[0]?.grants, ['web']);
  joinAs(t, start(), token, { name: HOST, hostKey: newKey() });
  assert.deepEqual(members.grants.subjectsOf(HOST), ['web']);
  assert.throws(() => service.tokens.issueToken({ ...ADMIN, grants: ['web'] }), /omit --grant/);
});

test('the first join ends the tokens for the first host, also after a restart', (t) => {
  const { service, restart } = serve(t);
  const handOver = tokenOf(service, { ...ADMIN, handsOver: true, isForFirstHost: true });
  tokenOf(service, { ...ONE, isForFirstHost: true });
  tokenOf(service, { ...ADMIN, handsOver: true });
  joinAs(t, service, tokenOf(service), { name: HOST, hostKey: newKey() });
  const listStates = (of: JoinService) => of.tokens.listTokens().map(({ state }) => state);
  assert.deepEqual(listStates(restart()), ['revoked', 'revoked', 'valid', 'used-up']);
  assert.throws(() => startJoin(t, restart(), handOver).proceed(), /no longer valid/);
  joinAs(t, service, tokenOf(service, ADMIN), { name: peerNameFromNumber(3), hostKey: newKey() });
  assert.equal(listStates(service)[2], 'revoked', 'a second admin ends every hand-over token');
});

test('only the host that redeemed a hand-over token is the successor, and it may repeat its join', (t) => {
  const { service, start, membersOf, legacyOwners } = serve(t);
  const limits = { ...ADMIN, handsOver: true };
  assert.throws(
    () => start(membersOf('chosen')).tokens.issueToken(limits),
    /not generated by Weave Net/,
  );
  const token = tokenOf(service, limits);
  const host = { name: HOST, hostKey: newKey() };
  legacyOwners.add(peerNameFromNumber(3));
  assert.throws(() => joinAs(t, service, token, host), /no longer valid/);
  legacyOwners.clear();
  assert.equal(service.tokens.isSuccessor(HOST), false);
  for (const _ of ['first', 'again'])
    assert.equal(joinAs(t, service, token, host).password, PASSWORD);
  assert.deepEqual(
    [HOST, ISSUER].map((name) => service.tokens.isSuccessor(name)),
    [true, false],
  );
  const second = tokenOf(service, limits);
  assert.throws(() => startJoin(t, service, second).proceed(), /no longer valid/);
  assert.equal(joinAs(t, service, second, host).password, PASSWORD);
});

test('only an admin token transfers the password, and the certificate is saved before the reply', (t) => {
  const { service, members, saved } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  const { password, certificate } = joinAs(t, service, tokenOf(service), host);
  assert.deepEqual([password, members.hasAdminCertificate(HOST)], [null, false]);
  assert.ok(saved.state.records.includes(certificate));
  assert.equal(joinAs(t, service, tokenOf(service, ADMIN), host).password, PASSWORD);
  assert.equal(members.hasAdminCertificate(HOST), true);
  assert.throws(() => service.tokens.issueToken({ ...ANY, isAdmin: true }), /only one host/);
});

test('a removal voids only the tokens that it names, and the removed key is refused without using up another', (t) => {
  const { service, members } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  const old = tokenOf(service, ANY);
  joinAs(t, service, old, host);
  const token = tokenOf(service);
  members.removeWorkers([HOST], [old.id.toHex()]);
  assert.throws(() => startJoin(t, service, old).proceed(), /an admin revoked it/);
  assert.throws(() => joinAs(t, service, token, host), { code: 'join-key-revoked' });
  joinAs(t, service, token, { name: HOST, hostKey: newKey() });
});

test('an issuer that does not know an ephemeral key asks for a new one', (t) => {
  const { service, members } = serve(t);
  const token = tokenOf(service, { ...ANY, removeAfterSeconds: 60 });
  const host = { name: HOST, hostKey: newKey() };
  const marked = { ...host, hasEphemeralKey: true };
  assert.throws(() => joinAs(t, service, token, marked), { code: 'join-key-revoked' });
  joinAs(t, service, token, host);
  joinAs(t, service, token, { ...marked, runningNetwork: { psk: members.psk } });
});

test('another admin revokes a token once a host has used it, and that survives a restart', (t) => {
  const issuer = serve(t);
  const other = serve(t, peerNameFromNumber(9));
  const token = tokenOf(issuer.service, ANY);
  const id = token.id.toHex();
  assert.throws(() => other.service.tokens.revokeToken(id), { code: 'join-token-unknown' });
  joinAs(t, issuer.service, token, { name: HOST, hostKey: newKey(), nickname: 'web' });
  replicate(issuer.members, other.members);
  const reply = { id, changed: true, members: ['web'], unreachableIssuer: '00:00:00:00:00:01' };
  assert.deepEqual(other.service.tokens.revokeToken(id), reply);
  assert.deepEqual(other.restart().tokens.revokeToken(id), { ...reply, changed: false });
  replicate(other.members, issuer.members);
  assert.equal(issuer.service.tokens.revokeToken(id).changed, false);
  assert.throws(() => startJoin(t, issuer.restart(), token).proceed(), /an admin revoked it/);
  assert.notEqual(issuer.members.keyOf(HOST), null);
});

test('an issuer that has just started waits for revocations if there is another admin', (t) => {
  const { service, members, time } = serve(t);
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const token = tokenOf(service, ANY);
  time.hasWaited = false;
  assert.ok(startJoin(t, service, token).proceed()?.grant);
  const other = serve(t, HOST).members;
  replicate(other, members);
  const early = startJoin(t, service, token);
  assert.equal(early.proceed(), null);
  // The first neighbour connects late, and is slow to send its records.
  Object.assign(time, { hasWaited: true, isBehind: true });
  t.mock.timers.tick(1000);
  assert.equal(early.proceed(), null);
  other.revokeToken(token.id.toHex());
  replicate(other, members);
  time.isBehind = false;
  t.mock.timers.tick(1000);
  assert.throws(() => early.proceed(), /an admin revoked it/);
});

test('a revoked token stays invalid when its issuer discards the revocation', (t) => {
  const { service, members } = serve(t);
  const token = tokenOf(service, ANY);
  const id = token.id.toHex();
  assert.equal(service.tokens.revokeToken(id).changed, true);
  for (const password of [members.generatePassword(), PASSWORD])
    members.setPassword(parseNetworkPassword(encodeUtf8(password)));
  assert.throws(() => startJoin(t, service, token).proceed(), /password has changed/);
  assert.equal(service.tokens.revokeToken(id).changed, false);
});

test('a token survives a restart, and its issuer joining the same network again', (t) => {
  const { service, members, restart } = serve(t);
  const token = tokenOf(service, ANY);
  assert.ok(startJoin(t, restart(), token).proceed()?.grant);
  const self = { name: ISSUER, publicKey: members.hostKey.publicKey };
  members.join(serve(t, HOST).members.admit(self, { isAdmin: true, tokenId: null }));
  assert.ok(startJoin(t, service, token).proceed()?.grant);
});

test('lists tokens without secrets, and reveals their state only to a host that has the secret', (t) => {
  const { service, time } = serve(t);
  const shared = tokenOf(service, { validMs: 120_000, uses: 5000 });
  const [used, revoked, expired] = [tokenOf(service, ADMIN), tokenOf(service), tokenOf(service)];
  joinAs(t, service, shared, { name: HOST, hostKey: newKey(), nickname: 'web' });
  startJoin(t, service, used).proceed();
  service.tokens.revokeToken(revoked.id.toHex());
  time.wallMs += ONE.validMs;
  const list = service.tokens.listTokens();
  assert.deepEqual(
    list.map(({ role, state, uses, maxUses }) => `${role} ${state} ${uses}/${maxUses}`),
    ['worker valid 1/5000', 'admin used-up 1/1', 'worker revoked 0/1', 'worker expired 0/1'],
  );
  assert.deepEqual(list[0]?.members, ['web']);
  for (const token of [shared, used, revoked, expired]) {
    assert.ok(!JSON.stringify(list).includes(token.secret.toHex()));
    const guess = { ...token, secret: systemRandom.bytes(16) };
    assert.throws(() => startJoin(t, service, guess).proceed(), /token is unknown/);
  }
});

test('fifty hosts behind one address join at once with one token', (t) => {
  const { service, time, members } = serve(t);
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const token = tokenOf(service, { validMs: 60_000, uses: 50 });
  const joins = Array.from({ length: 50 }, () => startJoin(t, service, token));
  for (const { proceed } of joins) {
    time.nowMs += ACCEPT_INTERVAL_MS;
    t.mock.timers.tick(ACCEPT_INTERVAL_MS);
    assert.ok(proceed()?.grant);
  }
  assert.equal(members.list().length, 51);
});

test('an ordinary token does not replace a stopped member', (t) => {
  const { service, members } = serve(t);
  joinAs(t, service, tokenOf(service, ADMIN), { name: HOST, hostKey: newKey() });
  const attacker = { name: HOST, hostKey: newKey() };
  for (const limits of [ONE, ANY, ADMIN]) {
    assert.throws(() => joinAs(t, service, tokenOf(service, limits), attacker), {
      code: 'join-name-held',
    });
  }
  assert.deepEqual(members.revocations(), []);
});

test('a host that has left gets its name back, but not its role, nor its access with a reusable token', (t) => {
  const { service, members, departed } = serve(t);
  const rejoin = (limits: JoinTokenLimits, nickname = 'server'): void => {
    const host = { name: HOST, nickname, hostKey: newKey() };
    joinAs(t, service, tokenOf(service, limits), host);
    assert.deepEqual(members.keyOf(HOST), host.hostKey.publicKey);
    assert.equal(members.hostNames.nameOf(HOST), 'server');
  };
  rejoin(ADMIN);
  departed.add(HOST);
  rejoin(ANY);
  assert.equal(members.hasAdminCertificate(HOST), false);
  addRule(members, 'server [db]:5432/TCP');
  assert.throws(() => rejoin(ANY), { code: 'join-name-held' });
  assert.throws(() => rejoin(ONE, 'other'), { code: 'join-name-held' });
  rejoin(ONE);
});

test('a token replaces only the member that it names, and only while that is unreachable', (t) => {
  const { start, service, members, reachable } = serve(t);
  const holder = { name: HOST, hostKey: newKey() };
  const other = { name: HOST, hostKey: newKey() };
  joinAs(t, service, tokenOf(service, ADMIN), holder);
  assert.throws(() => tokenOf(service, { ...ANY, replaces: HOST }), /only one host/);
  assert.throws(() => tokenOf(service, { ...ONE, replaces: ISSUER }), /another admin/);
  const edited = {
    ...tokenOf(service, { ...ONE, replaces: peerNameFromNumber(3) }),
    replaces: HOST,
  };
  assert.throws(() => joinAs(t, service, edited, other), /token is unknown/);
  const token = tokenOf(service, { ...ONE, replaces: HOST });
  assert.equal(token.replaces, HOST);
  reachable.add(HOST);
  assert.throws(() => joinAs(t, service, token, other), /still connected/);
  assert.deepEqual(members.keyOf(HOST), holder.hostKey.publicKey);
  reachable.clear();
  joinAs(t, start(), token, other);
  assert.deepEqual(members.keyOf(HOST), other.hostKey.publicKey);
});

const LAN = '192.168.7.0/24';
const newServer = () => ({ name: HOST, hostKey: newKey(), nickname: 'server' });

/** Admits a worker that has a grant from its token, one of its own, a route and a publication. */
function serveWithServer(t: TestContext) {
  const rig = serve(t);
  const { service, members } = rig;
  joinAs(t, service, tokenOf(service, { ...ONE, grants: ['web'] }), newServer());
  const holder = (): string => hostHolder(members.store.acceptedKeyOf(HOST) ?? assert.fail());
  const grant = (subject: string, isActive = true): void =>
    members.setPolicies([{ type: 'grant', text: `${subject} ${holder()}`, isActive }]);
  const publish = (host: PeerName, port: number): void => {
    const ports = { protocol: 'tcp', first: port, last: port } as const;
    const ends = { server: { host: HOST, ports }, target: { host, ports } };
    const text = formatPublication(ends, members) ?? assert.fail();
    members.setPolicies([{ type: 'publication', text, isActive: true }]);
  };
  grant('db');
  publish(ISSUER, 25);
  members.setPolicies([{ type: 'route', text: `${LAN} ${holder()}`, isActive: true }]);
  /** Returns what is in force for the server's current key. */
  const held = () => ({
    grants: members.grants.subjectsOf(HOST),
    ports: listPublications(members).map(({ server }) => server.ports.first),
    hasRoute: members.store.policies.get(`route ${LAN} ${holder()}`)?.isActive === true,
  });
  return { ...rig, grant, publish, held };
}

test('a replacement inherits what its token showed, also after a restart and a rotation', (t) => {
  const { service, start, members, held } = serveWithServer(t);
  const { token, inherits } = service.tokens.issueToken({
    ...ONE,
    replaces: HOST,
    grants: ['mail'],
  });
  assert.deepEqual(inherits, [
    'grant db for server',
    'grant web for server',
    'publication server:25/tcp to 00:00:00:00:00:01:25',
    `route ${LAN} via server`,
  ]);
  joinAs(t, start(), parseJoinToken(token) ?? assert.fail(), newServer());
  const expected = { grants: ['db', 'mail', 'web'], ports: [25], hasRoute: true };
  assert.deepEqual(held(), expected);
  assert.equal(members.activePolicies().filter(({ type }) => type === 'route').length, 1);
  members.prepareRotation().apply();
  assert.deepEqual(held(), expected);
});

test("a replacement inherits its predecessor's place in a Compose project", (t) => {
  const { service, members } = serveWithServer(t);
  const placement = new Map([
    [ISSUER, ['db']],
    [HOST, ['app', 'web']],
  ]);
  members.setPolicies(planPlacement(members, 'shop', placement));
  const { token, inherits } = service.tokens.issueToken({ ...ONE, replaces: HOST });
  assert.match(`${inherits}`, /placement app of shop on server,placement web of shop on server/);
  joinAs(t, service, parseJoinToken(token) ?? assert.fail(), newServer());
  assert.deepEqual(readSignedPlacements(members).get('shop'), placement);
});

test('a replacement inherits nothing that was added or withdrawn since its token', (t) => {
  const { service, grant, publish, held } = serveWithServer(t);
  const token = tokenOf(service, { ...ONE, replaces: HOST });
  grant('db', false);
  grant('mail');
  publish(ISSUER, 80);
  const heir = newServer();
  joinAs(t, service, token, heir);
  assert.deepEqual(held(), { grants: ['web'], ports: [25], hasRoute: true });
  grant('web', false);
  joinAs(t, service, token, heir);
  assert.deepEqual(held().grants, [], 'a repeated join does not undo a withdrawal');
});

test('a host inherits nothing by taking a name, or from a member that has been removed', (t) => {
  const nothing = { grants: [], ports: [], hasRoute: false };
  const left = serveWithServer(t);
  left.departed.add(HOST);
  joinAs(t, left.service, tokenOf(left.service), newServer());
  assert.deepEqual(left.held(), nothing);

  const removed = serveWithServer(t);
  const token = tokenOf(removed.service, { ...ONE, replaces: HOST });
  removed.members.removeWorkers([HOST]);
  joinAs(t, removed.service, token, newServer());
  assert.deepEqual(removed.held(), nothing);
});

test('a publication survives the replacement of both of its hosts', (t) => {
  const { service, publish, held } = serveWithServer(t);
  const name = peerNameFromNumber(3);
  joinAs(t, service, tokenOf(service), { name, hostKey: newKey() });
  publish(name, 80);
  const forServer = tokenOf(service, { ...ONE, replaces: HOST });
  joinAs(t, service, tokenOf(service, { ...ONE, replaces: name }), { name, hostKey: newKey() });
  joinAs(t, service, forServer, newServer());
  assert.deepEqual(held().ports, [25, 80]);
});

test("a worker inherits the grant '*' from a demoted admin, but not from an admin", (t) => {
  for (const isDemoted of [false, true]) {
    const { service, members } = serve(t);
    joinAs(t, service, tokenOf(service, ADMIN), newServer());
    if (isDemoted) members.prepareRotation().apply();
    joinAs(t, service, tokenOf(service, { ...ONE, replaces: HOST }), newServer());
    assert.deepEqual(members.grants.subjectsOf(HOST), isDemoted ? ['*'] : []);
  }
});

test('a replacement inherits more entries than fit in the record that it presents to peers', (t) => {
  const { service, grant, held } = serveWithServer(t);
  for (let index = 0; index < 100; index++) grant(`service-${index}`);
  const token = tokenOf(service, { ...ONE, replaces: HOST });
  const { certificate } = joinAs(t, service, token, newServer());
  assert.equal(held().grants?.length, 102);
  assert.ok(certificate.length / 2 < 1_000);
});

test('a worker takes the name of a stopped Weave Net 2 host only with a token that names it', (t) => {
  const { service, legacyOwners } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  legacyOwners.add(HOST);
  assert.throws(() => joinAs(t, service, tokenOf(service), host), /--replace HOST/);
  joinAs(t, service, tokenOf(service, { ...ONE, replaces: HOST }), host);
});

test('a worker takes the name of a downgraded host only with a token that names it', (t) => {
  const { service, members } = serve(t);
  joinAs(t, service, tokenOf(service), { name: HOST, hostKey: newKey() });
  members.admitLegacyPeer(HOST);
  const host = { name: HOST, hostKey: newKey() };
  assert.throws(() => joinAs(t, service, tokenOf(service), host), /--replace HOST/);
  joinAs(t, service, tokenOf(service, { ...ONE, replaces: HOST }), host);
});

test('a token does not take the name of a running host that has no certificate', (t) => {
  const { service, members, reachable } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  const token = tokenOf(service, ANY);
  reachable.add(HOST);
  for (const identity of [host, { ...host, runningNetwork: members }]) {
    assert.throws(() => joinAs(t, service, token, identity), { code: 'join-name-held' });
  }
  assert.equal(members.keyOf(HOST), null);
});

test("a reachable member's key is accepted only from that member's running router", (t) => {
  const { service, members, reachable } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  joinAs(t, service, tokenOf(service), host);
  reachable.add(HOST);
  const token = tokenOf(service, ADMIN);
  assert.throws(() => joinAs(t, service, token, host), { code: 'join-name-held' });
  const elsewhere = { ...host, runningNetwork: { psk: systemRandom.bytes(16) } };
  assert.throws(() => joinAs(t, service, token, elsewhere), /in another network/);
  assert.equal(members.hasAdminCertificate(HOST), false);
  joinAs(t, service, token, { ...host, runningNetwork: members });
  assert.equal(members.hasAdminCertificate(HOST), true);
});

test('a worker token neither demotes an admin nor certifies its key under a second name', (t) => {
  const { service, members } = serve(t);
  const host = { name: HOST, hostKey: newKey() };
  const token = tokenOf(service, ANY);
  joinAs(t, service, tokenOf(service, ADMIN), host);
  joinAs(t, service, token, host);
  assert.equal(members.hasAdminCertificate(HOST), true);
  const renamed = { ...host, name: peerNameFromNumber(3) };
  assert.throws(() => joinAs(t, service, token, renamed), { code: 'join-key-revoked' });
});

test('reports that a password is guessable until it has been replaced by a generated one', (t) => {
  const { start, membersOf } = serve(t);
  const members = membersOf('sesame');
  assert.equal(start(members).tokens.issueToken(ONE).isPasswordGuessable, true);
  members.prepareRotation().apply();
  assert.equal(start(members).tokens.issueToken(ONE).isPasswordGuessable, false);
});

test('a host that repeats its join uses nothing up, even if the issuer has restarted', (t) => {
  const { service, start, time } = serve(t);
  const token = tokenOf(service, { ...ONE, uses: 2 });
  const spare = tokenOf(service);
  const first = { name: HOST, hostKey: newKey() };
  const second = { name: peerNameFromNumber(3), hostKey: newKey() };
  for (const host of [first, first, second, first, second]) joinAs(t, start(), token, host);
  joinAs(t, start(), spare, first);
  assert.deepEqual(
    start()
      .tokens.listTokens()
      .map(({ uses }) => uses),
    [2, 0],
  );
  assert.throws(() => startJoin(t, start(), token).proceed(), /already been used/);
  time.wallMs += ONE.validMs;
  assert.throws(() => joinAs(t, start(), token, second), /expired/);
});

test('lists a token as rejoin-only for as long as its ephemeral hosts can return', (t) => {
  const { service, members, time } = serve(t);
  const [single, shared] = [1, 2, 3].map((uses) =>
    tokenOf(service, { ...ONE, uses, removeAfterSeconds: 60 }),
  );
  assert.ok(single && shared);
  joinAs(t, service, single, { name: HOST, hostKey: newKey() });
  joinAs(t, service, shared, { name: peerNameFromNumber(3), hostKey: newKey() });
  const states = () => service.tokens.listTokens().map(({ state }) => state);
  assert.deepEqual(states(), ['rejoin-only', 'valid', 'valid']);
  time.wallMs += ONE.validMs;
  assert.deepEqual(states(), ['rejoin-only', 'rejoin-only', 'expired']);
  members.prepareRotation().apply();
  assert.deepEqual(states(), ['used-up', 'password-changed', 'password-changed']);
});

test('a single-use token admits only one host, even with concurrent joins or after a restart', (t) => {
  const { service, start, members } = serve(t);
  const token = tokenOf(service);
  const first = startJoin(t, service, token);
  const second = startJoin(t, service, token);
  assert.ok(first.proceed()?.grant);
  assert.throws(() => second.proceed(), /already been used/);
  assert.throws(() => startJoin(t, start(), token).proceed(), /already been used/);
  assert.equal(members.list().length, 2);
});

test('rejects a token that has expired or was issued before a password rotation', (t) => {
  const { service, time, members, lines } = serve(t);
  const early = tokenOf(service);
  const late = tokenOf(service);
  const waiting = startJoin(t, service, early);
  members.prepareRotation().apply();
  service.scheduler.catchUp();
  assert.deepEqual(lines, ['the password change has revoked the join tokens of this host']);
  assert.throws(() => waiting.proceed(), /the token is no longer valid/);
  assert.throws(() => startJoin(t, service, late).proceed(), /the token is no longer valid/);
  const last = tokenOf(service);
  time.wallMs += ONE.validMs;
  assert.throws(() => startJoin(t, service, last).proceed(), /expired/);
  assert.equal(members.list().length, 1);
});

test('a host rejects join tokens that it issued before moving to another network', (t) => {
  const { service, start, membersOf } = serve(t);
  const token = tokenOf(service);
  const text = formatNetworkPassword(systemRandom.bytes(16), systemRandom.bytes(32));
  const elsewhere = start(membersOf(text));
  assert.throws(() => startJoin(t, elsewhere, token).proceed(), /the token is no longer valid/);
});

test("a clone that joins under the token issuer's peer name does not replace the issuer's key", (t) => {
  const { service, members } = serve(t);
  const clone = { name: ISSUER, hostKey: newKey() };
  assert.throws(() => joinAs(t, service, tokenOf(service), clone), { code: 'join-name-held' });
  assert.deepEqual(members.keyOf(ISSUER), members.hostKey.publicKey);
});

test('does not consume a token when the join fails because the disk is full', (t) => {
  const { folder, service, members } = serve(t);
  const token = tokenOf(service);
  const obstacle = join(folder, 'join-tokens.json.new');
  mkdirSync(obstacle);
  assert.throws(() => startJoin(t, service, token).proceed(), /disk is full/);
  assert.equal(members.list().length, 1);
  rmSync(obstacle, { recursive: true });
  assert.ok(startJoin(t, service, token).proceed()?.grant);
});

test('rejects a join without crashing if the token file is unreadable', (t) => {
  const { folder, service } = serve(t);
  mkdirSync(join(folder, 'join-tokens.json'));
  const [id, secret, issuer] = [8, 16, 16].map((count) => systemRandom.bytes(count));
  const token = { id, secret, issuer } as JoinToken;
  assert.throws(() => startJoin(t, service, token).proceed(), { code: 'join-refused' });
});

test('the join service admits as many concurrent hosts as its burst limit allows', (t) => {
  const { service } = serve(t);
  const token = tokenOf(service, ANY);
  const calls = Array.from({ length: ACCEPT_RATE_LIMIT_BURST }, (_, i) =>
    startJoin(t, service, token, `192.0.2.${i}:1`),
  );
  for (const { caller, proceed } of calls) {
    assert.equal(caller.isClosed, false, 'no connection is closed to make room for another');
    assert.ok(proceed()?.grant);
  }
});

test('rate-limits join attempts without starving other source addresses', (t) => {
  const { service, time } = serve(t);
  const token = tokenOf(service, ANY);
  const flood = Array.from({ length: 2 * ACCEPT_RATE_LIMIT_BURST }, () =>
    startJoin(t, service, token, '198.51.100.7:1'),
  );
  // Count only the attempts that received more than the greeting.
  const answered = flood.filter(({ caller }) => caller.answer.length > 5);
  assert.equal(answered.length, ACCEPT_RATE_LIMIT_BURST);
  const other = startJoin(t, service, token);
  assert.equal(other.caller.answer.length, 0);
  time.nowMs += 2 * ACCEPT_INTERVAL_MS;
  startJoin(t, service, token, '198.51.100.7:1');
  assert.ok(other.proceed()?.grant);
});

test('limits log output for join attempts with an unknown token', (t) => {
  const { service, time, lines } = serve(t);
  const token = { ...tokenOf(service), id: systemRandom.bytes(8) };
  for (let i = 0; i < 50; i++) {
    time.nowMs += ACCEPT_INTERVAL_MS;
    startJoin(t, service, token, `198.51.100.${i}:1`);
  }
  assert.equal(service.listener.counters['join-attempts-refused'], 50);
  assert.equal(lines.length, 10);
});

/** Connects an issuer to another member. `wire` records their messages, and can alter them. */
function serveThroughMember(t: TestContext) {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const [issuer, member] = [serve(t), serve(t, HOST)];
  replicate(issuer.members, member.members);
  const wire = { seen: [] as Uint8Array[], alter: (_payload: Uint8Array): void => {} };
  for (const [from, to] of [
    [issuer, member],
    [member, issuer],
  ] as const) {
    from.gossip.send = (payload) => {
      wire.seen.push(payload);
      wire.alter(payload);
      to.gossip.channel.onGossipUnicast?.(payload, from.members.name, 0);
      return true;
    };
  }
  const advance = (turns: number): void => {
    for (let turn = 0; turn < turns; turn++) {
      for (const { time } of [issuer, member]) time.nowMs += ACCEPT_INTERVAL_MS;
      t.mock.timers.tick(ACCEPT_INTERVAL_MS);
    }
  };
  return { issuer, member, wire, advance };
}

test('a member that forwards a join can neither read nor replay it', (t) => {
  const { issuer, member, wire } = serveThroughMember(t);
  const token = tokenOf(issuer.service, ADMIN);
  const host = { name: peerNameFromNumber(3), hostKey: newKey() };
  const { password, certificate } = joinAs(t, member.service, token, host);
  assert.equal(password, PASSWORD);
  const seen = Buffer.concat(wire.seen);
  assert.ok(seen.includes(Buffer.from(token.id)));
  for (const secret of [
    PASSWORD,
    certificate,
    token.secret,
    host.hostKey.publicKey.subarray(0, 32),
  ])
    assert.ok(!seen.includes(Buffer.from(secret)));
  for (const payload of [...wire.seen]) member.gossip.send(payload);
  assert.deepEqual(issuer.service.listener.counters, {
    'hosts-joined-by-token': 1,
    'join-attempts-refused': 1,
  });
});

test('a member cannot redeem or use up a token with what it has seen of a join', (t) => {
  const { issuer, member } = serveThroughMember(t);
  const token = tokenOf(issuer.service);
  const guess = { ...token, secret: member.members.psk };
  assert.throws(startJoin(t, member.service, guess).proceed, /token is unknown/);
  assert.ok(startJoin(t, member.service, token).proceed());
});

test('a join fails if the forwarding member alters any of its four messages', (t) => {
  const { issuer, member, wire, advance } = serveThroughMember(t);
  const token = tokenOf(issuer.service, ANY);
  for (const message of [1, 2, 3, 4]) {
    for (const position of [0.2, 0.5, 0.999]) {
      wire.seen = [];
      wire.alter = (payload) => {
        const at = Math.floor(position * payload.length);
        if (payload === wire.seen[message]) payload[at] = (payload[at] as number) ^ 1;
      };
      assert.throws(
        startJoin(t, member.service, token).proceed,
        /is unknown|authentication failed/,
      );
      advance(1);
    }
  }
});

test('a member forwards a flood at a limited rate, and an honest join in its turn', (t) => {
  const { issuer, member, wire, advance } = serveThroughMember(t);
  const token = tokenOf(issuer.service);
  const header = concatBytes(encodeUtf8('wjoin\x03'), token.id, token.issuer);
  for (let i = 0; i < 1000; i++) {
    const client = member.service.listener.protocol.open({
      remoteAddr: '192.0.2.66:1',
      write() {},
      close() {},
    });
    client.handleBytes(header);
    for (let chunk = 0; chunk < 40; chunk++) client.handleBytes(Uint8Array.of(255));
  }
  assert.ok(wire.seen.length <= 18 * ACCEPT_RATE_LIMIT_BURST, `${wire.seen.length} messages`);
  const honest = startJoin(t, member.service, token);
  advance(3);
  assert.ok(honest.proceed());
});

test('a flood through other members delays neither direct joins nor other forwarded sources', (t) => {
  const { issuer, member, wire, advance } = serveThroughMember(t);
  const token = tokenOf(issuer.service, ANY);
  const flood = (sourceOf: (i: number) => string): void => {
    for (let i = 0; i < 1000; i++) {
      const open = concatBytes(Uint8Array.of(0), systemRandom.bytes(8), encodeUtf8(sourceOf(i)));
      issuer.gossip.channel.onGossipUnicast?.(open, peerNameFromNumber(9), 0);
    }
  };
  const countClosed = (): number => wire.seen.filter(([kind]) => kind === 3).length;
  flood(() => '192.0.2.66:1');
  assert.equal(countClosed(), 1000 - ACCEPT_RATE_LIMIT_BURST - MAX_QUEUED_CONNECTIONS);
  const honest = startJoin(t, member.service, token);
  advance(3);
  assert.ok(honest.proceed());
  flood((i) => `10.0.${i >> 8}.${i & 255}:1`);
  assert.ok(startJoin(t, issuer.service, token).proceed());
  advance(201);
  assert.equal(countClosed(), 2001);
});

test('a member reports an issuer to which it has no route, or that stays silent', (t) => {
  const { issuer, member, advance } = serveThroughMember(t);
  for (const hasRoute of [false, true]) {
    member.gossip.send = () => hasRoute;
    const { proceed } = startJoin(t, member.service, tokenOf(issuer.service));
    advance(hasRoute ? 180 : 1);
    assert.throws(proceed, { code: 'join-issuer-offline' });
  }
});
