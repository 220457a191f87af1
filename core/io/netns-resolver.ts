/**
 * The name server of a named network namespace. `ip netns exec` puts the files of /etc/netns/NAME in
 * place of those in /etc. Source: ip-netns(8).
 */
import {
  chmodSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readlinkSync,
  rmdirSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { readIfFile } from './edit-file.js';

/** Where a namespace can ask for names. */
export interface Resolver {
  readonly address: string;
  readonly search: string;
}

const NETNS_FOLDERS = ['/run/netns', '/var/run/netns'];
const SETTINGS = '/etc/netns';
/** Resolvers ignore it, and programs that write the file anew without comments keep it. */
const MARK = 'options kept-by-weave-net';
const isOurs = (file: string): boolean => readIfFile(file)?.split('\n').includes(MARK) ?? false;
/** As many as Linux follows. */
const MAX_LINKS = 40;

/** @returns the files that `setResolver` has written. */
export function writtenResolvers(root: string): string[] {
  const folder = `${root}${SETTINGS}`;
  const names = existsSync(folder) ? readdirSync(folder) : [];
  return names.map((name) => join(folder, name, 'resolv.conf')).filter(isOurs);
}

/** The router's service sees /etc read-only, except by way of the first process. */
export const writableRoot = (): string => (existsSync('/proc/1/root/etc') ? '/proc/1/root' : '');

/** @returns the same; null for all network namespaces but the first, to which the files belong. */
export function hostRootOf(netnsInode: number): string | null {
  try {
    return statSync('/proc/1/ns/net').ino === netnsInode ? writableRoot() : null;
  } catch {
    return null;
  }
}

/** @returns where a file of the host is. Links would lead out of `root`, into our own files. */
export function hostFile(root: string, path: string): string {
  let at = path;
  for (let links = 0; links < MAX_LINKS; links++) {
    if (!lstatSync(`${root}${at}`, { throwIfNoEntry: false })?.isSymbolicLink()) break;
    at = resolve(dirname(at), readlinkSync(`${root}${at}`));
  }
  return `${root}${at}`;
}

/**
 * @param root folder with the files of the host.
 * @returns what went wrong, or null.
 */
export function setResolver(target: string, resolver: Resolver | null, root = ''): string | null {
  const name = nameOf(target, root);
  if (name === null) return null;
  const file = join(`${root}${SETTINGS}`, name, 'resolv.conf');
  try {
    if (existsSync(file) && !isOurs(file)) return null;
    if (resolver === null) removeResolver(file);
    else {
      // Programs of all users ask for names, whatever the umask of this process.
      const made = mkdirSync(dirname(file), { recursive: true });
      if (made !== undefined) for (const folder of [made, dirname(file)]) chmodSync(folder, 0o755);
      const { address, search } = resolver;
      const text = `nameserver ${address}\nsearch ${search.replace(/\.$/, '')}\n${MARK}\n`;
      writeFileSync(file, text);
      chmodSync(file, 0o644);
    }
    return null;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

/** @returns null if the target is no named namespace. */
function nameOf(target: string, root: string): string | null {
  const isPath = NETNS_FOLDERS.includes(dirname(target));
  const name = isPath ? basename(target) : target;
  if (name === '' || name === '.' || name === '..' || name.includes('/')) return null;
  return NETNS_FOLDERS.some((folder) => existsSync(join(`${root}${folder}`, name))) ? name : null;
}

/** With the folders that were made for it. */
export function removeResolver(file: string): void {
  if (!existsSync(file)) return;
  rmSync(file);
  try {
    rmdirSync(dirname(file));
    rmdirSync(dirname(dirname(file)));
  } catch {
    // Others have files there.
  }
}
