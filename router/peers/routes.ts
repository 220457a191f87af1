/** Routes of the API about other hosts: connect, forget, join, remove. */
import { ApiPath } from '../../api/http-paths.js';
import { MAX_PEERS_PER_REQUEST } from '../../api/limits.js';
import { RequestError } from '../../core/errors.js';
import type { HttpRequest } from '../../core/io/http-routes.js';
import {
  isOn,
  jsonBody,
  parameters,
  type Route,
  sendJson,
  sendText,
  switchParameter,
} from '../../core/io/route-helpers.js';
import type { Control, MembersControl, PeerControl } from '../http/control-interface.js';
import { changeMembersRequest, joinTokenRequest } from '../http/request-schemas.js';

export function peerRoutes(control: Control): Route[] {
  const peersOf = (request: HttpRequest): readonly string[] => {
    const peers = parameters(request, 'peer');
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
        const faults = await control.peers.connect(peers, switchParameter(request, 'replace'));
        if (faults.length > 0) throw new RequestError('peer-invalid', faults.join('\n'));
        return sendText(reply, 200, '');
      },
    },
    {
      method: 'POST',
      path: ApiPath.forget,
      parameters: ['peer'],
      handle: async (request, reply) => {
        const unknown = await control.peers.forget(peersOf(request));
        return sendText(reply, 200, unknown.map((peer) => `${peer} was no target\n`).join(''));
      },
    },
    {
      method: 'POST',
      path: ApiPath.joinToken,
      handle: async (request, reply) =>
        sendJson(reply, control.peers.joinToken(jsonBody(joinTokenRequest, request))),
    },
  ];
}

export const membersRoute = (members: MembersControl): Route => ({
  method: 'POST',
  path: ApiPath.members,
  mayBlock: true,
  handle: async (request, reply) => {
    const change = jsonBody(changeMembersRequest, request);
    return sendJson(reply, await members.change(change));
  },
});

/** These routes also exist while the allocator is off; then there are no addresses to transfer. */
export function peerRemovalRoutes(peers: PeerControl): Route[] {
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
        const options = { force: isOn(request, 'force'), isDeleted: isOn(request, 'deleted') };
        const { addresses, wasCalled } = await peers.removePeer(name, options);
        const isForgotten = addresses === 0 && wasCalled;
        const taken = `${addresses} IPs taken over from ${name}\n`;
        return sendText(reply, 200, isForgotten ? `${name} is not called any more\n` : taken);
      },
    },
  ];
}
