/**
 * Keeps the router's network password in sync with the Kubernetes Secret that stores it. The
 * password in the Secret determines which CA key is current, and every node that reads it is an
 * admin.
 *
 * A password rotation has three steps. First, one node stores the new password with a conditional
 * update, so that concurrent rotations cannot fork the network. Second, that node publishes a
 * membership snapshot: the hosts, rules and routes to keep, signed with the new CA key. Third, the
 * other nodes apply the snapshot. They are then workers, because they lack the new password, and
 * they read the Secret to become admins again.
 *
 * Each read of the Secret decides a `SecretState`, and `#reconcile` then acts on it.
 */

import { encodeUtf8, equalBytes } from '../../../lib/core/bytes.ts';
import {
  parseNetworkPassword,
  unwrapGeneratedPassword,
} from '../../../lib/core/crypto/network-password.ts';
import { errorText, RequestError } from '../../../lib/core/errors.ts';
import { assertWritesAllowed } from '../../../lib/core/io/write-freeze.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { prepareUnattendedRotation } from '../../../mesh/members/member-change.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import type { PasswordSecret } from '../options.ts';
import { SECRET_MISSING, SECRET_OUTDATED } from '../problems.ts';
import type { RotationNote, StoredPassword } from './cluster-api.ts';
import type { RunContext } from './context.ts';
import { adviseRecreatingSecret } from './initial-password.ts';

/**
 * The average interval between periodic reads of the password Secret in the whole cluster. Each
 * individual node reads it less often.
 */
const ROUTINE_READ_INTERVAL_MS = 10_000;
/**
 * A node that needs the password reads the Secret at a random time within this window. The window
 * is `perNodeMs` times the number of nodes, and at least `minMs`. This limits a large cluster to 50
 * reads per second.
 */
const URGENT_READ_WINDOW = { perNodeMs: 20, minMs: 1_000 } as const;
/**
 * The maximum backoff between urgent reads of the Secret, as a multiple of `URGENT_READ_WINDOW`.
 */
const MAX_BACKOFF_FACTOR = 16;
/**
 * How often to check whether connections to peers fail because of a CA key mismatch. The check is
 * expensive in a large cluster.
 */
const CONNECTION_CHECK_INTERVAL_MS = 4_000;
/**
 * How long an admin node waits before it completes a password rotation that another node started
 * but did not finish. A random delay of up to `perNodeMs` times the number of nodes is added, so
 * that usually only one node completes the rotation.
 */
const COMPLETION_DELAY = { minMs: 10_000, perNodeMs: 1_000 } as const;
/**
 * After finding a new password in the Secret, a node waits this long for the matching membership
 * snapshot. If the snapshot does not arrive, the node switches to the password anyway.
 */
const SNAPSHOT_TIMEOUT_MS = 30_000;
/**
 * If neither this node nor the Secret has the current password, the node waits this long for
 * another node to restore the Secret. After that, it may rotate the password without a signature
 * from the old CA key.
 */
const REPAIR_TIMEOUT_MS = 60_000;

/**
 * The minimum interval between reads for status reports, which metrics scrapes also request. It
 * limits a large cluster to 10 reads per second.
 */
const REFRESH_INTERVAL = { perNodeMs: 100, minMs: 1_000 } as const;

/** Connection error codes that suggest that this host or its peer missed a password rotation. */
const OTHER_CA_KEY_CODES: ReadonlySet<string> = new Set([
  'other-ca',
  'new-password',
  'missed-password',
  'removed',
]);

/** How the Secret relates to this node's password, according to the last successful read. */
type SecretState =
  /** The Secret has not been read since the router started or stopped awaiting a snapshot. */
  | { readonly kind: 'unread' }
  /** The Secret has the current password, which makes this node an admin. */
  | { readonly kind: 'current'; readonly password: string; readonly rotation: RotationNote | null }
  /** The Secret lacks the current password, and this node restores it. */
  | { readonly kind: 'restorable'; readonly found: 'retired' | 'empty' }
  /** Both the Secret and this node lack the current password. Another node may restore it. */
  | { readonly kind: 'lost'; readonly untilMs: number }
  | AwaitingSnapshot
  /** The Secret does not exist, and nodes may not create Secrets. */
  | { readonly kind: 'missing' }
  /** The password has another pre-shared key, which cannot change without a restart. */
  | { readonly kind: 'other-network' }
  /** The Secret is empty or missing, but this node's password is configured elsewhere. */
  | { readonly kind: 'unused' };

