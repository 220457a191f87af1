/** Connects the CNI operations to the router's host networking and IP allocator. */

import { dirname, join } from 'node:path';
import type { HostDeps } from '../../host/linux/host-deps.js';
import { derivePodVethName } from '../../host/linux/interface-names.js';
import {
  CniErrorCode,
  type CniReply,
  type CniRequest,
  formatCniAttachmentId,
} from '../../lib/api/cni-endpoint.js';
import type { Env } from '../../lib/core/env.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import { readKernelBootId } from '../../lib/core/io/boot-id.js';
import { type Cidr, type Family, formatCidr } from '../../lib/core/ip.js';
import type { AddressService } from '../addresses/address-service.js';
import type { AttachOperations } from '../attach-operations.js';
import type { WorkloadRegistryRunner } from '../registry/registry-runner.js';
import type { PlannedRoute, WorkloadConnector } from '../registry/workload-connector.js';
import { EMPTY_ATTACH_SPEC } from '../registry/workload-registry.js';
import type { WorkloadStore, WorkloadStoreSectionAccessor } from '../registry/workload-store.js';
import { CniCommandHandler } from './command-handler.js';
import { type AttachedPodInterface, PodNetwork } from './pod-network.js';
import { CniSpoolReplayer } from './spool-replayer.js';
import { type CniState, cniStoreSection } from './state.js';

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
  readonly podIpFamilies: () => readonly Family[];
  /** The Kubernetes node, which may delay new pods, or null outside Kubernetes. */
  readonly kubernetes: { podDelayReason(): Promise<string | null> } | null;
  /** The network policies, which isolate a new pod at first, or null if they are disabled. */
  readonly policies: { admitPod(portName: string): Promise<string | null> } | null;
  readonly workloads: Pick<
    WorkloadRegistryRunner,
    'registry' | 'expectWorkload' | 'addSpec' | 'setRoutes'
  >;
  readonly workloadStore: WorkloadStore;
  readonly env: Env;
}

/**
 * The router functions that the CNI service calls. They are passed to `CniService.start` rather
 * than to the constructor, because the service is constructed before the rest of the router.
 */
export interface CniRouterOperations extends Pick<AttachOperations, 'expose'> {
  /** Returns false while the router is starting or being reset. */
  isReady(): boolean;
}

export class CniService {
  readonly #podNetwork: PodNetwork;
  readonly #commands: CniCommandHandler;
  readonly #spoolReplayer: CniSpoolReplayer;
  readonly #workloadStore: WorkloadStoreSectionAccessor<CniState>;
  /**
   * The ID of the host's current boot, used to detect reboots. It combines the kernel's boot ID
   * with the inode number of the host's network namespace. The inode number is needed if the host
   * is itself a container, because restarting a container does not change the kernel's boot ID.
   */
  readonly #bootId: string;
  readonly #env: Env;
  readonly #kubernetes: CniServiceDeps['kubernetes'];
  /**
   * Ignored configuration fields that have already been logged. Holds at most MAX_LOGGED_FIELDS
   * entries.
   */
  readonly #loggedIgnoredFields = new Set<string>();
  #router: CniRouterOperations | null = null;

