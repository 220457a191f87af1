/**
 * Which password the routers of a cluster share. The manifest brings an empty secret; the first
 * node fills it, and the others take what is there. So a cluster has a password without anybody
 * having to choose one, and no node needs the right to create secrets, which would be that to every
 * account.
 *
 * A cluster whose nodes are in its record but whose secret is empty has been running without a
 * password, as with Weave Net 2. Its nodes would lose each other one by one if some had one, so it
 * stays as it is, with a warning, until somebody sets the password for all. The record also tells
 * if they had one: then the product was removed and is installed again, with a new secret.
 *
 * Or the nodes run, and somebody has replaced the secret by that of the manifest, as `kubectl
 * replace`, `helm upgrade --force` and Argo CD's `Replace=true` do. With another password the next
 * node that starts would be cut off from them. So it waits, and one of them stores theirs again.
 */
import { WeaveError } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

export interface StoredPassword {
  /** null: the secret is empty. */
  readonly password: string | null;
}

export interface PasswordDeps {
  /** @returns null if the secret does not exist. */
  readonly read: () => Promise<StoredPassword | null>;
  /** @returns false if somebody else has written since it was read. */
  readonly write: (password: string) => Promise<boolean>;
  /** Whether nodes are in the cluster's record that have never had a password. */
  readonly runsWithout: () => Promise<boolean>;
  /** Whether routers of the cluster run now, with a password. */
  readonly runsWith: () => Promise<boolean>;
  /** 32 bytes that nobody can guess, as text. */
  readonly generate: () => string;
}

export type PasswordSource = 'stored' | 'generated' | 'none';

/**
 * @returns an empty password for a cluster that runs without one.
 * @throws {WeaveError} `password-secret-missing`, `password-secret-invalid`,
 *   `password-secret-emptied`, or what the API server says: try again.
 */
export async function findPassword(
  deps: PasswordDeps,
): Promise<{ readonly password: string; readonly source: PasswordSource }> {
  for (;;) {
    const stored = await deps.read();
    if (stored === null) {
      throw new WeaveError(
        'password-secret-missing',
        'the secret that holds the password of the mesh does not exist: apply the manifest again, ' +
          'or create the secret',
      );
    }
    if (stored.password !== null) {
      checkText(stored.password);
      return { password: stored.password, source: 'stored' };
    }
    if (await deps.runsWithout()) return { password: '', source: 'none' };
    if (await deps.runsWith()) {
      throw new WeaveError(
        'password-secret-emptied',
        'the secret that holds the password of the mesh was emptied, while other routers ' +
          'have one: they will store it again',
      );
    }
    const password = deps.generate();
    if (await deps.write(password)) return { password, source: 'generated' };
  }
}

/**
 * The router gets it in a variable, which ends at a zero byte: random bytes that begin with one
 * would be no password at all.
 * @throws {WeaveError} `password-secret-invalid`
 */
function checkText(password: string): void {
  if (!/[\0\ufffd]/.test(password)) return;
  throw new WeaveError(
    'password-secret-invalid',
    'the secret that holds the password of the mesh is no text in UTF-8, but random bytes or text in ' +
      'another encoding: store a text, such as the output of "openssl rand -base64 24"',
  );
}

/** `old`: it has a password that a newer one has replaced. */
export type SecretState = 'current' | 'old' | 'empty';

export interface PasswordKeeperDeps {
  /** @returns null if there is no secret. */
  readonly look: () => Promise<SecretState | null>;
  /** @returns false if somebody else has written since. */
  readonly store: () => Promise<boolean>;
  /** How many look. */
  readonly nodes: () => number;
  /** 0 ≤ value < 1. */
  readonly random: () => number;
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
}

/** One of all nodes looks so often. */
const LOOK_MS = 10_000;

/** Keeps the newest password in the secret. Goes on until the program ends. */
export async function keepPassword(deps: PasswordKeeperDeps): Promise<never> {
  const { look, store, nodes, random, log, sleep } = deps;
  // Each looks once soon after its start, as nobody stores what he has not seen there.
  for (let [wasStored, looking] = [false, 1]; ; looking = Math.max(1, nodes())) {
    // Nodes that have started together do not pause together.
    await sleep(LOOK_MS * looking * 2 * random());
    try {
      const state = await look();
      wasStored ||= state === 'current';
      if ((state === 'old' || (state === 'empty' && wasStored)) && (await store())) {
        log.info('stored the newest password of the mesh in its secret', { before: state });
      }
    } catch {
      // The absence of the API server is told elsewhere, and there is time.
    }
  }
}
