/**
 * Rules of an earlier run on a node where policies are not enforced any more. They would hold until
 * the next boot, also against pods that get the addresses of those for which they were made.
 */
import { NPC_NFT_TABLE } from '../../api/host-resources.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import { DELETE_TABLES } from '../compiler/render.js';

export async function removePolicies({
  nft,
  netns,
}: Pick<HostModules, 'nft' | 'netns'>): Promise<void> {
  const isThere = nft.listChains(netns.host).some(({ table }) => table === NPC_NFT_TABLE);
  if (isThere) await nft.apply(netns.host, DELETE_TABLES);
}
