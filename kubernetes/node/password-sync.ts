/**
 * Keeps this node's router and the password Secret in agreement. The Secret decides which CA key is
 * current, and every node that reads it is an admin.
 *
 * A rotation has three steps. One node stores the new password with a conditional update, so that
 * concurrent rotations cannot fork the network. That node then publishes the snapshot. The other
 * nodes follow the snapshot, which makes them workers, and read the Secret to become admins again.
 *
 *   The Secret contains    What this node does
 *   the current password   It becomes an admin.
 *   a retired password     It stores the current password, if it has that.
 *   no password            The same, but only if this Secret has held the password before.
 *   an unknown password    It waits for the snapshot. See `#handleUnknownPassword`.
 *   another network's      It warns, because the pre-shared key cannot change without a restart.
 */
import type { Env } from '../../core/env.js';
import { errorCode, errorText, RequestError } from '../../core/errors.js';
import type { RotationNote, StoredPassword } from './network-password.js';
import type { RouterMembershipOperations } from './router-interface.js';

/** The average interval between routine reads of the Secret, across all nodes together. */
const ROUTINE_READ_INTERVAL_MS = 10_000;
/**
 * A node that needs the password reads the Secret at a random time within this window. The window
 * is `perNodeMs` times the number of nodes, and at least `minMs`. This limits a large cluster to 50
 * reads per second.
 */
const URGENT_READ_WINDOW = { perNodeMs: 20, minMs: 1_000 } as const;
/** Maximum factor by which the backoff stretches `URGENT_READ_WINDOW`. */
const MAX_BACKOFF_FACTOR = 16;
/** How often to check for refused connections. The check is expensive in a large cluster. */
const CONNECTION_CHECK_INTERVAL_MS = 4_000;
/**
 * How long an admin waits before it publishes the snapshot of an interrupted rotation. A random
 * delay of up to `perNodeMs` for each node is added, so that usually only one node does it.
 */
const COMPLETION_DELAY = { minMs: 10_000, perNodeMs: 1_000 } as const;
/** How long a node waits for the snapshot of an unknown password before it uses the password. */
const SNAPSHOT_TIMEOUT_MS = 30_000;
/** How long a worker waits for the Secret to be repaired before it may rotate without a link. */
const REPAIR_TIMEOUT_MS = 60_000;

const HEALTH_KEY = 'password Secret';

/** How the content of the Secret relates to this node's CA key. */
type SecretState = 'current' | 'retired' | 'empty' | 'unknown' | 'other-network' | 'unused';

interface SecretReading {
  readonly state: SecretState;
  /** The password in the Secret, or an empty string if there is none. */
  readonly password: string;
  readonly rotation: RotationNote | null;
}

export interface PasswordSyncDeps {
  readonly members: RouterMembershipOperations;
  /** The Secret's `namespace/name`, for messages. */
  readonly secretName: string;
  /** Reads the Secret. Returns null if it does not exist. */
  readonly read: () => Promise<StoredPassword | null>;
  /** Replaces the password and the note. Returns false if the Secret has changed since `read`. */
  readonly write: (password: string, rotation: RotationNote | null) => Promise<boolean>;
  /** Saves the current password for the next start of the router in this pod. */
  readonly cache: (password: string) => Promise<void>;
  readonly nodeCount: () => number;
  readonly env: Pick<Env, 'clock' | 'log' | 'health'> & {
    readonly random: Pick<Env['random'], 'float'>;
  };
}

export class PasswordSecretSync {
  readonly #deps: PasswordSyncDeps;
  /** The last operation on the Secret. Operations must not overlap, because writes follow reads. */
  #queue: Promise<unknown> = Promise.resolve();
  #caKey: string;
  #nextReadMs: number;
  #nextConnectionCheckMs = 0;
  #isRefusedByPeers = false;
  /** The number of consecutive reads after which this node still needed a password. */
  #urgentReads = 0;
  #isUrgentReadScheduled = false;
  /** The last password that was both in the Secret and current, or null if there has been none. */
  #confirmedPassword: string | null = null;
  /** An unknown password in the Secret, and the time until which this node awaits its snapshot. */
  #awaited: { readonly password: string; readonly untilMs: number } | null = null;
  /** The time since which neither this node nor the Secret has had the current password. */
  #passwordLostSinceMs: number | null = null;

  constructor(deps: PasswordSyncDeps) {
    this.#deps = deps;
    this.#caKey = deps.members.caKey;
    // Read soon, because the router may have started with an outdated password.
    this.#nextReadMs = deps.env.clock.nowMs() + this.#urgentDelayMs();
  }

  get secretName(): string {
    return this.#deps.secretName;
  }

