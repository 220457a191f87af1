/** Provides the network password with which this node's router starts. */

import { existsSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { StateFileName } from '../../../lib/api/host-resource-names.js';
import { hasStoredMembership } from '../../../lib/api/join/io/pending-join.js';
import type { RouterClient } from '../../../lib/api/router-client.js';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.js';
import { errorCode, errorText } from '../../../lib/core/errors.js';
import { replaceFile } from '../../../lib/core/io/replace-file.js';
import type { Logger } from '../../../lib/core/log.js';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.js';
import { systemRandom } from '../../../lib/sys/random.js';
import type { PasswordSecret } from '../options.js';
import type { ClusterApi } from './cluster-api.js';
import { decodeClusterRecord } from './cluster-record.js';
import { loadOrGeneratePassword } from './load-or-generate-password.js';
import type { ReadinessFile } from './readiness-file.js';

/**
 * The path at which the network password is cached, in the pod's memory-backed volume. The cache
 * lets the router restart while the API server is down. It also takes precedence over the pod's
 * environment, which can hold a retired password, or a new one whose snapshot has not arrived.
 */
const CACHE_PATH = '/run/ready/password';
const RETRY_MS = 2_000;
const CONNECT_TIMEOUT_MS = 1_000;
/** Maximum number of nodes to probe when checking whether any router is running. */
const MAX_PROBED_NODES = 20;

export interface PasswordSecretContext {
  readonly secret: PasswordSecret | null;
  readonly api: Pick<ClusterApi, 'peekRecord' | 'readPassword' | 'writePassword'>;
  /** Returns the addresses of the other nodes, or null if they are unknown. */
  readonly nodes: () => Promise<readonly string[] | null>;
  /**
   * A client for the router in the previous Weave Net pod, which may still be running on this node
   * during a rolling update.
   */
  readonly runningRouter: Pick<RouterClient, 'isRunning'>;
  readonly dbPrefix: string;
  readonly readinessFile: Pick<ReadinessFile, 'write'>;
  readonly log: Logger;
}

/**
 * Returns the network password from the cache, the environment or the Kubernetes Secret, in that
 * order. Reading the Secret is retried until it succeeds. Returns an empty string if the network is
 * unencrypted, and undefined if the router is to use the credentials in its saved state.
 * @param configured The value of WEAVE_PASSWORD, if that variable is set.
 * @param wasReady Whether this pod was ready before its router restarted. If not, the cached
 *   password may be the cause, and is ignored.
 */
export async function waitForNetworkPassword(
  context: PasswordSecretContext,
  configured: string | undefined,
  wasReady: boolean,
): Promise<string | undefined> {
  const cached = wasReady && existsSync(CACHE_PATH) ? readFileSync(CACHE_PATH, 'utf8') : null;
  const { secret, api, dbPrefix, readinessFile, log } = context;
  if (cached || configured) return cached || configured;
  if (secret === null) {
    if (configured === undefined) {
      log.warn(
        'this node has no password; its traffic is unencrypted and any host can join the network',
      );
    }
    return '';
  }
  if (hasStoredMembership(dbPrefix)) {
    log.info("the Secret supplied no password; using this node's saved credentials");
    return undefined;
  }
  const hasRunUnencrypted = existsSync(dbPrefix + StateFileName.router);
  if (cached === '' || (configured === '' && hasRunUnencrypted)) return '';
  const record = async () => decodeClusterRecord(await api.peekRecord());
  for (let last = ''; ; await sleep(RETRY_MS)) {
    try {
      // In an encrypted cluster, an empty password means that the Secret has been emptied.
      if (configured === '' && !(await record()).isEncrypted) return '';
      const { password, source } = await loadOrGeneratePassword({
        secret,
        hasRunUnencrypted,
        read: () => api.readPassword(secret),
        write: (text) => api.writePassword(secret, text),
        isClusterUnencrypted: async () => {
          const { peers, isEncrypted } = await record();
          return peers.length > 0 && !isEncrypted;
        },
        isPasswordInUse: async () => (await record()).isEncrypted || (await anyRouterRuns(context)),
        generate: () => generateNetworkPassword(systemRandom),
      });
      if (source === 'none') {
        log.warn('this cluster has no network password; see docs/guides/migration.md to set one');
      } else log.info('using the network password from the Secret', { source });
      await cachePassword(password);
      return password;
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      if (fields.error !== last) log.warn('waiting for the network password', fields);
      last = fields.error;
      readinessFile.write(fields.error);
    }
  }
}

/** Returns whether an earlier router in this pod has found its password in the Secret. */
export const hasCachedPassword = (): boolean => existsSync(CACHE_PATH);

/** Saves the password for the next start. Errors are ignored, because the cache is optional. */
export async function cachePassword(password: string): Promise<void> {
  await replaceFile(CACHE_PATH, Buffer.from(password), 0o600).catch(() => {});
}

async function anyRouterRuns({ nodes, runningRouter }: PasswordSecretContext): Promise<boolean> {
  if (await runningRouter.isRunning()) return true;
  const addresses = await nodes();
  if (addresses === null) throw new Error('the API server has not listed the nodes');
  const probes = addresses.slice(0, MAX_PROBED_NODES).map((node) => acceptsConnections(node));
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
