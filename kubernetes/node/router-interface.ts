/** Declares the router configuration and services that a Kubernetes node depends on. */
import type { ChangeMembersReply, ChangeMembersRequest } from '../../api/members.js';
import type { RouterStatusReport } from '../../api/report.js';
import type { PeerRemovalOptions } from '../../ipam/interfaces.js';
import type { IpamConfig } from '../../workloads/addresses/options.js';
import type { AttachOperations } from '../../workloads/attach-control.js';
import type { DnsNameOperations } from '../../workloads/names/names-control.js';
import type { KubernetesConfig } from '../options.js';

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
  readonly members: RouterMembershipOperations | null;
  readonly attachments: Pick<AttachOperations, 'expose' | 'hide' | 'list'>;
  /** The name service, or null if it is disabled. */
  readonly names: DnsNameOperations | null;
  readonly reporter: {
    report(): Promise<RouterStatusReport>;
    /**
     * The router's health checks. `ready` returns the same result as the `/readyz` endpoint.
     * `checkLocal` reports only problems on this host, and ignores any that other hosts could
     * cause.
     */
    readonly health: { ready(): Promise<ProbeResult>; checkLocal(): ProbeResult };
  };
  /** Starts a clean shutdown of the process. */
  stop(): void;
}

interface ProbeResult {
  readonly ok: boolean;
  readonly text: string;
}

export interface RouterPeerOperations {
  /**
   * Adds or replaces the peer addresses that the router dials. Returns an error message for each
   * invalid address.
   */
  connect(peers: readonly string[], replace: boolean): Promise<readonly string[]>;
  /** Takes over the address ranges of a peer that has been permanently removed. */
  removePeer(peer: string, options: PeerRemovalOptions): Promise<{ readonly addresses: number }>;
}

export interface RouterMembershipOperations {
  change(request: ChangeMembersRequest): Promise<ChangeMembersReply>;
  /**
   * Reports whether a peer is a member of the mesh. The peer name is formatted as a MAC address.
   */
  isMember(peer: string): boolean;
  /**
   * Reports whether other peers reject this host, because it was removed or missed a password
   * rotation.
   */
  isExcluded(): boolean;
  /** Returns the current network password. */
  password(): string;
  /** Reports whether `password` is the current network password or an earlier one. */
  isKnownPassword(password: string): boolean;
}
