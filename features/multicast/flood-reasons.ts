/** The reasons why a host receives every multicast group. Hosts publish the code, not the text. */
export const MULTICAST_FLOOD_REASONS = {
  starting: 'it has just started',
  stalled: 'the router process on the host was stalled',
  router: 'the host has a multicast router',
  'legacy-containers': 'the host has containers that were attached by Weave Net 2',
  'report-rate': 'workloads on the host join and leave multicast groups too often',
  'change-rate': 'multicast group membership on the host changes too often',
  'host-limit': 'workloads on the host have joined too many multicast groups',
  'network-limit': 'the network has too many multicast groups',
  unknown: 'the host has asked for every group',
} as const;

export type MulticastFloodReason = keyof typeof MULTICAST_FLOOD_REASONS;
