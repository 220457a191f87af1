/** The API routes for `weave join`, `rename`, `remove` and `password rotate`. */

import * as z from 'zod';
import { JOIN_ENDPOINT, MAX_ISSUER_ADDRESSES } from '../../lib/api/join/join-endpoints.js';
import {
  CHANGE_MEMBERS_ENDPOINT,
  RENAME_HOST_ENDPOINT,
  type RenameHostReply,
  type RenameHostRequest,
} from '../../lib/api/membership-endpoints.js';
import { MAX_PEERS_PER_REQUEST } from '../../lib/api/transport.js';
import { createPostRoute, type Route } from '../../lib/core/http/io/route-helpers.js';
import { parsePeerName } from '../../lib/core/peer-name.js';
import { createValidatorFromParser } from '../../lib/core/truncate-and-escape.js';
import type { RejoinService } from './rejoin-service.js';
import type { RemovalAndRotationService } from './removal-and-rotation-service.js';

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

const peerNames = z
  .array(z.string('expected a peer name').max(17, 'expected a peer name'))
  .max(MAX_PEERS_PER_REQUEST, `expected at most ${MAX_PEERS_PER_REQUEST} hosts`);

const changeMembersRequest = z.strictObject({
  remove: peerNames,
  force: z.boolean('expected true or false').optional(),
  keepToken: z.boolean('expected true or false').optional(),
  since: z.iso.datetime({ offset: true, error: 'expected a time in RFC 3339 format' }).optional(),
  dryRun: z.boolean('expected true or false').optional(),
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

export const createJoinRoute = (service: Pick<RejoinService, 'join'>): Route =>
  createPostRoute(JOIN_ENDPOINT, joinRequest, (body) => service.join(body), { mayBlock: true });
