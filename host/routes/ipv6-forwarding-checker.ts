/**
 * Checks whether this host forwards IPv6 between the overlay and other networks. The router never
 * enables forwarding itself, because the setting affects all of the host's networks.
 */
import type { HostDeps } from '../linux/host-deps.js';
import { isDefaultRoute } from '../linux/link-state.js';

const ALL_IPV6 = 'net/ipv6/conf/all/forwarding';

export class Ipv6ForwardingChecker {
  readonly #deps: Pick<HostDeps, 'ip' | 'netns' | 'sysctl'>;

  constructor(deps: Pick<HostDeps, 'ip' | 'netns' | 'sysctl'>) {
    this.#deps = deps;
  }

  get isEnabled(): boolean {
    return this.#read(ALL_IPV6) === '1';
  }

  /**
   * A warning that tells the user how to enable IPv6 forwarding. It is null if forwarding is
   * already enabled or the host has no IPv6 default route.
   *
   * The suggested command also sets `accept_ra` to 2. Without that setting, enabling forwarding
   * would remove default routes that were learned from router advertisements.
   */
  get warning(): string | null {
    const { ip, netns } = this.#deps;
    const routes = ip.routes(netns.host, 6).filter(isDefaultRoute);
    const devices = [...new Set(routes.flatMap(({ device }) => device || []))];
    if (devices.length === 0 || this.#read(ALL_IPV6) !== '0') return null;
    const settings = devices
      .map((device) => `net/ipv6/conf/${device}/accept_ra`)
      .filter((key) => this.#read(key) === '1')
      .map((key) => `${key}=2`);
    return `IPv6 forwarding is disabled, so this host does not route IPv6 between workloads and other networks. To enable it, run "sysctl -w ${[...settings, `${ALL_IPV6}=1`].join(' ')}"`;
  }

  #read(key: string): string | null {
    const { sysctl, netns } = this.#deps;
    return sysctl.read(netns.host, key);
  }
}
