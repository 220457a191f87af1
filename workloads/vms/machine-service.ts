/**
 * Follows the virtual machines on the bridge (machines.ts): what their cards use is allocated to
 * them, and nobody else gets it.
 *
 *   packet filter: cards ──> machines ──> allocator: hold, release ──> other hosts
 */

import type { AttachmentView } from '../../api/workloads.js';
import type { Env } from '../../core/env.js';
import { RequestError } from '../../core/errors.js';
import { type Cidr, cidrContains, formatCidr, type Ip } from '../../core/ip.js';
import { formatIpv4 } from '../../core/ipv4.js';
import { formatMac, type Mac, parseMac } from '../../core/mac.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import { isOwnPort, leadsToMachine } from '../../host/linux/interface-names.js';
import type { IpamRunner } from '../../ipam/io/runner.js';
import type { AddressProbes } from '../addresses/address-probes.js';
import type { MachineNames } from '../names/machine-names.js';
import { bridgePorts } from '../registry/bridge-ports.js';
import type { WorkloadStore } from '../registry/workload-store.js';
import {
  type ForeignPort,
  MAX_ADDRESSES_OF_PORT,
  MAX_MACHINES,
  type Machine,
  type MachineAction,
  Machines,
  machineId,
  macOf,
} from './machines.js';

export interface MachineServiceOptions {
  readonly bridge: string;
  /** Out of which addresses are allocated. */
  readonly range: Cidr;
  readonly subnet: Cidr;
}

export interface MachineServiceDeps {
  readonly env: Env;
  readonly runner: IpamRunner;
  readonly probes: Pick<AddressProbes, 'usersOf'>;
  readonly host: Pick<HostNetwork, 'portSecurity' | 'reconcile'>;
  readonly hostModules: Pick<HostModules, 'ip' | 'netns'>;
  /** null: the name service is off. */
  readonly names: MachineNames | null;
  readonly workloadStore: Pick<WorkloadStore, 'loaded' | 'keep' | 'touch' | 'flush'>;
}

/** A machine that has just gone may be at another host, where it answers. */
const LOOKED_FOR_MS = 30_000;
/** Longer than a machine needs to move. */
const REVIEW_MS = 10_000;
/** That host takes the name over. */
const NAMED_MS = 5_000;

export class MachineService {
  readonly #options: MachineServiceOptions;
  readonly #deps: MachineServiceDeps;
  readonly #machines: Machines;
  #isFirst = true;
  /** Cards that another host has, too, at the last review. */
  #twins: readonly Mac[] = [];
  /** Names of the ports that are not ours, at the last look. */
  present = '';
  /** Numbers of those behind which an address was refused. */
  #refused = new Set<number>();

  /** With the allocator started. */
  constructor(options: MachineServiceOptions, deps: MachineServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    const { runner, workloadStore } = deps;
    const { clock, scheduler } = deps.env;
    this.#machines = new Machines(
      options.range,
      workloadStore.loaded.machines,
      runner.list().map(({ ident }) => ident),
      { holderOf: (address) => runner.holderOf(address), countOf: (id) => this.#held(id).length },
      clock.wallMs(),
    );
    workloadStore.keep('machines', () => [...this.#machines.list()]);
    scheduler.every(1000, 'virtual machines on the bridge', () => this.#look());
    scheduler.every(REVIEW_MS, 'addresses of virtual machines', () => this.#review());
  }

  /** All that hold addresses here, also while they are off. */
  list(): readonly AttachmentView[] {
    return this.#machines.list().map(({ id, label }) => {
      const mac = formatMac(macOf(id));
      const isOff = !this.#machines.isOn(id);
      const cidrs = this.#held(id).map(formatCidr);
      return { target: label ?? mac, container: null, mac, cidrs, ...(isOff && { isOff }) };
    });
  }

  /**
   * Frees the addresses of a machine that does not come back. @param target its name or MAC address
   * @returns them; null: there is no such machine. @throws {RequestError} `machine-on`
   */
  async release(target: string): Promise<readonly string[] | null> {
    const found = this.list().find((one) => one.target === target || one.mac === target);
    if (found === undefined) return null;
    if (found.isOff !== true) {
      const text = `${target} uses its address: switch it off first, or take its card off the bridge`;
      throw new RequestError('machine-on', text, 409);
    }
    this.#perform(this.#machines.release(machineId(parseMac(found.mac))));
    await this.#deps.runner.flush();
    await this.#deps.workloadStore.flush();
    return found.cidrs;
  }

  /** By DHCP. @param label what it calls itself; null: nothing. */
  note(card: Mac, label: string | null): void {
    this.#machines.note(machineId(card), label, this.#deps.env.clock.wallMs());
    this.#deps.workloadStore.touch();
  }

  /** Before it gets an address by DHCP. @param port as from `beside` @returns it may. */
  admit(card: Mac, port: number): boolean {
    const isAdmitted = this.#machines.admit(machineId(card), port, this.#deps.env.clock.wallMs());
    if (!isAdmitted) this.#refused.add(port);
    return isAdmitted;
  }

  /** There are machines here, or they may come. */
  get isNeeded(): boolean {
    return this.present !== '' || this.#machines.list().length > 0;
  }

  /** @returns index of the interface that a card was last behind; null: none. */
  portOf(card: Mac): number | null {
    return this.#machines.portOf(machineId(card));
  }

  /** Cards in machines of this host that have spoken in the last seconds, with their ports. */
  beside(): ReadonlyMap<Mac, number> {
    const ports = this.#ports();
    const cards = ports.size === 0 ? [] : this.#deps.host.portSecurity.cards();
    return new Map(
      cards.flatMap(({ port, mac }) => {
        const place = ports.get(port);
        return place?.isMachine ? [[mac, place.index]] : [];
      }),
    );
  }

  async #look(): Promise<void> {
    const { host, names } = this.#deps;
    const { clock } = this.#deps.env;
    const ports = this.#ports();
    const present = [...ports.keys()].join(' ');
    // The packet filter has to know them before it limits them.
    if (present !== this.present) await host.reconcile();
    this.present = present;
    const cards = present === '' ? [] : host.portSecurity.cards();
    const actions = this.#machines.look(ports, cards, clock.wallMs());
    for (const action of actions) this.#perform(action);
    const isStored = ({ type }: MachineAction): boolean => type === 'hold' || type === 'release';
    if (actions.some(isStored)) this.#deps.workloadStore.touch();
    this.#reportRefused(ports);
    for (const { id, label, seenMs } of names === null ? [] : this.#machines.list()) {
      const isThere = this.#machines.isOn(id) || clock.wallMs() - seenMs < NAMED_MS;
      const addresses = isThere ? this.#held(id).map(({ address }) => address) : [];
      names?.set(id, label, addresses);
    }
    await this.#followMoves();
  }

  /** Until the machine is off: it goes on using what it was refused. */
  #reportRefused(ports: ReadonlyMap<string, ForeignPort>): void {
    const refused = [...ports].filter(([, { index, isOn }]) => isOn && this.#refused.has(index));
    this.#refused = new Set(refused.map(([, { index }]) => index));
    const text =
      `the virtual machine at ${refused.map(([name]) => name).join(', ')} exceeds the limit of ` +
      `${MAX_ADDRESSES_OF_PORT} addresses for a port or ${MAX_MACHINES} cards for a host: further ` +
      "addresses aren't reserved, and DHCP gives it none. Use addresses outside --ipalloc-range, " +
      "or detach old cards, which 'weave ps' lists";
    this.#deps.env.health.set('addresses of a machine', refused.length === 0 ? null : text);
  }

  #ports(): ReadonlyMap<string, ForeignPort> {
    const { bridge } = this.#options;
    const { ip, netns } = this.#deps.hostModules;
    // Most hosts have none, and the list of interfaces is long.
    if (bridgePorts(bridge)?.every(isOwnPort) !== false) return new Map();
    const links = ip.links(netns.host).filter((link) => link.master === bridge);
    return new Map(
      links
        .filter(({ name }) => !isOwnPort(name))
        .map((link) => {
          const { name, index, carrier } = link;
          return [name, { index, isOn: carrier, isMachine: leadsToMachine(link) }];
        }),
    );
  }