/** The Secret has an unknown password, whose membership snapshot may arrive until `untilMs`. */
interface AwaitingSnapshot {
  readonly kind: 'awaiting-snapshot';
  readonly password: string;
  readonly rotation: RotationNote | null;
  readonly untilMs: number;
}

export class PasswordSecretSync {
  readonly #context: RunContext;
  readonly #members: NetworkMembership;
  readonly #secret: PasswordSecret;
  /**
   * Whether the Secret is known to be this node's source of the password. If not, the node leaves
   * an empty or missing Secret alone until it has found its password there.
   */
  readonly #reliesOnSecret: boolean;
  /** Serialises operations on the Secret, because each write is conditional on the last read. */
  readonly #queue = new SerialQueue();
  #state: SecretState = { kind: 'unread' };
  /** The error of the last sync, or null if it succeeded. */
  #lastError: string | null = null;
  /**
   * The last password that this node read from the Secret and verified as the network's current
   * password, or null if it has not verified one yet.
   */
  #confirmedPassword: string | null = null;
  /** The next read of the Secret. An urgent read has already been brought forward. */
  #nextRead: { kind: 'routine' | 'urgent'; atMs: number };
  /** The number of consecutive urgent reads under one CA key. It determines the backoff delay. */
  #backoff: { readonly caKey: string; readCount: number };
  /** Whether a peer appears to use another CA key, and when to check that again. */
  #peerCheck = { isRefused: false, nextAtMs: 0 };
  /** When the next status report may cause a read. It is Infinity during such a read. */
  #nextRefreshMs = 0;

  constructor(context: RunContext, members: NetworkMembership, secret: PasswordSecret) {
    const { processEnv, passwordCache, env } = context;
    this.#context = context;
    this.#members = members;
    this.#secret = secret;
    this.#reliesOnSecret = !processEnv['WEAVE_PASSWORD'] || passwordCache.read() !== null;
    this.#backoff = { caKey: this.#members.caKey, readCount: 0 };
    // Read the Secret soon, because the router may have started with an outdated password.
    this.#nextRead = { kind: 'routine', atMs: env.clock.nowMs() + this.#urgentDelayMs() };
  }

  get secretName(): string {
    const { namespace, name } = this.#secret;
    return `${namespace}/${name}`;
  }

  get problem(): Problem | null {
    if (this.#lastError !== null) {
      const text = `failed to sync the network password with the Secret ${this.secretName}: ${this.#lastError}`;
      return OPERATION_FAILED.create('membership/Secret', text);
    }
    const isLost = this.#state.kind === 'lost' || this.#state.kind === 'unused';
    if (this.#members.isAdmin || !isLost) return this.#findUnusableSecret();
    return SECRET_OUTDATED.create(
      'membership',
      `neither this node nor the Secret ${this.secretName} has the current network password, so new nodes cannot join`,
      // A forced rotation disconnects the hosts outside the cluster, so it is the last resort.
      this.#isRepairOverdue
        ? "copy it into the Secret from the host that changed it; if no host has it any more, run 'weave password rotate --force' on one node, after which hosts outside the cluster must join again"
        : SECRET_OUTDATED.advice,
    );
  }

  /** Whether the other nodes have had enough time to store the current password in the Secret. */
  get #isRepairOverdue(): boolean {
    return this.#state.kind === 'lost' && this.#context.env.clock.nowMs() >= this.#state.untilMs;
  }

  /**
   * Syncs the network password with the Secret if the next read is due. Call this about once a
   * second.
   */
  async poll(): Promise<void> {
    const { clock } = this.#context.env;
    this.#scheduleUrgentRead(clock.nowMs());
    if (clock.nowMs() >= this.#nextRead.atMs) await this.#sync();
  }

  /** Syncs immediately, so that a status report is up to date. Frequent calls are ignored. */
  async refresh(): Promise<void> {
    const { membership, env } = this.#context;
    if (env.clock.nowMs() < this.#nextRefreshMs) return;
    this.#nextRefreshMs = Infinity;
    await this.#sync();
    const { perNodeMs, minMs } = REFRESH_INTERVAL;
    this.#nextRefreshMs = env.clock.nowMs() + Math.max(minMs, perNodeMs * membership.nodes.count);
  }

  async #sync(): Promise<void> {
    await this.#queue.run('', async () => {
      this.#lastError = await this.#read()
        .then((state) => this.#reconcile(state))
        .then(() => null, errorText);
      this.#scheduleRoutineRead();
    });
  }

