/** Creates the modules with which HostNetwork works on a real host. */
import { DEFAULT_BRIDGE_NAME } from '../api/host-resources.js';
import type { ContainerEngines } from '../core/containers.js';
import type { Env } from '../core/env.js';
import type { Cidr } from '../core/ip.js';
import { Ipv6Twins } from '../core/ipv6-twins.js';
import { DEFAULT_MTU, IPV6_MIN_MTU } from '../core/limits.js';
import { nftTool } from './firewall/nft-tool.js';
import { packetTool } from './firewall/packet-tool.js';
import type { HostModules } from './linux/host-modules.js';
import { createIpTool } from './linux/ip-tool.js';
import { createNetnsTool } from './linux/netns-tool.js';
import { createSysctlTool } from './linux/sysctl-tool.js';

export interface HostModulesOptions {
  /** `--proc-path`; default `/proc`. */
  readonly procPath?: string;
  readonly engines: ContainerEngines;
  /** Namespace to use instead of the router's own, for tests with several hosts. */
  readonly hostNetnsPath?: string;
  /** `--ipalloc-range6`; without effect where IPv6 is not possible. Default: null, off. */
  readonly ipv6Range?: Cidr | null;
  /** Of the bridge; null: an existing one keeps its own. */
  readonly mtu?: number | null;
  readonly bridge?: string;
}

/** Absent in a kernel without IPv6, 1 where the administrator has turned it off. */
const IPV6_SWITCH = 'net/ipv6/conf/all/disable_ipv6';

export function createHostModules(options: HostModulesOptions, env: Env): HostModules {
  const procPath = options.procPath ?? '/proc';
  const { hostNetnsPath, ipv6Range = null, bridge = DEFAULT_BRIDGE_NAME } = options;
  const netns = createNetnsTool(
    hostNetnsPath === undefined ? { procPath } : { procPath, hostNetnsPath },
  );
  const sysctl = createSysctlTool(procPath, env.health);
  const ip = createIpTool(netns.host);
  const ipv6Switch = sysctl.read(netns.host, IPV6_SWITCH);
  const mtu = options.mtu ?? ip.link(netns.host, bridge)?.mtu ?? DEFAULT_MTU;
  const isPossible = ipv6Switch === '0' && mtu >= IPV6_MIN_MTU;
  if (ipv6Range !== null && !isPossible) {
    const why = ipv6Switch === '0' ? `the MTU is below ${IPV6_MIN_MTU}` : 'this host has no IPv6';
    env.log.info(`workloads get no IPv6 addresses here: ${why}`);
  }
  return {
    ip,
    nft: nftTool,
    packets: packetTool,
    netns,
    sysctl,
    hasIpv6: ipv6Switch !== null,
    twins: new Ipv6Twins(isPossible ? ipv6Range : null),
    engines: options.engines,
    env,
  };
}
