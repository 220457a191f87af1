/**
 * Whether this host forwards IPv6 between the overlay and other networks. The router never switches
 * that on, since it concerns all networks of the host.
 */
import type { HostModules } from '../linux/host-modules.js';
import { isDefaultRoute } from '../linux/link-state.js';

const ALL_IPV6 = 'net/ipv6/conf/all/forwarding';

export class Ipv6Forwarding {
  readonly #deps: Pick<HostModules, 'ip' | 'netns' | 'sysctl'>;

  constructor(deps: Pick<HostModules, 'ip' | 'netns' | 'sysctl'>) {
    this.#deps = deps;
  }

  get isOn(): boolean {
    return this.#read(ALL_IPV6) === '1';
  }

  /**
   * A host that forwards IPv6 forgets the default route that routers have told it, unless its
   * interface is set to listen to them all the same: that comes first.
   * @returns a sentence; null: it is on, or there is nowhere to forward to.
   */
  get fault(): string | null {
    const { ip, netns } = this.#deps;
    const routes = ip.routes(netns.host, 6).filter(isDefaultRoute);
    const devices = [...new Set(routes.flatMap(({ device }) => device || []))];
    if (devices.length === 0 || this.#read(ALL_IPV6) !== '0') return null;
    const settings = devices
      .map((device) => `net/ipv6/conf/${device}/accept_ra`)
      .filter((key) => this.#read(key) === '1')
      .map((key) => `${key}=2`);
    return (
      'IPv6 forwarding is off: workloads reach no other networks through this host, nor do other ' +
      `machines reach them. If they should, run "sysctl -w ${[...settings, `${ALL_IPV6}=1`].join(' ')}"`
    );
  }

  #read(key: string): string | null {
    const { sysctl, netns } = this.#deps;
    return sysctl.read(netns.host, key);
  }
}
