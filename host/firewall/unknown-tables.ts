/**
 * Reports nftables tables that are named like Weave Net's, but that this version does not know. A
 * rollback leaves those of the later version behind, and their rules still apply. They are not
 * deleted, because they may protect something, or belong to the administrator.
 */
import { GUARD_NFT_TABLE, NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import type { NftChainInfo, NftTableName } from '../../lib/core/nftables-types.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { FIREWALL_RESTRICTS } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import { NFT_FAMILIES } from '../../lib/sys/netlink/nftables-attributes.ts';

const FAMILY_NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(NFT_FAMILIES).map(([name, number]) => [number, name]),
);

/** Returns a problem for each unknown table that has a base chain, and therefore sees packets. */
export function findUnknownTables(
  chains: readonly NftChainInfo[],
  known: readonly NftTableName[],
): Problem[] {
  const problems = new Map<string, Problem>();
  for (const { family: number, table, hook } of chains) {
    const family = FAMILY_NAMES.get(number);
    const isNamedLikeOurs = table === NFT_TABLE || table.startsWith(`${NFT_TABLE}-`);
    // The kernel deletes a guard table when the router that owns it exits.
    if (!isNamedLikeOurs || table.startsWith(GUARD_NFT_TABLE)) continue;
    if (hook === null || family === undefined) continue;
    if (known.some((other) => other.family === family && other.name === table)) continue;
    const label = `${family} ${table}`;
    const command = sh`nft delete table ${family} ${table}`;
    problems.set(
      label,
      FIREWALL_RESTRICTS.create(
        `firewall/${label}`,
        `this version does not know the nftables table "${label}", whose rules may drop or redirect traffic`,
        `if a later version has left it behind, run '${command}'; if it is your own, rename it`,
      ),
    );
  }
  return [...problems.values()];
}
