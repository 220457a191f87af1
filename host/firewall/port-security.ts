/**
 * The ports of this host's pods: what may be sent there, and which of them are closed until their
 * network policies are laid. Everything is decided here; the kernel's table follows, and remembers
 * the pods for a router that starts again. A pod's port is added by netlink, in less than a
 * millisecond and before its interface is up.
 */
import { PORT_TABLE } from '../../api/host-resources.js';
import type { ReportPorts } from '../../api/report.js';
import { errorText, isShortage } from '../../core/errors.js';
import { type Ip, parseCidr } from '../../core/ip.js';
import { parseMac } from '../../core/mac.js';
import type { ListedElement } from '../../core/nftables.js';
import type { HostModules } from '../linux/host-modules.js';
import { isWorkloadPort, WORKLOAD_PORT_PREFIX } from '../linux/interface-names.js';
import type { Attachment } from '../linux/link-state.js';
import {
  EMPTY_BRIDGE,
  type GuardedBridge,
  type PortRules,
  penalty,
  portChange,
  portRuleset,
} from './anti-spoofing-rules.js';
import type { FilterWriter, KeptRules } from './filter-writer.js';
import { cardsIn, countsIn, filedPorts, type PodPort, type SeenCard } from './port-elements.js';
import { TrafficLimit } from './traffic-limit.js';

export interface PortSecurityOptions {
  /** `--port-security`: whether pods may send with their own addresses only. */
  readonly checksPods: boolean;
  /** `--expect-npc`: new pods stay closed until their policies are laid. */
  readonly expectNpc: boolean;
  /** `--allow-ipv6-routers`: workloads may set up the IPv6 of others. Default: false. */
  readonly allowsRouters?: boolean;
}

/** Repairs, five seconds apart, after which somebody has to look why a pod is still closed. */
const LONG_CLOSED = 12;
/** A workload that sends too much is closed for so long. */
const PENALTY_MS = 10_000;

type DropReason = ReportPorts['Dropped'][number]['Reason'];

export class PortSecurity {
  readonly #options: PortSecurityOptions;
  readonly #deps: Pick<HostModules, 'nft' | 'netns' | 'env'>;
  readonly #rules: KeptRules<PortRules>;
  /** By the port's name. BOUNDED by the pods of this host. */
  readonly #ports = new Map<string, PodPort>();
  /** Names of closed ports → at how many repairs in a row. BOUNDED as #ports. */
  #closedFor: ReadonlyMap<string, number> = new Map();
  /** Added since the last repair began: the list of interfaces that it has may be older. */
  #recent = new Set<string>();
  readonly #traffic = new TrafficLimit();
  #penaltyEndMs = Number.NEGATIVE_INFINITY;
  #trafficMs = 0;
  #state: 'starting' | 'on' | 'failed' = 'starting';
  #isOldNft = false;
  #bridge = EMPTY_BRIDGE;
  /** Called after each change of the ports. */
  onPorts: () => void = () => {};

