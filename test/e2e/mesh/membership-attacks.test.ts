/**
 * Attacks the membership of real routers with a stolen host's disk and forged protocol messages.
 * Each test first shows that the attacker's code is accepted where the design allows it, so that a
 * broken attacker cannot pass. spec/security-details.md cites these tests.
 *
 *   db ── [host1] ── switch ── [host2] ── web, guest
 *                      └────── [host3], which is stolen
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { encodeDnsNameEntries } from '../../../dns/name-replicator.ts';
import { ByteWriter, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SigningKey } from '../../../lib/core/crypto/host-key.ts';
import {
  generateNetworkPassword,
  parseNetworkPassword,
} from '../../../lib/core/crypto/network-password.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import {
  computeHostKeyId,
  type KeyRevocation,
  type PolicyEntry,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import {
  encodeSignedRecords,
  HOST_RECORD_TYPE,
  signRecord,
} from '../../../mesh/records/signed-record.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { e2e, waitFullMesh } from '../../support/e2e.ts';
import {
  Attacker,
  type ForgedIdentity,
  inventCaKey,
  inventIdentity,
  relabelRecord,
} from '../../support/lab/attacker.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { changeRule, Member, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { RunResult } from '../../support/shell.ts';
import { holdFor, waitFor, waitForProtection } from '../../support/wait.ts';

const DEADLINE_MS = 5_000;
/** How long a forged change is given to take effect. An honest one needs less than half of this. */
const SETTLE_MS = 1_500;
const DB_PORT = 5432;
const OPEN_RULE = 'any [db]';
/** The routers accept Weave Net 2 peers, which gives the attacker another handshake to try. */
const ROUTER_ARGS = [...NAMED_ARGS, '--no-dns=false', '--min-protocol-version=1'];
const FIRST_PASSWORD = generateNetworkPassword(systemRandom);

const passwordFile = (host: Host): string => join(host.folder, 'password');
const passwordOf = (host: Host): string => readFileSync(passwordFile(host), 'utf8').trim();
const membersOf = (host: Host): Promise<string> => host.weaveOk('status', 'members');

async function start(host: Host, peers: readonly Host[]): Promise<void> {
  await host.startRouter({
    args: [...ROUTER_ARGS, '--password-file', passwordFile(host)],
    peers: peers.map(({ address }) => address),
  });
}

/** Starts the hosts as admins of one network. */
async function startAdmins(hosts: readonly Host[]): Promise<void> {
  for (const host of hosts) writeFileSync(passwordFile(host), FIRST_PASSWORD, { mode: 0o600 });
  await Promise.all(hosts.map((host, index) => start(host, hosts.slice(0, index))));
  await waitFullMesh(hosts);
}

function joinWith(host: Host, issuer: Host, token: string): Promise<RunResult> {
  // An explicit configuration file keeps the command from writing to the test machine's own.
  const config = join(host.folder, 'weave.yaml');
  writeFileSync(config, '');
  return host.weave(
    ...['join', issuer.address, token, '--name', host.name, '--nickname', host.nickname],
    ...['--socket', host.socketPath, '--docker-api=', '--no-dns'],
    ...['--db-prefix', join(host.folder, 'db'), '--log-file', join(host.folder, 'log')],
    ...['--password-file', passwordFile(host), '--config', config],
  );
}

interface Network {
  readonly h1: Host;
  readonly h2: Host;
  readonly stolen: Host;
  readonly attacker: Attacker;
}

const threeHosts = (lab: Lab) =>
  switchedHosts(lab, 3, { underlay: '4' }).hosts as [Host, Host, Host];

async function stealAdmin(lab: Lab): Promise<Network> {
  const [h1, h2, stolen] = threeHosts(lab);
  await startAdmins([h1, h2, stolen]);
  await stolen.stopRouter();
  return { h1, h2, stolen, attacker: new Attacker(stolen) };
}

/** The worker joins with a reusable token, which the attacker has too. */
async function stealWorker(lab: Lab): Promise<Network & { readonly token: string }> {
  const [h1, h2, stolen] = threeHosts(lab);
  await startAdmins([h1, h2]);
  const token = /weave-\S+/.exec(await h1.weaveOk('join-token', '--uses', '5'))?.[0] ?? '';
  const { code, stderr } = await joinWith(stolen, h1, token);
  assert.equal(code, 0, stderr);
  await waitFullMesh([h1, h2, stolen]);
  await stolen.weaveOk('stop');
  return { h1, h2, stolen, attacker: new Attacker(stolen), token };
}

