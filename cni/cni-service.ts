/** Connects the CNI verbs with the host network and the allocator of this router. */

import { dirname, join } from 'node:path';
import { attachmentIdent, type CniReply, type CniRequest } from '../api/cni.js';
import type { Env } from '../core/env.js';
import { errorCode, errorText } from '../core/errors.js';
import { bootId } from '../core/io/boot-id.js';
import { type Cidr, type Family, formatCidr } from '../core/ip.js';
import type { HostModules } from '../host/linux/host-modules.js';
import type { AddressService } from '../workloads/addresses/address-service.js';
import type { AttachControl } from '../workloads/attach-control.js';
import type { BookRunner } from '../workloads/registry/book-runner.js';
import type { Connector } from '../workloads/registry/connect.js';
import { NO_WISH } from '../workloads/registry/workload-book.js';
import type { SectionStore, WorkloadStore } from '../workloads/registry/workload-store.js';
import { CniLeftovers } from './cni-leftovers.js';
import { type ConnectedPod, PodNetwork } from './pod-network.js';
import { type CniState, cniSection } from './state.js';
import { CniVerbs } from './verbs.js';

/** Fields without effect that the log names. */
const MAX_TOLD = 100;

export interface CniServiceOptions {
  readonly bridge: string;
  readonly procPath: string;
  readonly dbPrefix: string;
}

export interface CniServiceDeps {
  readonly hostModules: HostModules;
  readonly connector: Connector;
  /** null: off. */
  readonly ipam: AddressService | null;
  /** In which pods get addresses now; a node of a cluster has to ask for those of the cluster. */
  readonly families: () => readonly Family[];
  readonly workloads: Pick<BookRunner, 'expect' | 'wish' | 'lead'>;
  readonly workloadStore: WorkloadStore;
  readonly env: Env;
}

/** The parts of the router that are created after the CNI service. */
export interface CniRouter extends Pick<AttachControl, 'expose'> {
  /** Returns false while the router is starting or being reset. */
  ready(): boolean;
}

export class CniService {
  readonly #network: PodNetwork;
  readonly #verbs: CniVerbs;
  readonly #leftovers: CniLeftovers;
  readonly #workloadStore: SectionStore<CniState>;
  /** Also new if a container is the host. */
  readonly #boot: string;
  readonly #env: Env;
  /** Names of fields. BOUNDED by MAX_TOLD. */
  readonly #told = new Set<string>();
  #control: CniRouter | null = null;

  /** @throws {SysError} */
  constructor(options: CniServiceOptions, deps: CniServiceDeps) {
    const { hostModules, connector, ipam, families, workloads, workloadStore } = deps;
    const { env } = deps;
    this.#env = env;
    this.#network = new PodNetwork(options, { ...hostModules, connector });
    this.#verbs = new CniVerbs({
      network: this.#network,
      addresses: ipam,
      twins: hostModules.twins,
      families,
      expose: (subnet, signal) => this.#expose(subnet, signal),
      ready: () => this.#control?.ready() ?? false,
      onConnected: (ident, port, { addresses, routes }) => {
        workloads.expect(ident, port);
        workloads.wish(ident, { ...NO_WISH, cidrs: addresses.map(formatCidr) });
        const texts = routes.map(({ destination, gateway }) => ({
          destination: formatCidr(destination),
          gateway,
        }));
        workloads.lead(ident, texts);
      },
      onIgnored: (field) => this.#tellIgnored(field),
    });
    const folder = join(dirname(options.dbPrefix), 'cni');
    this.#workloadStore = workloadStore.section(cniSection);
    this.#boot = `${bootId()} ${hostModules.netns.host.inode}`;
    this.#leftovers = new CniLeftovers(folder, {
      env,
      perform: async (request) =>
        'result' in (await this.#verbs.run(request, new AbortController().signal)),
    });
  }

  /** First performs the requests that plugins left on disk. @param control gives the gateway. */
  async start(control: CniRouter): Promise<void> {
    this.#control = control;
    await this.#leftovers.start();
    await this.#forgetLost();
  }

  /**
   * Runtimes other than the kubelet's often say nothing about containers that a boot has ended,
   * whose addresses would stay allocated for ever.
   */
  async #forgetLost(): Promise<void> {
    const { boot } = this.#workloadStore.loaded;
    if (boot === this.#boot) return;
    try {
      if (boot !== '') await this.#verbs.forgetLost();
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#env.log.warn('addresses of pods from before a boot could not be released', fields);
      return;
    }
    this.#workloadStore.keep('boot', () => this.#boot);
    this.#workloadStore.touch();
    // Else a router that is killed soon would have the next one release those of new pods, too.
    await this.#workloadStore.flush();
  }

  async run(request: CniRequest, signal: AbortSignal): Promise<CniReply> {
    // A DEL from disk must not undo an ADD for the same attachment that comes after it.
    await this.#leftovers.drain();
    if (request.command === 'ADD') this.#leftovers.prepare();
    return await this.#verbs.run(request, signal);
  }

  connectedPods(): readonly ConnectedPod[] {
    return this.#network.connectedPods().map((one) => {
      if (one.ips.length > 0) return one;
      const ident = attachmentIdent(one.network, one.containerId, one.interface);
      return { ...one, ips: this.#verbs.addressesOf(ident) };
    });
  }

  interfaceNames(netns: string): readonly string[] {
    return this.#network.interfaceNames(netns);
  }

  /** See `CniVerbs.lost`. */
  lost(): readonly string[] {
    return this.#verbs.lost();
  }

  /** Somebody else has the address of this pod: it is cut off until its runtime makes it anew. */
  async discard(ident: string): Promise<void> {
    await this.#verbs.discard(ident);
  }

  counters(): Readonly<Record<string, number>> {
    return this.#verbs.counters;
  }

  async stop(): Promise<void> {
    await this.#leftovers.stop();
  }

  /** Once: every pod has the same configuration. */
  #tellIgnored(field: string): void {
    if (this.#told.has(field) || this.#told.size >= MAX_TOLD) return;
    this.#told.add(field);
    this.#env.log.warn('a field of the CNI configuration is unknown and has no effect', { field });
  }

  async #expose(subnet: Cidr | null, signal: AbortSignal): Promise<void> {
    const address = subnet === null ? 'net:default' : `net:${formatCidr(subnet)}`;
    await this.#control?.expose([address], { masquerade: true, signal });
  }
}
