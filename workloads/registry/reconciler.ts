/**
 * Gives the workloads of this host what follows from the book and the host's present state
 * (wanted-configuration.ts): gateways, name server, IPv6 addresses. Whatever has changed one of
 * them, old workloads then have what a new one gets.
 *
 *   attach, expose, hide, each 5 s ──> what differs ──> routes, /etc/netns/NAME/resolv.conf
 */

import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import { isContainerId } from '../../core/containers.js';
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import type { Resolver } from '../../core/io/netns-resolver.js';
import { type Cidr, cidrContains, formatCidr, networkOf, parseCidr } from '../../core/ip.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import { WORKLOAD_INTERFACE } from '../../host/linux/interface-names.js';
import type { Attachment } from '../../host/linux/link-state.js';
import type { BookRunner } from './book-runner.js';
import type { Connector } from './connect.js';
import {
  type Configuration,
  type HostState,
  ROUTES_OUT,
  wantedConfiguration,
} from './wanted-configuration.js';
import type { StoredWorkload } from './workload-book.js';
import { openTarget } from './workload-target.js';

export interface ReconcilerDeps {
  readonly env: Env;
  readonly workloads: Pick<BookRunner, 'book' | 'lead'>;
  readonly host: Pick<HostNetwork, 'attachments' | 'exposures' | 'expose' | 'ipv6Forwarding'>;
  readonly hostModules: Pick<HostModules, 'netns' | 'engines'>;
  readonly connector: Pick<Connector, 'find' | 'moveRoutes' | 'renewTwins'>;
  readonly twins: Ipv6Twins;
  /** In which this host can get an address beside any workload; null: the allocator is off. */
  readonly range: Cidr | null;
  /** See `HostState`. */
  readonly resolverBeside: HostState['resolverBeside'];
  /** Of a named namespace. @returns a fault, or null. */
  readonly setResolver: (name: string, resolver: Resolver | null) => string | null;
}

interface Due {
  readonly line: StoredWorkload;
  readonly wanted: Configuration;
  /** By which it is known that this was done. */
  readonly key: string;
}

export class Reconciler {
  readonly #deps: ReconcilerDeps;
  readonly #queue = new SerialQueue();
  /** What each workload has, since it was looked at in this run. BOUNDED by the workloads. */
  #done = new Map<string, string>();

  /** In the last check. BOUNDED likewise. */
  #failed: ReadonlySet<string> = new Set();

  constructor(deps: ReconcilerDeps) {
    this.#deps = deps;
  }

  /** To be called when something may have changed, and every few seconds. */
  async check(): Promise<void> {
    await this.#queue.run('', () => this.#check());
  }

  /** @returns address of this host that is or would be the gateway of a workload; null: none. */
  gatewayOf(id: string): string | null {
    const line = this.#deps.workloads.book.attached().find((one) => one.id === id);
    if (line === undefined) return null;
    const { routes } = this.#due({ ...line, routes: ROUTES_OUT }, this.#state()).wanted;
    return routes.flatMap(({ gateway }) => gateway ?? [])[0] ?? null;
  }

