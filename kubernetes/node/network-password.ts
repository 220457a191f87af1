/**
 * Chooses the network password that a cluster's routers share. The manifest creates an empty
 * Secret, the first node fills it, and the other nodes read it. The administrator therefore does
 * not have to choose a password. Nodes also don't need permission to create Secrets, a permission
 * that would let them impersonate any service account.
 *
 * An empty Secret is not filled in two cases:
 *
 * - The cluster record lists nodes and is not marked as encrypted. This means that the cluster has
 *   been running without a password, which Weave Net 2 allowed. Enabling encryption on one node at
 *   a time would partition the mesh, so the router only logs a warning.
 * - Routers are already running with a password. This means that the Secret has been reset to the
 *   empty one in the manifest, for example by `kubectl replace`, `helm upgrade --force` or Argo
 *   CD's `Replace=true`. A new password would cut this node off, so the node waits for a running
 *   node to restore the Secret.
 */
import { WeaveError } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

export interface StoredPassword {
  /** The password, or null if the Secret is empty. */
  readonly password: string | null;
}

export interface PasswordDeps {
  /** Reads the Secret. Returns null if it does not exist. */
  readonly read: () => Promise<StoredPassword | null>;
  /**
   * Writes the password to the Secret. Returns false if the Secret has changed since it was read.
   */
  readonly write: (password: string) => Promise<boolean>;
  /**
   * Reports whether the cluster already runs without encryption. That is the case if the
   * `weave-net` ConfigMap lists nodes but is not marked as encrypted.
   */
  readonly isClusterUnencrypted: () => Promise<boolean>;
  /** Reports whether any of the cluster's routers is currently running with a password. */
  readonly isEncryptedRouterRunning: () => Promise<boolean>;
  /** Generates a password from 32 cryptographically random bytes. */
  readonly generate: () => string;
}

export type ClusterPasswordOrigin = 'stored' | 'generated' | 'none';

/**
 * Reads the network password from the Secret, generating it if necessary. The password is empty if
 * the cluster runs unencrypted.
 * @throws {WeaveError} `password-secret-missing`, `password-secret-invalid`,
 *   `password-secret-emptied`, or an API server error. The caller should retry.
 */
export async function loadOrGeneratePassword(
  deps: PasswordDeps,
): Promise<{ readonly password: string; readonly source: ClusterPasswordOrigin }> {
  for (;;) {
    const stored = await deps.read();
    if (stored === null) {
      throw new WeaveError(
        'password-secret-missing',
        'the network password Secret does not exist; apply the manifest again, or create the Secret',
      );
    }
    if (stored.password !== null) {
      checkText(stored.password);
      return { password: stored.password, source: 'stored' };
    }
    if (await deps.isClusterUnencrypted()) return { password: '', source: 'none' };
    if (await deps.isEncryptedRouterRunning()) {
      throw new WeaveError(
        'password-secret-emptied',
        'the network password Secret was emptied while other routers are using a password; waiting for one of them to restore it',
      );
    }
    const password = deps.generate();
    if (await deps.write(password)) return { password, source: 'generated' };
  }
}

/**
 * Checks that the password is UTF-8 text without NUL bytes. The password is passed to the router in
 * an environment variable, so a NUL byte would truncate it.
 * @throws {WeaveError} `password-secret-invalid`
 */
function checkText(password: string): void {
  if (!/[\0\ufffd]/.test(password)) return;
  throw new WeaveError(
    'password-secret-invalid',
    'the network password Secret is not valid UTF-8 text; store a text password, such as the output of "openssl rand -base64 24"',
  );
}

/**
 * The state of the Kubernetes Secret that stores the network password. `current` means that it
 * needs no update, `old` means that it contains a superseded password, and `empty` means that it
 * contains no password.
 */
export type PasswordSecretState = 'current' | 'old' | 'empty';

export interface PasswordSecretMaintenanceDeps {
  /** Reads the state of the Secret. Returns null if it does not exist. */
  readonly readState: () => Promise<PasswordSecretState | null>;
  /**
   * Writes the current password to the Secret. Returns false if the Secret has changed since it was
   * read.
   */
  readonly store: () => Promise<boolean>;
  /** Returns the number of nodes that poll the password Secret. */
  readonly nodes: () => number;
  /** Returns a random number in [0, 1). */
  readonly random: () => number;
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
}

/**
 * The average interval between reads of the password Secret across the whole cluster. Each node
 * multiplies this by the number of nodes, so the load on the API server does not grow with the
 * cluster.
 */
const POLL_INTERVAL_MS = 10_000;

/**
 * Polls the Kubernetes Secret that stores the network password, and rewrites it if the password is
 * outdated or has been erased. The loop ends only when `deps.sleep` rejects.
 */
export async function maintainPasswordSecret(deps: PasswordSecretMaintenanceDeps): Promise<never> {
  const { readState: readSecretState, store, nodes, random, log, sleep } = deps;
  // Make the first poll happen soon, even in a large cluster, by starting with `pollers` set to 1.
  // This node can restore an erased Secret only after it has seen the current password in that
  // Secret at least once.
  for (let [wasStored, pollers] = [false, 1]; ; pollers = Math.max(1, nodes())) {
    // Add jitter so that nodes that started together don't poll together.
    await sleep(POLL_INTERVAL_MS * pollers * 2 * random());
    try {
      const state = await readSecretState();
      wasStored ||= state === 'current';
      if ((state === 'old' || (state === 'empty' && wasStored)) && (await store())) {
        log.info('stored the current network password in its Secret', { before: state });
      }
    } catch {
      // Try again at the next poll. An API server outage is reported elsewhere.
    }
  }
}
