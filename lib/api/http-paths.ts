/**
 * URL paths of the router's API. `:name` is a placeholder for one percent-encoded segment.
 * Source: spec/weave-net-2/http-api.md 2, for the paths inherited from Weave Net 2.
 */
export const ApiPath = {
  // The following routes are read-only. They are served on the status port as well as by the
  // control API.
  status: '/status',
  statusPage: '/status/:page',
  report: '/report',
  metrics: '/metrics',
  ready: '/readyz',
  live: '/livez',

  // The three `page` routes serve the web dashboard. They are only available on the status port.
  page: '/',
  pageScript: '/page/app.js',
  pageStyle: '/page/style.css',

  connect: '/connect',
  forget: '/forget',
  ownPeer: '/peer',
  peer: '/peer/:name',

  /** Kubernetes network policy status, as printed by `weave status npc`. */
  policies: '/npc',

  exposeCidr: '/expose/:ip/:length',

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

/** Substitutes `values`, in order, for the `:name` placeholders in a path. */
export function fillPathPlaceholders(path: string, ...values: readonly string[]): string {
  let next = 0;
  return path.replaceAll(/:[a-z]+/g, () => encodeURIComponent(values[next++] ?? ''));
}
