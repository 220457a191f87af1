/** Tests which address of the DNS server is given to workloads. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsServer } from '../../../../dns/io/dns-server.ts';
import type { NameContext } from '../../../../workloads/names/name-server.ts';
import { NameServer } from '../../../../workloads/names/name-server.ts';
import { fake, testContext } from '../../../support/context.ts';

test('a workload uses its gateway as its DNS server unless the server listens on one address', (t) => {
  t.mock.method(DnsServer.prototype, 'status', () => ({ addresses: ['10.2.0.1', '172.17.0.1'] }));
  const resolverFor = (host: string | null): string | undefined => {
    const listen = { host, port: 53, clientPort: 53 };
    const dns = { domain: 'weave.local.', listen, resolvConfPath: null, allowed: [] };
    const server = new NameServer(fake<NameContext>({ ...testContext(), dns, nameRegistry: {} }));
    return server.resolverForGateway('10.2.0.1')?.nameserver;
  };
  for (const host of [null, '0.0.0.0', '::']) assert.equal(resolverFor(host), '10.2.0.1');
  assert.equal(resolverFor('172.17.0.1'), '172.17.0.1');
});

test('an address that workloads cannot use is given only to local programs', (t) => {
  const addresses = ['127.0.0.2', '::1', '10.2.0.1'];
  t.mock.method(DnsServer.prototype, 'status', () => ({ addresses }));
  for (const [host, port, local] of [
    ['127.0.0.2', 53, '127.0.0.2:53'],
    ['::1', 53, '[::1]:53'],
    ['10.2.0.1', 5353, '10.2.0.1:5353'],
  ] as const) {
    const listen = { host, port, clientPort: port };
    const dns = { domain: 'weave.local.', listen, resolvConfPath: null, allowed: [] };
    const server = new NameServer(fake<NameContext>({ ...testContext(), dns, nameRegistry: {} }));
    assert.equal(server.resolverForGateway('10.2.0.1'), null, host);
    assert.throws(() => server.address(), /remove dns-listen-address/);
    assert.equal(server.addressAndPort(), local);
  }
});
