/**
 * Starts routers in the same sandbox that systemd applies in production. Capabilities, system
 * calls, address families and namespaces are restricted as in `deploy/weave.service`, and the root
 * file system is read-only except for the state directory.
 * Source: systemd.exec(5), seccomp(2), seccomp_rule_add(3), linux/sched.h.
 */
import { spawnSync } from 'node:child_process';
import { closeSync, existsSync, openSync, readFileSync } from 'node:fs';
import { constants } from 'node:os';
import { join } from 'node:path';
import { declareCFunction } from '../../../lib/sys/libc.ts';
import { projectRoot } from '../vectors.ts';

const ALLOW = 0x7fff_0000;
const refuse = (errno: number): number => 0x0005_0000 | errno;
const FAMILIES: Readonly<Record<string, number>> = {
  AF_UNIX: 1,
  AF_INET: 2,
  AF_INET6: 10,
  AF_NETLINK: 16,
  AF_PACKET: 17,
};
const NAMESPACES: Readonly<Record<string, number>> = {
  mnt: 0x0002_0000,
  cgroup: 0x0200_0000,
  uts: 0x0400_0000,
  ipc: 0x0800_0000,
  user: 0x1000_0000,
  pid: 0x2000_0000,
  net: 0x4000_0000,
};
/** RTLD_NOW | RTLD_GLOBAL, so that the library's symbols resolve like those of libc. */
const DLOPEN_FLAGS = 0x102;
const EQUAL = 4;
const MASKED_EQUAL = 7;

/** A seccomp comparison on one system call argument: its index, the operator and two operands. */
type Condition = readonly [at: number, comparison: number, a: number, b: number];

const unit = readFileSync(join(projectRoot, 'deploy/weave.service'), 'utf8');

/** Returns the space-separated values of a setting in the unit file. */
function setting(name: string): string[] {
  const value = new RegExp(`^${name}=(.*)$`, 'm').exec(unit)?.[1];
  if (value === undefined) throw new Error(`deploy/weave.service has no ${name}`);
  return value.split(' ');
}

/** Returns the system calls that the unit allows, with systemd's `@name` groups expanded. */
function allowedCalls(): Set<string> {
  const { stdout, error } = spawnSync('systemd-analyze', ['syscall-filter'], { encoding: 'utf8' });
  if (error !== undefined) return new Set();
  const sets = new Map(
    stdout.split(/\n(?=@)/).map((text) => {
      const [name = '', ...words] = text.split(/\s*\n\s*/);
      return [name, words.filter((word) => /^@?[\w-]+$/.test(word))] as const;
    }),
  );
  const expand = (word: string): string[] =>
    word.startsWith('@') ? (sets.get(word) ?? []).flatMap(expand) : [word];
  return new Set(setting('SystemCallFilter').flatMap(expand));
}

function conditions(call: string): readonly (Condition | null)[] {
  const allowed = setting('RestrictNamespaces');
  const others = Object.keys(NAMESPACES).filter((kind) => !allowed.includes(kind));
  const mask = others.reduce((sum, kind) => sum + (NAMESPACES[kind] as number), 0);
  switch (call) {
    case 'socket':
      return setting('RestrictAddressFamilies').map((name) => {
        return [0, EQUAL, FAMILIES[name] as number, 0];
      });
    case 'clone':
    case 'unshare':
      return [[0, MASKED_EQUAL, mask, 0]];
    case 'setns':
      return allowed.map((kind) => [1, EQUAL, NAMESPACES[kind] as number, 0]);
    default:
      return [null];
  }
}

/**
 * Remounts the root file system read-only, except for `$0`. Separate mounts such as `/run` are
 * unaffected.
 */
const READ_ONLY = 'mount --rbind "$0" "$0" && mount -o remount,bind,ro / && cd "$PWD" && exec "$@"';

