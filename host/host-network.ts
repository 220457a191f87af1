/**
 * Everything that the router configures on its host: bridge, interfaces of workloads, exposed
 * addresses and packet-filter rules. One queue serialises all calls, since each of them reads the
 * state of the host and then changes it. Nothing is undone when the router stops, so that workloads
 * of this host can still reach each other.
 * Source: docs/reference/host-network.md.
 */
import type { PacketQuestion, PacketVerdict } from '../api/packet-filter.js';
import { ConfigError, RequestError, WeaveError } from '../core/errors.js';
import { parseHostCidr } from '../core/host-cidr.js';
import { type Cidr, formatCidr, type Ip } from '../core/ip.js';
import { formatMac, type Mac, parseMac } from '../core/mac.js';
import { Bridge } from './bridge/bridge.js';
import { BridgeNetfilter } from './bridge/bridge-netfilter.js';
import { MIN_BRIDGE_MTU } from './bridge/bridge-plan.js';
import { KeptAliases } from './bridge/kept-aliases.js';
import { Attachments } from './bridge/list-workloads.js';
import { MulticastSnooping } from './bridge/multicast-snooping.js';
import type { GuardedBridge } from './firewall/anti-spoofing-rules.js';
import { FilterWriter } from './firewall/filter-writer.js';
import { askPacketFilter } from './firewall/find-dropping-rule.js';
import type { Lans, NameServerPlace } from './firewall/host-ruleset.js';
import { PortSecurity, type PortSecurityOptions } from './firewall/port-security.js';
import { JobQueue } from './job-queue.js';
import { leftoversOn, removeLeftovers } from './leftovers.js';
import { FullTables } from './linux/full-kernel-tables.js';
import type { HostModules } from './linux/host-modules.js';
import { isOwnPort, leadsToMachine } from './linux/interface-names.js';
import { type Attachment, type LinkState, MAX_BRIDGE_MTU } from './linux/link-state.js';
import { type ExposureRecord, type ExposureStore, Exposures } from './routes/exposures.js';
import { HostRoutes } from './routes/host-routes.js';
import { Ipv6Forwarding } from './routes/ipv6-forwarding.js';

/** Limit of pending calls; more are refused with `host-busy`. */
const MAX_WAITING_CALLS = 256;

export interface HostNetworkOptions {
  readonly bridge: string;
  /** `--docker-bridge` */
  readonly dockerBridges?: readonly string[];
  readonly tapName: string;
  /** `--mtu`; null when not given: an existing bridge keeps its MTU, a new one gets 1376. */
  readonly mtu: number | null;
  /** MAC address for a new bridge: the peer name. */
  readonly peerMac: Mac;
  /** TCP ports of the API on 127.0.0.1. */
  readonly apiPorts: readonly number[];
  /** `--port` */
  readonly meshPort: number;
  /** Where the name service listens on this host; null: it is off. */
  readonly dnsPort: number | null;
  readonly exposureStore: ExposureStore;
  readonly portSecurity: PortSecurityOptions;
  /** Packets between workloads pass the packet filter. */
  readonly filtersBridge: boolean;
  /** `--trusted-subnets` */
  readonly trustedSubnets?: readonly Cidr[];
}

export interface HostCounters {
  readonly ruleRepairs: number;
  readonly bridgeRepairs: number;
  readonly tapRepairs: number;
  readonly addressRepairs: number;
  readonly portRepairs: number;
}