  /** What a machine with this address is to be told, which configures itself. */
  async configurationOf(cidr: Cidr): Promise<Configuration> {
    const wanted = wantedConfiguration({ routes: ROUTES_OUT }, [cidr], this.#state());
    await this.#openToWorld([{ wanted }]);
    return wanted;
  }

  async #check(): Promise<void> {
    const { workloads, host } = this.#deps;
    const { health } = this.#deps.env;
    const state = this.#state();
    const all = workloads.book.attached().map((line) => this.#due(line, state));
    const due = all.filter(({ line, key }) => this.#done.get(line.id) !== key);
    this.#done = new Map(
      all.filter((one) => !due.includes(one)).map(({ line, key }) => [line.id, key]),
    );
    await this.#openToWorld(all);
    const faults = new Map<string, string>();
    let attachments: readonly Attachment[] | null = null;
    for (const one of due) {
      const { line, wanted, key } = one;
      try {
        if (!isNamespace(line)) attachments ??= await host.attachments();
        await this.#apply(one, attachments ?? []);
        this.#done.set(line.id, key);
        if (line.routes.length > 0) workloads.lead(line.id, wanted.routes);
      } catch (error) {
        faults.set(
          line.id,
          `${shown(line)}: can't set gateway and name server: ${errorText(error)}`,
        );
      }
    }
    // A single one may come of what ends just then.
    const lasting = [...faults].filter(([id]) => this.#failed.has(id)).map(([, text]) => text);
    this.#failed = new Set(faults.keys());
    health.set('configuration of workloads', lasting);
    health.set('gateway of workloads', this.#missingText(all));
  }

  #due(line: StoredWorkload, state: HostState): Due {
    const cidrs = this.#deps.twins.complete((line.wish?.cidrs ?? []).map(parseCidr));
    // A pod keeps the routes of which its runtime was told.
    const forwardsIpv6 = state.forwardsIpv6 || line.id.startsWith(ATTACHMENT_PREFIX);
    const wanted = wantedConfiguration(line, cidrs, { ...state, forwardsIpv6 });
    return { line, wanted, key: JSON.stringify([line.port, wanted]) };
  }

  #state(): HostState {
    const { host, twins, resolverBeside } = this.#deps;
    const exposed = host.exposures().map(({ cidr }) => parseCidr(cidr));
    return {
      addresses: exposed.flatMap((cidr) => twins.complete([cidr])),
      forwardsIpv6: host.ipv6Forwarding.isOn,
      resolverBeside,
    };
  }

  /** An address that was for the host alone has workloads that depend on it from now on. */
  async #openToWorld(all: readonly Pick<Due, 'wanted'>[]): Promise<void> {
    const { host, twins } = this.#deps;
    const used = new Set(all.flatMap(({ wanted }) => wanted.routes.map(({ gateway }) => gateway)));
    for (const { cidr, automatic } of host.exposures()) {
      const isUsed = twins.complete([parseCidr(cidr)]).some(({ address }) => used.has(address));
      if (automatic && isUsed) await host.expose(cidr, { masquerade: true });
    }
  }

  async #apply({ line, wanted }: Due, attachments: readonly Attachment[]): Promise<void> {
    const { hostModules, connector, setResolver } = this.#deps;
    const { id, port, wish, routes } = line;
    const place = attachments.find(({ portName }) => portName === port);
    if (place === undefined && !isNamespace(line)) return;
    const { interfaceName: dev = WORKLOAD_INTERFACE, netnsPath = id } = place ?? {};
    const netns = await openTarget(netnsPath, hostModules);
    try {
      const isPod = id.startsWith(ATTACHMENT_PREFIX);
      const found = connector.find(netns, dev, isPod ? id : '');
      if (found?.port.name !== port) return;
      // A pod can't get other addresses, and a Docker network gives its own.
      if (!isPod && wish !== null) {
        await connector.renewTwins(netns, found, wish.cidrs.map(parseCidr));
      }
      connector.moveRoutes(netns, dev, routes, wanted.routes);
    } finally {
      netns.close();
    }
    const fault = routes.length > 0 ? setResolver(id, wanted.resolver) : null;
    if (fault !== null) throw new Error(fault);
  }

  #missingText(all: readonly Due[]): string | null {
    const { range } = this.#deps;
    const isInRange = ({ wish }: StoredWorkload): boolean =>
      (wish?.cidrs ?? []).some((cidr) => range && cidrContains(range, parseCidr(cidr).address));
    const cut = all.filter(
      ({ line, wanted: { routes } }) =>
        isInRange(line) && routes.length > 0 && routes.every(({ gateway }) => gateway === null),
    );
    const [first, ...others] = cut.map(({ line }) => line);
    if (first === undefined) return null;
    const who = others.length === 0 ? shown(first) : `${shown(first)} and ${others.length} more`;
    return missingGateway(who, first.wish?.cidrs ?? []);
  }
}

/** @param cidrs of the workload. */
export function missingGateway(who: string, [first]: readonly string[]): string {
  const network = first === undefined ? 'its network' : formatCidr(networkOf(parseCidr(first)));
  return (
    `${who}: no default route and no name server, as this host has no address in ${network}. ` +
    'Give it one: weave expose'
  );
}

const shown = ({ id }: StoredWorkload): string => id.slice(0, 64);

/** One with a name, a path or a process by which it is found. */
const isNamespace = ({ id }: StoredWorkload): boolean =>
  !isContainerId(id) && !id.startsWith(ATTACHMENT_PREFIX);
