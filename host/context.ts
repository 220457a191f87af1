/** The services that the host network and the mesh add to the router's context. */

import type { BaseContext } from '../lib/api/router-context.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { MeshRunner } from '../mesh/io/mesh-runner.ts';
import type { NameLookup } from '../mesh/io/resolve-target.ts';
import type { PolicyAuthority } from '../mesh/members/enforced-policies.ts';
import type { PreparedRotation } from '../mesh/members/membership-types.ts';
import type { NetworkMembership } from '../mesh/members/network-membership.ts';
import type { Mesh } from '../mesh/mesh.ts';
import type { HostNetwork } from './host-network.ts';
import type { HostDeps } from './linux/host-deps.ts';

export interface HostContext<Config = unknown, State = unknown> extends BaseContext<Config, State> {
  /** This host's peer name, which is also the MAC address of a newly created bridge. */
  readonly localPeer: PeerName;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
}

export interface MeshContext<Config = unknown, State = unknown> extends HostContext<Config, State> {
  readonly mesh: Mesh;
  readonly runner: MeshRunner;
  readonly peers: PeerConnections;
  /** The members of the network, or null if it has no password. */
  readonly members: NetworkMembership | null;
  /** The certificate authority that signs rules and routes, or null without a password. */
  readonly authority: PolicyAuthority | null;
  readonly passwordStorage: PasswordStorage;
  /**
   * Returns whether this router is known to have the network's records. Check it before deleting
   * anything because a record is missing. Never wait for it, because it stays false on a host that
   * is offline or has only Weave Net 2 neighbours.
   */
  readonly isSynced: () => boolean;
  /**
   * Returns whether the router has caught up with its neighbours, or has stopped waiting for them.
   * It always becomes true, after at most about 30 s. Work that deletes nothing proceeds then.
   */
  readonly hasWaitedForPeers: () => boolean;
  /** Asks for frequent liveness probes of a host, so that its failure is noticed sooner. */
  readonly watchHost: (peer: PeerName) => void;
}

/** The places in which a rotation saves the new password, before any other host learns of it. */
interface PasswordStorage {
  /**
   * Stores the password in the cluster's Secret, and returns a description of the Secret. The
   * rotation must not happen if this fails. It is null outside Kubernetes.
   */
  readonly storeInCluster:
    | ((password: string, removed: readonly string[]) => Promise<string>)
    | null;
  /**
   * Saves a rotation on this host, and then performs it.
   * @throws {WeaveError} With code `state-unwritable`, in which case nothing has changed.
   */
  commitRotation(rotation: PreparedRotation): void;
}

/** The peers that this host dials. */
interface PeerConnections {
  /** Whether the state that was loaded at startup names other hosts of this network. */
  readonly hasStoredPeers: boolean;
  targetCount(): number;
  readonly hostnameResolver: {
    /** The configured peers whose hostnames have not been resolved yet. */
    readonly texts: readonly string[];
    setPreferredLookup(lookUp: NameLookup | null): void;
  };
}
