/**
 * Keeps netfilter enabled for bridged traffic. Packets between workloads on the same host only
 * traverse the firewall if br_netfilter is loaded and enabled for their bridge. Network policies
 * need this, and so does kube-proxy, which must see replies between pods on the same node.
 *
 * The option is set on the Weave bridge only, because the `net.bridge.bridge-nf-call-*` sysctls
 * would affect every bridge on the host.
 */
import { errorText } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import type { HostDeps } from '../linux/host-deps.ts';

const NETFILTER_MODULE = 'br_netfilter';
/** A sysctl that exists only while br_netfilter is loaded. */
const NETFILTER_SYSCTL = 'net/bridge/bridge-nf-call-iptables';
/** The switches for all bridges. Loading the module turns them on. */
const GLOBAL_SWITCHES = [
  NETFILTER_SYSCTL,
  'net/bridge/bridge-nf-call-ip6tables',
  'net/bridge/bridge-nf-call-arptables',
];

export class BridgeNetfilter {
  readonly #bridge: string;
  readonly #deps: HostDeps;
  /** Whether the module may still be loaded. Loading is attempted only once. */
  #mayLoadModule = true;
  #isEnabled = false;
  /**
   * A message that explains why bridged packets bypass the firewall and how to fix it. It is null
   * if the packets are filtered.
   */
  readonly problem = new OwnedFact<string | null>(null);

  constructor(bridge: string, deps: HostDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * Enables netfilter on the bridge if necessary. Call this every second, because the kernel sends
   * no notification when the module is unloaded.
   * @returns Whether another program had disabled the option.
   */
  check(): boolean {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    try {
      this.problem.value = this.#loadModule();
      const bridge = ip.links(netns.host, 'announced').find(({ name }) => name === this.#bridge);
      const wasEnabled = this.#isEnabled;
      // If the bridge was deleted and recreated, netfilter is off by default. That is expected, so
      // enabling netfilter on the new bridge does not log a warning.
      this.#isEnabled = bridge !== undefined;
      if (bridge === undefined || bridge.filtersPackets) return false;
      ip.change(netns.host, [{ setBridge: this.#bridge, filtersPackets: true }]);
      if (!wasEnabled) return false;
      const text = 're-enabled netfilter on the bridge after another program disabled it';
      log.warn(text, { bridge: this.#bridge });
      return true;
    } catch (error) {
      this.problem.value = `packets on bridge ${this.#bridge} bypass the firewall: ${errorText(error)}`;
      return false;
    }
  }

  #loadModule(): string | null {
    const { netns, sysctl } = this.#deps;
    const isLoaded = (): boolean => sysctl.exists(netns.host, NETFILTER_SYSCTL);
    if (isLoaded()) return null;
    if (this.#mayLoadModule) {
      netns.loadModule(NETFILTER_MODULE);
      // Otherwise, a FORWARD chain that drops by default would cut off the VMs on other bridges.
      // Docker turns the switches on again when it needs them. Source: libnetwork,
      // `enableBridgeNetFiltering`.
      sysctl.writeAll(
        netns.host,
        GLOBAL_SWITCHES.map((key) => [key, '0']),
      );
    }
    this.#mayLoadModule = false;
    if (isLoaded()) return null;
    return `the kernel module ${NETFILTER_MODULE} is not loaded; run "modprobe ${NETFILTER_MODULE}", and add it to a file in /etc/modules-load.d to load it at boot`;
  }
}
