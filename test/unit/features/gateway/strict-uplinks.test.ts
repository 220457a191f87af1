/** Tests the warning about published ports behind a strict reverse path filter. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { findStrictUplinks } from '../../../../features/gateway/exit-node/exit-routes.ts';
import type { HostDeps } from '../../../../host/linux/host-deps.ts';
import { PUBLICATION_NFT_TABLE } from '../../../../lib/api/host-resource-names.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { fake } from '../../../support/context.ts';

test("a server of 'weave publish' that uses an exit node is told which sysctl it needs", () => {
  const deps = fake<HostDeps>({
    netns: {},
    ip: { routes: () => [{ destination: parseCidr('0.0.0.0/0'), device: 'eth0' }] },
    sysctl: { read: (_netns, key) => (key.endsWith('rp_filter') ? '1' : '0') },
    nft: { listChains: () => [{ table: PUBLICATION_NFT_TABLE, hook: { type: 'nat', number: 0 } }] },
  });
  assert.match(findStrictUplinks(deps)[0]?.fix?.text ?? '', /eth0\/src_valid_mark=1/);
});