  constructor(
    options: PortSecurityOptions,
    deps: Pick<HostModules, 'nft' | 'netns' | 'env'>,
    filter: FilterWriter,
    onRepaired: () => void,
  ) {
    this.#options = options;
    this.#deps = deps;
    const compile = (): PortRules => this.#compile();
    this.#rules = filter.keep({
      tables: [{ family: 'bridge', name: PORT_TABLE }],
      gatherMs: 0,
      rules: {
        start: compile,
        compile,
        renderAll: (rules) => portRuleset(rules),
        renderChange: portChange,
        adapt: (error) => this.#adaptToOldNft(error),
      },
      observer: {
        applied: () => {
          const wasOn = this.#state === 'on';
          this.#state = 'on';
          if (!wasOn) this.onPorts();
        },
        repaired: ({ sinceMs }) => {
          onRepaired();
          const text = 'rules for ports of pods were changed by other software; laid them again';
          deps.env.log.warn(text, { sinceMs });
        },
      },
    });
    this.#rules.handleSynced();
  }

  /**
   * Takes up what an earlier run left in the kernel and lays the rules.
   * @param present names of the host's interfaces. A port that others took off the bridge comes back.
   * @param attached workloads on the bridge; pods of versions without this table are among them.
   */
  async setUp(
    present: ReadonlySet<string>,
    attached: () => Promise<readonly Attachment[]>,
    bridge = this.#bridge,
  ): Promise<void> {
    const { checksPods, expectNpc } = this.#options;
    this.#bridge = bridge;
    const filed = checksPods ? this.#filed().filter(({ name }) => present.has(name)) : [];
    const isUnfiled = (name: string): boolean =>
      name.startsWith(WORKLOAD_PORT_PREFIX) && !filed.some((port) => port.name === name);
    // They were open and stay so; policies know them by their addresses.
    const unfiled =
      checksPods && expectNpc && [...present].some(isUnfiled)
        ? (await attached()).flatMap(podPortOf).filter(({ name }) => isUnfiled(name))
        : [];
    for (const port of [...filed, ...unfiled]) {
      this.#ports.set(port.name, expectNpc ? port : { ...port, isClosed: false });
    }
    this.#rules.start();
    await this.#settle();
    this.onPorts();
  }

  /** Before the interface is up. @throws {WeaveError} if the kernel did not take it. */
  async add(port: Omit<PodPort, 'isClosed'>): Promise<void> {
    if (!this.#options.checksPods) return;
    const known = this.#ports.get(port.name);
    const isSame = known !== undefined && known.pod === port.pod && known.mac === port.mac;
    const isOn = this.#state === 'on';
    const isClosed = isSame ? known.isClosed : this.#options.expectNpc && isOn;
    this.#ports.set(port.name, { ...port, isClosed });
    this.#recent.add(port.name);
    // The kernel refuses the rules, as the status says. Once it takes them, this pod has them, too,
    // and is not cut off for that.
    if (!isOn) return;
    // A pod must not start without them.
    await this.#rules.settle();
    this.onPorts();
  }

  /** After the interface has gone. Idempotent. */
  async delete(name: string): Promise<void> {
    if (!this.#ports.delete(name)) return;
    await this.#settle();
    this.onPorts();
  }

  /** Of pods on this host; null: they are not filed. */
  ports(): readonly PodPort[] | null {
    return this.#options.checksPods && this.#state === 'on' ? [...this.#ports.values()] : null;
  }

  /** Once their policies are laid. Those that are gone or have changed are left out. */
  open(ports: readonly PodPort[]): void {
    const closed = ports.filter((port) => port.isClosed && this.#ports.get(port.name) === port);
    if (closed.length === 0) return;
    for (const port of closed) this.#ports.set(port.name, { ...port, isClosed: false });
    this.#rules.handleChange();
    this.onPorts();
  }

  /** To be called every few seconds. @param present as for `setUp`. */
  async review(present: ReadonlySet<string>, bridge = this.#bridge): Promise<void> {
    this.#bridge = bridge;
    const recent = this.#recent;
    this.#recent = new Set();
    const gone = [...this.#ports.keys()].filter((name) => !present.has(name) && !recent.has(name));
    for (const name of gone) this.#ports.delete(name);
    if (gone.length > 0) this.onPorts();
    const closed = [...this.#ports.values()].filter(({ isClosed }) => isClosed);
    this.#closedFor = new Map(
      closed.map(({ name }) => [name, (this.#closedFor.get(name) ?? 0) + 1]),
    );
    const flooding = this.#findFlooding(present);
    await this.#settle();
    if (flooding.length > 0) this.#punish(flooding);
  }

  /** Closes ports that send too much. What waits for its policies must not get an end. */
  #findFlooding(present: ReadonlySet<string>): string[] {
    const { netns } = this.#deps;
    const traffic = netns.traffic(netns.host);
    this.#trafficMs = traffic.atMs;
    const flooding = this.#traffic
      .check(traffic)
      .filter((name) => isWorkloadPort(name) && present.has(name))
      .filter((name) => this.#ports.get(name)?.isClosed !== true);
    if (flooding.length > 0) this.#penaltyEndMs = traffic.atMs + PENALTY_MS;
    return flooding;
  }

  #punish(names: readonly string[]): void {
    const { nft, netns } = this.#deps;
    const { log } = this.#deps.env;
    try {
      const added = names.map((name) => penalty(name, PENALTY_MS));
      nft.changeElements(netns.host, { removed: [], added });
      const text = 'workloads that send too much are closed for ten seconds';
      log.warn(text, { ports: names.join(' ') });
    } catch (error) {
      // The table has just gone; it comes back.
      log.debug('ports that send too much could not be closed', { error: errorText(error) });
    }
  }

  #compile(): PortRules {
    const ports = [...this.#ports.values()];
    return {
      ports,
      bridge: this.#bridge,
      isOldNft: this.#isOldNft,
      hasClosed: ports.some(({ isClosed }) => isClosed) || this.#trafficMs < this.#penaltyEndMs,
      isForPods: this.#options.expectNpc,
      allowsRouters: this.#options.allowsRouters ?? false,
    };
  }

  #adaptToOldNft(error: unknown): boolean {
    const text = errorText(error);
    // The first is what 1.0.2 says, the second 0.9.3.
    if (this.#isOldNft || !/variable sized data types|syntax error/.test(text)) return false;
    this.#isOldNft = true;
    const told = 'nft is older than 1.0.3: pods can send neither ICMP errors nor IPv6';
    this.#deps.env.log.info(told, { error: text });
    return true;
  }

  async #settle(): Promise<void> {
    try {
      await this.#rules.settle();
    } catch {
      this.#state = 'failed';
    }
    this.#complain();
  }

  /** Whether the kernel has the table, perhaps from an earlier run. */
  hasTable(): boolean {
    return this.#list((list) => list('flood')) !== null;
  }

  /** What pods may send with, by the names of their ports, as the kernel has it. */
  addressesByPort(): ReadonlyMap<string, readonly Ip[]> {
    return new Map(this.#filed().map(({ name, addresses }) => [name, addresses]));
  }

  /** Who has used which address behind other ports than ours, in the last seconds. */
  cards(): readonly SeenCard[] {
    return this.#list((list) => cardsIn(list('cards'))) ?? [];
  }

  /** At the last repair. */
  get bridge(): GuardedBridge {
    return this.#bridge;
  }

  /** Through which frames of this host have come back in the last seconds. */
  loopedPorts(): readonly string[] {
    const looped = this.#list((list) => countsIn(list('looped')));
    return this.#bridge.otherPorts.filter((port) => looped?.has(port));
  }

  #filed(): readonly PodPort[] {
    return this.#list((list) => filedPorts(list)) ?? [];
  }

  /** @returns null if there is no such table. */
  #list<T>(read: (list: (set: string) => readonly ListedElement[]) => T): T | null {
    const { nft, netns } = this.#deps;
    try {
      return read((set) => nft.listElements(netns.host, PORT_TABLE, set));
    } catch (error) {
      // Without a file descriptor nobody knows what is there, and the rules of pods must not go.
      if (isShortage(error)) throw error;
      return null;
    }
  }

  report(): ReportPorts {
    const dropped = (set: string, reason: DropReason) =>
      [...(this.#list((list) => countsIn(list(set))) ?? [])].map(([port, frames]) => ({
        Port: port,
        Reason: reason,
        Frames: frames,
      }));
    return {
      State: this.#state,
      Pods: this.#ports.size,
      Closed: [...this.#ports.values()].filter(({ isClosed }) => isClosed).length,
      Dropped: [
        ...dropped('unknown', 'unknown-source'),
        ...dropped('flood', 'rate-limit'),
        ...dropped('group-flood', 'multicast-limit'),
        ...dropped('shut', 'closed'),
        ...dropped('routers', 'ipv6-router'),
      ],
    };
  }

  #complain(): void {
    const { health } = this.#deps.env;
    if (this.#state === 'failed') {
      const why = errorText(this.#rules.fault);
      const text = `pods can send with any address: the kernel refuses the rules for their ports: ${why}`;
      health.set('ports of pods', text);
      return;
    }
    const count = [...this.#closedFor.values()].filter((repairs) => repairs >= LONG_CLOSED).length;
    const pods = count === 1 ? 'a pod of this node has' : `${count} pods of this node have`;
    const text =
      `${pods} had no network for more than a minute, as network policies are not laid for them yet: ` +
      '"weave status npc" says why';
    health.set('ports of pods', count === 0 ? null : text);
  }
}

/** @returns nothing for workloads that no runtime of Kubernetes attached. */
function podPortOf({ target, portName, mac, cidrs }: Attachment): PodPort[] {
  if (!target.startsWith('cni:')) return [];
  const addresses = cidrs.map((cidr) => parseCidr(cidr).address);
  return [{ name: portName, mac: parseMac(mac), addresses, pod: '', isClosed: false }];
}
