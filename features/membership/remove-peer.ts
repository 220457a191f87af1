/**
 * Implements `weave rmpeer`, which takes over the address ranges of a dead peer and makes all hosts
 * stop dialling that peer.
 */

import type { PeerRemovalOptions } from '../../ipam/allocator-types.js';
import { RequestError } from '../../lib/core/errors.js';
import { type PeerName, parsePeerName } from '../../lib/core/peer-name.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { createValidatorFromParser } from '../../lib/core/truncate-and-escape.js';
import type { MeshRunner } from '../../mesh/io/mesh-runner.js';
import type { AddressService } from '../../workloads/index.js';
import type { StoredMembershipState } from './state.js';

/** Maximum number of removed peers whose names are remembered. The oldest one is forgotten. */
const MAX_REMOVED_PEERS = 256;

export interface PeerRemovalResult {
  /** The number of addresses that this host took over. */
  readonly addresses: number;
  /** Whether the name belongs to a host that has been in the network, and is now absent. */
  readonly isKnown: boolean;
  /** False if the peer is unknown, or had already been removed. */
  readonly changed: boolean;
}

export interface RemovePeerDeps {
  /** The IPAM service, or null if it is disabled. */
  readonly ipam: { readonly client: Pick<AddressService['client'], 'status' | 'takeOver'> } | null;
  readonly mesh: Pick<MeshRunner, 'removePeer' | 'canReach' | 'canGossipWith'>;
  readonly store: Pick<StoredState<StoredMembershipState>, 'state' | 'update' | 'flush'>;
}

/**
 * Takes over the IP address ranges of a dead peer, and stops connecting to it. The peer can be
 * given by peer name or nickname.
 * @throws {RequestError} With code `ipam-take-over-refused` if it is not safe to take over the
 *   ranges.
 */
export async function removePeer(
  nameOrNickname: string,
  options: PeerRemovalOptions,
  { ipam, mesh, store }: RemovePeerDeps,
): Promise<PeerRemovalResult> {
  // Convert the nickname to a peer name first. IPAM forgets the nickname as soon as the peer's
  // address ranges have been transferred.
  const isPeerName = createValidatorFromParser(parsePeerName)(nameOrNickname);
  const given = isPeerName ? parsePeerName(nameOrNickname) : null;
  const isNamed = (host: { readonly peer: PeerName; readonly nickname: string }): boolean =>
    given === null ? host.nickname === nameOrNickname : host.peer === given;
  const owner = ipam?.client.status().owners.find(isNamed);
  const members = Object.entries(store.state.memberNicknames)
    .map(([name, nickname]) => ({ peer: parsePeerName(name), nickname }))
    .filter(isNamed);
  const member = members.length === 1 ? members[0] : undefined;
  const known = owner ?? member ?? store.state.removedPeers.findLast(isNamed);
  const peer = given ?? known?.peer ?? null;
  // The allocator sees only the peers that gossip reaches, and would take this one for dead.
  if (peer !== null && mesh.canReach(peer) && !mesh.canGossipWith(peer)) {
    const text = `${nameOrNickname} is still running, and is reachable over a direct link; nothing was changed`;
    throw new RequestError('ipam-take-over-refused', text, 409);
  }
  const addresses = (await ipam?.client.takeOver(nameOrNickname, options)) ?? 0;
  const wasTarget = peer !== null && mesh.removePeer(peer);
  const isAbsent = known !== undefined && !mesh.canReach(known.peer);
  const others = store.state.removedPeers.filter((host) => host.peer !== peer);
  const isNew = isAbsent && others.length === store.state.removedPeers.length;
  const changed = addresses > 0 || wasTarget || isNew;
  if (changed && peer !== null) {
    const removedPeers = [...others, { peer, nickname: known?.nickname ?? '' }];
    store.update({ removedPeers: removedPeers.slice(-MAX_REMOVED_PEERS) });
  }
  await store.flush();
  return { addresses, changed, isKnown: changed || isAbsent };
}
