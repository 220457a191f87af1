/** Declares the router configuration and services that a Kubernetes node depends on. */
import type { RouterStatusReport } from '../../api/status-report.js';
import type { PeerRemovalOptions } from '../../ipam/allocator-types.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { IpamConfig } from '../../workloads/addresses/options.js';
import type { AttachOperations } from '../../workloads/attach-operations.js';
import type { DnsNameOperations } from '../../workloads/names/dns-name-operations.js';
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
  readonly mesh: Mesh;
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
     * The router's health checks. `checkReadiness` returns the same result as `/readyz`.
     * `checkLocalReadiness` reports only problems on this host, not those that other hosts could
     * cause.
     */
    readonly health: { checkReadiness(): Promise<ProbeResult>; checkLocalReadiness(): ProbeResult };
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

/** Peer names are formatted as MAC addresses. Passwords must never be logged. */
export interface RouterMembershipOperations {
  /** The public CA key that the router trusts, in hex. */
  readonly caKey: string;
  /** Whether the router has the current password. */
  readonly isAdmin: boolean;
  /** Whether the router has the snapshot of the rotation that created its CA key. */
  readonly hasSnapshot: boolean;
  /** Returns the number of members that have an admin certificate. */
  adminCount(): number;
  isMember(peer: string): boolean;
  connectionSummary(): {
    /** Whether the router has an established connection to any peer. */
    readonly isConnected: boolean;
    /** Whether a connection has failed in a way that suggests a missed rotation at either end. */
    readonly hasMetOtherCaKey: boolean;
  };
  /** Returns the current password, or null on a worker. */
  password(): string | null;
  /** Returns a new password with the network's pre-shared key. Nothing changes yet. */
  generatePassword(): string;
  /** Returns whether a password has the network's pre-shared key. */
  hasSamePsk(password: string): boolean;
  classifyPassword(password: string): 'current' | 'retired' | 'unknown';
  /**
   * Makes the router an admin. An unknown password also replaces the CA key, discards all records
   * and closes all sessions. Returns false if the password is retired.
   */
  setPassword(password: string): boolean;
  /** Publishes a snapshot for a new password. On a worker, the snapshot has no link. */
  rotateTo(password: string, removedPeers: readonly string[]): void;
}
