/**
 * Preload module that delays each of a router's writes to its address journal, like a busy SD card.
 *
 *   node --import 'file:///…/slow-disk.ts?delayMs=2000' router
 */
import { type FileHandle, open } from 'node:fs/promises';
import { setTimeout as delay } from 'node:timers/promises';

/** Returns the environment variables that delay a router's writes. */
export function slowDisk(delayMs: number): Record<string, string> {
  return { NODE_OPTIONS: `--import=${import.meta.url}?delayMs=${delayMs}` };
}

const delayMs = Number(new URL(import.meta.url).searchParams.get('delayMs'));
if (delayMs > 0) {
  const file = await open('/dev/null');
  const prototype = Object.getPrototypeOf(file);
  await file.close();
  const { write } = prototype;
  prototype.write = async function (this: FileHandle, ...args: unknown[]) {
    await delay(delayMs);
    return await write.apply(this, args);
  };
}
