/**
 * Enables IPv4 forwarding for routes and publications, without making the host a router for its
 * neighbours. ../firewall/forwarding-rules.ts filters the interfaces on which it is enabled.
 *
 * The router never turns on the global switch, `net.ipv4.ip_forward`. It could not notice if Docker
 * or a VPN then wrote 1 over 1, and would filter that program's traffic for ever. A change of the
 * switch overwrites every interface's setting, and so ends the router's responsibility for them.
 * Source: `inet_forward_change` in net/ipv4/devinet.c.
 */
import { isDeepStrictEqual } from 'node:util';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { isIpv6 } from '../../lib/core/ip.ts';
import {
  hasGlobalSwitchMarker,
  listBridgeMacs,
  listMarkedIndexes,
} from '../firewall/forwarding-rules.ts';
import type { EnabledForwarding } from '../firewall/ruleset-input.ts';
import type { HostDeps, HostNetworkContext } from '../linux/host-deps.ts';
import { isDefaultRoute, type LinkState } from '../linux/link-state.ts';
import { findGlobalSwitchUser } from './global-switch-users.ts';

export const GLOBAL_SWITCH = 'net/ipv4/ip_forward';
/** The kernel routes a packet only if this is set for the interface on which the packet arrived. */
export const forwardingKey = (device: string): string => `net/ipv4/conf/${device}/forwarding`;
export const readGlobalSwitch = ({ sysctl, netns }: HostDeps): string =>
  sysctl.read(netns.host, GLOBAL_SWITCH) ?? '0';

/** The methods are not reentrant, so `HostNetwork` calls them through its queue. */
export class Ipv4Forwarding {
  /** The LAN interfaces and uplinks that must forward, or null if no feature needs forwarding. */
  requiredDevices: readonly string[] | null = null;
  readonly #context: HostNetworkContext;
  /** The indexes of the filtered interfaces, in ascending order. */
  #indexes: readonly number[] = [];
  /** The value that the global switch had when forwarding was enabled on those interfaces. */
  #globalSwitch = '0';

  constructor(context: HostNetworkContext) {
    this.#context = context;
  }

  /** Whether another program has changed the global switch, so that `apply` must lift the filter. */
  get isSuperseded(): boolean {
    return this.#indexes.length > 0 && readGlobalSwitch(this.#context) !== this.#globalSwitch;
  }

  /** Returns the interfaces that the firewall must filter. */
  describe(links: readonly LinkState[]): EnabledForwarding {
    return {
      globalSwitch: this.#globalSwitch,
      links: links
        .filter(({ index }) => this.#indexes.includes(index))
        .map((link) => ({ ...link, bridgeMacs: listBridgeMacs(link, links) })),
    };
  }

  /**
   * Takes over the interfaces of the previous run. Call this before its tables are replaced. Both
   * of its records are read, because a flush erases one, and a full disk can outdate the other.
   */
  adopt(): void {
    const { nft, netns, store } = this.#context;
    const chains = nft.listChains(netns.host);
    const globalSwitch = readGlobalSwitch(this.#context);
    const saved = store.state.enabledForwarding;
    const isCurrent = saved?.bootId === readKernelBootId() && saved.globalSwitch === globalSwitch;
    this.#record(globalSwitch, [
      ...(isCurrent ? saved.indexes : []),
      ...listMarkedIndexes(chains, globalSwitch),
    ]);
    if (globalSwitch !== '0' && hasGlobalSwitchMarker(chains)) this.#replaceGlobalSwitch();
  }

  /** Enables forwarding on the overlay bridge. It needs no filter, because the zones judge it. */
  enableOnBridge(): void {
    this.#enable([this.#context.config.bridge]);
  }

