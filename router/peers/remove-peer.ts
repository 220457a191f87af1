/**
 * Implements `weave rmpeer`, which takes over the address ranges of a dead peer and makes all hosts
 * stop dialling that peer.
 */

import { parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { canParse } from '../../core/text.js';
import type { PeerRemovalOptions } from '../../ipam/interfaces.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { AddressService } from '../../workloads/index.js';
import type { PeersState } from './state.js';

export interface PeerRemovalResult {
  /** The number of addresses that this host took over. */
  readonly addresses: number;
  /** Whether the peer was one of this host's connection targets. */
  readonly wasTarget: boolean;
}

export interface RemovePeerDeps {
  /** The IPAM service, or null if it is disabled. */
  readonly ipam: { readonly runner: Pick<AddressService['runner'], 'status' | 'takeOver'> } | null;
  readonly mesh: Pick<MeshRunner, 'removePeer'>;
  readonly store: Pick<StoredState<PeersState>, 'flush'>;
}

/**
 * Removes a peer, which is given by peer name or nickname.
 * @throws {RequestError} `ipam-take-over-refused`
 */
export async function removePeer(
  nameOrNickname: string,
  options: PeerRemovalOptions,
  { ipam, mesh, store }: RemovePeerDeps,
): Promise<PeerRemovalResult> {
  // Resolve the nickname first, because IPAM forgets it once the peer's ranges are transferred.
  const owner = ipam?.runner.status().owners.find(({ nickname }) => nickname === nameOrNickname);
  const peer =
    owner?.peer ?? (canParse(parsePeerName)(nameOrNickname) ? parsePeerName(nameOrNickname) : null);
  const addresses = (await ipam?.runner.takeOver(nameOrNickname, options)) ?? 0;
  const wasTarget = peer !== null && mesh.removePeer(peer);
  await store.flush();
  return { addresses, wasTarget };
}
