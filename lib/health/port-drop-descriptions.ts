/** Descriptions of the drops that are counted for each bridge port. */

/** Describes the frames dropped at a bridge port, for each reason. `sender` names their source. */
export const PORT_DROP_DESCRIPTIONS = {
  'unknown-source': (sender: string) => `frames from ${sender} with a spoofed source address`,
  'rate-limit': (sender: string) =>
    `frames from ${sender} that exceeded the rate limit for broadcasts or new addresses`,
  'multicast-limit': (sender: string) =>
    `frames from ${sender} that exceeded the multicast rate limit`,
  closed: (sender: string) =>
    `frames from ${sender} that were sent before its network policies were applied`,
  'ipv6-router': (sender: string) =>
    `frames from ${sender} that would reconfigure IPv6 on other workloads (see --allow-ipv6-routers)`,
} as const;
