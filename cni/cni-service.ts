/** Connects the CNI operations to the router's host networking and IP allocator. */

import { dirname, join } from 'node:path';
import { type CniReply, type CniRequest, formatCniAttachmentId } from '../api/cni.js';
import type { Env } from '../core/env.js';
import { errorCode, errorText } from '../core/errors.js';
import { readKernelBootId } from '../core/io/boot-id.js';
import { type Cidr, type Family, formatCidr } from '../core/ip.js';
import type { HostDeps } from '../host/linux/host-deps.js';
import type { AddressService } from '../workloads/addresses/address-service.js';
import type { AttachControl } from '../workloads/attach-control.js';
import type { WorkloadConnector } from '../workloads/registry/connect.js';
import type { WorkloadRegistryRunner } from '../workloads/registry/registry-runner.js';
import { EMPTY_ATTACH_SPEC } from '../workloads/registry/workload-registry.js';
import type {
  WorkloadStore,
  WorkloadStoreSectionAccessor,
} from '../workloads/registry/workload-store.js';
import { type ConnectedPod, PodNetwork } from './pod-network.js';
import { CniSpoolReplayer } from './spool-replayer.js';
import { type CniState, cniStoreSection } from './state.js';
import { CniCommandHandler } from './verbs.js';

/** Maximum number of distinct ignored configuration fields to log. */
const MAX_LOGGED_FIELDS = 100;

export interface CniServiceOptions {
  readonly bridge: string;
  readonly procPath: string;
  readonly dbPrefix: string;
}

export interface CniServiceDeps {
  readonly hostDeps: HostDeps;
  readonly connector: WorkloadConnector;
  /** The IP allocator, or null if IPAM is disabled. */
  readonly ipam: AddressService | null;
  /**
   * Returns the IP families (IPv4, IPv6 or both) in which new pods get addresses. On Kubernetes,
   * the families depend on the cluster's configuration.
   */
  readonly families: () => readonly Family[];
  readonly workloads: Pick<WorkloadRegistryRunner, 'expect' | 'addSpec' | 'setRoutes'>;
  readonly workloadStore: WorkloadStore;
  readonly env: Env;
}

/** The parts of the router that are created after the CNI service. */
export interface CniRouterControl extends Pick<AttachControl, 'expose'> {
  /** Returns false while the router is starting or being reset. */
  ready(): boolean;
}

export class CniService {
  readonly #network: PodNetwork;
  readonly #verbs: CniCommandHandler;
  readonly #leftovers: CniSpoolReplayer;
  readonly #workloadStore: WorkloadStoreSectionAccessor<CniState>;
  /**
   * Identifies the current boot. It includes the network namespace's inode, so it also changes when
   * a containerised host restarts.
   */
  readonly #boot: string;
  readonly #env: Env;
  /** Ignored configuration fields that have already been logged. BOUNDED by MAX_LOGGED_FIELDS. */
  readonly #loggedFields = new Set<string>();
  #control: CniRouterControl | null = null;

  /**
   * Creates the service.
   * @throws {SysError} If a system call fails.
   */
  constructor(options: CniServiceOptions, deps: CniServiceDeps) {
    const { hostDeps, connector, ipam, families, workloads, workloadStore } = deps;
    const { env } = deps;
    this.#env = env;
    this.#network = new PodNetwork(options, { ...hostDeps, connector });
    this.#verbs = new CniCommandHandler({
      network: this.#network,
      addresses: ipam,
      ipv6Mapping: hostDeps.ipv6Mapping,
      families,
      expose: (subnet, signal) => this.#expose(subnet, signal),
      ready: () => this.#control?.ready() ?? false,
      onConnected: (ident, port, { addresses, routes }) => {
        workloads.expect(ident, port);
        workloads.addSpec(ident, { ...EMPTY_ATTACH_SPEC, cidrs: addresses.map(formatCidr) });
        const texts = routes.map(({ destination, gateway }) => ({
          destination: formatCidr(destination),
          gateway,
        }));
        workloads.setRoutes(ident, texts);
      },
      onIgnored: (field) => this.#logIgnoredField(field),
    });
    const directory = join(dirname(options.dbPrefix), 'cni');
    this.#workloadStore = workloadStore.section(cniStoreSection);
    this.#boot = `${readKernelBootId()} ${hostDeps.netns.host.inode}`;
    this.#leftovers = new CniSpoolReplayer(directory, {
      env,
      perform: async (request) =>
        'result' in (await this.#verbs.run(request, new AbortController().signal)),
    });
  }

  /**
   * Replays spooled requests and releases addresses left over from the previous boot. `control` is
   * used to give the bridge a gateway address.
   */
  async start(control: CniRouterControl): Promise<void> {
    this.#control = control;
    await this.#leftovers.start();
    await this.#releaseAfterReboot();
  }

  /**
   * Releases the addresses of pods that did not survive a reboot. Runtimes other than Kubernetes
   * often send no CNI DEL for such pods, so the addresses would otherwise leak.
   */
  async #releaseAfterReboot(): Promise<void> {
    const { boot } = this.#workloadStore.loaded;
    if (boot === this.#boot) return;
    try {
      if (boot !== '') await this.#verbs.forgetLost();
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#env.log.warn('failed to release pod addresses from the previous boot', fields);
      return;
    }
    this.#workloadStore.keep('boot', () => this.#boot);
    this.#workloadStore.touch();
    // Persist the boot ID now. Otherwise a crash would make the next run release the addresses of
    // new pods too.
    await this.#workloadStore.flush();
  }

  async run(request: CniRequest, signal: AbortSignal): Promise<CniReply> {
    // Replay spooled requests first, so that an old DEL cannot undo a newer ADD for the same
    // attachment.
    await this.#leftovers.drain();
    if (request.command === 'ADD') this.#leftovers.prepare();
    return await this.#verbs.run(request, signal);
  }

  connectedPods(): readonly ConnectedPod[] {
    return this.#network.connectedPods().map((one) => {
      if (one.ips.length > 0) return one;
      const ident = formatCniAttachmentId(one.network, one.containerId, one.interface);
      return { ...one, ips: this.#verbs.addressesOf(ident) };
    });
  }

  interfaceNames(netns: string): readonly string[] {
    return this.#network.interfaceNames(netns);
  }

  /** Returns the attachments that have an address but no interface on the bridge. */
  lost(): readonly string[] {
    return this.#verbs.lost();
  }

  /**
   * Removes the interface and address of a pod whose address is in use elsewhere. The pod has no
   * network until its runtime recreates it.
   */
  async discard(ident: string): Promise<void> {
    await this.#verbs.discard(ident);
  }

  counters(): Readonly<Record<string, number>> {
    return this.#verbs.counters;
  }

  async stop(): Promise<void> {
    await this.#leftovers.stop();
  }

  /** Logs an ignored field only once, because every pod uses the same configuration. */
  #logIgnoredField(field: string): void {
    if (this.#loggedFields.has(field) || this.#loggedFields.size >= MAX_LOGGED_FIELDS) return;
    this.#loggedFields.add(field);
    this.#env.log.warn('ignoring unknown field in CNI configuration', { field });
  }

  async #expose(subnet: Cidr | null, signal: AbortSignal): Promise<void> {
    const address = subnet === null ? 'net:default' : `net:${formatCidr(subnet)}`;
    await this.#control?.expose([address], { masquerade: true, signal });
  }
}
