/** Declares the router configuration and services that a Kubernetes node depends on. */

import type { PeerRemovalOptions } from '../../../ipam/allocator-types.js';
import type { RouterStatusReport } from '../../../lib/api/status-report.js';
import type { IpamConfig } from '../../../workloads/addresses/options.js';
import type { AttachOperations } from '../../../workloads/attach-operations.js';
import type { DnsNameOperations } from '../../../workloads/names/dns-name-operations.js';
import type { KubernetesConfig } from '../options.js';
import type { NodeMembershipDeps } from './node-membership.js';

export interface NodeConfig {
  /** The settings of the node, or null if this host is not a Kubernetes node. */
  readonly kubernetes: KubernetesConfig | null;
  readonly ipam: IpamConfig | null;
  readonly peers: readonly string[];
  readonly dbPrefix: string;
  readonly hostRoot: string;
  readonly procPath: string;
  readonly socketPath: string | null;
}

/** The services of a router that has started. */
export interface NodeRouterServices {
  readonly peers: RouterPeerOperations;
  /**
   * The service that tracks which hosts are members of the mesh and rotates the network password.
   * Null if the network has no password.
   */
  readonly members: NodeMembershipDeps | null;
  readonly attachments: Pick<AttachOperations, 'expose' | 'exposures' | 'hide' | 'list'>;
  /** The name service, or null if it is disabled. */
  readonly names: DnsNameOperations | null;
  readonly reporter: {
    report(): Promise<RouterStatusReport>;
    /**
     * The router's health checks. `checkReadiness` returns the same result as `/readyz`.
     * `checkLocalReadiness` reports only problems on this host, not those that other hosts could
     * cause. `checkLiveness` returns the same result as `/livez`.
     */
    readonly health: {
      checkReadiness(): Promise<ProbeResult>;
      checkLocalReadiness(): ProbeResult;
      checkLiveness(): ProbeResult;
    };
  };
}

interface ProbeResult {
  readonly ok: boolean;
  readonly text: string;
}

export interface RouterPeerOperations {
  /** Adds or replaces the peer addresses that the router dials. */
  connect(peers: readonly string[], replace: boolean): Promise<unknown>;
  /** Takes over the address ranges of a peer that has been permanently removed. */
  removePeer(peer: string, options: PeerRemovalOptions): Promise<{ readonly addresses: number }>;
}
