/**
 * Protects the API against CSRF and DNS rebinding from a browser on this host. A cross-site request
 * is recognised by its `Origin` or `Sec-Fetch-Site` header. DNS rebinding is recognised by a domain
 * name in the `Host` header. Clients such as curl and the CLI are not affected.
 */
export interface CrossSiteCheckHeaders {
  readonly host?: string | undefined;
  readonly origin?: string | undefined;
  readonly fetchSite?: string | undefined;
  /**
   * Whether the request is a top-level browser navigation, such as a click on a link. Such requests
   * are safe to allow, because the page that contains the link cannot read the response.
   */
  readonly isNavigation?: boolean;
}

export type CrossSiteRejection = {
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
  headers: CrossSiteCheckHeaders,
  checkHost: boolean,
): CrossSiteRejection | null {
  const { host, origin, fetchSite, isNavigation = false } = headers;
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
