/**
 * The file that a container sees as /etc/hosts. Its engine has it on the host and mounts it, so it
 * is changed in place. The engine says where it is: a path through the container's own root folder
 * could lead anywhere, as the container can put links there.
 * Source: Docker Engine API, "Inspect a container"; open(2).
 */
import { existsSync, statSync } from 'node:fs';
import { errorText } from '../errors.js';
import { type ContainerHosts, HostsFileError } from '../etc-hosts-of-container.js';
import { editFile } from './edit-file.js';

interface Inspection {
  readonly HostsPath?: string;
  readonly Config?: { readonly Hostname?: string; readonly Domainname?: string };
  readonly Mounts?: readonly { readonly Destination?: string }[] | null;
}

/** Calls `GET path` of the engine at a Unix socket. */
export type EngineGet = (
  socket: string,
  path: string,
) => Promise<{ readonly status: number; readonly body: string }>;

/**
 * @param sockets with Docker's API.
 * @returns null if none of these engines has the container. @throws {HostsFileError}
 */
export async function containerHosts(
  container: string,
  sockets: Iterable<string>,
  get: EngineGet,
): Promise<ContainerHosts | null> {
  const path = `/containers/${encodeURIComponent(container)}/json`;
  for (const socket of sockets) {
    // An engine of another user could name any file.
    if (!existsSync(socket) || statSync(socket).uid !== 0) continue;
    const { status, body } = await get(socket, path);
    if (status !== 200) continue;
    const { HostsPath: file = '', Config: config, Mounts: mounts } = JSON.parse(body) as Inspection;
    if (mounts?.some(({ Destination }) => Destination === '/etc/hosts')) {
      const text = `${container} mounts a file of yours as /etc/hosts: change that one`;
      throw new HostsFileError(text);
    }
    const { Hostname: host = '', Domainname: domain = '' } = config ?? {};
    if (file === '' || host === '') return null;
    const full = domain === '' ? host : `${host}.${domain}`;
    const names = [...new Set([full, full.split('.')[0] as string])];
    return { names, change: (edit) => changeFile(file, edit) };
  }
  return null;
}

function changeFile(path: string, edit: (text: string) => string): void {
  try {
    editFile(path, edit);
  } catch (error) {
    const text = `/etc/hosts of the container could not be changed: ${errorText(error)}`;
    throw new HostsFileError(text);
  }
}
