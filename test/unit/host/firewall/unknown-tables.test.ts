/** Tests which nftables tables are reported as left behind by another version. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ALL_TABLES } from '../../../../host/firewall/layout.ts';
import { findUnknownTables } from '../../../../host/firewall/unknown-tables.ts';
import { NFT_FAMILIES } from '../../../../lib/sys/netlink/nftables-attributes.ts';

const hook = { number: 0, type: 'filter', dropsByDefault: false };
const chainIn = (family: keyof typeof NFT_FAMILIES, table: string) => ({
  family: NFT_FAMILIES[family],
  table,
  name: 'base',
  hook,
});

test('only an unknown table that is named like ours and sees packets is reported, once', () => {
  const chains = [
    ...ALL_TABLES.map(({ family, name }) => chainIn(family, name)),
    ...['weave-guard ', 'weave-guard2 ', 'weaver', 'filter'].map((name) => chainIn('inet', name)),
    { ...chainIn('inet', 'weave-idle'), hook: null },
    ...[
      chainIn('inet', 'weave-later'),
      chainIn('inet', 'weave-later'),
      chainIn('arp', 'weave-npc'),
    ],
  ];
  assert.deepEqual(
    findUnknownTables(chains, ALL_TABLES).map(({ fix }) => fix?.text.split("'")[1]),
    ['nft delete table inet weave-later', 'nft delete table arp weave-npc'],
  );
});
