/**
 * Implements lib/core/random.ts with getrandom(2) rather than OpenSSL's in-process generator. After
 * a VM is cloned or restored from a snapshot, OpenSSL would produce the same keys in both copies
 * for minutes. The kernel reseeds as soon as the hypervisor changes the VM generation ID (Linux
 * 5.18).
 */
import type { Random } from '../core/random.ts';
import { Errno, errno, libc, sysError } from './libc.ts';

const TWO_53 = 2 ** 53;

export const systemRandom: Random = {
  bytes: (count) => new Uint8Array(fill(count)),
  uint64: () => new DataView(fill(8)).getBigUint64(0),
  float: () => Number(new DataView(fill(8)).getBigUint64(0) >> 11n) / TWO_53,
};

function fill(count: number): ArrayBuffer {
  const buffer = new ArrayBuffer(count);
  // A signal can interrupt getrandom, so loop until the buffer is full.
  for (let filled = 0; filled < count;) {
    const bytes = libc.getrandom(new Uint8Array(buffer, filled), count - filled, 0);
    if (bytes >= 0) filled += bytes;
    else if (errno() !== Errno.EINTR) throw sysError('getrandom');
  }
  return buffer;
}
