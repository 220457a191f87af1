/** Defines the types of the API for reading and changing the network's membership. */

import type { HostKey } from '../../lib/core/crypto/host-key.ts';
import type { NetworkPassword } from '../../lib/core/crypto/network-password.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { SignatureVerifier } from './keyring.ts';
import type { SerialRange } from './serial-ranges.ts';
import type { PolicyEntry, TrustRecord, UnknownCertificateFields } from './trust-record.ts';

/** The peer name and public key of a host that has proved that it has the matching private key. */
export interface AuthenticatedHost {
  readonly name: PeerName;
  readonly publicKey: Uint8Array;
}

/** Describes a member: a host whose key the current CA has certified and has not revoked. */
export interface MemberSummary extends AuthenticatedHost {
  /** The certified host name, or null if there is none. */
  readonly hostName: string | null;
  readonly keyId: string;
  readonly isAdmin: boolean;
  /**
   * The admin host that issued this member's certificate. It equals `name` if the member joined
   * with the network password, and therefore issued its own certificate.
   */
  readonly admittedBy: PeerName;
  /** The ID of the join token that the host used, in hex, or null if it used none. */
  readonly tokenId: string | null;
  /** How long an ephemeral member may be absent, or null if the member is permanent. */
  readonly removeAfterSeconds: number | null;
  /**
   * The Unix time in milliseconds at which this host first saw the member's key. A password
   * rotation does not reset this time.
   */
  readonly firstSeenMs: number;
  /**
   * Whether this host accepts the member's key:
   * - `active`: The key is accepted.
   * - `shadowed`: The key is refused because of a name conflict. If several keys are certified for
   *   the same peer name, only the key that sorts first in byte order is accepted.
   * - `denied`: The key is refused because it was revoked before a password rotation. The admin
   *   host that rotated the password had missed the revocation and certified the key again, so the
   *   operator must remove the member again.
   * - `unsupported`: The key is refused because its certificate has an unknown critical flag.
   */
  readonly status: 'active' | 'shadowed' | 'denied' | 'unsupported';
}

/** What a host that has expired takes over from its former certificate when it returns. */
export interface ReturningHost {
  /** See `EphemeralTerms.firstKeyId`. */
  readonly firstKeyId: string;
  readonly label: string | undefined;
  /** Whether `label` is known to be the host's last name, rather than one that it has lost. */
  readonly isLastLabel: boolean;
  /** The restrictions of a later version, which an expiry must not lift. */
  readonly unknown: UnknownCertificateFields | undefined;
}

/** What the certificates reveal about a join token. Only its issuer knows its limits. */
export interface UsedJoinToken {
  readonly issuer: PeerName;
  /** The hosts that joined with the token, including those that are no longer members. */
  readonly hosts: ReadonlySet<PeerName>;
}

export interface PolicyChange extends Pick<PolicyEntry, 'type' | 'text' | 'isActive'> {
  /**
   * The entry's version in the caller's own saved state. The change must supersede it, because
   * other hosts still have that version even if this host has lost its trust records.
   */
  readonly savedVersion?: number | undefined;
}

/** The latest state of a rule, a route approval or a grant. */
export interface PolicySummary extends PolicyEntry {
  /** The Unix time in milliseconds at which this host first saw the policy entry in effect. */
  readonly firstSeenMs: number;
  /** Marks the grant `*` of an admin or a former admin, which is part of its certificate. */
  readonly isImplied?: boolean;
}

/**
 * This host's membership status, according to its local trust store.
 *
 * - `member`: The host has a valid certificate for its key and peer name.
 * - `uncertified`: The host is a worker without a certificate, for example a cloned VM. It must
 *   join the network again.
 * - `shadowed`: Another host key is certified for the same peer name. That key takes precedence,
 *   because it sorts first in byte order.
 * - `removed`: The host's key was revoked because an operator removed the host.
 * - `replaced`: The host's key was revoked because the host was reinstalled with a new key.
 * - `expired`: The host was ephemeral, and an admin revoked its key because it was absent.
 * - `unsupported`: The host's certificate has a critical flag that this version does not know.
 */
export type LocalMemberStatus =
  'member' | 'uncertified' | 'shadowed' | 'removed' | 'replaced' | 'expired' | 'unsupported';

/**
 * The credentials that an admin host issues to a new host in exchange for a join token. Binary
 * values are hex-encoded.
 */
export interface JoinGrant {
  /** The network's pre-shared key. It must be kept secret. */
  readonly psk: string;
  readonly caKey: string;
  /** The trust record that contains the new host's certificate. */
  readonly certificate: string;
  /** The secret network password if the host joins as an admin, or null if it joins as a worker. */
  readonly password: string | null;
}

