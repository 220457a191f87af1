/**
 * Manages resolv.conf for named network namespaces. `ip netns exec` mounts the files in
 * /etc/netns/NAME over those in /etc. Source: ip-netns(8).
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
import { errorText } from '../errors.ts';
import { readRegularFileOrNull } from './edit-file.ts';

/** The DNS server address and search domain for a namespace. */
export interface ResolvConfSettings {
  readonly nameserver: string;
  readonly searchDomain: string;
}

const NETNS_DIRECTORIES = ['/run/netns', '/var/run/netns'];
const SETTINGS = '/etc/netns';
/**
 * A dummy resolver option that marks a resolv.conf file as written by Weave Net. Resolvers ignore
 * unknown options. A comment would not work as a marker, because tools that rewrite the file may
 * drop comments.
 */
const MARKER = 'options kept-by-weave-net';
const isManagedFile = (file: string): boolean =>
  readRegularFileOrNull(file)?.split('\n').includes(MARKER) ?? false;
/** Maximum number of symlinks to follow, the same limit as in Linux. */
const MAX_LINKS = 40;

/** Returns the paths of all resolv.conf files that `writeNetnsResolvConf` has written. */
export function listManagedResolvConfs(root: string): string[] {
  const directory = `${root}${SETTINGS}`;
  const names = existsSync(directory) ? readdirSync(directory) : [];
  return names.map((name) => join(directory, name, 'resolv.conf')).filter(isManagedFile);
}

/**
 * Returns a path prefix through which the host's /etc can be written. The router's systemd unit
 * mounts /etc read-only, so writes go through /proc/1/root, the root directory of PID 1. Returns an
 * empty string if that directory is not accessible.
 */
export const findWritableHostRoot = (): string =>
  existsSync('/proc/1/root/etc') ? '/proc/1/root' : '';

/**
 * Checks whether `netnsInode` identifies the host's own network namespace, which is the namespace
 * of PID 1. If so, returns the path prefix through which the host's /etc can be written. Otherwise,
 * returns null.
 */
export function findHostRootForNetns(netnsInode: number): string | null {
  try {
    return statSync('/proc/1/ns/net').ino === netnsInode ? findWritableHostRoot() : null;
  } catch {
    return null;
  }
}

/**
 * Translates a path on the host into a path that this process can open. `root` is the directory in
 * which the host's file system is visible. Symlinks are followed manually, because the kernel would
 * resolve an absolute symlink against this process's root directory instead of `root`.
 */
export function resolveHostPath(root: string, path: string): string {
  let at = path;
  for (let links = 0; links < MAX_LINKS; links++) {
    if (!lstatSync(`${root}${at}`, { throwIfNoEntry: false })?.isSymbolicLink()) break;
    at = resolve(dirname(at), readlinkSync(`${root}${at}`));
  }
  return `${root}${at}`;
}

/**
 * Writes a named namespace's resolv.conf, or removes it if `resolver` is null. Files that Weave Net
 * did not write are left unchanged. Returns an error message, or null on success.
 * @param root The path prefix of the host's file system.
 */
export function writeNetnsResolvConf(
  target: string,
  resolver: ResolvConfSettings | null,
  root = '',
): string | null {
  const name = netnsName(target);
  if (name === null || (resolver !== null && !hasNetns(name, root))) return null;
  const file = join(`${root}${SETTINGS}`, name, 'resolv.conf');
  try {
    if (existsSync(file) && !isManagedFile(file)) return null;
    if (resolver === null) removeNetnsResolvConf(file);
    else {
      // Make the file readable by all users, regardless of this process's umask.
      const made = mkdirSync(dirname(file), { recursive: true });
      if (made !== undefined)
        for (const directory of [made, dirname(file)]) chmodSync(directory, 0o755);
      const { nameserver, searchDomain } = resolver;
      const text = `nameserver ${nameserver}\nsearch ${searchDomain.replace(/\.$/, '')}\n${MARKER}\n`;
      writeFileSync(file, text);
      chmodSync(file, 0o644);
    }
    return null;
  } catch (error) {
    return errorText(error);
  }
}

/** Returns the name of the target network namespace, or null if the target cannot have one. */
function netnsName(target: string): string | null {
  const isPath = NETNS_DIRECTORIES.includes(dirname(target));
  const name = isPath ? basename(target) : target;
  return name === '' || name === '.' || name === '..' || name.includes('/') ? null : name;
}

const hasNetns = (name: string, root: string): boolean =>
  NETNS_DIRECTORIES.some((directory) => existsSync(join(`${root}${directory}`, name)));

/** Removes a resolv.conf file, and its two parent directories if they are empty. */
export function removeNetnsResolvConf(file: string): void {
  if (!existsSync(file)) return;
  rmSync(file);
  try {
    rmdirSync(dirname(file));
    rmdirSync(dirname(dirname(file)));
  } catch {
    // Leave a directory in place if it contains other files.
  }
}
