/**
 * Gives each test file its own network, mount and PID namespaces. Files can then run concurrently
 * without affecting a router on this machine, and leave nothing behind even if they crash.
 */
import { spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';

/**
 * Directories that each file gets as an empty tmpfs: named network namespaces and their files in
 * /etc, the state of this machine's router, and the sockets of container runtimes.
 */
const PRIVATE_DIRECTORIES = '/run/netns /etc/netns /etc/weave /var/lib/weave /run/crio /run/nri';

/** A file has its own session, so only this ends it when the runner's process group is killed. */
const UNSHARE = ['setpriv', '--pdeathsig=KILL', 'unshare'];
const NAMESPACES = ['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc'];

/**
 * Wraps a command in a shell that runs as PID 1 and reaps orphaned processes, which Node does not
 * do.
 */
const withShell = (mounts: string): string[] => [
  ...['sh', '-ec', `${mounts}\nip link set lo up; code=0; "$@" || code=$?; exit $code`, 'sh'],
];

export interface Isolation {
  readonly kind: 'root' | 'user-namespace' | 'none';
  /** The arguments to prepend to the test command. */
  readonly prefix: readonly string[];
}

const AS_ROOT: Isolation = {
  kind: 'root',
  prefix: [
    ...[...UNSHARE, ...NAMESPACES],
    ...withShell(`for dir in ${PRIVATE_DIRECTORIES}; do
      mkdir -p $dir; mount -t tmpfs tmpfs $dir
    done`),
  ],
};

/** An ordinary user cannot create mount points, so all of /run is replaced. */
const IN_USER_NAMESPACE: Isolation = {
  kind: 'user-namespace',
  prefix: [
    ...[...UNSHARE, '--user', '--map-root-user', ...NAMESPACES],
    ...withShell(`mount -t tmpfs -o mode=755 tmpfs /run; mkdir /run/netns
    for dir in ${PRIVATE_DIRECTORIES}; do
      if [ -d $dir ]; then mount -t tmpfs tmpfs $dir; fi
    done`),
  ],
};

let chosen: Isolation | undefined;

/** Returns the strongest isolation that this process is allowed to set up. */
export function isolation(): Isolation {
  // The probe also checks that the new mounts hide neither Node nor the checkout.
  const probe = ['ls', process.execPath, fileURLToPath(import.meta.url)];
  chosen ??= [AS_ROOT, IN_USER_NAMESPACE].find(({ prefix: [program = '', ...args] }) => {
    return spawnSync(program, [...args, ...probe]).status === 0;
  }) ?? { kind: 'none', prefix: [] };
  return chosen;
}
