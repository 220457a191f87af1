/** Decides which clients may use the API. */
import type { Socket } from 'node:net';
import type { IncomingHttpMessage } from '../../lib/core/http/io/http-routes.ts';
import { findTcpSocketOwnerUid } from '../../lib/sys/netlink/socket-owner.ts';

// Protects the API against CSRF and DNS rebinding from a browser on this host. A cross-site request
// is recognised by its `Origin` or `Sec-Fetch-Site` header. DNS rebinding is recognised by a domain
// name in the `Host` header. Clients such as curl and the CLI are not affected.

type CrossSiteRejection = {
  readonly reason: 'foreign-origin' | 'foreign-host';
  readonly text: string;
};

/**
 * Checks whether a request may have been sent by a page on another website. Returns null if the
 * request is allowed, or otherwise the reason for rejecting it.
 * @param checkHost Whether to reject domain names in the Host header. Pass false for Unix sockets,
 *   and for read-only listeners that are exposed to the network.
 */
export function checkCrossSiteRequest(
  { method, headers }: IncomingHttpMessage,
  checkHost: boolean,
): CrossSiteRejection | null {
  const { host, origin, 'sec-fetch-site': fetchSite } = headers;
  // A navigation is a user who follows a link. The linking page cannot read the response.
  const isNavigation =
    method === 'GET' &&
    headers['sec-fetch-mode'] === 'navigate' &&
    headers['sec-fetch-dest'] === 'document';
  const foreignOrigin = origin !== undefined && origin !== `http://${host}`;
  const isFromElsewhere = fetchSite === 'cross-site' || fetchSite === 'same-site';
  if (foreignOrigin || (isFromElsewhere && !isNavigation)) {
    return {
      reason: 'foreign-origin',
      text: 'cross-origin requests from web pages are not allowed',
    };
  }
  if (checkHost && host !== undefined && !isLocalHost(host)) {
    return {
      reason: 'foreign-host',
      text: 'invalid Host header: use localhost or an IP address in the URL',
    };
  }
  return null;
}

/**
 * Returns whether a Host header is empty, `localhost` or an IP address. Any IP address is safe,
 * because DNS rebinding requires a domain name that the attacker controls.
 */
function isLocalHost(host: string): boolean {
  const name = host.replace(/:\d*$/, '');
  return /^(|localhost|\d{1,3}(\.\d{1,3}){3}|\[[0-9a-f:.]+\])$/i.test(name);
}

// The API's access rule: any local user may read, but only root may make changes.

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

// Looks up the user ID of a local TCP client of the API.

/**
 * Returns the UID of the local process at the other end of a TCP connection. Returns null if the
 * client is on another host or has already closed its socket.
 */
export function lookUpClientUid(socket: Socket): number | null {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  if (remoteAddress === undefined || remotePort === undefined) return null;
  if (localAddress === undefined || localPort === undefined) return null;
  const client = { address: remoteAddress, port: remotePort };
  return findTcpSocketOwnerUid(client, { address: localAddress, port: localPort });
}
