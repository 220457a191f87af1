/**
 * Implements core/random.ts with getrandom(2) rather than OpenSSL's in-process generator. After a
 * VM is cloned or restored from a snapshot, OpenSSL would produce the same keys in both copies for
 * minutes. The kernel reseeds as soon as the hypervisor changes the VM generation ID (Linux 5.18).
 */
import type { Random } from '../core/random.js';
import { Errno, errno, libc, sysError } from './libc.js';
import { NativeMemory } from './native-memory.js';

const TWO_53 = 2 ** 53;

export const systemRandom: Random = {
  bytes: (count) => fill(count).bytes,
  uint64: () => fill(8).view.getBigUint64(0),
  float: () => Number(fill(8).view.getBigUint64(0) >> 11n) / TWO_53,
};

function fill(count: number): NativeMemory {
  const memory = new NativeMemory(count);
  // A signal can interrupt getrandom, so loop until the buffer is full.
  for (let filled = 0; filled < count; ) {
    const bytes = libc.getrandom(memory.address + filled, count - filled, 0);
    if (bytes >= 0) filled += bytes;
    else if (errno() !== Errno.EINTR) throw sysError('getrandom');
  }
  return memory;
}
