/** Tests the network settings that are sent to a joining host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { deriveDefaultIpv6Range } from '../../../../lib/core/ipv6-mapping.ts';
import type { RouterConfig } from '../../../../router/options/router-config.ts';
import { collectNetworkOptions } from '../../../../router/peers/mesh-settings.ts';
import { fake } from '../../../support/context.ts';

test('the IPv6 range is sent to a joining host only if it differs from the default', () => {
  const range = parseCidr('10.40.0.0/16');
  const sharedWith = (ipv6Range: ReturnType<typeof parseCidr> | null): string | undefined => {
    const ipam = { universe: range, defaultSubnet: range, ipv6Range };
    const config = fake<RouterConfig>({ ipam, dns: null, port: 6783 });
    return collectNetworkOptions(config, null)['ipalloc-range6'];
  };
  // The default is omitted because older versions reject unknown options.
  assert.equal(sharedWith(deriveDefaultIpv6Range(range)), undefined);
  assert.equal(sharedWith(parseCidr('2001:db8:7::/48')), '2001:db8:7::/48');
  assert.equal(sharedWith(null), '');
});

test('Weave Net 2 peers are refused by default only in non-Kubernetes networks with a generated password', () => {
  const generated = new Uint8Array(16);
  const chosen = new Uint8Array(16).fill(0xff);
  const inherited = (psk: Uint8Array | null, changes = {}): string | undefined => {
    const defaults = { minProtocolVersion: null, maxProtocolVersion: 3, kubernetes: null } as const;
    const config = fake<RouterConfig>({ ipam: null, dns: null, ...defaults, ...changes });
    return collectNetworkOptions(config, psk)['min-protocol-version'];
  };
  assert.deepEqual([inherited(generated), inherited(chosen), inherited(null)], ['3', '2', '2']);
  assert.equal(inherited(generated, { minProtocolVersion: 2 }), '2');
  assert.equal(inherited(generated, { maxProtocolVersion: 2 }), '2');
  assert.equal(inherited(generated, { kubernetes: {} }), '2');
});
