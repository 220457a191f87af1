/**
 * `POST /members` removes hosts from the network and rotates its password. The current members are
 * listed in the report. Weave Net 2 has no such route.
 */
import { definePostEndpoint } from '../core/http/json-endpoint.ts';
import type { ListedJoinToken } from './join/join-endpoints.ts';
import type { MemberKeyStatus, MemberRole } from './status-report.ts';

export const CHANGE_MEMBERS_ENDPOINT = definePostEndpoint<ChangeMembersRequest, ChangeMembersReply>(
  '/members',
  {
    disabledMessage: 'hosts cannot be removed from this network because it has no password',
  },
);

export const RENAME_HOST_ENDPOINT = definePostEndpoint<RenameHostRequest, RenameHostReply>(
  '/members/rename',
  {
    disabledMessage: 'this network has no password; rename a host with its --nickname option',
  },
);

export interface RenameHostRequest {
  readonly peer: string;
  /** The new host name. */
  readonly name: string;
  /** A name that the host must have had. The client sets it if no host has that name any more. */
  readonly formerName?: string | undefined;
  /** Takes the name even if it has DNS records, which then stop resolving. */
  readonly force?: boolean | undefined;
}

export interface RenameHostReply {
  /** False if the host already had the name. */
  readonly changed: boolean;
  /** The host's former name if access rules still use it, and otherwise null. */
  readonly formerNameInRules: string | null;
}

export interface ChangeMembersRequest {
  /** Peer names of the hosts to remove. If the list is empty, only the password is rotated. */
  readonly remove: readonly string[];
  /** Allows the change on a worker, which then becomes the only admin of a new CA. */
  readonly force?: boolean | undefined;
  /**
   * A time in RFC 3339 format. The password is rotated, and the hosts, rules and routes that this
   * host first saw after that time are dropped.
   */
  readonly since?: string | undefined;
  /** Keeps the tokens with which the hosts joined. It is an error if the password must change. */
  readonly keepToken?: boolean | undefined;
  /** Returns a preview of the change without making it. */
  readonly dryRun?: boolean | undefined;
  /** The ID of an earlier preview. A rotation then keeps only what that preview listed. */
  readonly previewId?: string | undefined;
}

/** One key of a host, or a Weave Net 2 host. Its strings contain no control characters. */
export interface ListedHost {
  readonly type: 'host';
  readonly peer: string;
  /** A name that no other host can imitate (see host-labels.ts). */
  readonly label: string;
  /** The certified host name, if the host has one. */
  readonly hostName?: string;
  /** The host's role before the change. */
  readonly role: MemberRole;
  readonly status: MemberKeyStatus;
  /** The key's fingerprint. This and the next two fields are null for a Weave Net 2 host. */
  readonly fingerprint: string | null;
  /** The label of the admin that issued the certificate. */
  readonly author: string | null;
  /** The time at which this host first saw the key, in RFC 3339 format. */
  readonly firstSeen: string | null;
}

/** A rule or a route approval. Its strings contain no control characters. */
interface ListedPolicy {
  readonly type: 'rule' | 'route' | 'grant' | 'publication' | 'placement';
  readonly text: string;
  /** The label of the admin that added the entry. */
  readonly author: string;
  /** The time at which this host first saw the entry, in RFC 3339 format. */
  readonly firstSeen: string;
}

export type ListedEntry = ListedHost | ListedPolicy;

/** The effects of a password rotation. Lists of entries are sorted newest first. */
export interface RotationSummary {
  /** Whether this host was a worker. No other host follows such a rotation. */
  readonly isNewCa: boolean;
  /** The hosts, rules and routes that the rotation keeps. This host is not listed. */
  readonly kept: readonly ListedEntry[];
  /** The entries that are dropped because of `since`. */
  readonly tooNew: readonly ListedEntry[];
  /** The entries that were dropped because they appeared after the preview. */
  readonly addedAfterPreview: readonly ListedEntry[];
  /** The entries that the preview listed as kept, but that another admin has removed since. */
  readonly removedAfterPreview: readonly ListedEntry[];
  /** The number of entries that are dropped because only a later version understands them. */
  readonly unknownEntries: number;
  /** The other admins, which become workers. Kubernetes nodes promote themselves again. */
  readonly demoted: readonly ListedHost[];
  /** The Weave Net 2 hosts, which are disconnected until they get the new password. */
  readonly disconnected: readonly ListedHost[];
}

/** A join token that a change revokes. */
export interface RevokedJoinToken {
  readonly id: string;
  /** The label of the admin that issued the token. */
  readonly issuer: string;
  /** The token before the change, or null if another admin issued it. */
  readonly details: ListedJoinToken | null;
}

/** A preview of a change, and the part of the result that describes the change. */
export interface MembersChangeSummary {
  /** The keys of the requested hosts. */
  readonly removed: readonly ListedHost[];
  /** The hosts that are removed too, because they have left the network permanently. */
  readonly departed: readonly ListedHost[];
  /** The remaining hosts that have ever joined with the same token as a removed host. */
  readonly sameToken: readonly ListedHost[];
  /**
   * The tokens that the change revokes, except those that this host knows to be invalid already. A
   * rotation revokes the tokens of every admin, but lists only this host's.
   */
  readonly revokedTokens: readonly RevokedJoinToken[];
  /** The remaining hosts that this host cannot reach. */
  readonly unreachable: readonly ListedHost[];
  /** Warnings about the removed hosts' names in rules, and about changes that will stay. */
  readonly aftermath: readonly string[];
  /** The password rotation, or null if the change only revokes the keys of workers. */
  readonly rotation: RotationSummary | null;
}

/**
 * The reply to a dry run. It is also the reply if the confirmed preview had no rotation, but the
 * change now needs one.
 */
export interface MembersChangePreview extends MembersChangeSummary {
  readonly isApplied: false;
  readonly previewId: string;
}

/** The reply once the change is on disk, and the neighbours have confirmed it or timed out. */
export interface MembersChangeResult extends MembersChangeSummary {
  readonly isApplied: true;
  /** False if the hosts had already been removed, and their tokens revoked or kept as requested. */
  readonly changed: boolean;
  /** The number of members after the change, including this host. */
  readonly members: number;
  /** The number of remaining neighbours that have confirmed the change. */
  readonly confirmations: number;
  /**
   * The file that holds the new password, or a description of the Kubernetes Secret that does. Null
   * if neither exists or the password is unchanged.
   */
  readonly passwordFile: string | null;
  /** The new password if no file holds it, and otherwise null. It must be kept secret. */
  readonly password: string | null;
  /** The number of addresses reclaimed from the removed hosts. */
  readonly addresses: number;
  /** The failures that did not prevent the change, such as unreleased addresses. */
  readonly faults: readonly string[];
}

export type ChangeMembersReply = MembersChangePreview | MembersChangeResult;
