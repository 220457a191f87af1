/** Keeps the network password in sync between the cluster's Secret and this node's router. */

import { existsSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { RouterClient } from '../../api/router-client.js';
import { errorCode, errorText } from '../../core/errors.js';
import { replaceFile } from '../../core/io/replace-file.js';
import type { Logger } from '../../core/log.js';
import { DEFAULT_MESH_PORT } from '../../core/ports.js';
import { systemRandom } from '../../sys/random.js';
import type { PasswordSecret } from '../options.js';
import type { ClusterApi } from './cluster-api.js';
import { decodeClusterRecord } from './cluster-record.js';
import { loadOrGeneratePassword, maintainPasswordSecret } from './network-password.js';
import type { RouterMembershipOperations } from './router-interface.js';

/**
 * The path at which the network password is cached, in the pod's memory-backed volume. The cache
 * lets the router restart while the API server is down. It is needed by pods that started before
 * the password Secret was filled, because they don't have the password in their environment.
 */
const CACHE_PATH = '/run/ready/password';
const RETRY_MS = 2_000;
/** How long to wait for another node to restore the password Secret. */
const RESTORE_TIMEOUT_MS = 300_000;
const CONNECT_TIMEOUT_MS = 1_000;
/** Maximum number of nodes to probe when checking whether any router is running. */
const MAX_PROBED_NODES = 20;

export interface PasswordSecretContext {
  readonly secret: PasswordSecret | null;
  readonly api: ClusterApi;
  /** Returns the addresses of the other nodes, or null if they are unknown. */
  readonly nodes: () => Promise<readonly string[] | null>;
  /**
   * A client for the router in the previous Weave Net pod, which may still be running on this node
   * during a rolling update.
   */
  readonly running: RouterClient;
  readonly log: Logger;
}

/**
 * Fetches the network password from the Kubernetes Secret, retrying until it succeeds. Returns an
 * empty string if the network is unencrypted.
 * @param wasReady Whether this pod was ready before its container restarted. If so, the password
 *   that it cached is used instead.
 */
export async function waitForNetworkPassword(
  context: PasswordSecretContext,
  wasReady: boolean,
): Promise<string> {
  const { secret, api, log } = context;
  if (secret === null) {
    log.warn(
      'this node has no password; its traffic is unencrypted and any host can join the network',
    );
    return '';
  }
  if (wasReady && existsSync(CACHE_PATH)) return readFileSync(CACHE_PATH, 'utf8');
  const record = async () => decodeClusterRecord((await api.readRecord())?.annotations ?? {});
  const startedMs = performance.now();
  for (let last = ''; ; await sleep(RETRY_MS)) {
    try {
      const { password, source } = await loadOrGeneratePassword({
        read: () => api.readPassword(secret),
        write: (text) => api.writePassword(secret, text),
        isClusterUnencrypted: async () => {
          const { peers, isEncrypted } = await record();
          return peers.length > 0 && !isEncrypted;
        },
        isEncryptedRouterRunning: async () =>
          performance.now() - startedMs < RESTORE_TIMEOUT_MS &&
          (await record()).isEncrypted &&
          (await anyRouterRuns(context)),
        generate: () => Buffer.from(systemRandom.bytes(32)).toString('base64url'),
      });
      if (source === 'none') {
        log.warn('this cluster has no network password; see docs/migration.md to set one');
      } else log.info('using the network password from the Secret', { source });
      // Caching is best-effort. Without the file, the next start reads the Secret again.
      await replaceFile(CACHE_PATH, Buffer.from(password), 0o600).catch(() => {});
      return password;
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      if (fields.error !== last) log.warn('waiting for the network password', fields);
      last = fields.error;
    }
  }
}

/**
 * Keeps the Kubernetes Secret up to date with the router's current network password. The loop runs
 * until the `sleep` callback rejects.
 * @param count Returns the number of nodes in the cluster, which determines how often to poll.
 */
export async function syncPasswordSecret(
  members: RouterMembershipOperations | null,
  { secret, api, log }: PasswordSecretContext,
  count: () => number,
  sleep: (ms: number) => Promise<void>,
): Promise<void> {
  if (secret === null || members === null) return;
  const isOld = (text: string): boolean =>
    text !== members.password() && members.isKnownPassword(text);
  await maintainPasswordSecret({
    readState: () => api.passwordState(secret, isOld),
    store: () => api.writePassword(secret, members.password()),
    nodes: count,
    random: () => systemRandom.float(),
    log,
    sleep,
  });
}

/**
 * Reports whether restarting with the password from the Kubernetes Secret would let this node
 * rejoin the network. That is the case if other peers reject this node and the Secret contains a
 * password that this node has never had. A node can end up in this state if it was removed by
 * mistake or was offline for a long time.
 */
export async function canRejoinWithNewPassword(
  members: RouterMembershipOperations,
  { secret, api }: Pick<PasswordSecretContext, 'secret' | 'api'>,
): Promise<boolean> {
  if (secret === null || !members.isExcluded()) return false;
  const text = (await api.readPassword(secret))?.password ?? null;
  return text !== null && !members.isKnownPassword(text);
}

async function anyRouterRuns({ nodes, running }: PasswordSecretContext): Promise<boolean> {
  if (await running.isRunning()) return true;
  const probes = ((await nodes()) ?? [])
    .slice(0, MAX_PROBED_NODES)
    .map((node) => acceptsConnections(node));
  return (await Promise.all(probes)).includes(true);
}

/**
 * Returns whether a node accepts TCP connections on the router's port.
 * @param address An IPv4 address, or an IPv6 address in brackets, as in a list of peers.
 */
export function acceptsConnections(address: string, port = DEFAULT_MESH_PORT): Promise<boolean> {
  const host = address.replace(/^\[(.*)\]$/, '$1');
  return new Promise((resolve) => {
    const socket = connect({ host, port, timeout: CONNECT_TIMEOUT_MS });
    const end = (isUp: boolean): void => {
      socket.destroy();
      resolve(isUp);
    };
    socket.once('connect', () => end(true));
    socket.once('timeout', () => end(false));
    socket.once('error', () => end(false));
  });
}
