/**
 * The files in this pod's private, memory-backed volume. The volume outlives the container, so the
 * pod's next process can read them.
 */

import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { PeriodicTask } from '../../../lib/core/io/periodic-task.ts';
import { replaceFile } from '../../../lib/core/io/replace-file.ts';
import { readTextIfExists, readTextOrNull } from '../../../lib/core/io/tolerant-read.ts';

/** Why the node is not ready while no router is running. */
export const ROUTER_STARTING = 'the router is starting';

/** The file that the readiness probe in the manifests reads. */
const READINESS_PATH = '/run/ready/weave';
const READY = 'ok';
const STANDBY = 'standby';
const WAS_READY = 'was-ready';
/**
 * How long the readiness file stays valid after it is written, in seconds. This is several times
 * the interval between writes.
 */
const VALID_S = 20;
const PASSWORD_PATH = '/run/ready/password';
const WATCHDOG_PATH = '/run/ready/watchdog';
const WATCHDOG_INTERVAL_MS = 2_000;

/**
 * Reports this pod's readiness to the kubelet through a file that is private to the pod. An HTTP or
 * TCP readiness probe would not work, because the old and the new pod both use the host's network
 * during an update. A broken new pod could make the old pod look unready, and the DaemonSet
 * controller would then delete the old pod.
 *
 * The file has four lines:
 *
 * 1. The expiry time, as host uptime in seconds, so that a hung router becomes unready.
 * 2. `ok`, or the reason why the pod is not ready.
 * 3. `standby` if another router has taken over.
 * 4. `was-ready` if the pod has ever been ready.
 */
export class ReadinessFile {
  readonly #path: string;
  #state: string;
  #isStandby: boolean;
  #wasReady: boolean;

  constructor(path = READINESS_PATH) {
    this.#path = path;
    const [, state = '', standby, wasReady] = (readTextOrNull(path) ?? '').split('\n');
    this.#state = state;
    this.#isStandby = standby === STANDBY;
    this.#wasReady = wasReady === WAS_READY;
  }

  /**
   * Whether the pod is ready. The initial value is read from the readiness file, which the previous
   * process in this pod may have written.
   */
  get isReady(): boolean {
    return this.#state === READY;
  }

  /**
   * Whether the pod has ever been ready. A restarted router cannot become ready without the API
   * server, although it carries the node's traffic.
   */
  get wasReady(): boolean {
    return this.#wasReady;
  }

  /** Whether another pod's router has taken over from this one. */
  get isStandby(): boolean {
    return this.#isStandby;
  }

  /**
   * Marks the pod as ready if `problem` is null, or as not ready otherwise. The text of `problem`
   * appears in the output of `kubectl describe pod`.
   */
  write(problem: string | null): void {
    this.#state = problem ?? READY;
    this.#wasReady ||= problem === null;
    this.#isStandby = false;
    this.refresh();
  }

  /**
   * Records that another pod's router has taken over this node, without changing this pod's
   * readiness. This pod must stay ready so that the DaemonSet controller doesn't delete it. This
   * pod can then take the node back if the new pod fails.
   */
  enterStandby(): void {
    this.#isStandby = true;
    this.refresh();
  }

  /**
   * Rewrites the file with a new expiry time. Write errors are ignored, because the next refresh
   * retries.
   */
  refresh(): void {
    const validUntil = Math.floor(uptimeSeconds()) + VALID_S;
    const lines = [validUntil, this.#state.replaceAll('\n', ' '), this.#isStandby ? STANDBY : ''];
    if (this.#wasReady) lines.push(WAS_READY);
    try {
      mkdirSync(dirname(this.#path), { recursive: true });
      // Replace the file atomically, so that the probe never finds it empty.
      writeFileSync(`${this.#path}.new`, `${lines.join('\n')}\n`);
      renameSync(`${this.#path}.new`, this.#path);
    } catch {
      // Ignoring the error is safe. The kubelet's readiness probe fails if the file is missing,
      // empty or expired.
    }
  }
}

const uptimeSeconds = (): number => Number.parseFloat(readFileSync('/proc/uptime', 'latin1'));

/**
 * Shows the watchdog in deploy/kubernetes/home/start-node.sh that this process is alive. The
 * watchdog creates an empty file every five seconds, and this process deletes it. If the volume is
 * unwritable, the file never exists, so a healthy router is not killed.
 */
export class WatchdogResponder {
  readonly #conditions = new Set<() => boolean>();

  /** Responds for the rest of the process's life, including startup waits and standby. */
  constructor(path = WATCHDOG_PATH) {
    new PeriodicTask(WATCHDOG_INTERVAL_MS, () => {
      if ([...this.#conditions].every((isAlive) => isAlive())) rmSync(path, { force: true });
    });
  }

  /**
   * Responds only while `isAlive` returns true, until the returned function is called. The
   * condition must not depend on any other process.
   */
  watch(isAlive: () => boolean): () => void {
    this.#conditions.add(isAlive);
    return () => this.#conditions.delete(isAlive);
  }
}

/**
 * Keeps the password from the Secret, so that the router can restart while the API server is down.
 * The cache also takes precedence over the pod's environment, which can hold a retired password, or
 * a new one whose snapshot has not arrived.
 */
export class PasswordCache {
  read(): string | null {
    return readTextIfExists(PASSWORD_PATH);
  }

  /** Saves the password for the next start. Errors are ignored, because the cache is optional. */
  async write(password: string): Promise<void> {
    await replaceFile(PASSWORD_PATH, password, 0o600).catch(() => {});
  }
}