/** A database on host1 that only `web` may reach, and two clients on host2. */
class Database {
  readonly #db: Member;
  readonly #web: Member;
  readonly #guest: Member;

  private constructor(db: Member, web: Member, guest: Member) {
    [this.#db, this.#web, this.#guest] = [db, web, guest];
  }

  static async start(h1: Host, h2: Host): Promise<Database> {
    const db = await Member.attach(h1, ['db'], [DB_PORT]);
    const web = await Member.attach(h2, ['web']);
    const guest = await Member.attach(h2, ['guest']);
    const database = new Database(db, web, guest);
    await database.waitOpen();
    await changeRule(h1, `web db:${DB_PORT}`);
    await database.waitClosed();
    return database;
  }

  async waitOpen(): Promise<void> {
    await waitFor('the database to be reachable by the guest', DEADLINE_MS, () =>
      this.#isReachedBy(this.#guest),
    );
  }

  /**
   * Waits until `web` reaches the database, which shows that the path works, and `guest` cannot.
   */
  async waitClosed(): Promise<void> {
    await waitForProtection(
      'the database to be reachable only by web',
      DEADLINE_MS,
      async () => (await this.#isReachedBy(this.#web)) && !(await this.#isReachedBy(this.#guest)),
    );
  }

  async assertStaysClosed(): Promise<void> {
    await waitFor('path to the database', DEADLINE_MS, () => this.#isReachedBy(this.#web));
    await holdFor(SETTLE_MS);
    assert.equal(await this.#isReachedBy(this.#guest), false, 'the database port is open');
  }

  #isReachedBy(client: Member): Promise<boolean> {
    return client.reaches(this.#db.ipv4, DB_PORT);
  }
}

/** Returns the sorted peer names of the hosts that have a session with this host. */
async function neighboursOf(host: Host): Promise<string[]> {
  const connections = (await host.report()).WeaveNet?.connections ?? [];
  return connections.flatMap(({ peer, overlay }) => (peer && overlay ? [peer] : [])).sort();
}

async function waitOnlyEachOther(h1: Host, h2: Host): Promise<void> {
  await waitFor('a network of host1 and host2', DEADLINE_MS, async () => {
    assert.deepEqual([await neighboursOf(h1), await neighboursOf(h2)], [[h2.name], [h1.name]]);
    return true;
  });
}

async function waitForOutput(host: Host, command: string, pattern: RegExp): Promise<void> {
  await waitFor(`${pattern} in 'weave ${command}'`, DEADLINE_MS, async () => {
    assert.match(await host.weaveOk(...command.split(' ')), pattern);
    return true;
  });
}

/** Runs `weave remove`, and returns everything that it printed. */
async function remove(admin: Host, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await admin.weave('remove', '--yes', ...args);
  assert.equal(code, 0, stderr);
  return stderr + stdout;
}

const policy = ({ identity }: Attacker, type: PolicyEntry['type'], text: string): PolicyEntry => ({
  type,
  text,
  version: 1000,
  isActive: true,
  author: identity.name,
});

const revocation = (
  { identity }: Attacker,
  { name, publicKey }: Pick<KeyRevocation, 'name'> & { readonly publicKey: Uint8Array },
  reason: KeyRevocation['reason'],
): KeyRevocation => ({
  type: 'revocation',
  name,
  keyId: computeHostKeyId(publicKey),
  reason,
  author: identity.name,
});

/** Signs a snapshot in which the attacker and all hosts on its disk are members. */
function forgeSnapshot(
  attacker: Attacker,
  signingKey: SigningKey,
  extra: readonly TrustEntry[],
): TrustRecord {
  const members = attacker.records
    .flatMap(({ entries }) => entries)
    .filter(({ type }) => type === 'certificate');
  const author = attacker.identity.name;
  return signTrustRecord(signingKey, { isSnapshot: true, author, entries: [...extra, ...members] });
}

/**
 * Returns the snapshots with which an attacker can try to replace the CA key `current` without its
 * private key. They lead to the attacker's stolen key or to a new one.
 */
function forgeTakeovers(attacker: Attacker, current: string): TrustRecord[] {
  return [attacker.signingKey, inventCaKey()].flatMap((next) => {
    const link = signCaKeyLink(attacker.signingKey, next.publicKey.toHex());
    return [
      forgeSnapshot(attacker, next, [link]),
      forgeSnapshot(attacker, next, [{ ...link, from: current }]),
      relabelRecord(forgeSnapshot(attacker, next, []), current),
    ];
  });
}

/** Connects a second machine with a certificate that the attacker has signed. */
const presentAccomplice = (attacker: Attacker, target: Host, accomplice: ForgedIdentity) =>
  attacker.present(target, accomplice, [attacker.sign([attacker.certificate(accomplice)])]);

e2e('a removed admin cannot reconnect with the old password', [], async (lab) => {
  const { h1, h2, stolen, attacker } = await stealAdmin(lab);
  const newcomer = inventIdentity('7a:00:00:00:00:66', 'newcomer');
  const legacy = attacker.connectAsLegacyPeer(h1, newcomer, FIRST_PASSWORD);
  const session = await attacker.present(h2);
  assert.deepEqual([await legacy.outcome(), await session.outcome()], ['admitted', 'admitted']);

  await remove(h1, stolen.name);
  assert.deepEqual([await legacy.ended(), await session.ended()], ['closed', 'removed']);
  const password = passwordOf(h1);
  assert.notEqual(password, FIRST_PASSWORD);

  const { caKey } = session;
  const certificate = attacker.sign([attacker.certificate(newcomer, true)]);
  // host1 is still an admin, and host2 has become a worker.
  for (const target of [h1, h2]) {
    assert.equal(await (await attacker.present(target)).outcome(), 'removed');
    assert.equal(
      await (await presentAccomplice(attacker, target, newcomer)).outcome(),
      'retired-ca',
    );
    const forged = await attacker.present(target, newcomer, [relabelRecord(certificate, caKey)]);
    assert.equal(await forged.outcome(), 'no-certificate');

    // The router reads records from a peer that claims to have the current CA key.
    for (const snapshot of forgeTakeovers(attacker, caKey)) {
      const attempt = await attacker.connect(target, newcomer);
      assert.equal(attempt.caKey, caKey, 'an earlier attempt has changed the CA key');
      attempt.announce(caKey, []);
      attempt.send({ kind: 'records', records: [snapshot, certificate] });
      attempt.send({ kind: 'accept' });
      assert.notEqual(await attempt.outcome(), 'admitted');
    }

    const impatient = await attacker.connect(target, newcomer);
    assert.equal(impatient.caKey, caKey);
    impatient.publish(certificate);
    assert.equal(await impatient.outcome(), 'closed');
    for (const text of [FIRST_PASSWORD, '', null]) {
      assert.equal(await attacker.connectAsLegacyPeer(target, newcomer, text).outcome(), 'closed');
    }
    assert.match(await membersOf(target), /host3.* removed by host1/);
    assert.doesNotMatch(await membersOf(target), /7a:00:00:00:00:66/);
  }
  await waitOnlyEachOther(h1, h2);
  assert.equal(passwordOf(h1), password);
});

e2e('a compromised admin cannot hide a host that it added from weave remove', [], async (lab) => {
  const { h1, h2, stolen, attacker } = await stealAdmin(lab);
  const second = inventIdentity('7a:00:00:00:00:66', 'second');
  const sleeper = inventIdentity('7a:00:00:00:00:67', 'sleeper');

  // The attacker never gossips the certificate, and shows it only to host2.
  const secondSession = await presentAccomplice(attacker, h2, second);
  assert.equal(await secondSession.outcome(), 'admitted');
  await waitForOutput(h1, 'status members', /7a:00:00:00:00:66.*host3/);
  await waitForOutput(h1, 'events', /was admitted as a worker by host3/);

  // The stolen host then tries to pass as a worker, whose removal would not change the password.
  const disguise = inventIdentity(stolen.name, stolen.nickname);
  const { name, hostKey } = attacker.identity;
  secondSession.publish(
    attacker.sign([
      attacker.certificate(disguise),
      revocation(attacker, { name, publicKey: hostKey.publicKey }, 'replaced'),
    ]),
  );
  await waitForOutput(h1, 'status members', /7a:00:00:00:00:03.* worker/);

  assert.match(await remove(h1, stolen.name), /second|7a:00:00:00:00:66/);
  const password = passwordOf(h1);
  assert.notEqual(password, FIRST_PASSWORD);
  const { caSeed } = parseNetworkPassword(encodeUtf8(password));
  const caKey = new SigningKey(caSeed).publicKey.toHex();

  // The operator has overlooked the second machine, so it stays. It gets the snapshot, which
  // contains the new public CA key but no secret.
  await waitFor('the snapshot', DEADLINE_MS, () =>
    secondSession.messages.some(
      (message) => 'records' in message && message.records[0]?.isSnapshot,
    ),
  );
  secondSession.announce(caKey, []);
  await secondSession.sync();
  assert.ok(secondSession.hasReceived(Uint8Array.fromHex(caKey)));
  for (const secret of [caSeed, encodeUtf8(password)])
    assert.ok(!secondSession.hasReceived(secret));
  assert.match(await membersOf(h1), /7a:00:00:00:00:66.* worker/);

  // A certificate that was held back is worthless now, even if a member publishes it.
  secondSession.publish(attacker.sign([attacker.certificate(sleeper, true)]));
  await secondSession.sync();
  assert.equal(await (await presentAccomplice(attacker, h2, sleeper)).outcome(), 'retired-ca');
  assert.doesNotMatch(await membersOf(h2), /7a:00:00:00:00:67/);

  await remove(h1, formatPeerName(second.name));
  assert.equal(await secondSession.ended(), 'removed');
  await waitOnlyEachOther(h1, h2);
});

e2e(
  'a compromised admin cannot prevent a password rotation by revoking its own key',
  [],
  async (lab) => {
    const { h1, stolen, attacker } = await stealAdmin(lab);
    const { name, hostKey } = attacker.identity;
    const session = await attacker.present(h1);
    session.publish(
      attacker.sign([revocation(attacker, { name, publicKey: hostKey.publicKey }, 'replaced')]),
    );
    await waitForOutput(h1, 'status members', /host3.* replaced by host3/);
    await remove(h1, stolen.nickname);
    const second = inventIdentity('7a:00:00:00:00:66', 'second');
    assert.equal(await (await presentAccomplice(attacker, h1, second)).outcome(), 'retired-ca');
  },
);

e2e(
  'an operator can recover the network after a compromised admin takes control by rotating the password',
  [],
  async (lab) => {
    const { h1, h2, stolen, attacker } = await stealAdmin(lab);
    const second = inventIdentity('7a:00:00:00:00:66', 'second');
    const next = inventCaKey();
    const link = signCaKeyLink(attacker.signingKey, next.publicKey.toHex());
    const snapshot = forgeSnapshot(attacker, next, [link, attacker.certificate(second)]);
    const session = await attacker.present(h1);
    assert.equal(await session.outcome(), 'admitted');
    session.send({ kind: 'records', records: [snapshot] });

    // The rotation is visible, and does not hide the second machine.
    await waitForOutput(h2, 'status members', /7a:00:00:00:00:66/);
    await waitForOutput(h1, 'events', /host3 changed the network password/);
    assert.match((await h1.weave('remove', '--yes', stolen.name)).stderr, /host1 is a worker/);

    await remove(h1, '--force', stolen.name, formatPeerName(second.name));
    for (const identity of [attacker.identity, second]) {
      assert.equal(await (await attacker.present(h1, identity, [snapshot])).outcome(), 'removed');
    }
    await h2.stopRouter();
    writeFileSync(passwordFile(h2), passwordOf(h1));
    await start(h2, [h1]);
    await waitOnlyEachOther(h1, h2);
    assert.equal(await (await attacker.present(h2, second, [snapshot])).outcome(), 'removed');
  },
);

e2e(
  'a removed admin cannot gain access to a protected workload through a host that missed the removal',
  [],
  async (lab) => {
    const { h1, h2: stale, stolen, attacker } = await stealAdmin(lab);
    const database = await Database.start(h1, stale);
    await stale.stopRouter();
    await remove(h1, stolen.name);
    h1.block(stale);
    await start(stale, [h1]);

    const session = await attacker.present(stale);
    assert.equal(await session.outcome(), 'admitted');
    session.publish(attacker.sign([policy(attacker, 'rule', OPEN_RULE)]));
    await waitForOutput(stale, 'allow', /any -> db/);
    await waitForOutput(stale, 'events', /host3 added rule any -> db/);

    h1.heal();
    await stale.weaveOk('connect', h1.address);
    await waitOnlyEachOther(h1, stale);
    assert.equal(await session.ended(), 'removed');
    await database.assertStaysClosed();
    for (const host of [h1, stale]) assert.doesNotMatch(await host.weaveOk('allow'), /any -> db/);
  },
);

e2e(
  'weave remove lists the rules that a compromised admin added, and --since drops them',
  [],
  async (lab) => {
    const { h1, h2, stolen, attacker } = await stealAdmin(lab);
    const database = await Database.start(h1, h2);
    const theftTime = new Date().toISOString();
    const second = inventIdentity('7a:00:00:00:00:66', 'second');
    const session = await presentAccomplice(attacker, h2, second);
    const rule = attacker.sign([policy(attacker, 'rule', OPEN_RULE)]);
    session.publish(rule);
    await database.waitOpen();
    await waitForOutput(h1, 'events', /host3 added rule any -> db/);

    // Without a terminal or --yes, the command shows its plan and changes nothing.
    const plan = await h1.weave('remove', stolen.name);
    assert.equal(plan.code, 1);
    assert.match(plan.stderr, /host3 +rule +any -> db\n.* host3 +worker .* second /);

    await remove(h1, '--since', theftTime, stolen.name);
    assert.equal(await session.ended(), 'removed');
    await database.waitClosed();
    await waitOnlyEachOther(h1, h2);
    assert.match(await h2.weaveOk('allow'), /web -> db/);
  },
);

e2e(
  'an attacker with root on a worker cannot administer the network, or reconnect after the worker is removed',
  [],
  async (lab) => {
    const { h1, h2, stolen, attacker, token } = await stealWorker(lab);
    const database = await Database.start(h1, h2);
    const { caSeed } = parseNetworkPassword(encodeUtf8(FIRST_PASSWORD));
    const secrets = [caSeed, encodeUtf8(FIRST_PASSWORD)];
    const files = readdirSync(stolen.folder, { withFileTypes: true }).filter((entry) =>
      entry.isFile(),
    );
    const disk = Buffer.concat(files.map(({ name }) => readFileSync(join(stolen.folder, name))));
    assert.ok(disk.includes(attacker.state.psk));
    for (const secret of secrets) {
      assert.ok(!disk.includes(Buffer.from(secret)) && !disk.includes(secret.toHex()));
    }

    // The worker's certificate is valid only for its own name and key.
    const { identity } = attacker;
    const second = inventIdentity('7a:00:00:00:00:66', 'second');
    const impostors = [
      { ...identity, name: parsePeerName(h2.name) },
      { ...identity, name: second.name },
      { ...identity, hostKey: second.hostKey },
    ];
    for (const impostor of impostors) {
      const attempt = await attacker.present(h1, impostor, attacker.certificatesOf(identity.name));
      assert.equal(await attempt.outcome(), 'no-certificate');
    }

    const session = await attacker.present(h1);
    assert.equal(await session.outcome(), 'admitted');
    const { caKey } = session;
    const admins = attacker.records
      .flatMap(({ entries }) => entries)
      .flatMap((entry) => (entry.type === 'certificate' && entry.isAdmin ? [entry] : []));
    assert.equal(new Set(admins.map(({ name }) => name)).size, 2);
    const changes = attacker.sign([
      ...admins.map((admin) => revocation(attacker, admin, 'removed')),
      attacker.certificate(identity, true),
      attacker.certificate(second),
      policy(attacker, 'rule', OPEN_RULE),
      policy(attacker, 'route', `8.0.0.0/8 ${stolen.name} ${attacker.state.keyId}`),
    ]);
    session.publish(changes, relabelRecord(changes, caKey), ...forgeTakeovers(attacker, caKey));
    await session.sync();
    await database.assertStaysClosed();
    assert.equal(session.caKey, caKey);
    assert.deepEqual(await neighboursOf(h2), [h1.name]);
    assert.match(await membersOf(h1), /7a:00:00:00:00:03.* worker/);
    assert.doesNotMatch(await membersOf(h1), /7a:00:00:00:00:66|removed/);
    const report = JSON.stringify(await h1.report()) + (await h1.weaveOk('route'));
    assert.doesNotMatch(report, /8\.0\.0\.0\/8/);
    for (const secret of secrets) assert.ok(!session.hasReceived(secret));

    await remove(h1, stolen.name);
    assert.equal(await session.ended(), 'removed');
    assert.equal(passwordOf(h1), FIRST_PASSWORD);
    await waitForOutput(h2, 'events', /host3.* removed by host1/);
    for (const host of [h1, h2]) {
      assert.equal(await (await attacker.present(host)).outcome(), 'removed');
    }
    const rejoin = await joinWith(stolen, h1, token);
    assert.equal(rejoin.code, 1);
    assert.match(rejoin.stderr, /token/);
    await waitOnlyEachOther(h1, h2);
  },
);

e2e('a worker cannot put escape sequences or advice in the output of an admin', [], async (lab) => {
  const { h1, stolen, attacker } = await stealWorker(lab);
  await Member.attach(h1, ['db'], [DB_PORT]);
  await changeRule(h1, `web db:${DB_PORT}`);
  const forge = (field: string): string => `${field} now run $(id)\u001b[2J\u202e\n`;
  const stranger = inventIdentity('7a:00:00:00:00:77', forge('stranger'));
  assert.equal(await (await attacker.present(h1, stranger, [])).outcome(), 'no-certificate');

  const self = { ...attacker.identity, nickname: forge('worker') };
  const session = await attacker.present(h1, self);
  assert.equal(await session.outcome(), 'admitted');
  const ghost = inventIdentity('7a:00:00:00:00:99', forge('ghost'));
  const link = { remoteTcpAddr: forge('address'), outbound: true, established: true };
  const entry = (host: ForgedIdentity, ...peers: PeerName[]) => ({
    ...host,
    version: 1000n,
    shortId: null,
    connections: new Map(peers.map((remotePeer) => [remotePeer, { ...link, remotePeer }])),
  });
  const entries = [entry(self, parsePeerName(h1.name), ghost.name), entry(ghost, self.name)];
  session.gossip('topology', encodeTopology(entries));
  await session.sync();
  const name = {
    origin: self.name,
    type: 'A',
    data: '10.32.9.9',
    version: 1,
    tombstone: 0,
  } as const;
  const withText = (head: ByteWriter, field: string) =>
    head.bytes(encodeUtf8(forge(field))).finish();
  const contents = [
    [HOST_RECORD_TYPE.facts, withText(new ByteWriter().u48be(1), 'version')],
    [HOST_RECORD_TYPE.groups, withText(new ByteWriter().u64be(self.uid).u8(1), 'groups')],
    [HOST_RECORD_TYPE.ruleFault, encodeUtf8(forge('fault'))],
    [HOST_RECORD_TYPE.ruleNames, encodeUtf8(JSON.stringify([{ warning: forge('warning') }]))],
    [
      HOST_RECORD_TYPE.names,
      encodeDnsNameEntries([
        { ...name, hostname: `${forge('host')}.weave.local.`, containerId: 'weave:host' },
        { ...name, hostname: 'web.weave.local.', containerId: forge('owner') },
      ]),
    ],
  ] as const;
  const records = contents.map(([recordType, content]) => {
    const record = { origin: self.name, recordType, number: 0, version: Date.now(), content };
    return { ...record, signature: signRecord(self.hostKey, record) };
  });
  await h1.weaveOk('grant', stolen.name, 'web');
  for (const payload of encodeSignedRecords(records)) session.gossip('records', payload);
  // The valid parts of the messages must take effect.
  await waitForOutput(h1, 'report', /"ContainerID": ?"owner/);
  await waitForOutput(h1, 'report', /"NickName": ?"ghost/);
  await waitForOutput(h1, 'allow', /Not enforced on.*(host3|worker)/s);

  const commands = [
    ...['peers', 'connections', 'members', 'dns', 'ipam'].map((view) => `status ${view}`),
    ...['status', 'report', 'doctor', 'allow', 'route', 'top --interval 0.2', 'trace db 10.32.9.9'],
    ...[
      `route use ${stolen.name}`,
      `rmpeer ${stolen.name}`,
      `remove --yes ${stolen.name}`,
      'events',
    ],
  ];
  const forged: string[] = [];
  for (const command of commands) {
    const { stdout, stderr } = await h1.weave(...command.split(' '));
    const line = `${stdout}${stderr}`
      .split('\n')
      .find((text) => /now run|\$\(id|\[2J|\u202e/.test(text));
    if (line !== undefined) forged.push(`${command}: ${line}`);
  }
  assert.deepEqual(forged, []);
});
