/**
 * `POST /members` changes the network's membership and rotates its password. The current members
 * are listed in the report. Weave Net 2 has no such route.
 */
import { definePostEndpoint } from '../core/json-endpoint.js';

export const CHANGE_MEMBERS_ENDPOINT = definePostEndpoint<ChangeMembersRequest, ChangeMembersReply>(
  '/members',
  {
    disabledMessage: 'hosts cannot be removed from this network because it has no password',
  },
);

export interface ChangeMembersRequest {
  /**
   * Peer names of the hosts to remove. If the list is empty, only the network password is rotated.
   */
  readonly remove: readonly string[];
  /** Previously removed hosts to readmit. */
  readonly back?: readonly string[] | undefined;
}

/** The reply to `POST /members`. It is sent once all reachable members have the new password. */
export interface ChangeMembersReply {
  /** Number of members after the change, including this host. */
  readonly members: number;
  /**
   * Names of the members that are offline. They receive the new network password when they
   * reconnect.
   */
  readonly awaited: readonly string[];
  /** Number of addresses reclaimed from the removed hosts. */
  readonly addresses: number;
  /** Reasons why some addresses could not be reclaimed, one sentence each. */
  readonly faults: readonly string[];
}
