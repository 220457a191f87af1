/** Tests that each host gets a unique DNS name derived from its nickname. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameRegistry } from '../../../../dns/name-registry.ts';
import { parseAddressRecord } from '../../../../dns/record-data.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../../lib/core/containers.ts';
import { toDnsLabel } from '../../../../lib/core/domain-name.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { HostDnsNameRegistrar } from '../../../../workloads/names/host-name-registrar.ts';

const DOMAIN = 'weave.local.';

/** A set of simulated hosts. Calling `sync` merges their DNS tables. */
class Mesh {
  readonly #tables: DnsNameRegistry[] = [];

  host(peer: number, nickname: string, former: string | null = null, guard?: HostNameGuard) {
    const names = new DnsNameRegistry(
      { localPeer: peer as PeerName, domain: DOMAIN },
      {
        clock: { nowMs: () => 0, wallMs: () => 1.7e12 },
        isKnownPeer: () => true,
        warn: () => {},
        guard: guard ?? null,
      },
    );
    this.#tables.push(names);
    const host = { nickname, addresses: [`10.32.0.${peer}`], knowsOthers: true };
    const own = new HostDnsNameRegistrar(peer as PeerName, {
      names,
      log: silentLogger,
      addresses: () => host.addresses,
      nickname: () => host.nickname,
      isSynced: () => host.knowsOthers,
    });
    if (former !== null) own.restore(former);
    return Object.assign(host, {
      names,
      check: () => own.check(),
      name: () => own.list().find((entry) => entry.peer === peer)?.hostname ?? null,
      list: () => own.list().map(({ hostname, address }) => `${hostname} ${address}`),
    });
  }

  sync(): void {
    for (const from of this.#tables) {
      for (const to of this.#tables) to.table.merge([...from.table.all()]);
    }
  }
}

test('a nickname is converted to a valid DNS label', () => {
  const labels = ['p1', 'Web_1.fra.example.com', 'ip-10-0-0-1.ec2.internal', 'Mein Rechner!', '…'];
  const expected = ['p1', 'web-1', 'ip-10-0-0-1', 'mein-rechner', null];
  assert.deepEqual(labels.map(toDnsLabel), expected);
});

test('changing the nickname of a host replaces its DNS name', () => {
  const host = new Mesh().host(1, 'debian');
  host.check();
  host.nickname = 'db1';
  host.check();
  assert.deepEqual(host.list(), ['db1.weave.local. 10.32.0.1']);
});

test('a new host with a duplicate nickname gets a suffixed DNS name and keeps it after a restart', () => {
  const mesh = new Mesh();
  const old = mesh.host(9, 'debian');
  old.check();
  assert.equal(old.name(), 'debian.weave.local.');
  const newcomer = mesh.host(2, 'debian');
  newcomer.knowsOthers = false;
  newcomer.check();
  assert.equal(newcomer.name(), null, 'no name until the other hosts are known');
  newcomer.knowsOthers = true;
  mesh.sync();
  newcomer.check();
  assert.equal(newcomer.name(), 'debian-0002.weave.local.');
  mesh.sync();
  old.check();
  assert.deepEqual(old.list(), [
    'debian-0002.weave.local. 10.32.0.2',
    'debian.weave.local. 10.32.0.9',
  ]);
  // Restart the new host while the other host is offline.
  const again = new Mesh().host(2, 'debian', 'debian-0002.weave.local.');
  again.check();
  assert.equal(again.name(), 'debian-0002.weave.local.');
});

test('hostnames that could inject entries into /etc/hosts are ignored', () => {
  const mesh = new Mesh();
  const honest = mesh.host(1, 'p1');
  const hostile = mesh.host(2, 'p2');
  honest.check();
  for (const label of ['a\nfe80::1\tlocalhost\t#', 'a localhost', 'www.bank', '']) {
    hostile.names.register(
      `${label}.${DOMAIN}`,
      HOST_DNS_PSEUDO_CONTAINER_ID,
      parseAddressRecord('10.32.0.2'),
    );
  }
  mesh.sync();
  assert.deepEqual(honest.list(), ['p1.weave.local. 10.32.0.1']);
});

test('when two hosts with the same DNS name connect, one of them is renamed', () => {
  const mesh = new Mesh();
  const hosts = [mesh.host(1, 'debian'), mesh.host(2, 'debian')];
  for (const host of hosts) host.check();
  mesh.sync();
  for (const host of hosts) host.check();
  const names = hosts.map((host) => host.name());
  assert.deepEqual(names, ['debian.weave.local.', 'debian-0002.weave.local.']);
});

test("a host's DNS name follows its address changes, and gets a suffix if a workload registers the same name", () => {
  const host = new Mesh().host(1, 'web');
  host.check();
  host.addresses = ['10.32.0.7'];
  host.check();
  assert.deepEqual(host.list(), ['web.weave.local. 10.32.0.7']);
  host.names.register('web.weave.local.', 'container', { type: 'A', data: '10.32.0.8' });
  host.check();
  assert.equal(host.name(), 'web-0001.weave.local.');
  host.addresses = [];
  host.check();
  assert.deepEqual(host.list(), []);
});

test('a dual-stack host gets A and AAAA records under one name', () => {
  const host = new Mesh().host(1, 'p1');
  const records = (): string[] =>
    host.names.listLocalEntries().map(({ hostname, type, data }) => `${hostname} ${type} ${data}`);
  host.check();
  host.addresses = ['10.32.0.1', 'fd00::a20:1'];
  host.check();
  assert.deepEqual(records(), ['p1.weave.local. A 10.32.0.1', 'p1.weave.local. AAAA fd00::a20:1']);
  assert.deepEqual(host.list(), ['p1.weave.local. 10.32.0.1']);
  host.addresses = ['10.32.0.7', 'fd00::a20:7'];
  host.check();
  assert.deepEqual(records(), ['p1.weave.local. A 10.32.0.7', 'p1.weave.local. AAAA fd00::a20:7']);
});

test('a host registers its certified name without waiting for absent hosts', () => {
  const owners = { nameOf: () => 'db1', ownerOf: () => 1 as PeerName };
  const host = new Mesh().host(1, 'db1', null, new HostNameGuard(DOMAIN, () => owners));
  host.knowsOthers = false;
  host.check();
  assert.equal(host.name(), 'db1.weave.local.');
});

test("a host that publishes another host's certified name is not listed", () => {
  const owners = { nameOf: () => 'db1', ownerOf: () => 1 as PeerName };
  const mesh = new Mesh();
  const owner = mesh.host(1, 'db1', null, new HostNameGuard(DOMAIN, () => owners));
  for (const host of [owner, mesh.host(2, 'db1')]) host.check();
  mesh.sync();
  assert.deepEqual(owner.list(), ['db1.weave.local. 10.32.0.1']);
});