/** The membership state that is saved to disk. It contains secrets. Binary values are in hex. */
export interface StoredMembershipState {
  readonly version: 1;
  readonly psk: string;
  readonly caKey: string;
  /**
   * The current network password, and the seed of the private CA key that is derived from it. Null
   * on a worker host, which does not have the password.
   */
  readonly password: { readonly text: string; readonly caSeed: string } | null;
  /**
   * The public CA key derived from the password that was configured when the router last started.
   * Null if no password was configured.
   */
  readonly configuredCaKey: string | null;
  /**
   * The ID of this host's key at the time the state was saved. It is used at startup to detect that
   * the host key has been replaced.
   */
  readonly keyId: string;
  readonly tokenEpoch: string;
  readonly records: readonly string[];
  readonly denylist: readonly string[];
  /** The peer names of the keys that are on the denylist only because they expired, by key ID. */
  readonly expiredKeys: Readonly<Record<string, number>>;
  readonly deniedSerials: readonly SerialRange[];
  readonly retiredCaKeys: readonly string[];
  /**
   * The Unix time in milliseconds at which this host first saw each certificate and policy entry.
   * The keys are the strings returned by `formatCertificateKey` and `formatPolicyKey`.
   */
  readonly firstSeenMs: Readonly<Record<string, number>>;
}

/**
 * The options for `NetworkMembership`. At least one of `password`, `state` and `grant` must be
 * given.
 */
export interface MembershipOptions {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  /** The name that this host asks for if its certificate has none yet. */
  readonly nickname?: string | undefined;
  /**
   * The configured network password. The CA key derived from it replaces the stored CA key only if
   * the setting has changed since the router last started. A password that is known to have been
   * superseded by a rotation is not used.
   */
  readonly password: NetworkPassword | null;
  /**
   * The membership state saved by the previous run. It is ignored if its pre-shared key is
   * different, because it then belongs to another network.
   */
  readonly state?: StoredMembershipState | null;
  /** Credentials from `weave join` that have not been applied yet. They override `password`. */
  readonly grant?: JoinGrant | null;
}

export interface MembershipDeps {
  readonly random: Pick<Random, 'bytes'>;
  readonly wallMs: () => number;
  /** Replaces the signature verifier, so that simulated hosts can share verification results. */
  readonly verifySignature?: SignatureVerifier;
}

/** Describes one change of the membership state to the listeners of `NetworkMembership`. */
export interface MembershipChange {
  /** The records that were added. */
  readonly records: readonly TrustRecord[];
  /**
   * Where the records came from: this host (`local`), the gossip channel (`gossip`), or the
   * membership check on a connection to a neighbour (`session`).
   */
  readonly source: 'local' | 'gossip' | 'session';
  /**
   * How the trusted CA key changed, or null if it did not change:
   * - `followed`: The key changed in a password rotation that was signed with the previous key.
   * - `replaced`: The local operator configured an unrelated key.
   */
  readonly caKeyChange: 'followed' | 'replaced' | null;
}

export interface RotationOptions {
  /**
   * Returns whether a member's key may remain valid after the password rotation.
   *
   * If a peer name has several keys, they are checked in byte order. The first key that is accepted
   * is kept, and the keys before it are revoked. If none is accepted, all of them are revoked. This
   * host's own key is always kept.
   */
  readonly keepsMember?: (member: MemberSummary) => boolean;
  /** Returns the host name that the operator has approved. By default, a member keeps its name. */
  readonly hostNameOf?: (member: MemberSummary) => string | null;
  /** Whether to drop the unknown fields of this host's certificate, which a stolen admin can set. */
  readonly resetsOwnCertificate?: boolean;
  /** The host that has handed the network over. It loses the grants of its join token. */
  readonly founder?: PeerName | undefined;
  /** Returns whether to keep an entry of `activePolicies` after the rotation. */
  readonly keepsPolicy?: (policy: PolicySummary) => boolean;
  /** The Weave Net 2 hosts that the rotation removes. */
  readonly removedLegacyPeers?: readonly PeerName[];
  /** The new password, which must come from `generatePassword`. If omitted, one is generated. */
  readonly password?: string;
}

/** A password rotation that has been prepared but has not taken effect. */
export interface PreparedRotation {
  /** The new network password. It must be kept secret. */
  readonly password: string;
  /**
   * The membership state after the rotation. Save it to disk before calling `apply`, so that the
   * new CA key is not lost in a crash.
   */
  readonly state: StoredMembershipState;
  /** Performs the rotation. Call this in the same turn of the event loop as `prepareRotation`. */
  apply(): void;
}
