/**
 * Locates and edits a container's /etc/hosts. The container engine bind-mounts this file from the
 * host, so it must be edited in place. The file's path on the host is requested from the engine.
 * Opening it through the container's root directory would be unsafe, because the container could
 * redirect the path with a symlink.
 * Source: Docker Engine API, "Inspect a container"; open(2).
 */
import { existsSync, statSync } from 'node:fs';
import { errorText } from '../../errors.ts';
import { editFile } from '../../io/edit-file.ts';
import { toSafeWord } from '../../untrusted-text.ts';
import { type ContainerHostsFile, HostsFileError } from '../container-entries.ts';

interface ContainerInspectResponse {
  readonly HostsPath?: string;
  readonly Config?: { readonly Hostname?: string; readonly Domainname?: string };
  readonly Mounts?: readonly { readonly Destination?: string }[] | null;
}

/** Sends an HTTP GET request to a container engine's Unix socket. */
export type ContainerEngineHttpGet = (
  socket: string,
  path: string,
) => Promise<{ readonly status: number; readonly body: string }>;

/**
 * Finds a container's /etc/hosts. Returns null if none of the engines has the container.
 * @param sockets Unix sockets that serve the Docker API.
 * @throws {HostsFileError} If the container mounts a user-supplied file as /etc/hosts.
 * @throws The first error from `get` or from an engine, if no other engine has the container.
 */
export async function findContainerHostsFile(
  container: string,
  sockets: Iterable<string>,
  get: ContainerEngineHttpGet,
): Promise<ContainerHostsFile | null> {
  const path = `/containers/${encodeURIComponent(container)}/json`;
  const failures: unknown[] = [];
  for (const socket of sockets) {
    // Use only engine sockets that are owned by root. An engine run by another user could return an
    // arbitrary path, and so trick this process into editing any file.
    if (!existsSync(socket) || statSync(socket).uid !== 0) continue;
    // A stopped engine may leave its socket file behind, and another engine may have the container.
    const response = await get(socket, path).catch((error: unknown) => void failures.push(error));
    if (response !== undefined && response.status >= 500) {
      const text = `failed to inspect ${container}: HTTP ${response.status} from ${socket}`;
      failures.push(new HostsFileError(text));
    }
    if (response?.status !== 200) continue;
    const { body } = response;
    const {
      HostsPath: file = '',
      Config: config,
      Mounts: mounts,
    } = JSON.parse(body) as ContainerInspectResponse;
    if (mounts?.some(({ Destination }) => Destination === '/etc/hosts')) {
      const text = `${container} mounts a custom file as /etc/hosts; edit that file instead`;
      throw new HostsFileError(text);
    }
    const { Hostname: host = '', Domainname: domain = '' } = config ?? {};
    if (file === '' || host === '') return null;
    const full = toSafeWord(domain === '' ? host : `${host}.${domain}`, 255);
    const hostnames = [...new Set([full, full.split('.')[0] as string])];
    return { hostnames, editContent: (edit) => changeFile(file, edit) };
  }
  if (failures.length > 0) throw failures[0];
  return null;
}

function changeFile(path: string, edit: (text: string) => string): boolean {
  try {
    return editFile(path, edit);
  } catch (error) {
    const text = `failed to update the container's /etc/hosts: ${errorText(error)}`;
    throw new HostsFileError(text);
  }
}
