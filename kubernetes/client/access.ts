/**
 * Address and credentials of the API server, as the service account of a pod has them. Tests name
 * another server by KUBE_API, and by KUBE_CREDENTIALS the folder of an account, if it needs one.
 * Tokens rotate, so they are read again for each request.
 * Source: Kubernetes, "Accessing the API from a pod".
 */
import { existsSync, readFileSync } from 'node:fs';
import { errorText, WeaveError } from '../../core/errors.js';
import { formatEndpoint, toIp } from '../../core/ip.js';

export interface ApiAccess {
  readonly server: URL;
  /** PEM; rotates like the token. undefined: the certificate authorities that Node trusts. */
  readonly ca: () => string | undefined;
  /** null: no token. @throws if its file can't be read. */
  readonly token: () => string | null;
}

/** The kubelet mounts `token` and `ca.crt` of the pod's service account here. */
const ACCOUNT_FOLDER = '/var/run/secrets/kubernetes.io/serviceaccount';

/** @throws {WeaveError} `api-access`; the message says what is missing. */
export function findApiAccess(env: Readonly<Record<string, string | undefined>>): ApiAccess {
  const { KUBE_API, KUBE_CREDENTIALS, KUBERNETES_SERVICE_HOST: host = '' } = env;
  if (KUBE_API) {
    const account = KUBE_CREDENTIALS ? accountIn(KUBE_CREDENTIALS) : null;
    return {
      server: new URL(KUBE_API),
      ...(account ?? { ca: () => undefined, token: () => null }),
    };
  }
  if (host === '') {
    throw new WeaveError(
      'api-access',
      'the API server is unknown: KUBERNETES_SERVICE_HOST is not set, as it is in each pod',
    );
  }
  const port = env['KUBERNETES_SERVICE_PORT'] ?? '443';
  const ip = toIp(host);
  const place = ip === null ? `${host}:${port}` : formatEndpoint({ ip, port: Number(port) });
  const server = new URL(`https://${place}`);
  return { server, ...accountIn(ACCOUNT_FOLDER) };
}

function accountIn(folder: string): Pick<ApiAccess, 'ca' | 'token'> {
  return {
    ca: () => (existsSync(`${folder}/ca.crt`) ? read(`${folder}/ca.crt`) : undefined),
    token: () => read(`${folder}/token`).trim(),
  };
}

function read(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    throw new WeaveError('api-access', `cannot read ${path}: ${errorText(error)}`);
  }
}
