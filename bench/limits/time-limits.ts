/** The limits on the durations that tests report with `reportDuration`. */

export interface TimeLimit {
  /** The longest acceptable duration on an idle machine. It is never scaled by the load. */
  readonly limitMs: number;
  /** The behaviour that the limit protects, and the document that promises it, if there is one. */
  readonly promise: string;
  /** The test files that must each report the duration, relative to test/ and without a suffix. */
  readonly files: readonly string[];
}

export const TIME_LIMITS = {
  failover: {
    limitMs: 2_000,
    promise: 'Traffic leaves a broken path (docs/how-it-works.md, fastdp/README.md).',
    files: ['e2e/overlay/paths', 'e2e/overlay/paths-in-kernel', 'interop/paths'],
  },
  'lossy-link-reroute': {
    limitMs: 10_000,
    promise: 'Traffic leaves a lossy link for a clean relay (spec/behaviour/paths.md).',
    files: ['e2e/overlay/link-quality'],
  },
  'nat-restart-pause': {
    limitMs: 2_000,
    promise: 'Traffic between NATed hosts resumes when a NAT or the relays restart.',
    files: ['e2e/overlay/direct'],
  },
  'address-change-pause': {
    limitMs: 5_000,
    promise: 'Traffic resumes after an underlay address changes.',
    files: ['e2e/mesh/come-back'],
  },
  'connect-after-kube-proxy': {
    limitMs: 10_000,
    promise:
      "A router that started before kube-proxy connects soon after kube-proxy's first rules.",
    files: ['cluster/start-order'],
  },
  'dashboard-opens': {
    limitMs: 1_000,
    promise: 'The dashboard of a network with 300 hosts opens within a second.',
    files: ['e2e/dashboard/dashboard'],
  },
  'api-outage-status': {
    limitMs: 15_000,
    promise: 'The status shows when packets to the API server are dropped, and when that ends.',
    files: ['e2e/kubernetes/cluster'],
  },
  'multicast-join': {
    limitMs: 200,
    promise: 'A new listener receives its first datagram.',
    files: ['e2e/overlay/multicast'],
  },
  'multicast-silence': {
    limitMs: 1_000,
    promise: 'A stream has no gap when group memberships are renewed.',
    files: ['e2e/overlay/multicast'],
  },
  'legacy-multicast-join': {
    limitMs: 1_000,
    promise: 'A new listener receives its first datagram in a network with Weave Net 2.',
    files: ['interop/multicast'],
  },
  'legacy-multicast-silence': {
    limitMs: 500,
    promise: 'A stream has no gap when another listener leaves, in a network with Weave Net 2.',
    files: ['interop/multicast'],
  },
  'dns-propagation': {
    limitMs: 1_000,
    promise: 'A new DNS record reaches five hosts, as the median of five records.',
    files: ['e2e/dns/mesh'],
  },
  'dhcp-lease': {
    limitMs: 2_000,
    promise: 'A VM gets an address before its DHCP client retries, which takes 3 s.',
    files: ['e2e/machines/dhcp'],
  },
  'firewall-repair': {
    limitMs: 1_000,
    promise: 'Deleted or modified nftables rules are restored (docs/security.md).',
    files: ['e2e/host/expose'],
  },
  'flood-hold': {
    limitMs: 1_000,
    promise: 'No flood holds the main thread, in CPU time (docs/security.md).',
    files: ['e2e/host/floods', 'e2e/docker/resolver'],
  },
  'uncaught-error-pause': {
    limitMs: 1_000,
    promise: 'Traffic continues after an uncaught error (spec/behaviour/operation.md).',
    files: ['e2e/router/uncaught-error'],
  },
  'package-upgrade-pause': {
    limitMs: 5_000,
    promise: 'A TCP stream resumes during a package upgrade (docs/operate.md).',
    files: ['boot/first-minutes'],
  },
  'router-crash-pause': {
    limitMs: 2_000,
    promise: 'Traffic resumes after the router in a pod is killed.',
    files: ['cluster/life'],
  },
  'helm-upgrade-pause': {
    limitMs: 3_000,
    promise: 'Traffic resumes during a Helm upgrade or rollback (docs/kubernetes.md).',
    files: ['cluster/life'],
  },
  'invalid-rollout-pause': {
    limitMs: 3_000,
    promise: 'A node keeps its network when it receives an invalid setting.',
    files: ['cluster/life', 'cluster/newcomer'],
  },
  'invalid-rollout-other-nodes': {
    limitMs: 1_000,
    promise: 'An invalid setting does not affect the nodes that its rollout has not reached.',
    files: ['cluster/newcomer'],
  },
  'frozen-router-pause': {
    limitMs: 60_000,
    promise: 'The watchdog replaces a frozen router (features/kubernetes/node/README.md).',
    files: ['cluster/ready'],
  },
  'full-node-outage': {
    limitMs: 90_000,
    promise: 'A full node gets a new router before a CNI ADD times out, which takes 120 s.',
    files: ['cluster/full-nodes-outage'],
  },
} satisfies Record<string, TimeLimit>;

export type DurationName = keyof typeof TIME_LIMITS;