const SECCOMP_CALL = process.arch === 'arm64' ? 277 : 317;
/**
 * A Perl program that installs the seccomp filter from a file, and executes a command. `setpriv`
 * can do this only since util-linux 2.40, and a Node preload slows a router's start and adds
 * 8 MB to its memory.
 */
const LOAD_FILTER = [
  'open my $file, "<:raw", shift or die $!; my $code = do { local $/; <$file> };',
  'my $program = pack "S x6 P", length($code) / 8, $code;',
  `syscall(${SECCOMP_CALL}, 1, 0, $program) == 0 or die "seccomp: $!"; exec @ARGV or die $!`,
].join(' ');

/**
 * Returns a command prefix that runs a Node script in the service's sandbox.
 * @param folder The only writable directory on the root file system.
 * @param unsupported System calls that fail with EINVAL, to simulate a host that lacks them.
 */
export function asService(folder: string, unsupported: readonly string[] = []): string[] {
  const capabilities = setting('CapabilityBoundingSet').map((name) => name.replace('CAP_', '+'));
  const set = ['-all', ...capabilities].join(',').toLowerCase();
  const filter = join(folder, `service${unsupported.join('')}.bpf`);
  if (!existsSync(filter)) writeFilter(filter, unsupported);
  return [
    ...['unshare', '--mount', '--propagation=slave', 'sh', '-c', READ_ONLY, folder],
    ...['setpriv', `--bounding-set=${set}`, '--inh-caps=-all', '--no-new-privs'],
    ...(existsSync(filter) ? ['env', 'PERL_BADLANG=0', 'perl', '-e', LOAD_FILTER, filter] : []),
    process.execPath,
  ];
}

/** Compiles the seccomp filter to BPF and writes it to `path`. */
function writeFilter(path: string, unsupported: readonly string[]): void {
  const calls = allowedCalls();
  // Without systemd-analyze there is no list of system calls, and the router runs unfiltered.
  if (!calls.has('read')) return;
  const dlopen = declareCFunction<(library: string, flags: number) => number>(
    'uintptr_t dlopen(const char*, int)',
  );
  if (dlopen('libseccomp.so.2', DLOPEN_FLAGS) === 0) throw new Error('libseccomp is missing');
  const init = declareCFunction<(action: number) => number>('uintptr_t seccomp_init(uint32_t)');
  const numberOf = declareCFunction<(name: string) => number>(
    'int seccomp_syscall_resolve_name(const char*)',
  );
  const add = declareCFunction<
    (filter: number, action: number, call: number, count: number, conditions: Buffer) => number
  >('int seccomp_rule_add_array(uintptr_t, uint32_t, int, uint, void*)');
  const write = declareCFunction<(filter: number, file: number) => number>(
    'int seccomp_export_bpf(uintptr_t, int)',
  );
  const filter = init(refuse(constants.errno.EPERM));
  for (const call of calls) {
    const number = numberOf(call);
    // Skip system calls that don't exist on this architecture.
    if (number < 0) continue;
    // seccomp cannot inspect the arguments of clone3, so return ENOSYS to make libc fall back to
    // `clone`.
    const fault = call === 'clone3' ? constants.errno.ENOSYS : constants.errno.EINVAL;
    const isAllowed = call !== 'clone3' && !unsupported.includes(call);
    const action = isAllowed ? ALLOW : refuse(fault);
    for (const condition of conditions(call)) {
      const bytes = Buffer.alloc(24);
      const [at, comparison, a, b] = condition ?? [0, 0, 0, 0];
      bytes.writeUInt32LE(at, 0);
      bytes.writeUInt32LE(comparison, 4);
      bytes.writeBigUInt64LE(BigInt(a), 8);
      bytes.writeBigUInt64LE(BigInt(b), 16);
      if (add(filter, action, number, condition === null ? 0 : 1, bytes) !== 0) {
        throw new Error(`failed to add a seccomp rule for ${call}`);
      }
    }
  }
  const file = openSync(path, 'w');
  if (write(filter, file) !== 0) throw new Error('failed to write the seccomp filter');
  closeSync(file);
}
