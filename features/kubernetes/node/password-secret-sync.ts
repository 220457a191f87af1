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
 *   The Secret contains    What this node does
 *   the current password   It becomes an admin.
 *   a retired password     It writes the current password to the Secret, if it is an admin.
 *   no password            As above, unless the node's password is configured elsewhere.
 *   (it does not exist)    It reports a fault, because nodes may not create Secrets.
 *   an unknown password    It waits for the snapshot. See `#handleUnknownPassword`.
 *   another network's      It warns, because the pre-shared key cannot change without a restart.
 */

import type { Env } from '../../../lib/core/env.js';
import { errorText, RequestError } from '../../../lib/core/errors.js';
import { formatProblem, type Problem } from '../../../lib/core/problem.js';
import { OPERATION_FAILED } from '../../../lib/core/problems.js';
import type { PasswordSecret } from '../options.js';
import { SECRET_MISSING, SECRET_OUTDATED } from '../problems.js';
import {
  adviseRecreatingSecret,
  type RotationNote,
  type StoredPassword,
} from './load-or-generate-password.js';
import type { RouterMembershipOperations } from './node-membership.js';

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

/**
 * The result of comparing the password in the Secret with the one that this node's network uses.
 */
type SecretState =
  | 'current'
  | 'retired'
  | 'empty'
  | 'missing'
  | 'unknown'
  | 'other-network'
  | 'unused';

interface SecretReading {
  readonly state: SecretState;
  /** The password in the Secret, or an empty string if there is none. */
  readonly password: string;
  readonly rotation: RotationNote | null;
}

export interface PasswordSyncDeps {
  readonly members: RouterMembershipOperations;
  readonly secret: Pick<PasswordSecret, 'namespace' | 'name'>;
  /**
   * Whether the Secret is known to be this node's source of the password. If not, the node leaves
   * an empty or missing Secret alone until it has found its password there.
   */
  readonly reliesOnSecret: boolean;
  /** Reads the Secret. Returns null if it does not exist. */
  readonly readSecret: () => Promise<StoredPassword | null>;
  /**
   * Writes the password and the rotation metadata to the Secret. Returns false if the Secret has
   * been modified since the last `readSecret`.
   */
  readonly writeSecret: (password: string, rotation: RotationNote | null) => Promise<boolean>;
  /** Saves the current password for the next start of the router in this pod. */
  readonly cachePassword: (password: string) => Promise<void>;
  readonly nodeCount: () => number;
  readonly env: Pick<Env, 'clock' | 'log'> & {
    readonly random: Pick<Env['random'], 'float'>;
  };
}

export class PasswordSecretSync {
  readonly #deps: PasswordSyncDeps;
  /**
   * A promise chain that serialises operations on the Secret. They must not overlap, because each
   * write is conditional on the preceding read.
   */
  #queue: Promise<unknown> = Promise.resolve();
  #caKey: string;
  #nextReadMs: number;
  #nextConnectionCheckMs = 0;
  /** When the next status report may cause a read. It is Infinity during such a read. */
  #nextRefreshMs = 0;
  /** The result of the last successful read, or null before the first one. */
  #state: SecretState | null = null;
  /** The error of the last sync, or null if it succeeded. */
  #lastError: string | null = null;
  #isRefusedByPeers = false;
  /** The number of consecutive urgent reads of the Secret. It determines the backoff delay. */
  #urgentReadCount = 0;
  #isUrgentReadScheduled = false;
  /**
   * The last password that this node read from the Secret and verified as the network's current
   * password, or null if it has not verified one yet.
   */
  #confirmedPassword: string | null = null;
  /**
   * A new password found in the Secret, and the deadline for its membership snapshot to arrive. It
   * is null if this node is not waiting for a snapshot.
   */
  #awaitedPassword: { readonly password: string; readonly untilMs: number } | null = null;
  /**
   * When this node first noticed that the current password is missing both locally and from the
   * Secret, or null if the password is available.
   */
  #passwordLostSinceMs: number | null = null;

