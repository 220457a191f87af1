/** What the layers above need from the host's own plans. Each fact has one writer. */
import { ProvidedFact } from '../lib/core/facts.ts';
import { NO_ROUTED_LAN_SUBNETS, type RoutedLanSubnets } from './firewall/ruleset-input.ts';

export class HostFacts {
  // Written by features/gateway.
  readonly lans = new ProvidedFact<RoutedLanSubnets>(NO_ROUTED_LAN_SUBNETS);
  /** The LAN interfaces and uplinks that must forward, or null if nothing needs IPv4 forwarding. */
  readonly forwardingDevices = new ProvidedFact<readonly string[] | null>(null);
}
