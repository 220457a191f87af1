/** Every user of the host may read the API, but only root may change something through it. */

/** Methods that change nothing. */
const READING: ReadonlySet<string> = new Set(['GET', 'HEAD', 'OPTIONS']);

export const ONLY_ROOT =
  'only root may change the router: use sudo, or start the router with --http-changes any';

/**
 * @param owner of the client's socket; null: unknown, or on another host.
 * @param ownUser the user that the router runs as.
 */
export function mayRequest(method: string, owner: () => number | null, ownUser: number): boolean {
  if (READING.has(method)) return true;
  const user = owner();
  return user === 0 || (user !== null && user === ownUser);
}
