/** A peer is gone for good: its addresses become ours, and no host calls it any more. */

import { parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { canParse } from '../../core/text.js';
import type { RemovalOptions } from '../../ipam/interfaces.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { AddressService } from '../../workloads/index.js';
import type { PeersState } from './state.js';

export interface RemovedPeer {
  /** The number of addresses that this host took over. */
  readonly addresses: number;
  /** Whether the peer was one of this host's connection targets. */
  readonly wasCalled: boolean;
}

export interface RemovePeerDeps {
  /** null: off. */
  readonly ipam: { readonly runner: Pick<AddressService['runner'], 'status' | 'takeOver'> } | null;
  readonly mesh: Pick<MeshRunner, 'removePeer'>;
  readonly store: Pick<StoredState<PeersState>, 'flush'>;
}

/** @param text peer name or nickname. @throws {RequestError} `ipam-take-over-refused` */
export async function removePeer(
  text: string,
  options: RemovalOptions,
  { ipam, mesh, store }: RemovePeerDeps,
): Promise<RemovedPeer> {
  // Before its addresses pass on, and with them its nickname.
  const owner = ipam?.runner.status().owners.find(({ nickname }) => nickname === text);
  const peer = owner?.peer ?? (canParse(parsePeerName)(text) ? parsePeerName(text) : null);
  const addresses = (await ipam?.runner.takeOver(text, options)) ?? 0;
  const wasCalled = peer !== null && mesh.removePeer(peer);
  await store.flush();
  return { addresses, wasCalled };
}
