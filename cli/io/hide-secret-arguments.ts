/**
 * Hides secrets on the command line of `weave`, because all local users can read command lines.
 * This file imports no project modules, so that it runs as early as possible.
 *
 * Parent processes such as sudo have the same secrets on their own command lines. If
 * `weave` runs as root, it also overwrites the secrets in the memory of those processes.
 * Source: proc(5), `/proc/pid/mem` and fields 4, 48 and 49 of `/proc/pid/stat`.
 */
import { closeSync, openSync, readFileSync, readlinkSync, readSync, writeSync } from 'node:fs';

/** Matches join tokens and generated passwords. */
export const SECRET = /weave\d?-[\w-]{32,}/g;
/**
 * Matches the parent programs whose command line can safely be overwritten to hide a secret. These
 * programs do not read their arguments again after starting the command. Other programs, such as
 * `watch`, do.
 */
const WRAPPERS = /\/(sudo|doas|su|env|timeout|node|busybox|(ba|da|z|k)?sh)$/;

export function hideSecretsInProcessArguments(): void {
  // If the command is `weave join`, scan the parent processes even if `argv` contains no token. A
  // parent such as `sh -c 'echo TOKEN | weave join …'` may have it on its command line.
  const mayHaveSecret = process.argv.some((arg) => arg === 'join' || arg.search(SECRET) >= 0);
  process.title = 'weave';
  if (!mayHaveSecret) return;
  try {
    for (let pid = process.ppid; pid > 1; pid = hideProcessSecrets(pid));
  } catch {
    // Ignore errors, because hiding secrets in parent processes is best effort. It fails without
    // root, or if the kernel restricts access to /proc/PID/mem.
  }
}

/**
 * Overwrites any secrets on the command line of the given process, provided that the process is one
 * of the programs in `WRAPPERS`. Returns the PID of that process's parent.
 */
function hideProcessSecrets(pid: number): number {
  const stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
  // Skip the first two fields of /proc/PID/stat. The second field is the command name in
  // parentheses, which may contain spaces. `fields[0]` is therefore field 3 in proc(5).
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  const [parent, start, end] = [4, 48, 49].map((number) => Number(fields[number - 3]));
  if (WRAPPERS.test(readlinkSync(`/proc/${pid}/exe`))) {
    overwriteSecrets(pid, start as number, end as number);
  }
  return parent as number;
}

function overwriteSecrets(pid: number, start: number, end: number): void {
  const memory = openSync(`/proc/${pid}/mem`, 'r+');
  try {
    const buffer = Buffer.alloc(end - start);
    const length = readSync(memory, buffer, 0, buffer.length, start);
    for (const { 0: secret, index } of buffer.toString('latin1', 0, length).matchAll(SECRET)) {
      writeSync(memory, Buffer.alloc(secret.length, 'x'), 0, secret.length, start + index);
    }
  } finally {
    closeSync(memory);
  }
}
