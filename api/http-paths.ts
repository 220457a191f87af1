/**
 * Routes of the router's API. `:name` stands for one segment, percent-encoded.
 * Source: docs/reference/http-api.md 2 for those that the original had.
 */
export const ApiPath = {
  // Read-only; also on the status listener.
  status: '/status',
  statusPage: '/status/:page',
  report: '/report',
  metrics: '/metrics',
  ready: '/readyz',
  live: '/livez',

  // The status page; on the status listener only.
  page: '/',
  pageScript: '/page/app.js',
  pageStyle: '/page/style.css',

  connect: '/connect',
  forget: '/forget',
  ownPeer: '/peer',
  peer: '/peer/:name',

  /** Network policies of Kubernetes: the page of `weave status npc`. */
  policies: '/npc',

  exposeCidr: '/expose/:ip/:length',
  proxyAddresses: '/proxyaddrs',

  addresses: '/ip',
  addressesOf: '/ip/:id',
  addressOf: '/ip/:id/:ip',
  cidrOf: '/ip/:id/:ip/:length',
  ring: '/ring',
  defaultSubnet: '/ipinfo/defaultsubnet',
  tracker: '/ipinfo/tracker',

  names: '/name',
  namesOf: '/name/:container',
  nameOf: '/name/:container/:ip',
  domain: '/domain',
  dnsAddress: '/dns-address',
  dnsAddressAndPort: '/dns-address-port',

  reset: '/reset',
  stop: '/stop',
  handOver: '/hand-over',
} as const;

/** In answers of the control API over TCP: the path of the same router's Unix socket. */
export const SOCKET_HEADER = 'Weave-Socket';

/** @param values for the segments that start with a colon, in order. */
export function fillPath(path: string, ...values: readonly string[]): string {
  let next = 0;
  return path.replaceAll(/:[a-z]+/g, () => encodeURIComponent(values[next++] ?? ''));
}
