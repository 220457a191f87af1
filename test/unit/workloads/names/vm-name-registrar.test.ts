/** Tests that a VM cannot take a DNS name that is in use. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsNameRegistry } from '../../../../dns/name-registry.ts';
import type { Ip } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  VmDnsNameRegistrar,
  type VmNameState,
} from '../../../../workloads/names/vm-name-registrar.ts';

const DB = 'mac:52:54:00:00:00:50';
const OTHER = 'mac:52:54:00:00:00:01';
const DB_ADDRESS = ['10.32.0.7' as Ip];
const OTHER_ADDRESS = ['10.32.0.8' as Ip];

const online = (
  requested: string,
  addresses: Ip[],
  registered: string | null = null,
): VmNameState => ({ kind: 'online', requested, addresses, registered, mayDropSuffix: false });

/**
 * Returns the registrar of a second host, after the VM `DB` has registered `label` on the first.
 */
function secondHost(label: string, pinned: string | null = null): VmDnsNameRegistrar {
  const [first, second] = [1, 2].map(
    (peer) =>
      new DnsNameRegistry(
        { localPeer: peer as PeerName, domain: 'weave.local.' },
        { clock: { nowMs: () => 0, wallMs: () => 1.7e12 }, isKnownPeer: () => true, warn() {} },
      ),
  ) as [DnsNameRegistry, DnsNameRegistry];
  new VmDnsNameRegistrar(first).set(DB, online(label, DB_ADDRESS));
  second.table.merge([...first.table.all()]);
  return new VmDnsNameRegistrar(second, () => pinned);
}

test("a VM's DNS name gets a suffix if another VM has that name, even if their MAC addresses match", () => {
  assert.equal(secondHost('db').set(OTHER, online('db', OTHER_ADDRESS)), 'db-0001');
  assert.equal(secondHost('db').set(DB, online('db', OTHER_ADDRESS)), 'db-0050');
});

test('a VM keeps its DNS name when it migrates to another host', () => {
  assert.equal(secondHost('db').set(DB, online('db', DB_ADDRESS)), 'db');
});

test("a VM's DNS name gets a longer suffix if the name with the short suffix is also taken", () => {
  const names = secondHost('db-0001');
  names.set('mac:52:54:00:00:00:77', online('db', ['10.32.0.9' as Ip]));
  for (let poll = 0; poll < 2; poll++) {
    assert.equal(names.set(OTHER, online('db', OTHER_ADDRESS)), 'db-525400000001');
  }
});

test('a VM that was renamed after a DNS name conflict keeps the new name across a router restart', () => {
  assert.equal(secondHost('web').set(OTHER, online('db', OTHER_ADDRESS, 'db-0001')), 'db-0001');
});

test('an offline VM keeps its records only if rules protect it, and a nameless one never does', () => {
  for (const pinned of ['db', null]) {
    const names = secondHost('web', pinned);
    names.set(OTHER, online('db', OTHER_ADDRESS));
    assert.equal(names.set(OTHER, { kind: 'offline', registered: 'db' }), pinned);
    assert.equal(names.isRegistered(OTHER), pinned !== null);
    assert.equal(names.set(OTHER, { kind: 'nameless' }), null);
    assert.equal(names.isRegistered(OTHER), false);
  }
});
