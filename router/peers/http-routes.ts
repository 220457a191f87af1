/** The API routes for managing peers: connect, forget, probes and removal. */

import { ApiPath } from '../../lib/api/http-paths.ts';
import {
  LIVENESS_ENDPOINT,
  type LivenessReply,
  MAX_PING_BYTES,
  MIN_PING_BYTES,
  PING_ENDPOINT,
  type PingQuery,
  type PingTarget,
} from '../../lib/api/probe-endpoints.ts';
import { MAX_PEERS_PER_REQUEST } from '../../lib/api/transport.ts';
import { RequestError } from '../../lib/core/errors.ts';
import type { HttpRequest } from '../../lib/core/http/io/http-routes.ts';
import {
  createGetRoute,
  getParameterValues,
  isParameterTrue,
  parseBooleanParameter,
  type Route,
  sendChangeText,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';
import type { PeerCommands } from './peer-commands.ts';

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
    createGetRoute(PING_ENDPOINT, (query) => commands.ping(pingTarget(query)), { mayBlock: true }),
    // `weave reset` and `weave rmpeer` work even if IPAM is disabled.
    {
      method: 'DELETE',
      path: ApiPath.ownPeer,
      // This is the first step of a reset. It waits for the allocator's state, which alone matters.
      skipsBarrier: true,
      handle: async (_request, reply) => {
        await commands.leave();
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
        const { addresses, changed, isKnown } = await commands.removePeer(name, options);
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

export const createLivenessRoute = (
  check: (withDelivery: boolean) => Promise<LivenessReply>,
): Route =>
  createGetRoute(LIVENESS_ENDPOINT, ({ delivery }) => check(delivery === 'true'), {
    mayBlock: true,
  });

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
