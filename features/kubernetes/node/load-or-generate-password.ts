/**
 * Chooses the network password that a cluster's routers share. The manifest creates an empty
 * Secret, the first node fills it, and the other nodes read it. The administrator therefore does
 * not have to choose a password. Nodes also don't need permission to create Secrets, a permission
 * that would let them impersonate any service account.
 *
 * An empty Secret is not filled in these cases:
 *
 * - The Secret has other keys, so the name of the password's key is probably wrong.
 * - The `weave-net` ConfigMap lists nodes and is not marked as encrypted. This means that the
 *   cluster has been running without a password, which Weave Net 2 allowed. Enabling encryption on
 *   one node at a time would partition the mesh, so the router only logs a warning.
 * - The cluster already has a password. This means that the Secret has been reset to the empty one
 *   in the manifest, for example by `kubectl replace`, `helm upgrade --force` or Argo CD's
 *   `Replace=true`. A new password would cut this node off, so the node waits for another node to
 *   restore the Secret.
 */
import { WeaveError } from '../../../lib/core/errors.js';
import type { PasswordSecret } from '../options.js';

/** Returns the advice for a deleted Secret. `uninstall.sh` finds the Secret by its label. */
export const adviseRecreatingSecret = ({
  namespace,
  name,
}: Pick<PasswordSecret, 'namespace' | 'name'>): string =>
  `run 'kubectl -n ${namespace} create secret generic ${name} && kubectl -n ${namespace} label secret ${name} name=weave-net', and a node will store the password in it`;

/**
 * Metadata about a password rotation. It is written to the Kubernetes Secret in the same update as
 * the new password.
 */
export interface RotationNote {
  /**
   * The CA key that the rotation replaces, or null if the old CA key does not sign the new one. If
   * this field is set, the note is deleted from the Secret once the rotation's membership snapshot
   * has been published.
   */
  readonly previousCaKey: string | null;
  /** The names of the peers that are removed from the network as part of the password rotation. */
  readonly removedPeers: readonly string[];
}

export interface StoredPassword {
  /** The password, or null if the Secret has no entry for it. */
  readonly password: string | null;
  readonly rotation: RotationNote | null;
  /** The names of all entries in the Secret. */
  readonly keys?: readonly string[];
}

export interface PasswordDeps {
  readonly secret: PasswordSecret;
  /** Whether this node's router has run before, without a password. */
  readonly hasRunUnencrypted: boolean;
  /** Reads the Secret. Returns null if it does not exist. */
  readonly read: () => Promise<Omit<StoredPassword, 'rotation'> | null>;
  /**
   * Writes the password to the Secret. Returns false if the Secret has changed since it was read.
   */
  readonly write: (password: string) => Promise<boolean>;
  /**
   * Reports whether the cluster already runs without encryption. That is the case if the
   * `weave-net` ConfigMap lists nodes but is not marked as encrypted.
   */
  readonly isClusterUnencrypted: () => Promise<boolean>;
  /** Reports whether the ConfigMap is marked as encrypted, or any router is running. */
  readonly isPasswordInUse: () => Promise<boolean>;
  /** Generates a random network password. */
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
      if (deps.hasRunUnencrypted && (await deps.isClusterUnencrypted()))
        return { password: '', source: 'none' };
      throw new WeaveError(
        'password-secret-missing',
        `the network password Secret does not exist; ${adviseRecreatingSecret(deps.secret)}`,
      );
    }
    if (stored.password !== null && stored.password !== '') {
      checkText(stored.password);
      return { password: stored.password, source: 'stored' };
    }
    if (stored.password === null && stored.keys?.length) {
      throw new WeaveError(
        'password-secret-invalid',
        `the network password Secret has no key "${deps.secret.key}", only ${stored.keys.join(', ')}; correct the key in Helm's passwordSecret.key, or in PASSWORD_SECRET and WEAVE_PASSWORD`,
      );
    }
    if (await deps.isClusterUnencrypted()) return { password: '', source: 'none' };
    if (await deps.isPasswordInUse()) {
      throw new WeaveError(
        'password-secret-emptied',
        "the network password Secret is empty, but the cluster has a password; waiting for another node to restore it. If none does, run 'weave doctor' on another node. If no other node is left, run 'kubectl -n kube-system delete configmap weave-net' to start a new network",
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
