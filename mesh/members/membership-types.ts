/** The types through which other components read and change the membership of the network. */
import type { HostKey } from '../../core/crypto/host-key.js';
import type { NetworkPassword } from '../../core/crypto/network-password.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import type { SignatureVerifier } from './keyring.js';
import type { PolicyEntry, TrustRecord } from './trust-record.js';

/** A peer name, and a host key whose owner has proved possession of the private key. */
export interface AuthenticatedHost {
  readonly name: PeerName;
  readonly publicKey: Uint8Array;
}

/** A host key that has a certificate and no revocation under the current CA key. */
export interface MemberSummary extends AuthenticatedHost {
  readonly keyId: string;
  readonly isAdmin: boolean;
  /** The admin that issued the certificate. It equals `name` if the host used the password. */
  readonly admittedBy: PeerName;
  /** The ID of the join token that the host used, in hex, or null if it used none. */
  readonly tokenId: string | null;
  /** The Unix time in milliseconds at which this host first saw the key. Rotations preserve it. */
  readonly firstSeenMs: number;
  /**
   * - `active`: The key holds its peer name and is accepted.
   * - `shadowed`: A lower key holds the same peer name, so this key is refused.
   * - `denied`: This host saw the key revoked under a former CA key and still refuses it, but the
   *   admin that rotated the password did not know. The removal must be repeated.
   */
  readonly status: 'active' | 'shadowed' | 'denied';
}

/** The latest state of a rule or a route approval. */
export interface PolicySummary extends PolicyEntry {
  /** The Unix time in milliseconds at which this host first saw it active. */
  readonly firstSeenMs: number;
}

/**
 * This host's membership status, according to its own records.
 *
 * - `member`: It has a certificate, and its key holds its peer name.
 * - `uncertified`: It is a worker without a certificate, for example a clone. It must join again.
 * - `shadowed`: A lower key holds its peer name.
 * - `removed`, `replaced`: Its key was revoked for that reason.
 */
export type LocalMemberStatus = 'member' | 'uncertified' | 'shadowed' | 'removed' | 'replaced';

/** What an admin gives to a host that redeems a join token. Binary values are in hex. */
export interface JoinGrant {
  /** The network's pre-shared key. It must be kept secret. */
  readonly psk: string;
  readonly caKey: string;
  /** The trust record that contains the new host's certificate. */
  readonly certificate: string;
  /** The network password for a new admin, or null for a worker. It must be kept secret. */
  readonly password: string | null;
}

/** The state that is saved to disk. It contains secrets, and its binary values are in hex. */
export interface StoredMembershipState {
  readonly version: 1;
  readonly psk: string;
  readonly caKey: string;
  /** The current password and the CA seed that it yields, or null on a worker. */
  readonly password: { readonly text: string; readonly caSeed: string } | null;
  /** The CA key of the password that was configured at the last start, or null if none was. */
  readonly configuredCaKey: string | null;
  /** The ID of this host's own key, which shows whether the key has been replaced since. */
  readonly keyId: string;
  readonly tokenEpoch: string;
  readonly records: readonly string[];
  readonly denylist: readonly string[];
  readonly retiredCaKeys: readonly string[];
  /** Unix times in milliseconds, by `formatCertificateKey` or by `formatPolicyKey`. */
  readonly firstSeen: Readonly<Record<string, number>>;
}

/** At least one of `password`, `state` and `grant` must be given. */
export interface MembershipOptions {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  /**
   * The configured password. It replaces the stored CA key only if it differs from the password
   * that was configured at the last start, and is not known to be retired.
   */
  readonly password: NetworkPassword | null;
  /** The state from the previous run. It is ignored if it belongs to another pre-shared key. */
  readonly state?: StoredMembershipState | null;
  /** The result of a `weave join` that has not been applied yet. It overrides `password`. */
  readonly grant?: JoinGrant | null;
}

export interface MembershipDeps {
  readonly random: Pick<Random, 'bytes'>;
  readonly wallMs: () => number;
  /** Overrides signature verification, for simulations in which hosts share the results. */
  readonly isSigned?: SignatureVerifier;
}

/** Describes one change of the membership state to the listeners of `NetworkMembership`. */
export interface MembershipChange {
  /** The records that were added. */
  readonly records: readonly TrustRecord[];
  /** Whether this host signed the records, received them by gossip, or got them in a session. */
  readonly source: 'local' | 'gossip' | 'session';
  /**
   * `followed` if the CA key changed through a signed rotation, `replaced` if root on this host
   * chose an unrelated key, and null if the key is unchanged.
   */
  readonly caKeyChange: 'followed' | 'replaced' | null;
}

export interface RotationOptions {
  /**
   * Returns whether a key may stay. For each peer name, the lowest key that may stay is kept, and
   * all lower keys are revoked. If no key may stay, all of the name's keys are revoked. This host
   * always keeps its own key.
   */
  readonly keepsMember?: (member: MemberSummary) => boolean;
  /** Returns whether an active rule or route approval stays. */
  readonly keepsPolicy?: (policy: PolicySummary) => boolean;
  /** The result of an earlier `generatePassword` call. By default, a new password is generated. */
  readonly password?: string;
}

/** A password rotation that has been prepared but has not taken effect. */
export interface PreparedRotation {
  /** The new network password. It must be kept secret. */
  readonly password: string;
  /** The state after the rotation. Save it before `apply`, so that a crash cannot lose the key. */
  readonly state: StoredMembershipState;
  /** Performs the rotation. Call this in the same turn of the event loop as `prepareRotation`. */
  apply(): void;
}