  #perform(action: MachineAction): void {
    const { runner, names } = this.#deps;
    const { clock } = this.#deps.env;
    const { subnet, range } = this.#options;
    switch (action.type) {
      case 'hold': {
        const { id, address } = action;
        const { prefixLength } = cidrContains(subnet, address) ? subnet : range;
        runner.adopt(id, { address, prefixLength });
        // It may have come from another host.
        if (names !== null) this.#machines.note(id, names.labelOf(id), clock.wallMs());
        return;
      }
      case 'contest':
        runner.noteStranger(action);
        return;
      case 'refuse':
        this.#refused.add(action.port);
        return;
      case 'release':
        names?.set(action.id, null, []);
        void runner.release(action.id);
    }
  }

  /**
   * A machine that has just gone may be at another host. It is asked until that host has heard the
   * answer, and uses its address: then it is no longer ours.
   */
  async #followMoves(): Promise<void> {
    const { runner, probes } = this.#deps;
    const { clock } = this.#deps.env;
    const nowMs = clock.wallMs();
    const isWanted = ({ id, seenMs }: Machine): boolean =>
      !this.#machines.isOn(id) && (this.#isFirst || nowMs - seenMs < LOOKED_FOR_MS);
    const gone = this.#machines.list().filter(isWanted);
    this.#isFirst = false;
    const follow = async ({ id }: Machine): Promise<void> => {
      const [first] = this.#held(id);
      const users = first === undefined ? [] : await probes.usersOf(first.address);
      const isElsewhere = users.includes(macOf(id)) && !this.beside().has(macOf(id));
      const isLeft = first === undefined || (isElsewhere && isShared(runner, first.address));
      if (isLeft) this.#perform(this.#machines.release(id));
    };
    await Promise.all(gone.map(follow));
  }

  /** What other hosts hold, too. */
  async #review(): Promise<void> {
    const { runner, probes } = this.#deps;
    const { health } = this.#deps.env;
    const { moved, duplicates } = runner.status();
    const left = moved.filter(({ ident }) => !this.#machines.isOn(ident));
    for (const { ident, cidr } of left) await runner.free(ident, formatIpv4(cidr.address));
    const twins = moved.flatMap(({ ident }) => (this.#machines.isOn(ident) ? macOf(ident) : []));
    // For a moment, that is a move.
    const lasting = twins.filter((mac) => this.#twins.includes(mac));
    this.#twins = twins;
    health.set(
      'copied machines',
      lasting.map(
        (mac) =>
          `two virtual machines have a network card ${formatMac(mac)}, one here and one at another ` +
          'host, and so the same address: give one of the cards another MAC address',
      ),
    );
    for (const { ident, cidr } of duplicates.filter((one) => this.#machines.isOn(one.ident))) {
      const address = formatIpv4(cidr.address);
      // By DHCP it may have got another one since.
      const isUsed = (await probes.usersOf(address)).includes(macOf(ident));
      if (!isUsed) await runner.free(ident, address);
    }
  }

  #held(id: string): readonly Cidr[] {
    return this.#deps.runner.lookup(id, this.#options.range);
  }
}

const isShared = (runner: IpamRunner, address: Ip): boolean =>
  runner.status().moved.some(({ cidr }) => formatIpv4(cidr.address) === address);