  /** Reads the Secret if that is due, and acts on it. Call this about once a second. */
  async poll(): Promise<void> {
    const { clock, log } = this.#deps.env;
    this.#scheduleUrgentRead(clock.nowMs());
    if (clock.nowMs() < this.#nextReadMs) return;
    await this.#exclusively(async () => {
      try {
        await this.#reconcile(await this.#read());
      } catch (error) {
        // An outage of the API server is reported elsewhere.
        log.debug('failed to sync the password Secret', { code: errorCode(error) });
      }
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
   * Performs the first step of a rotation. The caller must then publish the snapshot immediately.
   * If it fails to, a node that reads the Secret completes the rotation.
   * @param isForced Whether a worker may rotate without waiting for the Secret to be repaired.
   * @throws {RequestError} With code `password-secret` if the password was not stored, or if it is
   *   not known whether it was.
   */
  storeNewPassword(
    password: string,
    removedPeers: readonly string[],
    isForced: boolean,
  ): Promise<void> {
    const { members, secretName, env } = this.#deps;
    return this.#exclusively(async () => {
      const reading = await this.#read().catch((error: unknown) => {
        throw rotationError(`the Secret ${secretName} cannot be read: ${errorText(error)}`);
      });
      if (reading.state === 'current') await this.#usePassword(reading.password);
      const obstacle = this.#findRotationObstacle(reading.state, isForced);
      if (obstacle !== null) throw rotationError(obstacle);
      // Check the outcome soon, because a write that has timed out may still take effect.
      this.#nextReadMs = Math.min(this.#nextReadMs, env.clock.nowMs() + ROUTINE_READ_INTERVAL_MS);
      const from = members.isAdmin ? members.caKey : null;
      await this.#writeOrThrow(password, { from, removed: removedPeers });
    });
  }

  /** Returns the reason why this node must not rotate the password now, or null if it may. */
  #findRotationObstacle(state: SecretState, isForced: boolean): string | null {
    const { members, secretName, env } = this.#deps;
    if (state === 'unknown') return 'another rotation is in progress; try again in a minute';
    if (state === 'other-network') return this.#otherNetworkWarning;
    if (state === 'unused') {
      return `the Secret ${secretName} is missing or does not supply this node's password; store the password in it`;
    }
    const lostForMs = env.clock.nowMs() - (this.#passwordLostSinceMs ?? Infinity);
    if (members.isAdmin || isForced || lostForMs >= REPAIR_TIMEOUT_MS) return null;
    return `this node is waiting for another node to store the current password in the Secret ${secretName}`;
  }

  async #writeOrThrow(password: string, rotation: RotationNote): Promise<void> {
    const { read, write, secretName } = this.#deps;
    let problem = 'another node updated the Secret at the same time; try again in a minute';
    try {
      if (await write(password, rotation)) return;
    } catch (error) {
      problem = errorText(error);
    }
    // The API server may have applied the write although its reply was lost.
    const stored = await read().catch(() => {
      const text = `the update of the Secret ${secretName} was not confirmed (${problem}); if it was applied, the nodes will complete the rotation automatically, so check 'weave status members' in a minute`;
      throw new RequestError('password-secret', text, 503);
    });
    if (stored?.password === password) return;
    throw rotationError(`the Secret ${secretName} could not be updated: ${problem}`);
  }

  async #read(): Promise<SecretReading> {
    const { members, read, env } = this.#deps;
    const stored = await read();
    const state = this.#classify(stored);
    const isLost = !members.isAdmin && (state === 'retired' || state === 'empty');
    this.#passwordLostSinceMs = isLost ? (this.#passwordLostSinceMs ?? env.clock.nowMs()) : null;
    if (state !== 'unknown') this.#awaited = null;
    return { state, password: stored?.password ?? '', rotation: stored?.rotation ?? null };
  }

  #classify(stored: StoredPassword | null): SecretState {
    const { members } = this.#deps;
    // Administrators store an empty string to disable encryption, so it must not be overwritten.
    if (stored === null || stored.password === '') return 'unused';
    const { password } = stored;
    if (password === null) return this.#confirmedPassword === null ? 'unused' : 'empty';
    // Avoid hashing a user-chosen password on every read.
    if (password === members.password()) return 'current';
    return members.hasSamePsk(password) ? members.classifyPassword(password) : 'other-network';
  }

  async #reconcile(reading: SecretReading): Promise<void> {
    const { members, write, secretName, env } = this.#deps;
    const { state, password, rotation } = reading;
    env.health.set(HEALTH_KEY, this.#warningFor(state));
    const current = members.password();
    if (state === 'unknown') await this.#handleUnknownPassword(reading);
    else if (state === 'current') {
      await this.#usePassword(password);
      // The snapshot exists, so no node may sign another one from records that could be stale.
      if (rotation?.from != null && members.hasSnapshot) await write(password, null);
    } else if ((state === 'retired' || state === 'empty') && current !== null) {
      const isStored = await write(current, null).catch((error: unknown) => {
        const text = `the Secret ${secretName} lacks the current network password, so new nodes cannot join, and updating it failed: ${errorText(error)}`;
        env.health.set(HEALTH_KEY, text);
        return false;
      });
      if (isStored) env.log.info('restored the network password in its Secret', { before: state });
    }
  }

  /**
   * Handles a password whose snapshot this node has not seen. Using the password now would discard
   * all records and close every session, so the node first waits for the snapshot. If none arrives,
   * the node that stored the password has probably crashed, and an admin publishes it instead.
   */
  async #handleUnknownPassword({ password, rotation }: SecretReading): Promise<void> {
    const { members, nodeCount, env } = this.#deps;
    const { clock, log, random } = env;
    const canComplete = members.isAdmin && rotation?.from === members.caKey;
    if (this.#awaited?.password !== password) {
      const { minMs, perNodeMs } = COMPLETION_DELAY;
      const waitMs = canComplete
        ? minMs + random.float() * perNodeMs * nodeCount()
        : SNAPSHOT_TIMEOUT_MS;
      this.#awaited = { password, untilMs: clock.nowMs() + waitMs };
    }
    // Waiting is pointless if the snapshot has no link, or if no peer is there to deliver it.
    const mayArrive = rotation?.from !== null && members.connectionSummary().isConnected;
    if ((canComplete || mayArrive) && clock.nowMs() < this.#awaited.untilMs) return;
    this.#awaited = null;
    if (canComplete) {
      log.warn('completing an interrupted rotation of the network password');
      members.rotateTo(password, rotation.removed);
    } else
      log.warn(
        'switching to the network password in the Secret, although the matching membership records have not arrived',
      );
    await this.#usePassword(password);
  }

  async #usePassword(password: string): Promise<void> {
    const { members, cache, env } = this.#deps;
    if (password !== members.password()) {
      if (!members.setPassword(password)) return;
      env.log.info('read the new network password from the Secret');
    }
    if (password === this.#confirmedPassword) return;
    this.#confirmedPassword = password;
    await cache(password);
  }

  #warningFor(state: SecretState): string | null {
    const { members, secretName } = this.#deps;
    if (state === 'other-network') return this.#otherNetworkWarning;
    if (members.isAdmin || state === 'current' || state === 'unknown') return null;
    return `neither this node nor the Secret ${secretName} has the current network password, so new nodes cannot join; copy it into the Secret from the host that changed it, or run 'weave password rotate --force' on one node`;
  }

  get #otherNetworkWarning(): string {
    return `the Secret ${this.#deps.secretName} contains the password of another network; restore the previous password, or restart all Weave Net pods at the same time to use the new one`;
  }

  /**
   * Schedules an early read if this node is a worker, or if a peer appears to trust another CA key.
   * A removed host can pose as such a peer. These reads therefore back off exponentially, and the
   * node acts only on what the Secret contains.
   */
  #scheduleUrgentRead(nowMs: number): void {
    const { members } = this.#deps;
    if (members.caKey !== this.#caKey) {
      this.#caKey = members.caKey;
      this.#urgentReads = 0;
      this.#isUrgentReadScheduled = false;
      this.#nextConnectionCheckMs = 0;
    } else if (nowMs >= this.#nextConnectionCheckMs) {
      this.#nextConnectionCheckMs = nowMs + CONNECTION_CHECK_INTERVAL_MS;
      this.#isRefusedByPeers = members.connectionSummary().hasMetOtherCaKey;
    }
    const isInSync = members.isAdmin && members.password() === this.#confirmedPassword;
    const hasNewPassword = !isInSync && this.#urgentReads === 0;
    if (members.isAdmin && !this.#isRefusedByPeers && !hasNewPassword) {
      if (isInSync) this.#urgentReads = 0;
    } else if (!this.#isUrgentReadScheduled) {
      this.#isUrgentReadScheduled = true;
      this.#nextReadMs = Math.min(this.#nextReadMs, nowMs + this.#urgentDelayMs());
      this.#urgentReads++;
    }
  }

  #urgentDelayMs(): number {
    const { nodeCount, env } = this.#deps;
    const { perNodeMs, minMs } = URGENT_READ_WINDOW;
    const windowMs = Math.max(minMs, perNodeMs * nodeCount());
    const factor = Math.min(2 ** this.#urgentReads, MAX_BACKOFF_FACTOR);
    return windowMs * (factor - 1 + env.random.float());
  }

  /**
   * Schedules the read that detects an emptied or restored Secret. Only admins can repair the
   * Secret, so the fewer admins there are, the more often each node reads it.
   */
  #scheduleRoutineRead(): void {
    const { members, nodeCount, env } = this.#deps;
    const readers = Math.max(1, Math.min(nodeCount(), members.adminCount()));
    const delayMs = ROUTINE_READ_INTERVAL_MS * readers * 2 * env.random.float();
    const nowMs = env.clock.nowMs();
    const awaitedMs = this.#awaited?.untilMs ?? Infinity;
    // If the wait is already over, the last read has failed.
    const retryMs = awaitedMs > nowMs ? awaitedMs : nowMs + ROUTINE_READ_INTERVAL_MS;
    this.#nextReadMs = Math.min(nowMs + delayMs, retryMs);
    this.#isUrgentReadScheduled = false;
  }

  #exclusively(operation: () => Promise<void>): Promise<void> {
    const result = this.#queue.then(operation);
    this.#queue = result.catch(() => {});
    return result;
  }
}

export const rotationError = (reason: string): RequestError =>
  new RequestError('password-secret', `cannot change the network password: ${reason}`, 409);
