/**
 * Bundles the access to the host's links, firewall, network namespaces, sysctls and container
 * engines. Tests replace individual calls. Errors carry a stable code.
 */

import { DEFAULT_BRIDGE_NAME } from '../../lib/api/host-resource-names.ts';
import type { SharedConfig } from '../../lib/api/router-context.ts';
import type { ContainerEngines } from '../../lib/core/containers.ts';
import type { Env } from '../../lib/core/env.ts';
import type { Cidr } from '../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import { DEFAULT_MTU, IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { HostMonitor } from '../../lib/sys/netlink/host-monitor.ts';
import type { HostConfig } from '../options.ts';
import type { HostStore } from '../state.ts';
import { createIpConfigurator, type IpConfigurator, readLink } from './ip-configurator.ts';
import { createNetnsManager, monitorOf, type NetnsManager } from './netns-manager.ts';
import { type NftTool, nftTool } from './nft-tool.ts';
import { BpfOffloadGuard } from './offload-guard.ts';
import { isFollowedRoute } from './other-tunnels.ts';
import { createSysctlFiles, type SysctlFiles } from './sysctl-files.ts';

/** The dependencies for accessing the host, as created by `createHostDeps`. */
export interface HostDeps {
  readonly ip: IpConfigurator;
  readonly monitor: HostMonitor;
  readonly nft: NftTool;
  readonly offloadGuard: BpfOffloadGuard;
  readonly netns: NetnsManager;
  readonly sysctl: SysctlFiles;
  /** Whether the kernel supports IPv6, even if the overlay does not use it. */
  readonly hasIpv6: boolean;
  /** Maps overlay IPv4 addresses to their derived IPv6 addresses. */
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly engines: ContainerEngines;
  readonly env: Env;
}

/** The context of `HostNetwork` and its parts. */
export interface HostNetworkContext extends HostDeps {
  readonly config: SharedConfig & HostConfig;
  readonly store: HostStore;
  /** The peer name, which is used as the bridge's MAC address. */
  readonly localPeer: PeerName;
}

interface HostDepsOptions {
  /** The procfs mount point (`--proc-path`). Defaults to `/proc`. */
  readonly procPath?: string;
  readonly engines: ContainerEngines;
  /**
   * A network namespace to use instead of the router's own. Tests use it to simulate several hosts.
   */
  readonly hostNetnsPath?: string;
  /**
   * The overlay's IPv6 prefix (`--ipalloc-range6`). It is ignored if the host cannot use IPv6. By
   * default there is no IPv6 prefix.
   */
  readonly ipv6Range?: Cidr | null;
  /** The bridge MTU, or null to keep the MTU of an existing bridge. */
  readonly mtu?: number | null;
  readonly bridge?: string;
}

/** This sysctl is missing if the kernel has no IPv6 support, and is 1 if IPv6 is disabled. */
const DISABLE_IPV6_SYSCTL = 'net/ipv6/conf/all/disable_ipv6';

export function createHostDeps(options: HostDepsOptions, env: Env): HostDeps {
  const procPath = options.procPath ?? '/proc';
  const { hostNetnsPath, ipv6Range = null, bridge = DEFAULT_BRIDGE_NAME } = options;
  const netns = createNetnsManager(procPath, hostNetnsPath);
  const sysctl = createSysctlFiles(procPath, netns.host, env);
  const disableIpv6 = sysctl.read(netns.host, DISABLE_IPV6_SYSCTL);
  const mtu = options.mtu ?? readLink(netns.host, bridge)?.mtu ?? DEFAULT_MTU;
  const canUseIpv6 = disableIpv6 === '0' && mtu >= IPV6_MIN_MTU;
  if (ipv6Range !== null && !canUseIpv6) {
    env.log.info(
      disableIpv6 === '0'
        ? `not assigning IPv6 addresses to workloads on this host: the MTU is below ${IPV6_MIN_MTU}`
        : 'not assigning IPv6 addresses to workloads on this host: IPv6 is disabled or unsupported',
    );
  }
  const monitor = monitorOf(netns.host);
  monitor.routeFilter = isFollowedRoute;
  return {
    // Workloads must be able to hold their IPv6 addresses even if the bridge's MTU is lowered
    // later.
    ip: createIpConfigurator(netns.host, canUseIpv6 && ipv6Range !== null ? IPV6_MIN_MTU : 0),
    monitor,
    nft: nftTool,
    offloadGuard: new BpfOffloadGuard(netns.host, env),
    netns,
    sysctl,
    hasIpv6: disableIpv6 !== null,
    ipv6Mapping: new Ipv4ToIpv6Mapping(canUseIpv6 ? ipv6Range : null),
    engines: options.engines,
    env,
  };
}
