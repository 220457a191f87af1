/**
 * Finds the API server's address and the pod's service account credentials. Tests can override the
 * address with KUBE_API and the credentials directory with KUBE_CREDENTIALS. Tokens rotate, so they
 * are read again for each request.
 * Source: Kubernetes, "Accessing the API from a pod".
 */
import { existsSync, readFileSync } from 'node:fs';
import { errorText, WeaveError } from '../../../lib/core/errors.js';
import { formatEndpoint, parseIpOrNull } from '../../../lib/core/ip.js';

export interface ApiServerConnectionConfig {
  readonly server: URL;
  /**
   * Reads the current CA certificate in PEM format. Returns undefined to use Node's default trust
   * store.
   */
  readonly ca: () => string | undefined;
  /**
   * Reads the current bearer token, or returns null if none is configured. Throws if the token file
   * is unreadable.
   */
  readonly token: () => string | null;
}

/** The directory in which the kubelet mounts the service account's `token` and `ca.crt` files. */
const SERVICE_ACCOUNT_DIRECTORY = '/var/run/secrets/kubernetes.io/serviceaccount';

/**
 * Determines the API server's address and credentials from environment variables.
 * @throws {WeaveError} `api-access` if the address is not set.
 */
export function loadApiServerConnectionConfig(
  env: Readonly<Record<string, string | undefined>>,
): ApiServerConnectionConfig {
  const { KUBE_API, KUBE_CREDENTIALS, KUBERNETES_SERVICE_HOST: host = '' } = env;
  if (KUBE_API) {
    const account = KUBE_CREDENTIALS ? loadServiceAccount(KUBE_CREDENTIALS) : null;
    return {
      server: new URL(KUBE_API),
      ...(account ?? { ca: () => undefined, token: () => null }),
    };
  }
  if (host === '') {
    throw new WeaveError(
      'api-access',
      'cannot find the Kubernetes API server: KUBERNETES_SERVICE_HOST is not set (is this process running in a pod?)',
    );
  }
  const port = env['KUBERNETES_SERVICE_PORT'] ?? '443';
  const ip = parseIpOrNull(host);
  const hostPort = ip === null ? `${host}:${port}` : formatEndpoint({ ip, port: Number(port) });
  const server = new URL(`https://${hostPort}`);
  return { server, ...loadServiceAccount(SERVICE_ACCOUNT_DIRECTORY) };
}

function loadServiceAccount(directory: string): Pick<ApiServerConnectionConfig, 'ca' | 'token'> {
  return {
    ca: () => (existsSync(`${directory}/ca.crt`) ? read(`${directory}/ca.crt`) : undefined),
    token: () => read(`${directory}/token`).trim(),
  };
}

function read(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    throw new WeaveError('api-access', `cannot read ${path}: ${errorText(error)}`);
  }
}
