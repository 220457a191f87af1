/**
 * Packets between workloads of one host pass the packet filter only with the kernel module
 * br_netfilter, and if their bridge says so. Network policies need it, and kube-proxy, which has to
 * see what pods answer to others of their node. The sysctls `net.bridge.bridge-nf-call-…` would do
 * the same for all bridges of the host, so they are left to others.
 */
import { errorText } from '../../core/errors.js';
import type { HostModules } from '../linux/host-modules.js';

const MODULE = 'br_netfilter';
/** Exists if the module is loaded. */
const SYSCTL = 'net/bridge/bridge-nf-call-iptables';

export class BridgeNetfilter {
  readonly #bridge: string;
  readonly #deps: Pick<HostModules, 'ip' | 'netns' | 'sysctl' | 'env'>;
  #hasTriedModule = false;
  #isOn = false;
  /** Why packets bypass the packet filter, and the remedy; null: they don't. */
  fault: string | null = null;

  constructor(bridge: string, deps: Pick<HostModules, 'ip' | 'netns' | 'sysctl' | 'env'>) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * To be called each second, since the kernel tells nobody about changes.
   * @returns whether another program had switched it off.
   */
  check(): boolean {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    try {
      this.fault = this.#loadModule();
      const bridge = ip.link(netns.host, this.#bridge);
      const wasOn = this.#isOn;
      // One that is made anew has no options yet.
      this.#isOn = bridge !== null;
      if (bridge === null || bridge.filtersPackets) return false;
      ip.change(netns.host, [{ setBridge: this.#bridge, filtersPackets: true }]);
      if (!wasOn) return false;
      const text = 'packets between workloads bypassed the packet filter; repaired';
      log.warn(text, { bridge: this.#bridge });
      return true;
    } catch (error) {
      this.fault = `packets of the bridge ${this.#bridge} bypass the packet filter: ${errorText(error)}`;
      return false;
    }
  }

  #loadModule(): string | null {
    const { netns, sysctl } = this.#deps;
    const isThere = (): boolean => sysctl.read(netns.host, SYSCTL) !== null;
    if (isThere()) return null;
    if (!this.#hasTriedModule) netns.loadModule(MODULE);
    this.#hasTriedModule = true;
    if (isThere()) return null;
    return (
      `the kernel module ${MODULE} is not loaded; run "modprobe ${MODULE}", and have the host load ` +
      'it when it boots, e.g. by a file in /etc/modules-load.d'
    );
  }
}
