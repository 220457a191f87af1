/**
 * Runs one random history of a network's membership, and checks safety after every change, and
 * convergence and recovery at the end. There are three kinds of history:
 *
 * - A calm history has partitions, stopped hosts, clones, reinstallations and restored workers, but
 *   the admins stay connected, and the last admin keeps its disk. It must converge without help.
 * - A rough history also separates the admins and restores their backups. Connected hosts must
 *   agree, and one rotation followed by `weave join` on the remaining hosts must repair the network.
 * - A hostile history adds an attacker (membership-attacker.ts) to a rough one.
 *
 * Timers, legacy peers and the duplicate name check need the whole mesh (see members-world.ts).
 */
import assert from 'node:assert/strict';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { HostKey } from '../../../lib/core/crypto/host-key.ts';
import {
  generateNetworkPassword,
  parseNetworkPassword,
} from '../../../lib/core/crypto/network-password.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { MemberSummary } from '../../../mesh/members/membership-types.ts';
import {
  batchTrustRecords,
  computeHostKeyId,
  decodeTrustRecordList,
  encodeTrustRecordList,
} from '../../../mesh/members/trust-record.ts';
import { HostKeys } from './host-keys.ts';
import { MembershipAttacker } from './membership-attacker.ts';
import type { MembershipCode } from './membership-code.ts';
import { CheckedHost, type ModelToken } from './membership-host.ts';
import { MembershipInvariants } from './membership-invariants.ts';
import { SeededRandom } from './seeded-random.ts';

const STEPS = 120;
const MAX_HOSTS = 8;
const { isSigned } = new HostKeys();
/** Host keys are shared between histories, because deriving one takes about a millisecond. */
const hostKeys: HostKey[] = [];

interface JoinOptions {
  readonly isAdmin?: boolean;
  /** A reusable token. Without one, the token is for a single use and may replace a host. */
  readonly token?: ModelToken;
  /** The name of a newly installed host. */
  readonly name?: PeerName;
  readonly removeAfterSeconds?: number;
}

export class MembershipHistory {
  readonly #code: MembershipCode;
  readonly #random: SeededRandom;
  readonly #count: (event: string) => void;
  readonly #kind: 'calm' | 'rough' | 'hostile';
  readonly #invariants = new MembershipInvariants(isSigned);
  readonly #attacker: MembershipAttacker;
  readonly #backups: [host: CheckedHost, backup: CheckedHost][] = [];
  readonly #hasEphemeralHosts: boolean;
  #hosts: CheckedHost[] = [];
  #lastName = 0;
  #lastKey: number;
  #tokenCount = 0;

