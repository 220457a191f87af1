/** What `weave doctor` can see on the host itself. Each throws if it can't look. */
import type { Family } from '../../core/ip.js';

export interface HostSources {
  /** `/dev/net/tun` exists. */
  hasTun(): boolean;
  /** Why the last router ended; null: it was told to, or none has run. */
  lastFault(): string | null;
  /** `mtu` is 0 without a bridge. */
  bridge(): { readonly exists: boolean; readonly isUp: boolean; readonly mtu: number };
  /** A program listens on the port of the mesh, over TCP or UDP. */
  isMeshPortInUse(): boolean;
  /** The sysctl that keeps this host from forwarding packets of workloads; null: none does. */
  forwardingSwitch(): string | null;
  hasDefaultRoute(): boolean;
  /** Interfaces that refuse packets whose answer would leave by another one (`rp_filter`). */
  hasStrictRoutes(): boolean;
  /** TCP ports on which programs serve other hosts. */
  servedPorts(family: Family): readonly number[];
  /** The firewall program is switched on, and writes the rules of this family. */
  hasUfw(family: Family): boolean;
}
