/**
 * Protects the API from web pages. A browser on this host can reach loopback, but its requests have
 * an `Origin` or are marked as cross-site, and after DNS rebinding `Host` is a name. Requests of
 * other programs have none of these.
 */
export interface GuardedHeaders {
  readonly host?: string | undefined;
  readonly origin?: string | undefined;
  readonly fetchSite?: string | undefined;
  /** Somebody has followed a link: the answer is shown to the user, and no page can read it. */
  readonly isVisit?: boolean;
}

export type Refusal = { readonly reason: 'foreign-origin' | 'foreign-host'; readonly text: string };

/**
 * @param checkHost false where names are legitimate: on Unix sockets, and on read-only listeners
 *   for the network.
 * @returns null if the request is allowed.
 */
export function refuse(headers: GuardedHeaders, checkHost: boolean): Refusal | null {
  const { host, origin, fetchSite, isVisit = false } = headers;
  const foreignOrigin = origin !== undefined && origin !== `http://${host}`;
  const isFromElsewhere = fetchSite === 'cross-site' || fetchSite === 'same-site';
  if (foreignOrigin || (isFromElsewhere && !isVisit)) {
    return {
      reason: 'foreign-origin',
      text: 'requests from web pages are not allowed (header Origin)',
    };
  }
  if (checkHost && host !== undefined && !isLocalHost(host)) {
    return {
      reason: 'foreign-host',
      text: 'use localhost or an IP address in the URL (header Host)',
    };
  }
  return null;
}

/**
 * DNS rebinding requires a name that the attacker controls, so all literal addresses are allowed.
 */
function isLocalHost(host: string): boolean {
  const name = host.replace(/:\d*$/, '');
  return /^(|localhost|\d{1,3}(\.\d{1,3}){3}|\[[0-9a-f:.]+\])$/i.test(name);
}