  /**
   * Creates the service.
   * @throws {SysError} If a system call fails.
   */
  constructor(options: CniServiceOptions, deps: CniServiceDeps) {
    const { hostDeps, connector, ipam, podIpFamilies, workloads, workloadStore } = deps;
    const { env } = deps;
    this.#env = env;
    this.#kubernetes = deps.kubernetes;
    this.#podNetwork = new PodNetwork(options, { ...hostDeps, connector });
    this.#commands = new CniCommandHandler({
      network: this.#podNetwork,
      allocator: ipam,
      ipv6Mapping: hostDeps.ipv6Mapping,
      podIpFamilies,
      expose: (subnet, signal) => this.#expose(subnet, signal),
      isReady: () => this.#router?.isReady() ?? false,
      isAttachedOutsideCni: (id) => workloads.registry.getSpec(id) !== null,
      onConnected: (ident, port, { addresses, routes, staticRoutes }) => {
        workloads.expectWorkload(ident, port);
        workloads.addSpec(ident, {
          ...EMPTY_ATTACH_SPEC,
          cidrs: addresses.map(formatCidr),
          staticRoutes: staticRoutes.map(toStoredRoute),
        });
        workloads.setRoutes(ident, routes.map(toStoredRoute));
      },
      admit: async (ident) => (await deps.policies?.admitPod(derivePodVethName(ident))) ?? null,
      onIgnoredField: (field) => this.#logIgnoredField(field),
    });
    const directory = join(dirname(options.dbPrefix), 'cni');
    this.#workloadStore = workloadStore.section(cniStoreSection);
    this.#bootId = `${readKernelBootId()} ${hostDeps.netns.host.inode}`;
    this.#spoolReplayer = new CniSpoolReplayer(directory, {
      env,
      runRequest: (request) => this.#commands.run(request, new AbortController().signal),
    });
  }

  /**
   * Starts the service. It first replays the CNI requests that the plugin saved to disk while the
   * router was down. It then releases pod addresses that are left over from before a reboot.
   * @param control Lets the service assign a gateway address to the bridge.
   */
  async start(control: CniRouterOperations): Promise<void> {
    this.#router = control;
    await this.#spoolReplayer.start();
    await this.#releaseAfterReboot();
  }

  /**
   * Releases the addresses of pods that did not survive a reboot. Runtimes other than Kubernetes
   * often send no CNI DEL for such pods, so the addresses would otherwise leak.
   */
  async #releaseAfterReboot(): Promise<void> {
    const { bootId } = this.#workloadStore.loaded;
    if (bootId === this.#bootId) return;
    try {
      if (bootId !== '') await this.#commands.removeLostAttachments();
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#env.log.warn('failed to release pod addresses from the previous boot', fields);
      return;
    }
    this.#workloadStore.registerProvider('bootId', () => this.#bootId);
    this.#workloadStore.markDirty();
    // Write the new boot ID to disk immediately. Otherwise, after a crash, the router would detect
    // the same reboot again and could release the addresses of new pods.
    await this.#workloadStore.flush();
  }

  async run(request: CniRequest, signal: AbortSignal): Promise<CniReply> {
    // First replay the requests that the plugin saved to disk while the router was down. Otherwise,
    // an old DEL request could undo a newer ADD request for the same pod interface.
    await this.#spoolReplayer.drain();
    if (request.command === 'ADD') {
      const { config, containerId, ifName } = request;
      const ident = formatCniAttachmentId(String(config['name']), containerId, ifName);
      if (this.#spoolReplayer.isPending(ident)) {
        const msg = 'an earlier DEL of this interface has not succeeded yet';
        return { error: { code: CniErrorCode.tryAgainLater, msg, details: "see 'weave status'" } };
      }
      const details = (await this.#kubernetes?.podDelayReason()) ?? null;
      if (details !== null) {
        const msg = 'Weave Net has not finished setting up this node';
        return { error: { code: CniErrorCode.tryAgainLater, msg, details } };
      }
      this.#spoolReplayer.prepare();
    }
    return await this.#commands.run(request, signal);
  }

  connectedPods(): readonly AttachedPodInterface[] {
    return this.#podNetwork.connectedPods().map((pod) => {
      if (pod.ips.length > 0) return pod;
      const ident = formatCniAttachmentId(pod.network, pod.containerId, pod.interface);
      return { ...pod, ips: this.#commands.addressesOf(ident) };
    });
  }

  interfaceNames(netns: string): readonly string[] {
    return this.#podNetwork.interfaceNames(netns);
  }

  /**
   * Returns the IDs of the CNI attachments that still have an allocated IP address, but whose veth
   * interface no longer exists on the host.
   */
  lostAttachments(): readonly string[] {
    return this.#commands.lostAttachments();
  }

  /**
   * Deletes a pod's interface and releases its IP address. This is used when the pod's address
   * conflicts with that of another workload. The pod has no network until the container runtime
   * recreates the pod.
   */
  async discardAttachment(ident: string): Promise<void> {
    await this.#commands.discardAttachment(ident);
  }

  counters(): Readonly<Record<string, number>> {
    return this.#commands.counters;
  }

  async stop(): Promise<void> {
    await this.#spoolReplayer.stop();
  }

  /**
   * Logs a warning about an unknown field in the CNI configuration. Each field is logged only once,
   * because the same configuration is sent for every pod.
   */
  #logIgnoredField(field: string): void {
    if (this.#loggedIgnoredFields.has(field) || this.#loggedIgnoredFields.size >= MAX_LOGGED_FIELDS)
      return;
    this.#loggedIgnoredFields.add(field);
    this.#env.log.warn('ignoring unknown field in CNI configuration', { field });
  }

  async #expose(subnet: Cidr | null, signal: AbortSignal): Promise<void> {
    const address = subnet === null ? 'net:default' : `net:${formatCidr(subnet)}`;
    await this.#router?.expose([address], { masquerade: true, signal });
  }
}

const toStoredRoute = ({ destination, gateway }: PlannedRoute) => ({
  destination: formatCidr(destination),
  gateway,
});
