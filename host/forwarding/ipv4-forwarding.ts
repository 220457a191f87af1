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
import { derive } from '../../lib/core/facts.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { isIpv6 } from '../../lib/core/ip.ts';
import { listBridgeMacs, listMarkedIndexes } from '../firewall/forwarding-rules.ts';
import type { EnabledForwarding } from '../firewall/ruleset-input.ts';
import type { HostDeps, HostNetworkContext } from '../linux/host-deps.ts';
import { type LinkState, listUplinks } from '../linux/link-state.ts';

/** The kernel routes a packet only if this is set for the interface on which the packet arrived. */
export const forwardingKey = (device: string): string => `net/ipv4/conf/${device}/forwarding`;
export const readGlobalSwitch = ({ sysctl, netns }: HostDeps): string =>
  sysctl.read(netns.host, 'net/ipv4/ip_forward') ?? '0';
export const isForwarding = ({ sysctl, netns }: HostDeps, device: string): boolean =>
  sysctl.read(netns.host, forwardingKey(device)) !== '0';

export interface ForwardingPlan {
  /** The interfaces that the firewall must filter. */
  readonly filtered: EnabledForwarding;
  /** The interfaces that must start to forward once it does. */
  readonly missing: readonly string[];
}

export class Ipv4Forwarding {
  readonly #context: HostNetworkContext;
  readonly #bootId = readKernelBootId();
  readonly #uplinks = derive(() => {
    const { ip, netns } = this.#context;
    return listUplinks(ip.routes(netns.host));
  });

  /**
   * Takes over the interfaces of the previous run, before its tables are replaced. Both of its
   * records are read, because a flush erases one, and a full disk can outdate the other.
   */
  constructor(context: HostNetworkContext) {
    this.#context = context;
    const globalSwitch = readGlobalSwitch(context);
    const marked = listMarkedIndexes(context.nft.listChains(context.netns.host), globalSwitch);
    this.#record(globalSwitch, [...this.#listRecorded(globalSwitch), ...marked]);
  }

  /**
   * A function of facts. An interface stays filtered for as long as it forwards, even if it is no
   * longer needed.
   * @param required The LAN interfaces and uplinks that must forward, or null if nothing needs to.
   */
  plan(links: readonly LinkState[], required: readonly string[] | null): ForwardingPlan {
    const { bridge } = this.#context.config;
    const forwards = (name: string): boolean => isForwarding(this.#context, name);
    const globalSwitch = readGlobalSwitch(this.#context);
    const recorded = this.#listRecorded(globalSwitch);
    // The bridge needs no filter, because the zones judge it. It comes first, because it shows
    // whether the router is allowed to write sysctls.
    const awaitsBridge = required !== null && !forwards(bridge);
    const wanted =
      required === null || awaitsBridge ? [] : this.#listWanted(links, required, globalSwitch);
    const missing = wanted.filter((name) => !forwards(name));
    const filtered = links
      .filter(
        ({ index, name }) => missing.includes(name) || (recorded.includes(index) && forwards(name)),
      )
      .map((link) => ({
        index: link.index,
        name: link.name,
        bridgeMacs: listBridgeMacs(link, links),
      }));
    return {
      filtered: { globalSwitch, links: filtered },
      missing: awaitsBridge ? [bridge] : missing,
    };
  }

  /** Saves a plan, and enables forwarding. Call this once the firewall has the plan's filter. */
  async enable({ filtered, missing }: ForwardingPlan): Promise<void> {
    const { sysctl, netns, store } = this.#context;
    this.#record(
      filtered.globalSwitch,
      filtered.links.map(({ index }) => index),
    );
    if (missing.length === 0) return;
    await store.flush();
    sysctl.writeAll(
      netns.host,
      missing.map((device) => [forwardingKey(device), '1']),
    );
  }

  /**
   * Clients, replies and containers' packets may arrive on any interface. If the global switch is
   * on, an interface that does not forward was excluded on purpose, so only required ones count.
   */
  #listWanted(
    links: readonly LinkState[],
    required: readonly string[],
    globalSwitch: string,
  ): string[] {
    const isEntrance = ({ name, addresses }: LinkState): boolean =>
      this.#uplinks.value.includes(name) || addresses.some(({ address }) => !isIpv6(address));
    return links
      .filter(({ name }) => name !== 'lo' && name !== this.#context.config.bridge)
      .filter((link) => required.includes(link.name) || (globalSwitch === '0' && isEntrance(link)))
      .map(({ name }) => name);
  }

  /** Returns the interfaces on which the router has enabled forwarding since the switch changed. */
  #listRecorded(globalSwitch: string): readonly number[] {
    const saved = this.#context.store.state.enabledForwarding;
    const isCurrent = saved?.bootId === this.#bootId && saved.globalSwitch === globalSwitch;
    return isCurrent ? saved.indexes : [];
  }

  #record(globalSwitch: string, unsorted: readonly number[]): void {
    const { store, env } = this.#context;
    const indexes = [...new Set(unsorted)].sort((a, b) => a - b);
    const enabledForwarding =
      indexes.length === 0 ? null : { bootId: this.#bootId, globalSwitch, indexes };
    if (isDeepStrictEqual(enabledForwarding, store.state.enabledForwarding)) return;
    store.update({ enabledForwarding });
    env.log.info("changed the interfaces that forward only the overlay's traffic", {
      indexes: indexes.join(),
    });
  }
}
