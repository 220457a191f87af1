/** What the layers above need from the host's own plans. Each fact has one writer. */
import { OwnedFact, ProvidedFact } from '../lib/core/facts.ts';
import type { Ip } from '../lib/core/ip.ts';
import {
  type DnsRedirect,
  NO_ROUTED_LAN_SUBNETS,
  type RoutedLanSubnets,
} from './firewall/ruleset-input.ts';
import type { NodeRoutingPlan } from './routes/node-route-manager.ts';

export class HostFacts {
  // Written by features/gateway.
  readonly lans = new ProvidedFact<RoutedLanSubnets>(NO_ROUTED_LAN_SUBNETS);
  /** The LAN interfaces and uplinks that must forward, or null if nothing needs IPv4 forwarding. */
  readonly forwardingDevices = new ProvidedFact<readonly string[] | null>(null);

  // Written by features/kubernetes.
  /** The routes to the other nodes. Null keeps those of the previous run. */
  readonly nodeRoutes = new OwnedFact<NodeRoutingPlan | null>(null);
  /** The `NAMESPACE/NAME` of local pods by pod ID, as far as known, for `--pod-sources`. */
  readonly podNames = new OwnedFact<ReadonlyMap<string, string>>(new Map());

  // Written by workloads.
  /** Where the DNS server listens. `HostNetwork.redirectsDns` shows whether the kernel agrees. */
  readonly dnsRedirect = new OwnedFact<DnsRedirect | null>(null);
  /** The ranges (`a.b.c.d-e.f.g.h`) of local workloads, which see their clients' own addresses. */
  readonly unmasqueradedRanges = new OwnedFact<readonly string[] | null>(null);

  // Written by router/peers.
  /** The underlay addresses of the other hosts, sorted and without duplicates. */
  readonly neighbours = new OwnedFact<readonly Ip[]>([]);
}
