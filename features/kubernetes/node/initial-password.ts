/**
 * Chooses the network password with which the router starts. The manifest creates an empty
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
 * - The cluster already has a network. This means that the Secret has been reset to the empty one
 *   in the manifest, for example by `kubectl replace`, `helm upgrade --force` or Argo CD's
 *   `Replace=true`. A new password would cut this node off, so the node waits for another node to
 *   restore the Secret.
 */

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { hasStoredMembership } from '../../../lib/api/join/io/join-files.ts';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { errorFields, WeaveError } from '../../../lib/core/errors.ts';
import { sh } from '../../../lib/core/shell.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import type { PasswordSecret } from '../options.ts';
import { adviseStartingOver, decodeClusterRecord, isFoundingOpen } from './cluster-record.ts';
import type { NodeContext } from './context.ts';

const RETRY_MS = 2_000;

/** What the router starts with. */
type InitialPassword =
  | {
      readonly kind: 'password';
      readonly password: string;
      readonly source: 'local' | 'stored' | 'generated';
    }
  | { readonly kind: 'unencrypted' }
  /** The router is a member already, and needs no password to start. */
  | { readonly kind: 'saved-credentials' };

/** What this node's router has done before. */
type History = 'nothing' | 'ran-unencrypted' | 'was-member';

const UNENCRYPTED = { kind: 'unencrypted' } as const;

/** Tells a missing password from an empty one, which may stand for an unencrypted network. */
function classify(password: string | null | undefined) {
  if (password === null || password === undefined) return { kind: 'absent' } as const;
  if (password === '') return { kind: 'empty' } as const;
  return { kind: 'password', password, source: 'local' } as const;
}

function readHistory(dbPrefix: string): History {
  if (hasStoredMembership(dbPrefix)) return 'was-member';
  return existsSync(dbPrefix + StateFileName.router) ? 'ran-unencrypted' : 'nothing';
}

/**
 * Returns the network password from the cache, the environment or the Kubernetes Secret, in that
 * order. Reading the Secret is retried until it succeeds.
 * @param wasReady Whether this pod was ready before its router restarted. If not, the cached
 *   password may be the cause, and is ignored.
 */
export async function waitForNetworkPassword(
  context: NodeContext,
  wasReady: boolean,
): Promise<InitialPassword> {
  const { api, passwordCache, readinessFile } = context;
  const { log } = context.env;
  const cached = classify(wasReady ? passwordCache.read() : null);
  if (cached.kind === 'password') return cached;
  const configured = classify(context.processEnv['WEAVE_PASSWORD']);
  if (configured.kind === 'password') return configured;
  const secret = context.kubernetes.passwordSecret;
  if (secret === null) {
    if (configured.kind === 'absent') {
      log.warn(
        'this node has no password; its traffic is unencrypted and any host can join the network',
      );
    }
    return UNENCRYPTED;
  }
  const history = readHistory(context.config.dbPrefix);
  if (history === 'was-member') {
    log.info("the Secret supplied no password; using this node's saved credentials");
    return { kind: 'saved-credentials' };
  }
  if (cached.kind === 'empty') return UNENCRYPTED;
  if (configured.kind === 'empty' && history === 'ran-unencrypted') return UNENCRYPTED;
  for (let last = ''; ; await sleep(RETRY_MS)) {
    try {
      // In an encrypted cluster, an empty password means that the Secret has been emptied.
      if (configured.kind === 'empty' && !decodeClusterRecord(await api.peekRecord()).isEncrypted)
        return UNENCRYPTED;
      const found = await loadOrGeneratePassword(context, secret, history);
      if (found.kind === 'password')
        log.info('using the network password from the Secret', { source: found.source });
      else log.warn('this cluster has no network password; see docs/migration.md to set one');
      await passwordCache.write(found.kind === 'password' ? found.password : '');
      return found;
    } catch (error) {
      const fields = errorFields(error);
      if (fields.error !== last) log.warn('waiting for the network password', fields);
      last = fields.error;
      readinessFile.write(fields.error);
    }
  }
}

/** Returns the advice for a deleted Secret. `uninstall.sh` finds the Secret by its label. */
export const adviseRecreatingSecret = ({ namespace, name }: PasswordSecret): string =>
  sh`run 'kubectl -n ${namespace} create secret generic ${name} && kubectl -n ${namespace} label secret ${name} name=weave-net', and a node will store the password in it`;

/**
 * Reads the network password from the Secret, generating it if necessary.
 * @throws {WeaveError} `password-secret-missing`, `password-secret-invalid`,
 *   `password-secret-emptied`, or an API server error. The caller should retry.
 */
export async function loadOrGeneratePassword(
  context: NodeContext,
  secret: PasswordSecret,
  history: History,
  generate = generateNetworkPassword,
): Promise<InitialPassword> {
  const { api, identity } = context;
  const isClusterUnencrypted = async (): Promise<boolean> => {
    const { peers, isEncrypted } = decodeClusterRecord(await api.peekRecord());
    return peers.length > 0 && !isEncrypted;
  };
  for (;;) {
    const stored = await api.readPassword(secret);
    if (stored === null) {
      if (history === 'ran-unencrypted' && (await isClusterUnencrypted())) return UNENCRYPTED;
      throw new WeaveError(
        'password-secret-missing',
        `the network password Secret does not exist; ${adviseRecreatingSecret(secret)}`,
      );
    }
    const entry = classify(stored.password);
    if (entry.kind === 'password') {
      checkText(entry.password);
      return { ...entry, source: 'stored' };
    }
    if (entry.kind === 'absent' && stored.keys?.length) {
      throw new WeaveError(
        'password-secret-invalid',
        `the network password Secret has no key "${secret.key}", only ${stored.keys.join(', ')}; correct the key in Helm's passwordSecret.key, or in PASSWORD_SECRET and WEAVE_PASSWORD`,
      );
    }
    if (await isClusterUnencrypted()) return UNENCRYPTED;
    const annotations = await identity.createRecord();
    if (!isFoundingOpen(annotations)) {
      throw new WeaveError(
        'password-secret-emptied',
        `the network password Secret is empty, but Weave Net has run in this cluster; waiting for another node to restore it. ${adviseStartingOver(annotations)}`,
      );
    }
    const password = generate(systemRandom);
    if (await api.writePassword(secret, password))
      return { kind: 'password', password, source: 'generated' };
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
