/** Identifies the current boot of the kernel. Source: random(4). */
import { readFileSync } from 'node:fs';

/** Returns the kernel's boot ID, or `unknown` if it cannot be read. */
export function readKernelBootId(): string {
  try {
    return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim();
  } catch {
    return 'unknown';
  }
}
