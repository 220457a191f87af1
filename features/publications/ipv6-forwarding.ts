/**
 * Lets a server forward IPv6 for its publications, and for nothing else. It uses the per-interface
 * sysctl `force_forwarding` of Linux 6.17. An older kernel has only the global switch, which makes
 * the host a router for all its networks, so that is left to the operator.
 */
import {
  forceForwardingKey,
  formatIpv6ForwardingMarker,
  listBridgeMacs,
} from '../../host/firewall/forwarding-rules.ts';
import { stage } from '../../host/firewall/layout.ts';
import type { NftChains } from '../../host/firewall/nft-table-spec.ts';
import { drop } from '../../host/firewall/rule-syntax.ts';
import { type LinkState, listUplinks } from '../../host/linux/link-state.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { isIpv6 } from '../../lib/core/ip.ts';
import type { MemberContext } from './context.ts';
import { isPublicAddress } from './family-plan.ts';

export interface ForwardingPlan {
  /** The interfaces that forward because of the router, once `chains` filter them. */
  readonly devices: readonly string[];
  readonly chains: NftChains;
  /** Turns off the interfaces that `chains` no longer filter. */
  readonly sysctls: readonly [key: string, value: string][];
}

const hasPublicIpv6 = ({ addresses }: LinkState): boolean =>
  addresses.some(({ address }) => isIpv6(address) && isPublicAddress(address));

export class Ipv6Forwarding {
  readonly #context: MemberContext;
  readonly #bootId = readKernelBootId();

  constructor(context: MemberContext) {
    this.#context = context;
  }

  describe(): 'no-address' | 'not-forwarding' | 'forwarding' {
    const links = this.#listNeeded();
    if (links.length === 0) return 'no-address';
    const forwards =
      this.#context.host.ipv6Forwarding.isEnabled ||
      links.every(({ name }) => this.#read(name) === '1');
    return forwards ? 'forwarding' : 'not-forwarding';
  }

  /** An interface on which another program has enabled forwarding is left alone. */
  plan(isNeeded: boolean): ForwardingPlan {
    const owned = this.#owned;
    const links = (
      isNeeded && !this.#context.host.ipv6Forwarding.isEnabled ? this.#listNeeded() : []
    ).filter(({ name }) => owned.includes(name) || this.#read(name) === '0');
    const devices = links.map(({ name }) => name);
    const released = owned.filter((name) => !devices.includes(name) && this.#read(name) !== null);
    return {
      devices,
      chains: links.length === 0 ? {} : this.#buildChains(links),
      sysctls: released.map((name) => [forceForwardingKey(name), '0']),
    };
  }

  /** Call this once the plan's chains are in the kernel. */
  async enable({ devices }: ForwardingPlan): Promise<void> {
    const { store, hostDeps } = this.#context;
    if (devices.join() !== this.#owned.join()) {
      const saved = devices.length === 0 ? null : { bootId: this.#bootId, devices: [...devices] };
      store.update({ ipv6Forwarding: saved });
      await store.flush();
    }
    const settings = devices.map((name) => [forceForwardingKey(name), '1'] as const);
    if (settings.length > 0) hostDeps.sysctl.writeAll(hostDeps.netns.host, settings);
  }

  get #owned(): readonly string[] {
    const saved = this.#context.store.state.ipv6Forwarding;
    return saved?.bootId === this.#bootId ? saved.devices : [];
  }

  #read(device: string): string | null {
    const { sysctl, netns } = this.#context.hostDeps;
    return sysctl.read(netns.host, forceForwardingKey(device));
  }

  /** Returns the interfaces of clients and replies, or none without a public address. */
  #listNeeded(): LinkState[] {
    const { hostDeps, config } = this.#context;
    const { ip, netns } = hostDeps;
    const links = ip.links(netns.host, 'paths');
    if (!links.some((link) => link.name !== config.bridge && hasPublicIpv6(link))) return [];
    const names = [config.bridge, ...listUplinks(ip.routes(netns.host, 6))];
    return links.filter(
      (link) => link.name !== 'lo' && (names.includes(link.name) || hasPublicIpv6(link)),
    );
  }

  /** The host's zones judge the packets that enter the overlay. */
  #buildChains(links: readonly LinkState[]): NftChains {
    const { hostDeps, config } = this.#context;
    const all = hostDeps.ip.links(hostDeps.netns.host);
    const rules = [
      `oifname "${config.bridge}" accept`,
      `iifname "${config.bridge}" ct status dnat ct direction reply accept`,
      ...links.flatMap((link) => {
        const macs = link.name === config.bridge ? [] : listBridgeMacs(link, all);
        // With br_netfilter, the frames that another bridge only switches traverse this hook too.
        const isSwitched = `oifname "${link.name}" ether daddr != { ${macs.join(', ')} } accept`;
        return [...(macs.length > 0 ? [isSwitched] : []), drop('not-forwarded')].map(
          (rule) => `iifname "${link.name}" ${rule}`,
        );
      }),
    ];
    const markers = links.map(({ index }) => [formatIpv6ForwardingMarker(index), { rules: [] }]);
    return {
      ...Object.fromEntries(markers),
      'only-publications': { hook: stage('ip.forward.publication-only'), rules },
    };
  }
}
