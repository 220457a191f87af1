/**
 * What the names in rules stand for, and what follows for one connection or one port.
 *
 * Root of a host gives names. A virtual machine chooses its own, and can take any address, so such
 * a name makes that machine a target, and nothing else.
 */
import { type Cidr, cidrContains, type Ip, toIp } from '../../core/ip.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { NameEntry } from '../../dns/name-entry.js';
import type { NameTable } from '../../dns/name-table.js';
import { reverseName } from '../../dns/record-data.js';
import { isMachineId } from '../../workloads/vms/machines.js';
import type { Attempt } from '../compiler/model.js';
import { type AllowRule, ANY, NOBODY, networkIn, shortName } from './rule.js';

/** A workload, a virtual machine or a host. */
export interface Holder {
  /** As its router has given them, never as it says itself. */
  readonly addresses: readonly Ip[];
  /** What a machine or a host calls itself. */
  readonly labels: readonly string[];
}

export interface KnownNames {
  readonly table: Pick<NameTable, 'lookUp' | 'lookUpReverse' | 'entriesOf' | 'localPeer'>;
  readonly domain: string;
}

/** Of aliases that lead to aliases. */
const MAX_ALIASES = 4;

/** For one state of the names. */
export class Groups {
  readonly rules: readonly AllowRule[];
  readonly targets: readonly string[];
  readonly #names: KnownNames;
  readonly #twins: Ipv6Twins;
  /** BOUNDED by the rules. */
  readonly #given = new Map<string, ReadonlySet<Ip>>();

  constructor(rules: readonly AllowRule[], names: KnownNames, twins: Ipv6Twins) {
    this.rules = rules;
    this.targets = [...new Set(rules.map(({ to }) => to))];
    this.#names = names;
    this.#twins = twins;
  }

  /** The addresses that have a name, or that its aliases lead to. */
  entriesOf(name: string): readonly NameEntry[] {
    const { table, domain } = this.#names;
    const found = new Set(table.lookUp(`${name}.${domain}`));
    let aliases = 0;
    // A set also yields what is added meanwhile.
    for (const { type, data } of found) {
      if (type !== 'CNAME' || ++aliases > MAX_ALIASES) continue;
      for (const entry of table.lookUp(data.toLowerCase())) found.add(entry);
    }
    return [...found].filter(({ type }) => type === 'A' || type === 'AAAA');
  }

  /** An IPv4 address brings its twin. */
  addressesOf(entries: readonly NameEntry[]): Ip[] {
    const all = entries.flatMap(({ data }) => toIp(data) ?? []);
    const cidrs = this.#twins.complete(all.map((address) => ({ address, prefixLength: 0 })));
    return cidrs.map(({ address }) => address);
  }

  /** Those to which root of some host has given the name. */
  given(name: string): ReadonlySet<Ip> {
    const addresses =
      this.#given.get(name) ??
      new Set(this.addressesOf(this.entriesOf(name).filter((one) => !isChosen(one))));
    this.#given.set(name, addresses);
    return addresses;
  }

  /** @param end of a rule. @returns with its twin; none for a name. */
  networksOf(end: string): readonly Cidr[] {
    const network = networkIn(end);
    return network === null ? [] : this.#twins.complete([network]);
  }

  has(end: string, address: Ip): boolean {
    if (end === ANY || end === NOBODY) return end === ANY;
    if (!end.includes('/')) return this.given(end).has(address);
    return this.networksOf(end).some((network) => cidrContains(network, address));
  }

  /** @returns none: it is open. */
  targetsOf({ addresses, labels }: Holder): string[] {
    return this.targets.filter(
      (to) => labels.includes(to) || addresses.some((address) => this.has(to, address)),
    );
  }

  /** @returns the rules of `holder`, and the first that lets the connection in. */
  judge(holder: Holder, { from, protocol, port }: Omit<Attempt, 'to'>) {
    const targets = this.targetsOf(holder);
    const rules = this.rules.filter(({ to }) => targets.includes(to));
    const allowing = rules.find(
      ({ from: source, ports }) =>
        this.has(source, from) &&
        (ports === null ||
          (ports.protocol === protocol && ports.first <= port && port <= ports.last)),
    );
    return { rules, allowing, isAllowed: rules.length === 0 || allowing !== undefined };
  }

  /** Who has an address, as far as names tell. */
  holderOf(address: Ip): Holder {
    const entries = this.#entriesAt(address);
    const siblings = entries
      .filter((entry) => !isChosen(entry) && !entry.containerId.startsWith('weave:'))
      .flatMap(({ origin, containerId }) =>
        [...this.#names.table.entriesOf(origin)].filter(
          (one) => one.containerId === containerId && one.tombstone === 0,
        ),
      );
    const chosen = siblings.length > 0 ? [] : entries.filter(isChosen);
    return {
      addresses: [address, ...this.addressesOf(siblings)],
      labels: chosen.map(({ hostname }) => shortName(hostname, this.#names.domain)),
    };
  }

  /** For people: one of its names, those in rules first, or else the address. */
  nameOf(address: Ip): string {
    const names = this.#entriesAt(address).map((one) =>
      shortName(one.hostname, this.#names.domain),
    );
    return names.find((name) => this.targets.includes(name)) ?? names[0] ?? address;
  }

  #entriesAt(address: Ip): NameEntry[] {
    const data = this.#twins.ipv4Of(address) ?? address;
    const type = data.includes(':') ? 'AAAA' : 'A';
    return [...this.#names.table.lookUpReverse(reverseName({ type, data }))];
  }
}

/** By a virtual machine for itself. */
export const isChosen = ({ containerId }: NameEntry): boolean => isMachineId(containerId);
