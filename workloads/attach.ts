/**
 * What `weave attach`, `detach`, `expose`, `hide` and `ps` do. Each change has the same steps:
 *
 *   address and interface (addresses/assign-addresses.ts) ─> book ─> names ─> gateway ─> disk
 */
import { attachmentOf } from '../api/cni.js';
import type { AddressesReply, AttachmentView, ExposureView } from '../api/workloads.js';
import { isContainerId } from '../core/containers.js';
import { errorCode, RequestError } from '../core/errors.js';
import type { Health } from '../core/health.js';
import { type Resolver, setResolver, writableRoot } from '../core/io/netns-resolver.js';
import type { Scheduler } from '../core/io/scheduler.js';
import { singleFlight } from '../core/io/single-flight.js';
import { type Cidr, cidrContains, formatCidr, networkOf, parseCidr } from '../core/ip.js';
import type { Logger } from '../core/log.js';
import { formatMac } from '../core/mac.js';
import type { HostNetwork } from '../host/host-network.js';
import type { HostModules } from '../host/linux/host-modules.js';
import { EXPOSE_IDENT } from '../ipam/interfaces.js';
import type { RouterConfig } from '../router/options/router-config.js';
import type { StateStore } from '../router/state/state-store.js';
import type { AddressProbes } from './addresses/address-probes.js';
import type { AddressService } from './addresses/address-service.js';
import { Addressing } from './addresses/assign-addresses.js';
import type { AttachControl, AttachOptions, CallOptions, ExposeOptions } from './attach-control.js';
import type { NameService } from './names/name-service.js';
import type { BookRunner } from './registry/book-runner.js';
import type { Connector } from './registry/connect.js';
import { missingGateway, Reconciler } from './registry/reconciler.js';
import { restoreHosts } from './registry/restore-hosts.js';
import { ROUTES_OUT } from './registry/wanted-configuration.js';
import type { WeaveAttach } from './registry/weave-attach.js';
import type { Wish } from './registry/workload-book.js';
import type { WorkloadStore } from './registry/workload-store.js';
import type { MachineService } from './vms/machine-service.js';

/** How long an address for this host may take; the workload has its own by then. */
const GATEWAY_TIMEOUT_MS = 5_000;

export interface AttachmentsModules {
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly connector: Connector;
  readonly weaveAttach: WeaveAttach;
  readonly workloads: BookRunner;
  readonly workloadStore: WorkloadStore;
  readonly store: StateStore;
  readonly probes: AddressProbes;
  /** null: off. */
  readonly ipam: AddressService | null;
  /** null: the allocator is off. */
  readonly machines: MachineService | null;
  /** null: off. */
  readonly names: NameService | null;
  readonly log: Logger;
  readonly health: Health;
  readonly scheduler: Scheduler;
}

