/**
 * Keeps the kernel's tables equal to the rules, from the first rule to the last. Without rules
 * there is none of this on a host.
 *
 *   rules, names, ports ──> rule-tables.ts ──> kernel ──> log of refused packets
 */

import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { type Ip, parseCidr } from '../../core/ip.js';
import { parseMac } from '../../core/mac.js';
import { NameTable } from '../../dns/name-table.js';
import { BridgeNetfilter } from '../../host/bridge/bridge-netfilter.js';
import type { KeptRules } from '../../host/firewall/filter-writer.js';
import { type Table, tableChange } from '../../host/firewall/table-change.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { hostLabel } from '../../workloads/names/host-names.js';
import type { NameService } from '../../workloads/names/name-service.js';
import type { BookRunner } from '../../workloads/registry/book-runner.js';
import { bridgePorts } from '../../workloads/registry/bridge-ports.js';
import type { MachineService } from '../../workloads/vms/machine-service.js';
import { machineId } from '../../workloads/vms/machines.js';
import { LOG_GROUP } from '../compiler/render.js';
import { DropWatch } from '../drop-watch.js';
import { InheritedConnections } from '../flush-conntrack.js';
import { PACKET_COPY_BYTES } from '../parse-flow.js';
import { BridgePorts } from './bridge-ports.js';
import { Groups, type Holder, type KnownNames } from './name-groups.js';
import { Refusals } from './refusals.js';
import { type AllowRule, shortName } from './rule.js';
import { type BridgePort, RULE_TABLES, ruleTables } from './rule-tables.js';

/** Names of many workloads change together. */
const GATHER_MS = 10;
/** Checks after which the tables are compiled although nothing seems to have changed. */
const MAX_IDLE_CHECKS = 10;

export interface EnforcerOptions {
  readonly bridge: string;
  /** At which workloads ask for names. */
  readonly dnsPort: number | null;
}

export interface EnforcerDeps {
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly env: Env;
}

/** Who is who on this host. */
export interface Residents {
  readonly names: KnownNames & Pick<NameService, 'table' | 'onNamed'>;
  readonly workloads: BookRunner['book'];
  readonly machines: Pick<MachineService, 'list' | 'portOf'> | null;
  readonly nickname: () => string;
}

export class RuleEnforcer {
  readonly refusals = new Refusals();
  readonly #options: EnforcerOptions;
  readonly #deps: EnforcerDeps;
  readonly #kept: KeptRules<readonly Table[]>;
  readonly #netfilter: BridgeNetfilter;
  readonly #ports: BridgePorts;
  readonly #drops: DropWatch;
  readonly #inherited: InheritedConnections;
  #rules: readonly AllowRule[];
  /** null: the router is starting, and all is closed. */
  #residents: Residents | null = null;
  #lastPorts: readonly BridgePort[] = [];
  #lastLook = '';
  #idleChecks = 0;

