/** Identifies the current boot of the kernel. Source: random(4). */
import { readTextOrNull } from './tolerant-read.js';

/** Returns the kernel's boot ID, or `unknown` if it cannot be read. */
export function readKernelBootId(): string {
  return readTextOrNull('/proc/sys/kernel/random/boot_id')?.trim() ?? 'unknown';
}
