/** The API routes for managing peers: connect, forget, join tokens, probes and removal. */

import * as z from 'zod';
import { ApiPath } from '../../lib/api/http-paths.js';
import {
  JOIN_TOKEN_ENDPOINT,
  LIST_JOIN_TOKENS_ENDPOINT,
  MAX_JOIN_TOKEN_TTL_SECONDS,
  REMOVE_AFTER_SECONDS,
  REVOKE_JOIN_TOKEN_ENDPOINT,
} from '../../lib/api/join/join-endpoints.js';
import { TOKEN_ID_PATTERN } from '../../lib/api/join/token.js';
import {
  LIVENESS_ENDPOINT,
  type LivenessReply,
  MAX_PING_BYTES,
  MIN_PING_BYTES,
  PING_ENDPOINT,
  type PingQuery,
  type PingTarget,
} from '../../lib/api/probe-endpoints.js';
import { MAX_PEERS_PER_REQUEST } from '../../lib/api/transport.js';
import { RequestError } from '../../lib/core/errors.js';
import type { HttpRequest } from '../../lib/core/http/io/http-routes.js';
import {
  createGetRoute,
  createPostRoute,
  getParameterValues,
  isParameterTrue,
  parseBooleanParameter,
  type Route,
  sendChangeText,
  sendText,
} from '../../lib/core/http/io/route-helpers.js';
import type { PeerCommands } from './peer-commands.js';

const joinTokenRequest = z.strictObject({
  seconds: z
    .number('expected a number of seconds')
    .min(1, 'expected at least 1 second')
    .max(MAX_JOIN_TOKEN_TTL_SECONDS, 'expected at most a year'),
  uses: z
    .int('expected a number of hosts, or null for no limit')
    .min(1, 'expected at least 1 host')
    .max(1_000_000)
    .nullable(),
  isAdmin: z.boolean('expected true or false').optional(),
  removeAfterSeconds: z
    .int('expected a number of seconds')
    .min(REMOVE_AFTER_SECONDS.min, `expected at least ${REMOVE_AFTER_SECONDS.min} seconds`)
    .max(REMOVE_AFTER_SECONDS.max, 'expected at most 30 days')
    .optional(),
  replaces: z
    .string('expected a peer name')
    .regex(/^([\da-f]{2}:){5}[\da-f]{2}$/, 'expected a peer name')
    .optional(),
});

const revokeJoinTokenRequest = z.strictObject({
  id: z.string('expected a token ID').regex(TOKEN_ID_PATTERN, 'expected a token ID'),
});

export type PeerCommandHandlers = Pick<PeerCommands, keyof PeerCommands>;

export function createPeerApiRoutes(commands: PeerCommandHandlers): Route[] {
  const peersOf = (request: HttpRequest): readonly string[] => {
    const peers = getParameterValues(request, 'peer');
    if (peers.length <= MAX_PEERS_PER_REQUEST) return peers;
    throw new RequestError(
      'too-many-peers',
      `peer: expected at most ${MAX_PEERS_PER_REQUEST} peers`,
    );
  };
  return [
    {
      method: 'POST',
      path: ApiPath.connect,
      parameters: ['peer', 'replace'],
      handle: async (request, reply) => {
        const peers = peersOf(request);
        const { changed, errors } = await commands.connect(
          peers,
          parseBooleanParameter(request, 'replace'),
        );
        if (errors.length > 0) throw new RequestError('peer-invalid', errors.join('\n'));
        return sendChangeText(reply, 200, '', changed);
      },
    },
    {
      method: 'POST',
      path: ApiPath.forget,
      parameters: ['peer'],
      handle: async (request, reply) => {
        const { changed, unknown } = await commands.forget(peersOf(request));
        const text = unknown.map((peer) => `${peer} is not a connection target\n`).join('');
        return sendChangeText(reply, 200, text, changed);
      },
    },
    createPostRoute(JOIN_TOKEN_ENDPOINT, joinTokenRequest, (request) =>
      commands.issueJoinToken(request),
    ),
    createGetRoute(LIST_JOIN_TOKENS_ENDPOINT, () => commands.listJoinTokens()),
    createPostRoute(REVOKE_JOIN_TOKEN_ENDPOINT, revokeJoinTokenRequest, ({ id }) =>
      commands.revokeJoinToken(id),
    ),
    createGetRoute(PING_ENDPOINT, (query) => commands.ping(pingTarget(query)), { mayBlock: true }),
    ...peerRemovalRoutes(commands),
  ];
}

export const createLivenessRoute = (check: () => Promise<LivenessReply>): Route =>
  createGetRoute(LIVENESS_ENDPOINT, check, { mayBlock: true });

function pingTarget({ peer, address, bytes }: PingQuery): PingTarget {
  if (address !== undefined && peer === undefined) return { address };
  if (peer === undefined || address !== undefined) {
    throw new RequestError(
      'ping-invalid',
      'specify exactly one of the parameters "peer" and "address"',
    );
  }
  const packetBytes = Number(bytes ?? MIN_PING_BYTES);
  if (Number.isInteger(packetBytes) && packetBytes >= MIN_PING_BYTES) {
    if (packetBytes <= MAX_PING_BYTES) return { peer, packetBytes };
  }
  throw new RequestError(
    'ping-invalid',
    `bytes: expected a whole number from ${MIN_PING_BYTES} to ${MAX_PING_BYTES}`,
  );
}

/**
 * Returns the HTTP routes with which this host leaves the network (`weave reset`) or removes
 * another peer (`weave rmpeer`). Both work even if IPAM is disabled.
 */
function peerRemovalRoutes(peers: PeerCommandHandlers): Route[] {
  return [
    {
      method: 'DELETE',
      path: ApiPath.ownPeer,
      handle: async (_request, reply) => {
        await peers.leave();
        return sendText(reply, 204, '');
      },
    },
    {
      method: 'DELETE',
      path: ApiPath.peer,
      parameters: ['force', 'deleted'],
      handle: async (request, reply) => {
        const { name } = request.params as { name: string };
        const options = {
          force: isParameterTrue(request, 'force'),
          isDeleted: isParameterTrue(request, 'deleted'),
        };
        const { addresses, changed, isKnown } = await peers.removePeer(name, options);
        const text =
          addresses > 0 || !isKnown
            ? `${addresses} IPs taken over from ${name}`
            : changed
              ? `no longer dialling ${name}`
              : `${name} was already removed`;
        return sendChangeText(reply, 200, `${text}\n`, changed);
      },
    },
  ];
}