  /**
   * Enables forwarding on the other interfaces that need it. An interface stays filtered for as
   * long as it forwards, even if it is no longer needed.
   * @param applyFirewall Called once `describe` includes an interface, and before it forwards.
   */
  async apply(applyFirewall: () => Promise<void>): Promise<void> {
    if (this.requiredDevices === null && this.#indexes.length === 0) return;
    const { ip, netns, config, store } = this.#context;
    const links = ip.links(netns.host);
    const globalSwitch = readGlobalSwitch(this.#context);
    // If the bridge does not forward, the router is not allowed to write sysctls.
    const isNeeded = this.requiredDevices !== null && this.#forwards(config.bridge);
    const wanted = isNeeded ? this.#listWanted(links, globalSwitch) : [];
    const missing = wanted.filter(({ name }) => !this.#forwards(name));
    const former = globalSwitch === this.#globalSwitch ? this.#indexes : [];
    const kept = links.filter(({ index, name }) => former.includes(index) && this.#forwards(name));
    const indexes = [...kept, ...missing].map(({ index }) => index);
    if (!this.#record(globalSwitch, indexes) && missing.length === 0) return;
    await Promise.all([applyFirewall(), store.flush()]);
    this.#enable(missing.map(({ name }) => name));
  }

  /**
   * Clients, replies and containers' packets may arrive on any interface. If the global switch is
   * on, an interface that does not forward was excluded on purpose, so only required ones count.
   */
  #listWanted(links: readonly LinkState[], globalSwitch: string): LinkState[] {
    const { ip, netns, config } = this.#context;
    const others = links.filter(({ name }) => name !== 'lo' && name !== config.bridge);
    const required = this.requiredDevices ?? [];
    if (globalSwitch !== '0') return others.filter(({ name }) => required.includes(name));
    const uplinks = ip.routes(netns.host).filter(isDefaultRoute);
    const names = [...required, ...uplinks.map(({ device }) => device)];
    return others.filter(
      ({ name, addresses }) =>
        names.includes(name) || addresses.some(({ address }) => !isIpv6(address)),
    );
  }

  /** Turns off the global switch that an earlier version turned on, unless it may be in use. */
  #replaceGlobalSwitch(): void {
    const { ip, netns, sysctl, config, env } = this.#context;
    const links = ip.links(netns.host);
    const user = findGlobalSwitchUser(links, this.#context);
    if (user !== null) {
      const fix = 'if nothing else needs it, run: sysctl -w net.ipv4.ip_forward=0';
      env.log.warn('leaving IPv4 forwarding enabled on all interfaces', { user, fix });
      return;
    }
    const wanted = this.#listWanted(links, '0').filter(({ name }) => this.#forwards(name));
    sysctl.writeAll(netns.host, [
      [GLOBAL_SWITCH, '0'],
      ...[config.bridge, ...wanted.map(({ name }) => name)].map(
        (name) => [forwardingKey(name), '1'] as const,
      ),
    ]);
    this.#record(
      '0',
      wanted.map(({ index }) => index),
    );
  }

  /** Sets and saves the filtered interfaces. Returns whether they have changed. */
  #record(globalSwitch: string, unsorted: readonly number[]): boolean {
    const { store, env } = this.#context;
    const indexes = [...new Set(unsorted)].sort((a, b) => a - b);
    this.#globalSwitch = globalSwitch;
    this.#indexes = indexes;
    const enabledForwarding =
      indexes.length === 0 ? null : { bootId: readKernelBootId(), globalSwitch, indexes };
    if (isDeepStrictEqual(enabledForwarding, store.state.enabledForwarding)) return false;
    store.update({ enabledForwarding });
    env.log.info("changed the interfaces that forward only the overlay's traffic", {
      indexes: indexes.join(),
    });
    return true;
  }

  #forwards(device: string): boolean {
    const { sysctl, netns } = this.#context;
    return sysctl.read(netns.host, forwardingKey(device)) !== '0';
  }

  #enable(devices: readonly string[]): void {
    const { sysctl, netns } = this.#context;
    sysctl.writeAll(
      netns.host,
      devices.map((device) => [forwardingKey(device), '1']),
    );
  }
}
