/**
 * Simulates 500 VMs on 20 hosts. The VMs request addresses by DHCP, migrate and restart while hosts
 * fail. Each VM must keep its address, and no two VMs may share one. Set `SIM_SEED` to repeat a
 * run.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ip } from '../../../lib/core/ip.ts';
import type { Mac } from '../../../lib/core/mac.ts';
import { formatIpv4, type Ipv4, parseIpv4Cidr, toIpv4 } from '../../../lib/core/numeric-ipv4.ts';
import { type DhcpMessage, DhcpMessageType } from '../../../workloads/vms/dhcp-message.ts';
import { type DhcpAction, DhcpServer } from '../../../workloads/vms/dhcp-server.ts';
import { vmIdForMac } from '../../../workloads/vms/vm-registry.ts';
import { searchSize } from '../../support/thoroughness.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { IpamWorld } from '../world/ipam-world.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';

const HOSTS = 20;
const MACHINES = 500;
const SECOND = 1_000;

interface Machine {
  readonly clientMac: Mac;
  host: IpamHost;
  address: Ip | null;
}

class Fixture {
  readonly world: IpamWorld;
  readonly machines: Machine[] = [];
  readonly #servers = new Map<IpamHost, DhcpServer>();
  readonly #random: SeededRandom;

  constructor(random: SeededRandom) {
    this.#random = random;
    const universe = parseIpv4Cidr('10.32.0.0/20');
    const init = () => ({ mode: 'consensus', peers: HOSTS }) as const;
    const network = { loss: random.pick([0, 0.05]), maxDelayMs: random.pick([5, 50]) };
    const options = { hosts: HOSTS, universe, init, reclaimAfterMs: null, ...network };
    this.world = new IpamWorld(options, random);
    for (const host of this.world.hosts) {
      const server = new DhcpServer({
        serverAddress: () => ownAddress(host),
        allocatedAddresses: (clientMac) => this.#held(host, clientMac),
        isAddressLost: () => false,
      });
      this.#servers.set(host, server);
    }
  }

  #held({ allocator }: IpamHost, clientMac: Mac): Ip[] {
    return (allocator?.lookup(vmIdForMac(clientMac), null) ?? []).map((cidr) =>
      formatIpv4(cidr.address),
    );
  }

  /** Boots a VM, which broadcasts DHCPDISCOVER until it has an address. */
  boot(machine: Machine): void {
    this.#ask(machine, { type: DhcpMessageType.discover, requestedAddress: machine.address });
    this.world.after(5 * SECOND, () => {
      if (machine.address === null && !machine.host.dead) this.boot(machine);
    });
  }

  #ask(machine: Machine, rest: Partial<DhcpMessage>): void {
    const { clientMac } = machine;
    const message = {
      type: 0,
      isReply: false,
      transactionId: 1,
      clientMac,
      clientAddress: null,
      requestedAddress: null,
      serverId: null,
      hostName: '',
      clientId: new Uint8Array(),
      ...rest,
    };
    for (const host of this.world.up) {
      const server = this.#servers.get(host) as DhcpServer;
      this.world.after(1 + this.#random.below(5), () => {
        server.handleMessage(message, host === machine.host, this.world.nowMs);
        this.#drive(host, machine);
        this.world.after(500, () => {
          server.handleTimeout(this.world.nowMs);
          this.#drive(host, machine);
        });
      });
    }
  }

  #drive(host: IpamHost, machine: Machine): void {
    const server = this.#servers.get(host) as DhcpServer;
    for (let action = server.pollAction(); action !== null; action = server.pollAction()) {
      if (host.isUp) this.#perform(host, this.#owner(action) ?? machine, action);
    }
  }

  #owner(action: DhcpAction): Machine | undefined {
    const clientMac = 'clientMac' in action ? action.clientMac : action.message.clientMac;
    return this.machines.find((candidate) => candidate.clientMac === clientMac);
  }

  #perform(host: IpamHost, machine: Machine, action: DhcpAction): void {
    if (action.type === 'obtain') {
      const ident = vmIdForMac(machine.clientMac);
      if (action.wanted === null) host.allocate(ident);
      else host.claim(toIpv4(action.wanted), ident, true);
      return;
    }
    if (action.type !== 'answer' || action.address === null) return;
    if (action.message.type === DhcpMessageType.discover) {
      const requested = { requestedAddress: action.address, serverId: ownAddress(host) };
      this.#ask(machine, { type: DhcpMessageType.request, ...requested });
      return;
    }
    this.use(machine, action.address);
  }

  /** Simulates the VM announcing its address, which its current host then adopts. */
  use(machine: Machine, address: Ip): void {
    const { host, clientMac } = machine;
    const isSame = machine.address === null || machine.address === address;
    assert.ok(isSame, `${machine.address} became ${address}`);
    machine.address = address;
    const ident = vmIdForMac(clientMac);
    const cidr = { address: toIpv4(address), prefixLength: 20 };
    if (host.allocator?.findOwner(cidr.address) === null) {
      host.allocator.adopt({ ident, cidr, watched: false }, this.world.nowMs);
      host.workloads.set(cidr.address, { ident, address: cidr.address });
      host.drain();
    }
    for (const other of this.world.up) this.#leave(other, machine, cidr.address);
    this.checkAll();
  }

  /** Releases the address on a host that the VM has moved away from. */
  #leave(host: IpamHost, machine: Machine, address: Ipv4): void {
    const ident = vmIdForMac(machine.clientMac);
    if (host === machine.host || host.allocator?.findOwner(address) !== ident) return;
    host.release({ ident, address });
  }

  checkAll(): void {
    const users = new Map<Ip, Machine>();
    for (const machine of this.machines) {
      if (machine.address === null) continue;
      assert.ok(!users.has(machine.address), `${machine.address} is in use twice`);
      users.set(machine.address, machine);
    }
  }
}

const ownAddress = ({ name }: IpamHost): Ip => `192.0.2.${name}` as Ip;

test('500 VMs keep unique, stable addresses through migrations and host failures', () => {
  forSeeds(1, searchSize(1, 50), (random) => {
    const fixture = new Fixture(random);
    const { world, machines } = fixture;
    world.run(10 * SECOND);
    for (let index = 0; index < MACHINES; index++) {
      const machine = { clientMac: (0x525400000000 + index) as Mac, host: random.pick(world.up) };
      machines.push({ ...machine, address: null });
      world.after(random.below(20 * SECOND), () => fixture.boot(machines[index] as Machine));
    }
    world.run(60 * SECOND, 15 * SECOND);
    assert.ok(machines.every(({ address }) => address !== null));
    for (let round = 0; round < 5; round++) {
      const lost = random.pick(world.up);
      if (round > 1) world.kill(lost);
      for (const machine of machines) {
        if (machine.host !== lost && !random.chance(0.1)) continue;
        // Simulate either a live migration or a cold start on another host.
        machine.host = random.pick(world.up);
        if (random.chance(0.5)) fixture.use(machine, machine.address as Ip);
        else fixture.boot(machine);
      }
      world.run(30 * SECOND, 15 * SECOND);
      fixture.checkAll();
    }
  });
});