export class Attachments implements AttachControl {
  readonly #config: RouterConfig;
  readonly #modules: AttachmentsModules;
  readonly #addressing: Addressing;
  readonly reconciler: Reconciler;
  /** Any user of this host may ask as often as they like. */
  readonly list = singleFlight(() => this.#list());

  constructor(config: RouterConfig, modules: AttachmentsModules) {
    const { hostModules, names, scheduler } = modules;
    const { twins } = hostModules;
    this.#config = config;
    this.#modules = modules;
    this.#addressing = new Addressing({ ...modules, twins });
    this.reconciler = new Reconciler({
      ...modules,
      twins,
      range: config.ipam?.universe ?? null,
      resolverBeside: (gateway) => names?.resolverBeside(gateway) ?? null,
      setResolver: (name, resolver) => this.#setResolver(name, resolver),
    });
    scheduler.every(5000, 'gateways of workloads', () => this.reconciler.check());
  }

  async attach(
    target: string,
    addresses: readonly string[],
    options: AttachOptions & CallOptions,
  ): Promise<readonly string[]> {
    const { workloads, workloadStore, names: dns, hostModules } = this.#modules;
    const { id, cidrs } = await this.#addressing.attach(target, addresses, options);
    const { names = [], hosts = null, multicastRoute, anycast = false } = options;
    workloads.wish(id, {
      cidrs,
      multicastRoute,
      anycast,
      hosts,
      names: names ?? [],
      isExact: addresses.length > 0 && !addresses.some((address) => address.startsWith('net:')),
      nameless: names === null ? cidrs : [],
    });
    await dns?.workloadAttached(id, hostModules.twins.completeTexts(cidrs), names ?? []);
    // A router that is killed now attaches it again at its next start.
    await workloadStore.flush();
    return cidrs;
  }

  /** For the book: a container has started without what it had. */
  async attachAgain(
    container: string,
    addresses: readonly string[],
    wish: Wish,
  ): Promise<readonly string[]> {
    const { id, cidrs } = await this.#addressing.attach(container, addresses, wish);
    const { names, hostModules } = this.#modules;
    await names?.workloadAttached(id, hostModules.twins.completeTexts(cidrs), wish.names);
    const { engineSockets } = this.#config;
    const surroundings = { engineSockets, log: this.#modules.log };
    if (wish.hosts !== null) await restoreHosts(container, cidrs, wish.hosts, surroundings);
    return cidrs;
  }

  /** Containers have a route and a resolver of their engine, or none on purpose. */
  async leadOut(target: string, { signal }: CallOptions): Promise<string | null> {
    const { workloads, host, hostModules } = this.#modules;
    const { id, addresses } = await workloads.identify(target);
    if (isContainerId(id)) return null;
    const range = this.#config.ipam?.universe;
    const inRange = addresses
      .flatMap((cidr) => hostModules.twins.ipv4CidrOf(cidr) ?? [])
      .find((cidr) => range && cidrContains(range, cidr.address));
    try {
      if (this.reconciler.gatewayOf(id) === null && inRange !== undefined) {
        const limit = AbortSignal.timeout(GATEWAY_TIMEOUT_MS);
        const options = { signal: signal ? AbortSignal.any([signal, limit]) : limit };
        await this.expose([`net:${formatCidr(networkOf(inRange))}`], {
          masquerade: true,
          ...options,
        });
      }
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      return `${target}: no default route and no name server: ${error.message}`;
    } finally {
      // Without one now, it gets it as soon as this host has an address there.
      if (!workloads.book.isLed(id)) workloads.lead(id, ROUTES_OUT);
    }
    await this.reconciler.check();
    await Promise.all([this.#modules.workloadStore.flush(), this.#modules.store.flush()]);
    const gateway = this.reconciler.gatewayOf(id);
    if (gateway !== null) return gateway.includes(':') ? host.ipv6Forwarding.fault : null;
    return missingGateway(target, addresses.map(formatCidr));
  }

  async detach(target: string, addresses: readonly string[]): Promise<readonly string[]> {
    try {
      return await this.#detach(target, addresses);
    } catch (error) {
      const isOther = errorCode(error) === 'target-not-found';
      const released = isOther ? await this.#modules.machines?.release(target) : null;
      if (released == null) throw error;
      return released;
    }
  }

  async #detach(target: string, addresses: readonly string[]): Promise<readonly string[]> {
    const { id, cidrs, isLast } = await this.#addressing.detach(target, addresses);
    const { workloads, workloadStore, names } = this.#modules;
    if (isLast && workloads.book.isLed(id)) this.#setResolver(id, null);
    workloads.detach(id, cidrs, isLast);
    names?.workloadDetached(id, cidrs);
    await this.reconciler.check();
    await workloadStore.flush();
    return cidrs;
  }

  async #list(): Promise<readonly AttachmentView[]> {
    const { host } = this.#modules;
    const bridge = await host.bridgeState();
    const mac = formatMac(bridge.mac);
    const own = { target: EXPOSE_IDENT, container: null, mac, cidrs: bridge.cidrs };
    const machines = this.#modules.machines?.list() ?? [];
    // A container of others is seen in both ways.
    const known = new Set(machines.map((machine) => machine.mac));
    const workloads = (await this.listWorkloads()).filter((one) => !known.has(one.mac));
    return [
      own,
      ...workloads.map(({ target, container, mac, cidrs }) => ({ target, container, mac, cidrs })),
      ...machines,
    ];
  }

  /** Those with an interface that the router has made. */
  async listWorkloads() {
    const { host, hostModules } = this.#modules;
    const workloads = await host.attachments();
    const ports = this.#modules.workloads.book.ports();
    const idOf = ({ ident, target, portName }: (typeof workloads)[number]): string | undefined =>
      [ports.get(portName) ?? '', ident, attachmentOf(target)?.containerId ?? ''].find(
        isContainerId,
      );
    const names = workloads.some((workload) => idOf(workload) !== undefined)
      ? await hostModules.engines.names()
      : new Map<string, string>();
    return workloads.map((workload) => {
      const id = idOf(workload);
      const container = id === undefined ? null : { id, name: names.get(id) ?? null };
      // Other programs change the texts of interfaces; the book knows whose they are.
      return { ...workload, target: ports.get(workload.portName) ?? workload.target, container };
    });
  }

  async expose(
    addresses: readonly string[],
    options: ExposeOptions & CallOptions,
  ): Promise<readonly string[]> {
    const exposed = await this.#addressing.expose(addresses, options);
    await this.#modules.names?.exposureChanged([]);
    await this.reconciler.check();
    await this.#modules.store.flush();
    return exposed;
  }

  /**
   * After a start. An address that this host got by itself goes with `--no-expose`; one of a range
   * that is no longer in force is replaced.
   */
  async reviewExposures(formerRange: Cidr | null): Promise<void> {
    const { exposesItself, ipam } = this.#config;
    const isIn = (range: Cidr | null, cidr: string): boolean =>
      range !== null && cidrContains(range, parseCidr(cidr).address);
    const isLeft = (cidr: string): boolean =>
      ipam !== null && isIn(formerRange, cidr) && !isIn(ipam.universe, cidr);
    const exposures = this.#modules.host.exposures();
    const wrong = exposures.filter(
      ({ cidr, automatic }) => (automatic && !exposesItself) || isLeft(cidr),
    );
    if (wrong.length === 0) return;
    await this.hide(wrong.map(({ cidr }) => cidr));
    if (exposesItself && wrong.length === exposures.length) {
      this.#modules.store.update({ exposures: null });
    }
  }

  async hide(addresses: readonly string[]): Promise<AddressesReply> {
    const hidden = await this.#addressing.hide(addresses);
    await this.#modules.names?.exposureChanged(hidden);
    await this.reconciler.check();
    await this.#modules.store.flush();
    const [fault] = this.#modules.health.of('gateway of workloads');
    return { addresses: hidden, ...(fault === undefined ? {} : { fault }) };
  }

  async exposures(): Promise<readonly ExposureView[]> {
    return this.#modules.host.exposures().map(({ cidr, masquerade }) => ({ cidr, masquerade }));
  }

  #setResolver(name: string, resolver: Resolver | null): string | null {
    return setResolver(name, resolver, this.#config.hostRoot || writableRoot());
  }
}
