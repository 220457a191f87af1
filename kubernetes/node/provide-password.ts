/** The password of the mesh, on its way between the secret of the cluster and this node's router. */

import { existsSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { RouterClient } from '../../api/router-client.js';
import { errorCode, errorText } from '../../core/errors.js';
import { replaceFile } from '../../core/io/replace-file.js';
import type { Logger } from '../../core/log.js';
import { BASE_PORT } from '../../core/ports.js';
import { systemRandom } from '../../sys/random.js';
import type { PasswordSecret } from '../options.js';
import type { ClusterApi } from './cluster-api.js';
import { readRecord } from './cluster-record.js';
import { findPassword, keepPassword } from './mesh-password.js';
import type { RouterMembers } from './router-interface.js';

/**
 * In the memory of the pod, as the kubelet keeps secrets. The pods that found a cluster have no
 * variable with the password, and must be able to start again while the API server is down.
 */
const KEPT_PATH = '/run/ready/password';
const RETRY_MS = 2_000;
/** So long a node waits for another one to store the password again. */
const KEEPER_LIMIT_MS = 300_000;
const CONNECT_LIMIT_MS = 1_000;
/** Enough to find one that runs. */
const MAX_CALLED = 20;

export interface PasswordContext {
  readonly secret: PasswordSecret | null;
  readonly api: ClusterApi;
  /** Addresses of the other nodes. */
  readonly nodes: () => Promise<readonly string[] | null>;
  /** That of another pod of this node, during an update. */
  readonly running: RouterClient;
  readonly log: Logger;
}

/**
 * Waits for the API server. @param wasReady a router of this pod was, so its password is right.
 * @returns empty: no encryption.
 */
export async function providePassword(
  context: PasswordContext,
  wasReady: boolean,
): Promise<string> {
  const { secret, api, log } = context;
  if (secret === null) {
    log.warn('this node has no password: its traffic is not encrypted, and others can join');
    return '';
  }
  if (wasReady && existsSync(KEPT_PATH)) return readFileSync(KEPT_PATH, 'utf8');
  const record = async () => readRecord((await api.readRecord())?.annotations ?? {});
  const startedMs = performance.now();
  for (let last = ''; ; await sleep(RETRY_MS)) {
    try {
      const { password, source } = await findPassword({
        read: () => api.readPassword(secret),
        write: (text) => api.writePassword(secret, text),
        runsWithout: async () => {
          const { peers, isEncrypted } = await record();
          return peers.length > 0 && !isEncrypted;
        },
        runsWith: async () =>
          performance.now() - startedMs < KEEPER_LIMIT_MS &&
          (await record()).isEncrypted &&
          (await anyRouterRuns(context)),
        generate: () => Buffer.from(systemRandom.bytes(32)).toString('base64url'),
      });
      if (source === 'none') {
        log.warn('the nodes of this cluster have no password; see docs/migration.md to set one');
      } else log.info('the password of the mesh comes from its secret', { source });
      // Without the file it is asked for again.
      await replaceFile(KEPT_PATH, Buffer.from(password), 0o600).catch(() => {});
      return password;
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      if (fields.error !== last) log.warn('waiting for the password of the mesh', fields);
      last = fields.error;
    }
  }
}

/** Goes on until `sleep` rejects. @param count how many nodes look. */
export async function watchPassword(
  members: RouterMembers | null,
  { secret, api, log }: PasswordContext,
  count: () => number,
  sleep: (ms: number) => Promise<void>,
): Promise<void> {
  if (secret === null || members === null) return;
  const isOld = (text: string): boolean => text !== members.password() && members.knows(text);
  await keepPassword({
    look: () => api.passwordState(secret, isOld),
    store: () => api.writePassword(secret, members.password()),
    nodes: count,
    random: () => systemRandom.float(),
    log,
    sleep,
  });
}

/**
 * Whether the others refuse this node, and the secret has a password that it doesn't know yet: it
 * was removed by mistake, or was off for long.
 */
export async function mayReturn(
  members: RouterMembers,
  { secret, api }: Pick<PasswordContext, 'secret' | 'api'>,
): Promise<boolean> {
  if (secret === null || !members.isLeftOut()) return false;
  const text = (await api.readPassword(secret))?.password ?? null;
  return text !== null && !members.knows(text);
}

async function anyRouterRuns({ nodes, running }: PasswordContext): Promise<boolean> {
  if (await running.isRunning()) return true;
  const calls = ((await nodes()) ?? []).slice(0, MAX_CALLED).map(answers);
  return (await Promise.all(calls)).includes(true);
}

function answers(host: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port: BASE_PORT, timeout: CONNECT_LIMIT_MS });
    const end = (isUp: boolean): void => {
      socket.destroy();
      resolve(isUp);
    };
    socket.once('connect', () => end(true));
    socket.once('timeout', () => end(false));
    socket.once('error', () => end(false));
  });
}