  /**
   * Rotates the password and removes the given peers from the network.
   * @throws {RequestError} See `storeNewPassword`.
   */
  async rotate(removedPeers: readonly string[]): Promise<void> {
    const password = this.#members.generatePassword();
    await this.storeNewPassword(password, removedPeers, false);
    this.#rotateTo(password, removedPeers);
  }

  /** @throws If the new state cannot be saved. Nothing has changed in that case. */
  #rotateTo(password: string, removedPeers: readonly string[]): void {
    const { mesh, passwordStorage } = this.#context;
    const network = { members: this.#members, mesh };
    const removed = removedPeers.map((peer) => parsePeerName(peer));
    passwordStorage.commitRotation(prepareUnattendedRotation(network, password, removed));
  }

  /**
   * Writes a new password to the Secret, which is the first step of a password rotation. The caller
   * must publish the membership snapshot immediately afterwards. If the caller fails to do so, a
   * node that later reads the Secret completes the rotation.
   * @param isForced Whether a worker may rotate without waiting for the Secret to be repaired.
   * @throws {RequestError} With code `password-secret` if the password was not stored, or if it is
   *   not known whether it was.
   */
  storeNewPassword(
    password: string,
    removedPeers: readonly string[],
    isForced: boolean,
  ): Promise<void> {
    const { env } = this.#context;
    return this.#queue.run('', async () => {
      assertWritesAllowed();
      const state = await this.#read().catch((error: unknown) => {
        throw rotationError(`the Secret ${this.secretName} cannot be read: ${errorText(error)}`);
      });
      if (state.kind === 'current') await this.#usePassword(state.password);
      const obstacle = this.#findRotationObstacle(isForced);
      if (obstacle !== null) throw rotationError(obstacle);
      // Read the Secret again soon, because a write that times out may still take effect.
      this.#nextRead.atMs = Math.min(
        this.#nextRead.atMs,
        env.clock.nowMs() + ROUTINE_READ_INTERVAL_MS,
      );
      const previousCaKey = this.#members.isAdmin ? this.#members.caKey : null;
      await this.#writeOrThrow(password, { previousCaKey, removedPeers });
    });
  }

  /** Returns the reason why this node must not rotate the password now, or null if it may. */
  #findRotationObstacle(isForced: boolean): string | null {
    const { kind } = this.#state;
    if (kind === 'awaiting-snapshot')
      return 'another rotation is in progress; try again in a minute';
    const unusable = this.#findUnusableSecret();
    if (unusable !== null) return formatProblem(unusable);
    if (kind === 'unused') {
      return `the Secret ${this.secretName} is missing or does not supply this node's password; store the password in it`;
    }
    if (this.#members.isAdmin || isForced || this.#isRepairOverdue) return null;
    return `this node is waiting for another node to store the current password in the Secret ${this.secretName}`;
  }

  async #writeOrThrow(password: string, rotation: RotationNote): Promise<void> {
    const { api } = this.#context;
    let problem = 'another node updated the Secret at the same time; try again in a minute';
    try {
      if (await api.writePassword(this.#secret, password, rotation)) return;
    } catch (error) {
      problem = errorText(error);
    }
    // Read the Secret back, because the write may have succeeded even if its response was lost.
    const stored = await api.readPassword(this.#secret).catch(() => {
      const text = `the update of the Secret ${this.secretName} was not confirmed (${problem}); if it was applied, the nodes will complete the rotation automatically, so check 'weave status members' in a minute`;
      throw new RequestError('password-secret', text, 503);
    });
    if (stored?.password === password) return;
    throw rotationError(`the Secret ${this.secretName} could not be updated: ${problem}`);
  }

  async #read(): Promise<SecretState> {
    this.#state = this.#decideState(await this.#context.api.readPassword(this.#secret));
    return this.#state;
  }

  /** Returns the state after a read. A wait keeps its deadline for as long as its cause lasts. */
  #decideState(stored: StoredPassword | null): SecretState {
    const { membership, env } = this.#context;
    const previous = this.#state;
    const nowMs = env.clock.nowMs();
    const text = stored?.password ?? '';
    const password = text === this.#members.password() ? text : unwrapGeneratedPassword(text);
    if (password === '' && !this.#reliesOnSecret && this.#confirmedPassword === null)
      return { kind: 'unused' };
    if (stored === null) return { kind: 'missing' };
    const { rotation } = stored;
    const found = this.#classify(password);
    switch (found) {
      case 'current':
        return { kind: found, password, rotation };
      case 'other-network':
        return { kind: found };
      case 'retired':
      case 'empty':
        if (this.#members.isAdmin) return { kind: 'restorable', found };
        return previous.kind === 'lost'
          ? previous
          : { kind: 'lost', untilMs: nowMs + REPAIR_TIMEOUT_MS };
      case 'unknown': {
        if (previous.kind === 'awaiting-snapshot' && previous.password === password)
          return { ...previous, rotation };
        const { minMs, perNodeMs } = COMPLETION_DELAY;
        const waitMs = this.#canComplete(rotation)
          ? minMs + env.random.float() * perNodeMs * membership.nodes.count
          : SNAPSHOT_TIMEOUT_MS;
        return { kind: 'awaiting-snapshot', password, rotation, untilMs: nowMs + waitMs };
      }
    }
  }

  #classify(password: string) {
    if (password === '') return 'empty';
    // Compare the strings first, to avoid an expensive password hash on every read.
    if (password === this.#members.password()) return 'current';
    const parsed = parseNetworkPassword(encodeUtf8(password));
    return equalBytes(parsed.psk, this.#members.psk)
      ? this.#members.classifyPassword(parsed)
      : 'other-network';
  }

  /** Returns whether this node can sign the snapshot of a rotation that another node has begun. */
  #canComplete(rotation: RotationNote | null): boolean {
    return this.#members.isAdmin && rotation?.previousCaKey === this.#members.caKey;
  }

  async #reconcile(state: SecretState): Promise<void> {
    const { api, env } = this.#context;
    const current = this.#members.password();
    if (state.kind === 'awaiting-snapshot') await this.#handleUnknownPassword(state);
    else if (state.kind === 'current') {
      const { password, rotation } = state;
      await this.#usePassword(password);
      // The rotation is complete, so delete its metadata from the Secret. Otherwise, another node
      // might try to complete it again, using outdated membership records.
      if (rotation?.previousCaKey != null && this.#members.rotatedBy !== null)
        await api.writePassword(this.#secret, password, null);
    } else if (state.kind === 'restorable' && current !== null) {
      const isStored = await api
        .writePassword(this.#secret, current, null)
        .catch((error: unknown) => {
          throw new Error(
            `it lacks the current password, so new nodes cannot join, and updating it failed: ${errorText(error)}`,
          );
        });
      if (isStored)
        env.log.info('restored the network password in its Secret', { before: state.found });
    }
  }

  /**
   * Handles a new password in the Secret for which this node has not yet received a membership
   * snapshot. Switching to the password immediately would discard all membership records and close
   * every session, so the node waits for the snapshot first. If none arrives, the node that stored
   * the password has probably crashed, and an admin node publishes the snapshot instead.
   */
  async #handleUnknownPassword({ password, rotation, untilMs }: AwaitingSnapshot): Promise<void> {
    const { clock, log } = this.#context.env;
    const canComplete = rotation !== null && this.#canComplete(rotation);
    const { connections } = this.#context.runner.status();
    // A usable snapshot can arrive only if the old CA key has signed the new one, and if this node
    // is connected to a peer. Otherwise, there is no reason to wait.
    const mayArrive =
      rotation?.previousCaKey !== null && connections.some(({ state }) => state === 'established');
    if ((canComplete || mayArrive) && clock.nowMs() < untilMs) return;
    this.#state = { kind: 'unread' };
    if (canComplete) {
      log.warn('completing an interrupted rotation of the network password');
      this.#rotateTo(password, rotation.removedPeers);
    } else
      log.warn(
        'switching to the network password in the Secret, although the matching membership records have not arrived',
      );
    await this.#usePassword(password);
  }

  async #usePassword(password: string): Promise<void> {
    const { passwordCache, env } = this.#context;
    if (password !== this.#members.password()) {
      if (!this.#members.setPassword(parseNetworkPassword(encodeUtf8(password)))) return;
      env.log.info('read the new network password from the Secret');
    }
    if (password === this.#confirmedPassword) return;
    this.#confirmedPassword = password;
    await passwordCache.write(password);
  }

  /** Returns a problem if the Secret is in a state that only an operator can repair. */
  #findUnusableSecret(): Problem | null {
    if (this.#state.kind === 'missing') {
      const text = `the Secret ${this.secretName} does not exist, so new nodes cannot join and deleted nodes keep their access`;
      return SECRET_MISSING.create('membership', text, adviseRecreatingSecret(this.#secret));
    }
    if (this.#state.kind !== 'other-network') return null;
    return SECRET_OUTDATED.create(
      'membership',
      `the Secret ${this.secretName} contains the password of another network`,
      'restore the previous password, or restart all Weave Net pods at the same time to use the new one',
    );
  }

  /**
   * Schedules an early read of the Secret if it is missing, if the last sync failed, if this node
   * lacks the password, or if a peer appears to use a different CA key. A removed host could
   * trigger these reads on purpose. They therefore back off exponentially, and the node trusts only
   * the Secret's contents, never the peer's claim.
   */
  #scheduleUrgentRead(nowMs: number): void {
    if (this.#members.caKey !== this.#backoff.caKey) {
      this.#backoff = { caKey: this.#members.caKey, readCount: 0 };
      this.#nextRead.kind = 'routine';
      this.#peerCheck.nextAtMs = 0;
    } else if (nowMs >= this.#peerCheck.nextAtMs) {
      const { connections } = this.#context.runner.status();
      const isRefused = connections.some(
        ({ state, lastError }) =>
          state !== 'established' && OTHER_CA_KEY_CODES.has(lastError?.code ?? ''),
      );
      this.#peerCheck = { isRefused, nextAtMs: nowMs + CONNECTION_CHECK_INTERVAL_MS };
    }
    const isInSync = this.#members.isAdmin && this.#members.password() === this.#confirmedPassword;
    const hasNewPassword = !isInSync && this.#backoff.readCount === 0;
    const isFailing = this.#state.kind === 'missing' || this.#lastError !== null;
    if (this.#members.isAdmin && !this.#peerCheck.isRefused && !hasNewPassword && !isFailing) {
      if (isInSync) this.#backoff.readCount = 0;
    } else if (this.#nextRead.kind === 'routine') {
      const atMs = Math.min(this.#nextRead.atMs, nowMs + this.#urgentDelayMs());
      this.#nextRead = { kind: 'urgent', atMs };
      this.#backoff.readCount++;
    }
  }

  #urgentDelayMs(): number {
    const { membership, env } = this.#context;
    const { perNodeMs, minMs } = URGENT_READ_WINDOW;
    const windowMs = Math.max(minMs, perNodeMs * membership.nodes.count);
    const factor = Math.min(2 ** this.#backoff.readCount, MAX_BACKOFF_FACTOR);
    return windowMs * (factor - 1 + env.random.float());
  }

  /**
   * Schedules the next periodic read, which detects whether the Secret has been emptied or reset to
   * an old password. Only admin nodes can repair the Secret, so the interval is proportional to the
   * number of admins.
   */
  #scheduleRoutineRead(): void {
    const { membership, env } = this.#context;
    const admins = this.#members.list().filter(({ isAdmin }) => isAdmin);
    const readers = Math.max(1, Math.min(membership.nodes.count, admins.length));
    const delayMs = ROUTINE_READ_INTERVAL_MS * readers * 2 * env.random.float();
    const nowMs = env.clock.nowMs();
    const awaitedMs = this.#state.kind === 'awaiting-snapshot' ? this.#state.untilMs : Infinity;
    // A snapshot deadline in the past means that the last read of the Secret failed. Retry later.
    const retryMs = awaitedMs > nowMs ? awaitedMs : nowMs + ROUTINE_READ_INTERVAL_MS;
    this.#nextRead = { kind: 'routine', atMs: Math.min(nowMs + delayMs, retryMs) };
  }
}

export const rotationError = (reason: string): RequestError =>
  new RequestError('password-secret', `cannot change the network password: ${reason}`, 409);
