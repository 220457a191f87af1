/** Locates the programs and disk images that tests build once, and that all clones then share. */
import { homedir } from 'node:os';
import { join } from 'node:path';

// Root in a user namespace has user ID 0 too, but keeps the user's home directory.
export const TOOL_CACHE =
  homedir() === '/root' ? '/var/cache/weave-net' : join(homedir(), '.cache/weave-net');

/** The value of NODE_COMPILE_CACHE, which saves each test process from stripping types again. */
export const COMPILE_CACHE = join(import.meta.dirname, '../../node_modules/.cache/node');