export class HostNetwork {
  readonly #queue = new JobQueue(MAX_WAITING_CALLS);
  /** For the packet filter: nobody else waits until packets have passed it. */
  readonly #questions = new JobQueue(MAX_WAITING_CALLS);
  /** Keeps the tables of this host as they shall be. */
  readonly filter: FilterWriter;
  readonly #bridge: Bridge;
  /** null: nobody needs it. */
  readonly #netfilter: BridgeNetfilter | null;
  readonly #snooping = new MulticastSnooping();
  readonly #aliases = new KeptAliases();
  readonly #attachments: Attachments;
  readonly #exposures: Exposures;
  readonly routes: HostRoutes;
  readonly ipv6Forwarding: Ipv6Forwarding;
  /** What pods may send. */
  readonly portSecurity: PortSecurity;
  readonly #options: HostNetworkOptions;
  readonly #deps: HostModules;
  /** Repairs the device that is the port while the kernel forwards. @returns whether it had to. */
  repairKernelPort: () => boolean = () => false;
  readonly #fullTables = new FullTables();
  #isUp = false;
  readonly #counters = {
    ruleRepairs: 0,
    bridgeRepairs: 0,
    tapRepairs: 0,
    addressRepairs: 0,
    portRepairs: 0,
  };

  /** @throws {ConfigError} for sizes that no interface can have. */
  constructor(options: HostNetworkOptions, deps: HostModules) {
    checkMtu(options.mtu);
    const { bridge, tapName, mtu, apiPorts, meshPort, dnsPort } = options;
    this.#options = options;
    this.#deps = deps;
    this.filter = new FilterWriter(deps);
    this.#bridge = new Bridge({ bridge, tapName, mtu, peerMac: formatMac(options.peerMac) }, deps);
    this.#netfilter = options.filtersBridge ? new BridgeNetfilter(bridge, deps) : null;
    const routes = { bridge, meshPort };
    this.routes = new HostRoutes(routes, {
      ...deps,
      exposures: () => this.#exposures.list(),
      neighbours: () => this.#exposures.neighbours,
    });
    this.ipv6Forwarding = new Ipv6Forwarding(deps);
    this.#attachments = new Attachments(this.#bridge, deps);
    const onPortRepair = (): void => {
      this.#counters.portRepairs += 1;
    };
    this.portSecurity = new PortSecurity(options.portSecurity, deps, this.filter, onPortRepair);
    this.#exposures = new Exposures(
      {
        bridge,
        apiPorts,
        meshPort,
        dnsPort,
        store: options.exposureStore,
        dockerBridges: options.dockerBridges ?? [],
        trustedSubnets: options.trustedSubnets ?? [],
        expectNpc: options.portSecurity.expectNpc,
      },
      this.#bridge,
      deps,
      this.filter,
      () => {
        this.#counters.ruleRepairs += 1;
      },
    );
  }

  /**
   * Creates or adopts the bridge and applies the rules. May be called again.
   * @throws {WeaveError} as `setUpBridge`; `nft-failed`
   */
  async setUp(): Promise<void> {
    await this.setUpBridge();
    await this.setUpRules();
  }

  /**
   * Creates the bridge, or adopts it with the addresses found there. Must be called before the data
   * plane opens the TAP device: an open one means that another router runs.
   * @returns whether the rules of an earlier run are still in force. Then traffic may go on before
   *   `setUpRules`, which takes long on hosts with many rules.
   * @throws {WeaveError} `router-running`, `bridge-type-differs`, `bridge-name-taken`,
   *   `tool-missing`, `ip-failed`
   */
  setUpBridge(): Promise<boolean> {
    return this.#queue.run(async () => {
      this.#exposures.adopt(await this.#bridge.setUp(), this.routes.addressCheck());
      return this.portSecurity.hasTable();
    });
  }

  /** After `setUpBridge`. @throws {WeaveError} `ip-failed`, `nft-failed` */
  setUpRules(): Promise<void> {
    return this.#queue.run(async () => {
      await this.#exposures.layRules();
      await this.#attachments.followMtu(this.#bridge.formerMtu);
      const links = this.#bridge.links();
      this.filterBridge();
      const bridge = guardedBridge(this.#bridge.require().bridge, links);
      await this.portSecurity.setUp(namesOf(links), () => this.#attachments.list(), bridge);
      this.routes.check();
      this.#isUp = true;
    });
  }

  /**
   * Makes the TAP device, which the data plane must have opened, a port of the bridge. Idempotent.
   * @param kernelPort the device that is the port instead if the kernel forwards frames by itself,
   *   or null; as before unless given.
   */
  attachTap(kernelPort?: string | null): Promise<void> {
    return this.#queue.run(() => this.#bridge.attachTap(kernelPort));
  }

  /** Called when somebody deleted `kernelPort`: the TAP device is the port from then on. */
  set onKernelPortLost(listener: () => void) {
    this.#bridge.onKernelPortLost = listener;
  }

  /** @returns the names of all interfaces: a port that others took off the bridge is one, too. */
  interfaceNames(): Promise<ReadonlySet<string>> {
    return this.#queue.run(async () => namesOf(this.#bridge.links()));
  }

  /**
   * Idempotent; a repeated call with other options changes just them. `automatic` is for an address
   * that nobody has asked for, and changes nothing of one that is there.
   * @throws {RequestError} `network-taken`
   */
  expose(
    cidr: string,
    {
      masquerade,
      automatic = false,
    }: { readonly masquerade: boolean; readonly automatic?: boolean },
  ): Promise<void> {
    return this.#queue.run(async () => {
      const isNew = !this.#exposures.list().some((exposure) => exposure.cidr === cidr);
      const address = parseHostCidr(cidr);
      const wider = automatic ? this.routes.widerFault(address) : null;
      const fault = isNew ? (this.routes.addressCheck()(address) ?? wider) : null;
      if (fault !== null) throw new RequestError('network-taken', fault, 409);
      if (automatic && !isNew) return;
      await this.#exposures.expose(cidr, { masquerade, automatic });
      this.routes.check();
    });
  }

  /** Idempotent. */
  hide(cidr: string): Promise<void> {
    return this.#queue.run(async () => {
      await this.#exposures.hide(cidr);
      this.routes.check();
    });
  }

  /** Excludes ranges `a.b.c.d-e.f.g.h` from masquerading of traffic from outside. Idempotent. */
  keepSourcesTo(ranges: readonly string[]): Promise<void> {
    return this.#queue.run(() => this.#exposures.keepSourcesTo(ranges));
  }

  /** For the packet filter. Idempotent. */
  setLans(lans: Lans): Promise<void> {
    return this.#queue.run(() => this.#exposures.setLans(lans));
  }

  /** Leads questions for names to the port of the name server. Idempotent. */
  setNameServer(server: NameServerPlace): Promise<void> {
    return this.#queue.run(() => this.#exposures.setNameServer(server));
  }

  /** Other hosts of the mesh, about which workloads must not tell this one anything. */
  setNeighbours(addresses: readonly Ip[]): void {
    this.#exposures.setNeighbours(addresses);
  }

  exposures(): ExposureRecord[] {
    return this.#exposures.list();
  }

  attachments(): Promise<Attachment[]> {
    return this.#queue.run(() => this.#attachments.list());
  }

  /** @returns MAC address, MTU and addresses of the bridge, of both families. */
  bridgeState(): Promise<{ readonly mac: Mac; readonly mtu: number; readonly cidrs: string[] }> {
    return this.#queue.run(async () => {
      const { bridge } = this.#bridge.require();
      const cidrs = bridge.addresses.map(formatCidr);
      return { mac: parseMac(bridge.mac), mtu: bridge.mtu, cidrs };
    });
  }

  /**
   * Repairs whatever differs from the desired state; called every few seconds.
   * @returns whether anything had to be repaired.
   */
  reconcile(nowMs = this.#deps.env.clock.nowMs()): Promise<boolean> {
    return this.#queue.run(() => this.#reconcile(nowMs));
  }

  async #reconcile(nowMs: number): Promise<boolean> {
    // Before `setUp` and after `tearDown` there is no desired state.
    if (!this.#isUp) return false;
    const counters = this.#counters;
    const before = repairsOf(counters);
    let links = this.#bridge.links();
    const wanted = (link: LinkState): boolean => link.name === this.#options.bridge;
    if (!links.some(wanted)) {
      this.#deps.env.log.warn('the bridge has disappeared; recreating it', {
        bridge: this.#options.bridge,
      });
      await this.#bridge.setUp();
      counters.bridgeRepairs += 1;
      links = this.#bridge.links();
    }
    if (await this.#bridge.repairState(links)) counters.bridgeRepairs += 1;
    if (await this.#bridge.repairPorts(links)) counters.bridgeRepairs += 1;
    if (await this.#bridge.repairTap(links)) counters.tapRepairs += 1;
    if (this.repairKernelPort()) counters.tapRepairs += 1;
    this.#bridge.reportFaults(links);
    const bridge = links.find(wanted) ?? this.#bridge.require().bridge;
    if (this.#exposures.isIncomplete(bridge)) {
      counters.addressRepairs += this.#exposures.repairAddresses(
        bridge,
        this.routes.addressCheck(),
      );
    }
    if (await this.#exposures.repairRules(links)) counters.ruleRepairs += 1;
    this.routes.leadAnswers();
    this.filterBridge();
    const { ip, netns } = this.#deps;
    const { health } = this.#deps.env;
    ip.change(netns.host, this.#snooping.review(bridge, links, nowMs));
    ip.change(netns.host, this.#aliases.review(bridge.name, links));
    const guarded = guardedBridge(bridge, links);
    await this.portSecurity.review(namesOf(links), guarded);
    health.set('full tables', this.#fullTables.check(netns.readTables(netns.host)));
    return repairsOf(counters) > before;
  }

  /**
   * Why this host needs every multicast group, whatever workloads report: the end of a sentence, or
   * null. Known after `reconcile`.
   */
  get groupsFault(): string | null {
    return this.#snooping.hasOriginals ? 'it has containers that Weave Net 2 attached' : null;
  }

  /** Tries out what the packet filter does with such packets. @throws {RequestError} */
  askPacketFilter(questions: readonly PacketQuestion[]): Promise<PacketVerdict[]> {
    const { bridge } = this.#options;
    return this.#questions.run(async () => {
      const workloads = await this.attachments();
      return askPacketFilter(
        questions,
        { bridge, links: this.#bridge.links(), workloads },
        this.#deps,
      );
    });
  }

  /** Why network policies do not hold between pods of this host, in a sentence; null: they do. */
  get policyFault(): string | null {
    return this.#netfilter?.fault ?? null;
  }

  /** Packets between workloads pass the packet filter. To be called each second. */
  filterBridge(): void {
    if (this.#netfilter?.check()) this.#counters.ruleRepairs += 1;
    const fault = this.policyFault;
    const what = 'network policies and services fail between pods of this host';
    this.#deps.env.health.set('filter of the bridge', fault && `${what}: ${fault}`);
  }

  /**
   * For `weave reset`: removes rules and interfaces, those of workloads included.
   * @throws {WeaveError} `reset-incomplete`
   */
  tearDown(): Promise<void> {
    return this.#queue.run(async () => {
      this.#isUp = false;
      await this.filter.stop();
      this.#exposures.forget();
      const leftovers = leftoversOn(this.#options.bridge, this.#deps);
      const problems = await removeLeftovers(leftovers);
      if (problems.length > 0) throw new WeaveError('reset-incomplete', problems.join('; '));
    });
  }

  counters(): HostCounters {
    return { ...this.#counters };
  }
}

function guardedBridge({ name, mtu, mac }: LinkState, links: readonly LinkState[]): GuardedBridge {
  const others = links.filter((link) => link.master === name && !isOwnPort(link.name));
  const otherPorts = others.map((link) => link.name);
  return { mtu, mac, otherPorts, hasNetworks: !others.every(leadsToMachine) };
}

const namesOf = (links: readonly LinkState[]): ReadonlySet<string> =>
  new Set(links.map(({ name }) => name));

function repairsOf(counters: HostCounters): number {
  const { ruleRepairs, bridgeRepairs, tapRepairs, addressRepairs, portRepairs } = counters;
  return ruleRepairs + bridgeRepairs + tapRepairs + addressRepairs + portRepairs;
}

function checkMtu(mtu: number | null): void {
  if (mtu === null) return;
  if (Number.isInteger(mtu) && mtu >= MIN_BRIDGE_MTU && mtu <= 65535) return;
  throw new ConfigError(
    '--mtu',
    `expected an MTU of ${MIN_BRIDGE_MTU} to ${MAX_BRIDGE_MTU}, got ${mtu} ` +
      `(up to 65535 is accepted and lowered to ${MAX_BRIDGE_MTU})`,
  );
}
