/** Tests which addresses are reserved for VMs, and for how long. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Ip, parseCidr } from '../../../../lib/core/ip.ts';
import { parseMac } from '../../../../lib/core/mac.ts';
import {
  type ExternalBridgePort,
  MAX_ADDRESSES_PER_PORT,
  MAX_VMS,
  type VmAction,
  VmRegistry,
  vmIdForMac,
} from '../../../../workloads/vms/vm-registry.ts';

const DAY_MS = 24 * 3600 * 1000;
const RANGE = parseCidr('10.32.0.0/12');
const VM = parseMac('52:54:00:00:00:01');
const LAN = parseMac('00:11:22:33:44:55');
const ID = 'mac:52:54:00:00:00:01';

/** Maps addresses to their owners, and counts each owner's addresses without a scan. */
class Allocations extends Map<string, string> {
  readonly counts = new Map<string | undefined, number>();

  override set(address: string, id: string): this {
    this.delete(address);
    this.counts.set(id, (this.counts.get(id) ?? 0) + 1);
    return super.set(address, id);
  }

  override delete(address: string): boolean {
    const id = this.get(address);
    this.counts.set(id, (this.counts.get(id) ?? 0) - 1);
    return super.delete(address);
  }

  override clear(): void {
    this.counts.clear();
    super.clear();
  }
}

/** Combines the VM table with a fake allocator. */
class Fixture {
  readonly held = new Allocations();
  readonly ports = new Map<string, ExternalBridgePort>([
    ['tap1', { index: 5, key: 'port 5', hasCarrier: true, isVm: true }],
    ['eth1', { index: 6, key: 'port 6', hasCarrier: true, isVm: false }],
  ]);
  machines = this.restart();

  restart(): VmRegistry {
    const stored = this.machines?.list() ?? [];
    const holders = [...new Set(this.held.values())];
    const findOwner = (address: Ip) => this.held.get(address) ?? null;
    const countOf = (id: string) => this.held.counts.get(id) ?? 0;
    this.machines = new VmRegistry(RANGE, stored, holders, { findOwner, countOf }, 0);
    return this.machines;
  }

  look(wallMs: number, ...cards: (readonly [port: string, address: string, mac?: typeof VM])[]) {
    const seen = cards.map(([port, address, mac = VM]) => ({
      portIndex: this.ports.get(port)?.index ?? 0,
      mac,
      address: address as Ip,
    }));
    return this.#perform(this.machines.update(this.ports, seen, wallMs));
  }

  /** Gives a VM an address by DHCP, and returns whether the limits allowed that. */
  lease(id: string, port: number, address: string, wallMs: number): boolean {
    if (this.#perform(this.machines.admit(id, port, wallMs)).includes('refuse')) return false;
    this.machines.updateEntry(id, { usesDhcp: true });
    this.held.set(address, id);
    return true;
  }

  #perform(actions: readonly VmAction[]) {
    for (const action of actions) {
      if (action.type === 'hold') this.held.set(action.address, action.id);
      if (action.type !== 'release') continue;
      for (const [address, id] of this.held) if (id === action.id) this.held.delete(address);
    }
    return actions.map(({ type }) => type);
  }
}

test('the address of a VM stays reserved for 30 days after the VM was last seen', () => {
  const fixture = new Fixture();
  assert.deepEqual(fixture.look(0, ['tap1', '10.32.0.7'], ['tap1', '192.0.2.1']), ['hold']);
  assert.deepEqual(fixture.look(1000, ['tap1', '10.32.0.7']), []);
  assert.deepEqual([...fixture.held], [['10.32.0.7', ID]]);
  assert.deepEqual(fixture.look(90 * DAY_MS), [], 'the VM is idle but running');
  fixture.ports.delete('tap1');
  assert.deepEqual(fixture.look(91 * DAY_MS), []);
  assert.equal(fixture.machines.isRunning(ID), false);
  fixture.restart();
  assert.deepEqual(fixture.look(119 * DAY_MS), []);
  assert.deepEqual(fixture.look(121 * DAY_MS), ['release']);
  assert.equal(fixture.held.size, 0);
});

test('a conflict is reported when a VM or LAN device uses an address allocated to another workload', () => {
  const fixture = new Fixture();
  fixture.held.set('10.32.0.7', 'some container');
  assert.deepEqual(fixture.look(0, ['tap1', '10.32.0.7']), ['contest']);
  assert.deepEqual(fixture.look(0, ['eth1', '10.32.0.7', LAN]), ['contest']);
  assert.deepEqual(fixture.look(0, ['eth1', '10.32.0.8', LAN]), [], 'not a managed VM');
  assert.deepEqual(fixture.look(0, ['gone', '10.32.0.9']), []);
});

const addressOf = (index: number): string => `10.33.${index >> 8}.${index & 255}`;
const macAt = (index: number) => (VM + index) as typeof VM;

