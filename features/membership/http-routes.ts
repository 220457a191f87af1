/** The API routes for `weave join`, `join-token`, `rename`, `remove` and `password rotate`. */

import * as z from 'zod';
import {
  HAND_OVER_ENDPOINT,
  JOIN_ENDPOINT,
  JOIN_TOKEN_ENDPOINT,
  LIST_JOIN_TOKENS_ENDPOINT,
  MAX_ISSUER_ADDRESSES,
  MAX_JOIN_TOKEN_TTL_SECONDS,
  REMOVE_AFTER_SECONDS,
  REVOKE_JOIN_TOKEN_ENDPOINT,
} from '../../lib/api/join/join-endpoints.ts';
import { TOKEN_ID_PATTERN } from '../../lib/api/join/token.ts';
import {
  CHANGE_MEMBERS_ENDPOINT,
  RENAME_HOST_ENDPOINT,
  type RenameHostReply,
  type RenameHostRequest,
} from '../../lib/api/membership-endpoints.ts';
import { MAX_PEERS_PER_REQUEST } from '../../lib/api/transport.ts';
import { parseGrantSubject } from '../../lib/core/grant.ts';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../lib/core/http/io/route-helpers.ts';
import { MAC_ADDRESS } from '../../lib/core/mac.ts';
import { parsePeerName } from '../../lib/core/peer-name.ts';
import { createValidatorFromParser } from '../../lib/core/untrusted-text.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { HandOverService } from './hand-over-service.ts';
import type { JoinTokenService } from './join-token-service.ts';
import type { RejoinService } from './rejoin-service.ts';
import type { RemovalAndRotationService } from './removal-and-rotation-service.ts';

const flag = z.boolean('expected true or false').optional();

const renameRequest = z.strictObject({
  peer: z.string().refine(createValidatorFromParser(parsePeerName), 'expected a peer name'),
  name: z.string().max(255),
  formerName: z.string().max(255).optional(),
  force: z.boolean().optional(),
});

const joinRequest = z.strictObject({
  addresses: z
    .array(z.string('expected HOST[:PORT]').max(300, 'expected HOST[:PORT]'))
    .min(1)
    .max(MAX_ISSUER_ADDRESSES)
    .readonly(),
  token: z.string('expected a join token'),
});

const handOverRequest = z.strictObject({
  issuer: z.string('expected a host ID').regex(/^[\da-f]{32}$/, 'expected a host ID'),
  caKey: z.string('expected a CA key').regex(/^[\da-f]{64}$/, 'expected a CA key'),
});

const joinTokenRequest = z.strictObject({
  seconds: z
    .number('expected a number of seconds')
    .min(1, 'expected at least 1 second')
    .max(
      MAX_JOIN_TOKEN_TTL_SECONDS,
      `expected at most a year (${MAX_JOIN_TOKEN_TTL_SECONDS} seconds)`,
    ),
  uses: z
    .int('expected a number of hosts, or null for no limit')
    .min(1, 'expected at least 1 host')
    .max(1_000_000)
    .nullable(),
  isAdmin: flag,
  handsOver: flag,
  isForFirstHost: flag,
  removeAfterSeconds: z
    .int('expected a number of seconds')
    .min(REMOVE_AFTER_SECONDS.min, `expected at least ${REMOVE_AFTER_SECONDS.min} seconds`)
    .max(REMOVE_AFTER_SECONDS.max, 'expected at most 30 days')
    .optional(),
  // The grants share the certificate's record, which must fit in a `hello` message.
  grants: z.array(z.string().max(300)).max(10, 'expected at most 10 grants').readonly().optional(),
  replaces: z.string('expected a peer name').regex(MAC_ADDRESS, 'expected a peer name').optional(),
});

const revokeJoinTokenRequest = z.strictObject({
  id: z.string('expected a token ID').regex(TOKEN_ID_PATTERN, 'expected a token ID'),
});

const peerNames = z
  .array(z.string('expected a peer name').max(17, 'expected a peer name'))
  .max(MAX_PEERS_PER_REQUEST, `expected at most ${MAX_PEERS_PER_REQUEST} hosts`);

const changeMembersRequest = z.strictObject({
  remove: peerNames,
  force: flag,
  keepToken: flag,
  since: z.iso.datetime({ offset: true, error: 'expected a time in RFC 3339 format' }).optional(),
  dryRun: flag,
  previewId: z.string('expected the previewId that a dry run returned').max(64).optional(),
});

export const createMemberApiRoutes = (
  members: Pick<RemovalAndRotationService, 'changeMembers'>,
  rename: (request: RenameHostRequest) => RenameHostReply,
): Route[] => [
  createPostRoute(RENAME_HOST_ENDPOINT, renameRequest, rename),
  createPostRoute(
    CHANGE_MEMBERS_ENDPOINT,
    changeMembersRequest,
    (request) => members.changeMembers(request),
    {
      mayBlock: true,
    },
  ),
];

/** A join is saved before it is applied, and may restart the router instead of completing. */
export const createJoinRoute = (service: Pick<RejoinService, 'join'>): Route =>
  createPostRoute(JOIN_ENDPOINT, joinRequest, (body) => service.join(body), {
    mayBlock: true,
    skipsBarrier: true,
  });

export const createHandOverRoute = (service: Pick<HandOverService, 'complete'>): Route =>
  createPostRoute(HAND_OVER_ENDPOINT, handOverRequest, (body) => service.complete(body), {
    mayBlock: true,
  });

export const createJoinTokenRoutes = (
  service: Pick<JoinTokenService, 'issueToken' | 'listTokens' | 'revokeToken'>,
  authority: PolicyAuthority | null,
  domain = '',
): Route[] => [
  createPostRoute(JOIN_TOKEN_ENDPOINT, joinTokenRequest, ({ seconds, replaces: peer, ...rest }) => {
    authority?.assertAdmin();
    const replaces = peer === undefined ? undefined : parsePeerName(peer);
    const grants = rest.grants?.map((text) => parseGrantSubject(text, domain));
    return service.issueToken({ ...rest, validMs: seconds * 1000, replaces, grants });
  }),
  createGetRoute(LIST_JOIN_TOKENS_ENDPOINT, () => {
    authority?.assertAdmin();
    return service.listTokens();
  }),
  createPostRoute(REVOKE_JOIN_TOKEN_ENDPOINT, revokeJoinTokenRequest, ({ id }) => {
    authority?.assertAdmin();
    return service.revokeToken(id);
  }),
];