  constructor(options: EnforcerOptions, deps: EnforcerDeps, rules: readonly AllowRule[]) {
    const { host, hostModules, env } = deps;
    const { clock, log } = env;
    this.#options = options;
    this.#deps = deps;
    this.#rules = rules;
    this.#ports = new BridgePorts(this.#links());
    this.#inherited = new InheritedConnections(env);
    this.#netfilter = new BridgeNetfilter(options.bridge, hostModules);
    this.#netfilter.check();
    this.#drops = new DropWatch(LOG_GROUP, PACKET_COPY_BYTES, {
      env,
      onPacket: ({ payload, prefix }) =>
        this.refusals.handlePacket(payload, prefix, this.#groups(), clock.nowMs()),
      onLost: () => {},
    });
    this.#drops.take();
    const compile = (): readonly Table[] => this.#compile();
    this.#kept = host.filter.keep({
      tables: RULE_TABLES,
      gatherMs: GATHER_MS,
      rules: {
        start: compile,
        compile,
        renderAll: (tables) => tableChange(null, tables),
        renderChange: (before, after) => tableChange(before, after) || null,
      },
      observer: {
        failed: ({ error }) => log.warn('rules could not be laid; trying again', { error }),
        repaired: ({ sinceMs }) =>
          log.warn('rules were changed by other software; laid them again', { sinceMs }),
      },
    });
    this.#kept.start();
  }

  /** Why the rules don't hold in full here, a sentence with the remedy; null: they do. */
  get fault(): string | null {
    const { fault } = this.#kept;
    if (fault !== null) return `its kernel refuses the rules: ${errorText(fault)}`;
    const cause = this.#netfilter.fault;
    return (
      cause && `open connections stay, and targets get no UDP answers from workloads: ${cause}`
    );
  }

  /** Until then, the tables of the last run stay. */
  enforce(): void {
    this.#kept.handleSynced();
  }

  update(rules: readonly AllowRule[], residents: Residents | null): void {
    this.#rules = rules;
    this.#residents = residents;
    this.#kept.handleChange();
  }

  /** Resolves when the kernel has the present state, or refuses it: `fault` tells. */
  async settle(): Promise<void> {
    await this.#kept.settle().catch(() => {});
  }

  /** Opens the port of a workload whose names are registered. */
  async admit(id: string): Promise<void> {
    const holders = this.#residents?.workloads.ports() ?? new Map();
    this.#ports.handleNamed(id, { links: this.#links(), holders });
    // While the router starts, others may wait for this call.
    if (this.#kept.phase === 'enforcing') await this.settle();
  }

  /** To be called twice a second. */
  check(): void {
    this.#drops.take();
    this.#netfilter.check();
    const look = JSON.stringify([bridgePorts(this.#options.bridge), this.self(), this.fault]);
    const isQuiet = this.#lastPorts.every(({ kind }) => kind === 'workload');
    if (isQuiet && look === this.#lastLook && ++this.#idleChecks < MAX_IDLE_CHECKS) return;
    this.#lastLook = look;
    this.#idleChecks = 0;
    this.#kept.handleChange();
  }

  /** The tables stay. */
  async stop(): Promise<void> {
    await this.#kept.stop();
    this.#drops.close();
    this.#inherited.close();
  }

  self(): Holder | null {
    return this.#residents && selfOf(this.#deps, this.#residents);
  }

  #groups(): Groups {
    const names = this.#residents?.names ?? { table: new NameTable(), domain: '.' };
    return new Groups(this.#rules, names, this.#deps.hostModules.twins);
  }

  #links(): LinkState[] {
    const { ip, netns } = this.#deps.hostModules;
    return ip.links(netns.host).filter(({ master }) => master === this.#options.bridge);
  }

  #compile(): readonly Table[] {
    const { host, hostModules, env } = this.#deps;
    const [groups, residents] = [this.#groups(), this.#residents];
    const entriesOf = (id: string) => [...(residents?.names.table.entriesOfContainer(id) ?? [])];
    const pods = new Map(host.portSecurity.ports()?.map((port) => [port.name, port.addresses]));
    const wished = (id: string): Ip[] =>
      hostModules.twins
        .completeTexts(residents?.workloads.wishOf(id)?.cidrs ?? [])
        .flatMap((cidr) => (cidr.startsWith('net:') ? [] : parseCidr(cidr).address));
    const found = this.#ports.look(
      {
        links: this.#links(),
        holders: residents?.workloads.ports() ?? new Map(),
        addressesOf: (id, port) => [
          ...new Set([
            ...groups.addressesOf(entriesOf(id)),
            ...wished(id),
            ...(pods.get(port) ?? []),
          ]),
        ],
        machines: residents?.machines?.list() ?? [],
        portOf: (mac) => residents?.machines?.portOf(parseMac(mac)) ?? null,
        namesOf: (mac) =>
          entriesOf(machineId(parseMac(mac))).map(({ hostname }) =>
            shortName(hostname, residents?.names.domain ?? '.'),
          ),
        isLocal: (origin) => origin === residents?.names.table.localPeer,
      },
      groups,
      env.clock.nowMs(),
    );
    // The next workload with such an address must not inherit its connections.
    const present = new Set(found.ports.map(({ index }) => index));
    const left = this.#lastPorts.flatMap((port) => (present.has(port.index) ? [] : port.addresses));
    if (left.length > 0) this.#inherited.end(new Set(left));
    this.#lastPorts = found.ports;
    const tracksBridge = this.#netfilter.fault === null;
    return ruleTables(groups, { ...this.#options, ...found, self: this.self(), tracksBridge });
  }
}

/** It is a target by its nickname also before it has registered that name. */
export function selfOf({ host, hostModules }: EnforcerDeps, { nickname }: Residents): Holder {
  const exposed = host.exposures().map(({ cidr }) => parseCidr(cidr));
  const addresses = hostModules.twins.complete(exposed).map(({ address }) => address);
  return { addresses, labels: [hostLabel(nickname()) ?? ''] };
}