test('a VM cannot exhaust the IPAM range by spoofing MAC or IP addresses', () => {
  const attacks: Readonly<Record<string, (fixture: Fixture, index: number) => void>> = {
    addresses: (fixture, index) => fixture.look(index, ['tap1', addressOf(index)]),
    cards: (fixture, index) => fixture.look(index, ['tap1', addressOf(index), macAt(index)]),
    'all at once': (fixture) => {
      const all = Array.from({ length: 99 }, (_, at) => ['tap1', addressOf(at)] as const);
      fixture.look(0, ...all);
    },
    'a cable that comes and goes': (fixture, index) => {
      for (const hasCarrier of [false, true]) {
        fixture.ports.set('tap1', { index: 5, key: 'port 5', hasCarrier, isVm: true });
        fixture.look(index);
      }
      fixture.look(index, ['tap1', addressOf(index), macAt(index)]);
    },
    'the card of a neighbour': (fixture, index) =>
      fixture.look(index, ['tap1', addressOf(index)], ['tap2', addressOf(0)]),
    DHCP: (fixture, index) => {
      const id = vmIdForMac(macAt(index));
      fixture.lease(id, 5, addressOf(index), index);
    },
  };
  for (const [name, attack] of Object.entries(attacks)) {
    const fixture = new Fixture();
    fixture.ports.set('tap2', { index: 7, key: 'port 7', hasCarrier: true, isVm: true });
    fixture.ports.set('tap3', { index: 8, key: 'port 8', hasCarrier: true, isVm: true });
    for (let index = 0; index < 99; index++) attack(fixture, index);
    assert.equal(fixture.held.size, MAX_ADDRESSES_PER_PORT, name);
    assert.deepEqual(fixture.look(99, ['tap1', '10.32.0.7']), ['refuse'], name);
    assert.deepEqual(
      fixture.look(99, ['tap3', '10.32.0.7', LAN]),
      ['hold'],
      `other VMs, after ${name}`,
    );
  }
});

test('the number of VM NICs tracked per host is limited', () => {
  const fixture = new Fixture();
  const cards = Array.from({ length: MAX_VMS + 9 }, (_, index) => {
    fixture.ports.set(`tap${index}`, { index, key: `port ${index}`, hasCarrier: true, isVm: true });
    return [`tap${index}`, addressOf(index), macAt(index)] as const;
  });
  fixture.look(0, ...cards);
  assert.equal(fixture.held.size, MAX_VMS);
});

const vmPort = (index: number, hasCarrier = true) => ({
  index,
  key: `port ${index}`,
  hasCarrier,
  isVm: true,
});

test('when the VM limit is reached, the oldest leases of stopped VMs are evicted, but running and statically addressed VMs are kept', () => {
  for (const isPortReused of [false, true]) {
    const fixture = new Fixture();
    fixture.ports.set('static', vmPort(7));
    fixture.look(0, ['static', '10.32.0.8', LAN]);
    fixture.ports.delete('static');
    fixture.lease(ID, 5, '10.32.0.7', 0);
    const last = MAX_VMS + 100;
    for (let index = 1; index <= last; index++) {
      const port = isPortReused ? 8 : 8 + index;
      fixture.ports.set('ci', vmPort(port));
      assert.ok(fixture.lease(vmIdForMac(macAt(index)), port, addressOf(index), index), `${index}`);
      fixture.ports.set('ci', vmPort(port, false));
      fixture.machines.updatePorts(fixture.ports, index);
    }
    assert.equal(fixture.held.size, isPortReused ? MAX_ADDRESSES_PER_PORT + 2 : MAX_VMS);
    const kept = ['10.32.0.7', '10.32.0.8', addressOf(last - 1), addressOf(1)];
    assert.deepEqual(
      kept.map((address) => fixture.held.has(address)),
      [true, true, true, false],
    );
  }
});

test('a VM cannot take over the MAC address of a VM on another bridge port, even after a router restart', () => {
  const fixture = new Fixture();
  fixture.ports.set('tap2', vmPort(7));
  fixture.look(0, ['tap1', '10.32.0.7'], ['tap2', '10.32.0.8', LAN]);
  fixture.restart();
  assert.deepEqual(fixture.look(1000, ['tap2', '10.32.0.7'], ['tap2', '10.32.0.9']), []);
  assert.equal(fixture.machines.portOf(ID), 5);
  fixture.ports.delete('tap1');
  fixture.look(2000, ['tap2', '10.32.0.7']);
  assert.equal(fixture.machines.isRunning(ID), false, 'a stopped VM cannot be impersonated either');
  fixture.ports.set('tap1', vmPort(9));
  fixture.look(3000, ['tap1', '10.32.0.7']);
  assert.equal(fixture.machines.portOf(ID), 9, 'the VM can start again on a new port');
});

test('a running VM keeps its name when the allocator loses its data', () => {
  const fixture = new Fixture();
  fixture.look(0, ['tap1', '10.32.0.7']);
  fixture.machines.updateEntry(ID, { label: 'db' });
  fixture.held.clear();
  fixture.restart();
  fixture.look(1000);
  assert.equal(fixture.machines.isRunning(ID), true);
  assert.equal(fixture.machines.labelOf(ID), 'db');
});

test('a VM that ran for months without any change keeps its addresses when the host reboots', () => {
  const saved = {
    id: ID,
    label: null,
    dnsLabel: null,
    lastSeenMs: 0,
    usesDhcp: false,
    lease: null,
  };
  const afterReboot = (portKey: string | null): VmAction[] => {
    const allocations = { findOwner: () => ID, countOf: () => 1 };
    const registry = new VmRegistry(RANGE, [{ ...saved, portKey }], [ID], allocations, 90 * DAY_MS);
    return registry.update(new Map(), [], 90 * DAY_MS);
  };
  assert.deepEqual(afterReboot('port 5'), []);
  assert.deepEqual(afterReboot(null), [{ type: 'release', id: ID }], 'this VM was shut down');
});
