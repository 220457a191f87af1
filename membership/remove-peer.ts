/**
 * Implements `weave rmpeer`, which takes over the address ranges of a dead peer and makes all hosts
 * stop dialling that peer.
 */

import { parsePeerName } from '../core/peer-name.js';
import type { StoredState } from '../core/stored-state.js';
import { createValidatorFromParser } from '../core/truncate-and-escape.js';
import type { PeerRemovalOptions } from '../ipam/allocator-types.js';
import type { MeshRunner } from '../mesh/io/mesh-runner.js';
import type { AddressService } from '../workloads/index.js';

export interface PeerRemovalResult {
  /** The number of addresses that this host took over. */
  readonly addresses: number;
  /** Whether the removed peer was on the list of peers that this router was told to connect to. */
  readonly wasTarget: boolean;
}

export interface RemovePeerDeps {
  /** The IPAM service, or null if it is disabled. */
  readonly ipam: { readonly client: Pick<AddressService['client'], 'status' | 'takeOver'> } | null;
  readonly mesh: Pick<MeshRunner, 'removePeer'>;
  readonly store: Pick<StoredState<unknown>, 'flush'>;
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
  const owner = ipam?.client.status().owners.find(({ nickname }) => nickname === nameOrNickname);
  const peer = createValidatorFromParser(parsePeerName)(nameOrNickname)
    ? parsePeerName(nameOrNickname)
    : (owner?.peer ?? null);
  const addresses = (await ipam?.client.takeOver(nameOrNickname, options)) ?? 0;
  const wasTarget = peer !== null && mesh.removePeer(peer);
  await store.flush();
  return { addresses, wasTarget };
}
