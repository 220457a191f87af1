/** Who is behind each port of the bridge, by what the router knows and the workload can't change. */
import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import type { AttachmentView } from '../../api/workloads.js';
import { isContainerId } from '../../core/containers.js';
import { type Ip, parseCidr } from '../../core/ip.js';
import { isOwnPort, isWorkloadPort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { type Groups, isChosen } from './name-groups.js';
import type { BridgeFacts, BridgePort } from './rule-tables.js';

/** A workload whose names haven't come by then has none. */
const NAMELESS_MS = 30_000;

export interface PortSources {
  /** Ports of the bridge. */
  readonly links: readonly LinkState[];
  /** Identifiers of workloads by the names of their ports. */
  readonly holders: ReadonlyMap<string, string>;
  readonly addressesOf: (id: string, port: string) => readonly Ip[];
  readonly machines: readonly AttachmentView[];
  readonly portOf: (mac: string) => number | null;
  /** Those that the name table has for a machine. */
  readonly namesOf: (mac: string) => readonly string[];
  readonly isLocal: (origin: number) => boolean;
}

export class BridgePorts {
  /** By index, when each was first seen; minus infinity: it is named. BOUNDED by the ports. */
  #seenMs: Map<number, number>;
  /** By MAC address. The first port keeps a card: others may copy it. BOUNDED by the machines. */
  #cardPorts = new Map<string, number | undefined>();

  /** @param present ports that were there before the rules. */
  constructor(present: readonly LinkState[]) {
    this.#seenMs = new Map(present.map(({ index }) => [index, -Infinity]));
  }

  /** The names of a workload are registered. */
  handleNamed(id: string, { links, holders }: Pick<PortSources, 'links' | 'holders'>): void {
    const own = links.filter((link) => idOf(link, holders) === id);
    for (const { index } of own) this.#seenMs.set(index, -Infinity);
  }

  look(
    sources: PortSources,
    groups: Groups,
    nowMs: number,
  ): Pick<BridgeFacts, 'ports' | 'machines'> {
    const { links, holders, addressesOf } = sources;
    this.#seenMs = new Map(links.map(({ index }) => [index, this.#seenMs.get(index) ?? nowMs]));
    const workloads = links
      .filter(({ name }) => isWorkloadPort(name))
      .map((link): BridgePort => {
        const { index, name, alias } = link;
        // A runtime gives no names, and the addresses come before the port is up.
        const isNamed =
          (alias.startsWith(ATTACHMENT_PREFIX) && link.up) ||
          nowMs - (this.#seenMs.get(index) ?? nowMs) > NAMELESS_MS;
        const addresses = addressesOf(idOf(link, holders), name);
        return { index, kind: isNamed ? 'workload' : 'new', addresses, labels: [] };
      });
    const foreign = links.filter(({ name }) => !isOwnPort(name));
    const machines = this.#machines(sources, foreign, groups);
    const others = foreign.map(({ index }): BridgePort => {
      const behind = machines.filter(({ port }) => port === index);
      const addresses = behind.flatMap((one) => one.addresses);
      return { index, kind: 'foreign', addresses, labels: behind.flatMap((one) => one.labels) };
    });
    return { ports: [...workloads, ...others], machines };
  }

  #machines(sources: PortSources, foreign: readonly LinkState[], groups: Groups) {
    const { machines, namesOf, isLocal } = sources;
    if (machines.length === 0) return [];
    const portOf = (card: string): number | undefined =>
      [this.#cardPorts.get(card), sources.portOf(card) ?? undefined].find((at) =>
        foreign.some(({ index }) => index === at),
      );
    this.#cardPorts = new Map(machines.map(({ mac }) => [mac, portOf(mac)]));
    // A machine holds whatever address it uses, also that of a workload on another host.
    const ofOthers = groups.rules
      .flatMap(({ from }) => groups.entriesOf(from))
      .filter((entry) => !isChosen(entry) && !isLocal(entry.origin));
    const taken = new Set(groups.addressesOf(ofOthers));
    return machines.map(({ mac, target, cidrs }) => ({
      port: this.#cardPorts.get(mac),
      labels: [target, ...namesOf(mac)],
      addresses: cidrs.map((cidr) => parseCidr(cidr).address).filter((one) => !taken.has(one)),
    }));
  }
}

/** The book has one port of a container, which may be on several networks of Docker. */
const idOf = ({ name, alias }: LinkState, holders: PortSources['holders']): string =>
  holders.get(name) ?? (isContainerId(alias) ? alias : '');