  constructor(
    code: MembershipCode,
    random: SeededRandom,
    count: (event: string) => void,
    hasEphemeralHosts = false,
  ) {
    this.#hasEphemeralHosts = hasEphemeralHosts;
    this.#code = code;
    this.#random = random;
    this.#count = count;
    this.#lastKey = random.below(50);
    this.#kind = random.pick(['calm', 'rough', 'hostile', 'hostile'] as const);
    const own = { name: this.#newName(), publicKey: this.#newKey().publicKey };
    this.#attacker = new MembershipAttacker(random, this.#invariants, own);
  }

  /** @throws {AssertionError} If an invariant is violated. */
  run(): void {
    const random = this.#random;
    // A network starts from one founder, or from a password that all hosts are given at once.
    const password = generateNetworkPassword(random);
    const isShared = random.chance(0.3);
    for (let i = 0; i < 4; i++) {
      if (i === 0 || isShared) this.#launch(this.#newName(), password);
      else this.#join(this.#newHost(), this.#hosts[0], { isAdmin: i === 1 });
    }
    const actions = this.#weightedActions().flatMap(([weight, action]) =>
      Array.from({ length: weight }, () => action),
    );
    let settled = '';
    for (let step = 0; step < STEPS; step++) {
      const admins = this.#hosts.filter(({ seen }) => seen.passwords.size > 0);
      if (this.#kind === 'calm' && summarise(admins) !== settled) {
        this.#settle(admins);
        settled = summarise(admins);
      }
      const host = random.pick(this.#hosts);
      if (host.isOn || random.chance(0.3)) random.pick(actions)(host);
    }
    this.#checkConvergence();
    this.#checkRecovery();
  }

  #weightedActions(): [weight: number, action: (host: CheckedHost) => unknown][] {
    const random = this.#random;
    const isFull = (): boolean => this.#hosts.length >= MAX_HOSTS;
    return [
      [40, (host) => this.#connectToAnyHost(host)],
      [4, (host) => Object.assign(host, { side: random.pick([0, 0, 1]) })],
      [4, (host) => Object.assign(host, { isOn: random.chance(0.6) })],
      [2, (host) => this.#backups.push([host, host.copy()])],
      [1, () => this.#restoreBackup()],
      [4, (host) => isFull() || this.#join(this.#newHost(), host, { isAdmin: random.chance(0.3) })],
      [2, (host) => this.#join(host, this.#findAdminFor(host), { isAdmin: true })],
      [2, (host) => this.#issueReusableToken(host)],
      [1, (host) => (random.chance(0.5) && !isFull() ? this.#clone(host) : this.#reinstall(host))],
      [2, (host) => this.#copyPasswordTo(host)],
      [3, (host) => this.#changeRule(host)],
      [1, (host) => this.#rotateLeakedPassword(host)],
      [3, (host) => this.#removeAnyHost(host)],
      [this.#kind === 'hostile' ? 12 : 0, (host) => this.#attack(host)],
      [this.#hasEphemeralHosts ? 30 : 0, (host) => this.#turnOverEphemeralHosts(host)],
    ];
  }

  #connectToAnyHost(host: CheckedHost): void {
    const peer = this.#random.pick(this.#hosts);
    if (canReach(host, peer)) this.#connect(host, peer, this.#random.pick([0.5, 1, 1]));
  }

  #restoreBackup(): void {
    if (this.#backups.length === 0) return;
    const [host, backup] = this.#random.pick(this.#backups);
    const at = this.#hosts.indexOf(host);
    if (at < 0 || (this.#kind === 'calm' && host.seen.passwords.size > 0)) return;
    this.#hosts[at] = backup.copy();
  }

  #issueReusableToken({ isAdmin, members }: CheckedHost): void {
    const id = `${++this.#tokenCount}`.padStart(16, '0');
    if (isAdmin) this.#random.pick(this.#hosts).token = { id, epoch: members.tokenEpoch };
  }

  #clone(host: CheckedHost): void {
    const clone = host.copy(this.#newName(), this.#newKey());
    // The clone drops the records that certify the original, and must observe them again.
    clone.seen.records.clear();
    this.#observe(clone);
    if (clone.isAdmin) this.#hosts.push(clone);
    else
      this.#join(clone, this.#findAdminFor(host), { token: host.token ?? { id: '', epoch: '' } });
  }

  #reinstall(host: CheckedHost): void {
    const { name } = host;
    const isOnlyAdmin = this.#hosts.every((other) => other.isAdmin === (other === host));
    if (this.#kind === 'calm' && isOnlyAdmin) return;
    const password = host.members.password();
    if (password !== null) this.#launch(name, password);
    else if (!this.#join(this.#newHost(), this.#findAdminFor(host), { name })) return;
    this.#hosts = this.#hosts.filter((other) => other !== host);
  }

  /** Configures the password file of a random host, which may hold a former password. */
  #copyPasswordTo(host: CheckedHost): void {
    const password = [...this.#random.pick(this.#hosts).seen.passwords].at(-1);
    if (password === undefined) return;
    const before = host.caKey;
    host.members.setPassword(parseNetworkPassword(encodeUtf8(password)));
    this.#observe(host, host.caKey !== before);
  }

  #changeRule(host: CheckedHost): void {
    if (!host.isAdmin) return;
    const text = this.#random.pick([...'abc']);
    const isActive = this.#random.chance(0.7);
    try {
      host.members.setPolicies([{ type: 'rule', text, isActive }]);
    } catch (error) {
      // Only an attacker with the current password can exhaust the versions of a rule.
      if (!(error instanceof RequestError && this.#invariants.stolenCaKeys.has(host.caKey))) {
        throw error;
      }
    }
    this.#observe(host);
  }

  #rotateLeakedPassword(host: CheckedHost): void {
    const password = host.members.password();
    if (password === null) return;
    if (this.#kind === 'hostile') this.#attacker.stealPassword(password);
    this.#rotate(host, () => true);
  }

  /** Runs `weave remove`. The attacker gets the disk, and sometimes uses it first. */
  #removeAnyHost(host: CheckedHost): void {
    const gone = this.#random.pick(this.#hosts);
    if (!host.isAdmin || gone === host || this.#hosts.length < 4 || !host.accepts(gone)) return;
    if (this.#kind === 'hostile') {
      this.#attacker.stealDisk(gone);
      if (this.#random.chance(0.2)) this.#attack(host);
    }
    this.#hosts = this.#hosts.filter((other) => other !== gone);
    if (!host.isAdmin) return;
    if (host.members.needsRotationToRemove([gone.name])) {
      this.#rotate(host, ({ name }) => name !== gone.name);
    } else {
      host.members.removeWorkers([gone.name], gone.token === null ? [] : [gone.token.id]);
      this.#observe(host);
    }
  }

  /** Expires an ephemeral member, which then disappears, or lets a new one join. */
  #turnOverEphemeralHosts(host: CheckedHost): void {
    const { members } = host;
    if (!host.isAdmin || members.status !== 'member') return;
    const ephemeral = members.list().filter(({ removeAfterSeconds }) => removeAfterSeconds);
    if (ephemeral.length < 2 && this.#hosts.length < MAX_HOSTS) {
      this.#join(this.#newHost(), host, { removeAfterSeconds: 60 });
    } else if (ephemeral.length > 0) {
      const [expired] = members.expire([this.#random.pick(ephemeral)]);
      const gone = this.#hosts.filter((other) => other !== host && other.keyId === expired?.keyId);
      if (this.#kind === 'hostile')
        for (const { name, publicKey } of gone) this.#attacker.identities.push({ name, publicKey });
      this.#hosts = this.#hosts.filter((other) => !gone.includes(other));
      this.#observe(host);
      const before = members.store.voidSerials;
      members.discardExpiredRecords(new Set());
      if (members.store.voidSerials !== before) this.#count('void records');
      this.#observe(host);
    }
  }

  #attack(target: CheckedHost): void {
    const attacker = this.#attacker;
    attacker.attack(target, this.#hosts);
    this.#replaceRevokedIdentity(target);
    if (target.isAdmin && attacker.tokens.some((token) => target.acceptsToken(token))) {
      const intruder = { name: this.#newName(), publicKey: this.#newKey().publicKey };
      target.members.admit(intruder, { isAdmin: false, tokenId: null });
      attacker.identities.push(intruder);
      this.#observe(target);
    }
  }

  /** Rotates the password. The admin approves the hosts, rules and removals that it is shown. */
  #rotate(host: CheckedHost, keepsMember: (member: MemberSummary) => boolean): void {
    const { members, isAdmin } = host;
    const keptNames = new Set<PeerName>();
    const shown = [
      ...members.list().flatMap((member) => {
        const { name, keyId } = member;
        if (name === host.name ? keyId !== host.keyId : !keepsMember(member)) {
          return `revocation ${keyId}`;
        }
        if (keptNames.has(name)) return [];
        keptNames.add(name);
        return `certificate ${keyId}`;
      }),
      ...members.revocations().map(({ keyId }) => `revocation ${keyId}`),
      ...listRules(host).map((text) => `rule ${text}`),
    ];
    members.prepareRotation({ keepsMember }).apply();
    this.#invariants.approve(host.caKey, shown);
    this.#count('rotations');
    this.#observe(host, !isAdmin);
    this.#replaceRevokedIdentity(host);
  }

  #launch(name: PeerName, password: string): void {
    const host = this.#newHost().start(name, this.#newKey(), { password });
    this.#observe(host, true);
    this.#hosts.push(host);
  }

  /** Runs `weave join` on a new or existing host. Returns false if the token is refused. */
  #join(host: CheckedHost, issuer: CheckedHost | undefined, options: JoinOptions): boolean {
    const { isAdmin = false, token, removeAfterSeconds } = options;
    if (!issuer?.isAdmin || (token !== undefined && !issuer.acceptsToken(token))) {
      return false;
    }
    const former = host.seen.caKey === null ? null : host.members;
    if (former?.store.retiredCaKeys.has(issuer.caKey)) return false;
    let name = options.name ?? former?.name ?? this.#newName();
    let key = former?.hostKey ?? this.#newKey();
    const check = (): string => issuer.members.checkJoiningHost({ name, publicKey: key.publicKey });
    if (check() === 'key-revoked') key = this.#newKey();
    if (check() === 'name-held' && token !== undefined) name = this.#newName();
    const identity = { name, publicKey: key.publicKey };
    const grant = issuer.members.admit(identity, { isAdmin, tokenId: null, removeAfterSeconds });
    this.#observe(issuer);
    if (former?.name === name && former.hostKey === key) former.join(grant);
    else host.start(name, key, { state: former?.state() ?? null, grant });
    this.#observe(host, true);
    if (!this.#hosts.includes(host)) this.#hosts.push(host);
    this.#connect(host, issuer);
    return true;
  }

  /**
   * Runs the membership exchange between two hosts, and then gossips their records. Returns whether
   * both ends admitted the session.
   * @param share The probability that gossip delivers a record before the session ends.
   */
  #connect(a: CheckedHost, b: CheckedHost, share = 1): boolean {
    const directions = [[a, b] as const, [b, a] as const];
    a.openSession(b);
    b.openSession(a);
    for (let messages = 0; ; messages++) {
      assert(messages < 100, 'the membership exchange never ends');
      const ready = directions.filter(([from]) => from.outbox.length > 0);
      if (ready.length === 0) break;
      const [from, to] = this.#random.pick(ready);
      to.handleMessage(from.outbox.shift() as Uint8Array);
      this.#observe(to);
    }
    const isAdmitted = a.session === 'admitted' && b.session === 'admitted' && a.name !== b.name;
    assert(!isAdmitted || a.caKey === b.caKey, 'a session connects hosts with different CA keys');
    for (const [from, to] of directions) {
      from.closeSession();
      if (isAdmitted) this.#gossip(from, to, share);
    }
    for (const host of [a, b]) {
      // A connected admin revokes the other keys for its name after a delay.
      if (isAdmitted && host.members.rivalKeys().length > 0) host.members.takeOverName();
      this.#observe(host);
      this.#replaceRevokedIdentity(host);
    }
    return isAdmitted;
  }

  #gossip(from: CheckedHost, to: CheckedHost, share: number): void {
    const missing = [...from.members.store.records.values()].filter(
      ({ id }) => !to.members.store.records.has(id) && this.#random.chance(share),
    );
    for (const batch of batchTrustRecords(missing)) {
      to.members.receive(decodeTrustRecordList(encodeTrustRecordList(batch)), 'gossip');
      this.#observe(to);
    }
  }

  /** Restarts a host under a new key or name if it asks for one, as the router does. */
  #replaceRevokedIdentity(host: CheckedHost): void {
    const obsolete = host.members.identityToReplace;
    if (obsolete === null) return;
    const name = obsolete === 'name' ? this.#newName() : host.name;
    host.start(name, this.#newKey(), { state: host.members.state() });
    this.#observe(host);
  }

  #settle(hosts = this.#hosts): void {
    for (let round = 0, last = ''; last !== summarise(hosts); round++) {
      assert(round < 12, 'the hosts never settle');
      last = summarise(hosts);
      for (const [a, b] of listPairs(hosts)) this.#connect(a, b);
    }
  }

  /** Connects all hosts, and checks that they agree on the members without any command. */
  #checkConvergence(): void {
    this.#settle();
    for (const [a, b] of listPairs(this.#hosts)) {
      if (this.#connect(a, b)) assert.equal(formatView(a), formatView(b), 'neighbours disagree');
      else assert(this.#kind !== 'calm', 'a calm history did not converge');
      assert(!couldFollow(a, b) && !couldFollow(b, a), 'a member did not catch up');
    }
    this.#count(`${this.#kind} histories`);
    if (new Set(this.#hosts.map(({ caKey }) => caKey)).size > 1) {
      this.#count(`${this.#kind} histories that end with several CA keys`);
    }
  }

  /**
   * Lets the operator remove all unknown keys on one host, and rejoin the hosts that are left out.
   */
  #checkRecovery(): void {
    const hosts = this.#hosts;
    const admin =
      hosts.find((host) => host.isAdmin && host.accepts(host)) ?? (hosts[0] as CheckedHost);
    if (!admin.isAdmin) this.#count('recoveries that need --force');
    const isReal = ({ name, keyId }: MemberSummary): boolean =>
      hosts.some((host) => host.name === name && host.keyId === keyId);
    this.#rotate(admin, (member) => isReal(member) && !admin.seen.revokedKeys.has(member.keyId));
    const others = hosts.filter((host) => host !== admin);
    others.sort((a, b) => Number(b.isAdmin) - Number(a.isAdmin));
    for (const host of [...others, ...others]) {
      this.#settle([admin, host]);
      const isDisputed = host.members.list().some(({ status }) => status === 'denied');
      if (!isDisputed && this.#connect(host, admin)) continue;
      const isNameTaken = hosts.some((other) => other !== host && other.name === host.name);
      const name = isNameTaken ? this.#newName() : host.name;
      assert(this.#join(host, admin, { isAdmin: host.isAdmin, name }), 'a host cannot rejoin');
      this.#count('hosts that rejoined by hand');
      this.#settle();
    }
    this.#settle();
    for (let i = 0; i < 10; i++) this.#attack(this.#random.pick(hosts));
    for (const [a, b] of listPairs(hosts)) {
      assert(this.#connect(a, b) && formatView(a) === formatView(b), 'the recovery failed');
    }
    const stolen = this.#attacker.identities.map(({ publicKey }) => computeHostKeyId(publicKey));
    const isMember = admin.members.list().some(({ keyId }) => stolen.includes(keyId));
    assert(!isMember, 'the attacker is still a member');
  }

  #observe(host: CheckedHost, isRepinned = false): void {
    this.#invariants.observe(host, isRepinned);
  }

  #findAdminFor(host: CheckedHost): CheckedHost | undefined {
    return this.#random.pick(this.#hosts.filter((other) => other.isAdmin && canReach(host, other)));
  }

  #newHost(): CheckedHost {
    return new CheckedHost(this.#code, {
      random: this.#random,
      wallMs: () => 0,
      verifySignature: isSigned,
    });
  }

  #newName(): PeerName {
    return ++this.#lastName as PeerName;
  }

  #newKey(): HostKey {
    const index = ++this.#lastKey;
    hostKeys[index] ??= new HostKey(new SeededRandom(index).bytes(32));
    return hostKeys[index];
  }
}

const canReach = (a: CheckedHost, b: CheckedHost): boolean =>
  a !== b && a.isOn && b.isOn && a.side === b.side;

const listPairs = (hosts: readonly CheckedHost[]): [CheckedHost, CheckedHost][] =>
  hosts.flatMap((a, i) => hosts.slice(i + 1).map((b): [CheckedHost, CheckedHost] => [a, b]));

const summarise = (hosts: readonly CheckedHost[]): string =>
  hosts
    .map(({ caKey, keyId, members }) => caKey + keyId + [...members.store.records.keys()])
    .join();

const listRules = ({ members }: CheckedHost): string[] =>
  members.policies('rule').flatMap(({ text, isActive }) => (isActive ? [text] : []));

function formatView(host: CheckedHost): string {
  const holders = host.members.list().filter(({ status }) => status !== 'shadowed');
  return [...holders.map(({ name, keyId }) => `${name} ${keyId}`), ...listRules(host)]
    .sort()
    .join();
}

/**
 * Returns whether `ahead` accepts `behind` and has all that `behind` needs to follow it. A host
 * does not take a snapshot from a peer whose key it has seen revoked.
 */
function couldFollow(behind: CheckedHost, ahead: CheckedHost): boolean {
  const { store } = ahead.members;
  return (
    behind.caKey !== ahead.caKey &&
    ahead.accepts(behind) &&
    !behind.seen.revokedKeys.has(ahead.keyId) &&
    !behind.members.store.retiredCaKeys.has(ahead.caKey) &&
    store.rotationRecords.some(({ isSnapshot }) => isSnapshot) &&
    store.validLinks().some(({ from, to }) => from === behind.caKey && to === ahead.caKey)
  );
}
