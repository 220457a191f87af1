/**
 * `POST /members`: changes who belongs to the network, and its password with that. The original has
 * no such route. The report says who is in it.
 */
import { postEndpoint } from '../core/json-endpoint.js';

export const CHANGE_MEMBERS = postEndpoint<ChangeMembersRequest, ChangeMembersReply>('/members', {
  disabledMessage: 'this network has no password, so no host can be kept out',
});

export interface ChangeMembersRequest {
  /** Peer names of the hosts to remove; empty: all stay, and only the password changes. */
  readonly remove: readonly string[];
  /** Removed hosts that belong to the network again. */
  readonly back?: readonly string[] | undefined;
}

/** Comes once all members that can be reached have the new password. */
export interface ChangeMembersReply {
  /** Hosts that belong to the network now, this one included. */
  readonly members: number;
  /** Names of those that get the new password once they are back. */
  readonly awaited: readonly string[];
  /** Addresses of the removed hosts that others can have now. */
  readonly addresses: number;
  /** Why not all of them, one sentence each. */
  readonly faults: readonly string[];
}
