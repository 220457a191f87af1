/** Handles for network namespaces that the test keeps alive, or that do not exist. */
import type { NetnsHandle } from '../../../host/linux/netns-manager.ts';

/** Returns a handle that has nothing to close. A null path means the caller's own namespace. */
export const netnsHandle = (path: string | null, inode = 0): NetnsHandle => ({
  path,
  inode,
  close: () => {},
  [Symbol.dispose]: () => {},
});
