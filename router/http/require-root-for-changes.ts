/** The API's access rule: any local user may read, but only root may make changes. */

/** The read-only HTTP methods. */
const READ_ONLY_METHODS: ReadonlySet<string> = new Set(['GET', 'HEAD', 'OPTIONS']);

export const ROOT_REQUIRED_MESSAGE =
  'only root may make changes through this API; use sudo, or start the router with --http-changes any';

/**
 * Returns whether a request is allowed. Changes are restricted to root and the router's own user.
 * @param clientUid Returns the client's UID, or null if the client is unknown or remote.
 * @param routerUid The UID that the router runs as.
 */
export function isRequestAllowed(
  method: string,
  clientUid: () => number | null,
  routerUid: number,
): boolean {
  if (READ_ONLY_METHODS.has(method)) return true;
  const user = clientUid();
  return user === 0 || (user !== null && user === routerUid);
}