  constructor(deps: PasswordSyncDeps) {
    this.#deps = deps;
    this.#caKey = deps.members.caKey;
    // Read the Secret soon, because the router may have started with an outdated password.
    this.#nextReadMs = deps.env.clock.nowMs() + this.#urgentDelayMs();
  }

  get secretName(): string {
    const { namespace, name } = this.#deps.secret;
    return `${namespace}/${name}`;
  }

  get problem(): Problem | null {
    if (this.#lastError !== null) {
      const text = `failed to sync the network password with the Secret ${this.secretName}: ${this.#lastError}`;
      return OPERATION_FAILED.create('membership/Secret', text);
    }
    const isLost = this.#passwordLostSinceMs !== null || this.#state === 'unused';
    if (this.#deps.members.isAdmin || !isLost) return this.#findUnusableSecret(this.#state);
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
    const lostForMs = this.#deps.env.clock.nowMs() - (this.#passwordLostSinceMs ?? Infinity);
    return lostForMs >= REPAIR_TIMEOUT_MS;
  }

  /**
   * Syncs the network password with the Secret if the next read is due. Call this about once a
   * second.
   */
  async poll(): Promise<void> {
    const { clock } = this.#deps.env;
    this.#scheduleUrgentRead(clock.nowMs());
    if (clock.nowMs() >= this.#nextReadMs) await this.#sync();
  }

  /** Syncs immediately, so that a status report is up to date. Frequent calls are ignored. */
  async refresh(): Promise<void> {
    const { nodeCount, env } = this.#deps;
    if (env.clock.nowMs() < this.#nextRefreshMs) return;
    this.#nextRefreshMs = Infinity;
    await this.#sync();
    const { perNodeMs, minMs } = REFRESH_INTERVAL;
    this.#nextRefreshMs = env.clock.nowMs() + Math.max(minMs, perNodeMs * nodeCount());
  }

  async #sync(): Promise<void> {
    await this.#runExclusively(async () => {
      this.#lastError = await this.#read()
        .then((reading) => this.#reconcile(reading))
        .then(() => null, errorText);
      this.#scheduleRoutineRead();
    });
  }

  /**
   * Rotates the password and removes the given peers from the network.
   * @throws {RequestError} See `storeNewPassword`.
   */
  async rotate(removedPeers: readonly string[]): Promise<void> {
    const { members } = this.#deps;
    const password = members.generatePassword();
    await this.storeNewPassword(password, removedPeers, false);
    members.rotateTo(password, removedPeers);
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
    const { members, env } = this.#deps;
    return this.#runExclusively(async () => {
      const reading = await this.#read().catch((error: unknown) => {
        throw rotationError(`the Secret ${this.secretName} cannot be read: ${errorText(error)}`);
      });
      if (reading.state === 'current') await this.#usePassword(reading.password);
      const obstacle = this.#findRotationObstacle(reading.state, isForced);
      if (obstacle !== null) throw rotationError(obstacle);
      // Read the Secret again soon, because a write that times out may still take effect.
      this.#nextReadMs = Math.min(this.#nextReadMs, env.clock.nowMs() + ROUTINE_READ_INTERVAL_MS);
      const previousCaKey = members.isAdmin ? members.caKey : null;
      await this.#writeOrThrow(password, { previousCaKey, removedPeers });
    });
  }

  /** Returns the reason why this node must not rotate the password now, or null if it may. */
  #findRotationObstacle(state: SecretState, isForced: boolean): string | null {
    if (state === 'unknown') return 'another rotation is in progress; try again in a minute';
    const unusable = this.#findUnusableSecret(state);
    if (unusable !== null) return formatProblem(unusable);
    if (state === 'unused') {
      return `the Secret ${this.secretName} is missing or does not supply this node's password; store the password in it`;
    }
    if (this.#deps.members.isAdmin || isForced || this.#isRepairOverdue) return null;
    return `this node is waiting for another node to store the current password in the Secret ${this.secretName}`;
  }

  async #writeOrThrow(password: string, rotation: RotationNote): Promise<void> {
    const { readSecret, writeSecret } = this.#deps;
    let problem = 'another node updated the Secret at the same time; try again in a minute';
    try {
      if (await writeSecret(password, rotation)) return;
    } catch (error) {
      problem = errorText(error);
    }
    // Read the Secret back, because the write may have succeeded even if its response was lost.
    const stored = await readSecret().catch(() => {
      const text = `the update of the Secret ${this.secretName} was not confirmed (${problem}); if it was applied, the nodes will complete the rotation automatically, so check 'weave status members' in a minute`;
      throw new RequestError('password-secret', text, 503);
    });
    if (stored?.password === password) return;
    throw rotationError(`the Secret ${this.secretName} could not be updated: ${problem}`);
  }

  async #read(): Promise<SecretReading> {
    const { members, readSecret, env } = this.#deps;
    const stored = await readSecret();
    const state = this.#classify(stored);
    this.#state = state;
    const isLost = !members.isAdmin && (state === 'retired' || state === 'empty');
    this.#passwordLostSinceMs = isLost ? (this.#passwordLostSinceMs ?? env.clock.nowMs()) : null;
    if (state !== 'unknown') this.#awaitedPassword = null;
    return { state, password: stored?.password ?? '', rotation: stored?.rotation ?? null };
  }

  #classify(stored: StoredPassword | null): SecretState {
    const { members, reliesOnSecret } = this.#deps;
    const password = stored?.password;
    if (!password) {
      if (!reliesOnSecret && this.#confirmedPassword === null) return 'unused';
      return stored === null ? 'missing' : 'empty';
    }
    // Compare the strings first, to avoid an expensive password hash on every read.
    if (password === members.password()) return 'current';
    return members.hasSamePsk(password) ? members.classifyPassword(password) : 'other-network';
  }

  async #reconcile(reading: SecretReading): Promise<void> {
    const { members, writeSecret, env } = this.#deps;
    const { state, password, rotation } = reading;
    const current = members.password();
    if (state === 'unknown') await this.#handleUnknownPassword(reading);
    else if (state === 'current') {
      await this.#usePassword(password);
      // The rotation is complete, so delete its metadata from the Secret. Otherwise, another node
      // might try to complete it again, using outdated membership records.
      if (rotation?.previousCaKey != null && members.hasSnapshot) await writeSecret(password, null);
    } else if ((state === 'retired' || state === 'empty') && current !== null) {
      const isStored = await writeSecret(current, null).catch((error: unknown) => {
        throw new Error(
          `it lacks the current password, so new nodes cannot join, and updating it failed: ${errorText(error)}`,
        );
      });
      if (isStored) env.log.info('restored the network password in its Secret', { before: state });
    }
  }

  /**
   * Handles a new password in the Secret for which this node has not yet received a membership
   * snapshot. Switching to the password immediately would discard all membership records and close
   * every session, so the node waits for the snapshot first. If none arrives, the node that stored
   * the password has probably crashed, and an admin node publishes the snapshot instead.
   */
  async #handleUnknownPassword({ password, rotation }: SecretReading): Promise<void> {
    const { members, nodeCount, env } = this.#deps;
    const { clock, log, random } = env;
    const canComplete = members.isAdmin && rotation?.previousCaKey === members.caKey;
    if (this.#awaitedPassword?.password !== password) {
      const { minMs, perNodeMs } = COMPLETION_DELAY;
      const waitMs = canComplete
        ? minMs + random.float() * perNodeMs * nodeCount()
        : SNAPSHOT_TIMEOUT_MS;
      this.#awaitedPassword = { password, untilMs: clock.nowMs() + waitMs };
    }
    // A usable snapshot can arrive only if the old CA key has signed the new one, and if this node
    // is connected to a peer. Otherwise, there is no reason to wait.
    const mayArrive = rotation?.previousCaKey !== null && members.connectionSummary().isConnected;
    if ((canComplete || mayArrive) && clock.nowMs() < this.#awaitedPassword.untilMs) return;
    this.#awaitedPassword = null;
    if (canComplete) {
      log.warn('completing an interrupted rotation of the network password');
      members.rotateTo(password, rotation.removedPeers);
    } else
      log.warn(
        'switching to the network password in the Secret, although the matching membership records have not arrived',
      );
    await this.#usePassword(password);
  }

  async #usePassword(password: string): Promise<void> {
    const { members, cachePassword, env } = this.#deps;
    if (password !== members.password()) {
      if (!members.setPassword(password)) return;
      env.log.info('read the new network password from the Secret');
    }
    if (password === this.#confirmedPassword) return;
    this.#confirmedPassword = password;
    await cachePassword(password);
  }

  /** Returns a problem if the Secret is in a state that only an operator can repair. */
  #findUnusableSecret(state: SecretState | null): Problem | null {
    if (state === 'missing') {
      const text = `the Secret ${this.secretName} does not exist, so new nodes cannot join and deleted nodes keep their access`;
      return SECRET_MISSING.create('membership', text, adviseRecreatingSecret(this.#deps.secret));
    }
    if (state !== 'other-network') return null;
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
    const { members } = this.#deps;
    if (members.caKey !== this.#caKey) {
      this.#caKey = members.caKey;
      this.#urgentReadCount = 0;
      this.#isUrgentReadScheduled = false;
      this.#nextConnectionCheckMs = 0;
    } else if (nowMs >= this.#nextConnectionCheckMs) {
      this.#nextConnectionCheckMs = nowMs + CONNECTION_CHECK_INTERVAL_MS;
      this.#isRefusedByPeers = members.connectionSummary().hasMetOtherCaKey;
    }
    const isInSync = members.isAdmin && members.password() === this.#confirmedPassword;
    const hasNewPassword = !isInSync && this.#urgentReadCount === 0;
    const isFailing = this.#state === 'missing' || this.#lastError !== null;
    if (members.isAdmin && !this.#isRefusedByPeers && !hasNewPassword && !isFailing) {
      if (isInSync) this.#urgentReadCount = 0;
    } else if (!this.#isUrgentReadScheduled) {
      this.#isUrgentReadScheduled = true;
      this.#nextReadMs = Math.min(this.#nextReadMs, nowMs + this.#urgentDelayMs());
      this.#urgentReadCount++;
    }
  }

  #urgentDelayMs(): number {
    const { nodeCount, env } = this.#deps;
    const { perNodeMs, minMs } = URGENT_READ_WINDOW;
    const windowMs = Math.max(minMs, perNodeMs * nodeCount());
    const factor = Math.min(2 ** this.#urgentReadCount, MAX_BACKOFF_FACTOR);
    return windowMs * (factor - 1 + env.random.float());
  }

  /**
   * Schedules the next periodic read, which detects whether the Secret has been emptied or reset to
   * an old password. Only admin nodes can repair the Secret, so the interval is proportional to the
   * number of admins.
   */
  #scheduleRoutineRead(): void {
    const { members, nodeCount, env } = this.#deps;
    const readers = Math.max(1, Math.min(nodeCount(), members.adminCount()));
    const delayMs = ROUTINE_READ_INTERVAL_MS * readers * 2 * env.random.float();
    const nowMs = env.clock.nowMs();
    const awaitedMs = this.#awaitedPassword?.untilMs ?? Infinity;
    // A snapshot deadline in the past means that the last read of the Secret failed. Retry later.
    const retryMs = awaitedMs > nowMs ? awaitedMs : nowMs + ROUTINE_READ_INTERVAL_MS;
    this.#nextReadMs = Math.min(nowMs + delayMs, retryMs);
    this.#isUrgentReadScheduled = false;
  }

  #runExclusively(operation: () => Promise<void>): Promise<void> {
    const result = this.#queue.then(operation);
    this.#queue = result.catch(() => {});
    return result;
  }
}

export const rotationError = (reason: string): RequestError =>
  new RequestError('password-secret', `cannot change the network password: ${reason}`, 409);
