/**
 * The entry point of CNI support in the router. The plugin script that container runtimes execute
 * is in plugin/. The plugin forwards each call to the router's `POST /cni` endpoint, and must not
 * import this file. When the router is down, the plugin saves DEL requests as files in a spool
 * directory, and this service replays them later.
 */

import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import * as z from 'zod';
import {
  CniErrorCode,
  type CniReply,
  type CniRequest,
  formatCniAttachmentId,
} from '../../lib/api/cni-endpoint.ts';
import {
  createSpoolDirectory,
  hasSpooledRequest,
  listSpooledRequests,
  readSpooledRequest,
  removeSpooledRequest,
} from '../../lib/api/io/cni-spool.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { dependOn, OwnedFact } from '../../lib/core/facts.ts';
import type { WatchedOperation } from '../../lib/core/health-tracker.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { WorkloadStoreSectionSpec } from '../registry/workload-store.ts';
import { CniCommandHandler, type CniContext } from './command-handler.ts';
import { cniRequestSchema, createCniApiRoutes } from './http-routes.ts';
import { type AttachedPodInterface, PodNetwork } from './pod-network.ts';

/** The errors that are caused by the request itself, so that repeating it cannot help. */
const PERMANENT_ERRORS: readonly number[] = [
  CniErrorCode.incompatibleVersion,
  CniErrorCode.invalidConfig,
];

/**
 * A spooled DEL. Fields that a later version's plugin adds are ignored, because discarding the
 * request would leak its address.
 */
export const spooledRequestSchema = z.object(cniRequestSchema.shape).omit({ arguments: true });

/** The section of `workloads.json` that belongs to the CNI service. */
export const cniStoreSection: WorkloadStoreSectionSpec<{ bootId: string }> = {
  schema: z.object({
    /**
     * The ID of the host boot during which the current pod addresses were allocated. The router
     * compares it with the current boot ID to detect a reboot. Empty if no ID has been saved yet.
     */
    bootId: z.string(),
  }),
  empty: { bootId: '' },
};

export class CniService {
  readonly #context: CniContext;
  readonly #podNetwork: PodNetwork;
  readonly #commands: CniCommandHandler;
  readonly #spoolDirectory: string;
  /** Whether the spool directory exists, which it does only on a host that has had pods. */
  readonly #hasSpool = new OwnedFact(false);
  readonly #queue = new SerialQueue();
  readonly #replaying: WatchedOperation;

  constructor(context: CniContext) {
    this.#context = context;
    this.#podNetwork = new PodNetwork(context);
    this.#commands = new CniCommandHandler(context, this.#podNetwork);
    this.#spoolDirectory = join(dirname(context.config.dbPrefix), 'cni');
    this.#replaying = context.env.health.watchOperation((reason) =>
      OPERATION_FAILED.create('pods/spool', `failed to replay spooled CNI requests: ${reason}`),
    );
    context.register({
      routes: createCniApiRoutes(this),
      report: () => ({ diagnostics: { Cni: this.#commands.counters } }),
    });
    // Wait for the spooled requests that are in progress.
    context.scope.add('CNI service', () => this.#queue.run('', async () => {}));
  }

  /**
   * Starts the service. It first replays the CNI requests that the plugin saved to disk while the
   * router was down. It then releases pod addresses that are left over from before a reboot.
   * Wait for it before serving the API, because those steps must run before any new request.
   */
  async start(): Promise<void> {
    await this.#drain();
    // Keep polling the spool directory after startup. A CNI plugin process may have failed to
    // connect just before the router started, and may still be writing its request to disk.
    const { env, kubernetes } = this.#context;
    this.#hasSpool.value = kubernetes !== null || existsSync(this.#spoolDirectory);
    const hasSpool = (): boolean => this.#hasSpool.value;
    env.scheduler.everyWhile(hasSpool, 5000, 'replay spooled CNI requests', () => this.#drain());
    await this.#releaseAfterReboot();
  }

  /**
   * Releases the addresses of pods that did not survive a reboot. Runtimes other than Kubernetes
   * often send no CNI DEL for such pods, so the addresses would otherwise leak.
   */
  async #releaseAfterReboot(): Promise<void> {
    const { workloadStore, hostDeps, env } = this.#context;
    // The inode number of the host's network namespace is needed if the host is itself a container,
    // because restarting a container does not change the kernel's boot ID.
    const currentBootId = `${readKernelBootId()} ${hostDeps.netns.host.inode}`;
    const saved = workloadStore.section(cniStoreSection);
    const { bootId } = saved.loaded;
    if (bootId === currentBootId) return;
    try {
      if (bootId !== '') await this.#commands.removeLostAttachments();
    } catch (error) {
      env.log.warn('failed to release pod addresses from the previous boot', errorFields(error));
      return;
    }
    saved.registerProvider('bootId', () => currentBootId);
    saved.markDirty();
    // Write the new boot ID to disk immediately. Otherwise, after a crash, the router would detect
    // the same reboot again and could release the addresses of new pods.
    await saved.flush();
  }

  async run(request: CniRequest, signal: AbortSignal): Promise<CniReply> {
    // First replay the requests that the plugin saved to disk while the router was down. Otherwise,
    // an old DEL request could undo a newer ADD request for the same pod interface.
    await this.#drain();
    if (request.command === 'ADD') {
      const { config, containerId, ifName } = request;
      const ident = formatCniAttachmentId(String(config['name']), containerId, ifName);
      if (hasSpooledRequest(this.#spoolDirectory, ident)) {
        const msg = 'an earlier DEL of this interface has not succeeded yet';
        return { error: { code: CniErrorCode.tryAgainLater, msg, details: "see 'weave status'" } };
      }
      const details = (await this.#context.kubernetes?.podDelayReason()) ?? null;
      if (details !== null) {
        const msg = 'Weave Net has not finished setting up this node';
        return { error: { code: CniErrorCode.tryAgainLater, msg, details } };
      }
      this.#prepareSpool();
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

  /** The counter `collected` is a fact. */
  counters(): Readonly<Record<string, number>> {
    dependOn(this.#commands, 'collected');
    return this.#commands.counters;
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

  /**
   * Creates the directory in which the CNI plugin saves DEL requests while the router is down. Call
   * this before attaching a pod, so that the directory exists when the pod is deleted.
   */
  #prepareSpool(): void {
    try {
      createSpoolDirectory(this.#spoolDirectory);
      this.#hasSpool.value = true;
    } catch (error) {
      const fields = errorFields(error);
      this.#context.env.log.warn(
        'failed to create CNI spool directory; pods deleted while the router is down may leak addresses',
        fields,
      );
    }
  }

  /**
   * Executes the CNI requests that are waiting in the spool directory. Resolves when each request
   * has been attempted once.
   */
  #drain(): Promise<void> {
    return this.#queue.run('', () => this.#replaying.attemptAsync(() => this.#drainNow()));
  }

  async #drainNow(): Promise<void> {
    let failure: string | null = null;
    for (const path of listSpooledRequests(this.#spoolDirectory)) {
      failure = (await this.#replay(path)) ?? failure;
    }
    if (failure !== null) throw new Error(failure);
  }

  /** Executes a request and deletes its file. Returns an error message if it must be retried. */
  async #replay(path: string): Promise<string | null> {
    const { env } = this.#context;
    const request = spooledRequestSchema.safeParse(readSpooledRequest(path));
    const reply = request.success
      ? await this.#commands.run(request.data, new AbortController().signal)
      : { error: { code: CniErrorCode.invalidConfig, msg: z.prettifyError(request.error) } };
    if ('error' in reply) {
      if (!PERMANENT_ERRORS.includes(reply.error.code)) return reply.error.msg;
      env.log.warn('discarding malformed spooled CNI request', { path, error: reply.error.msg });
    }
    removeSpooledRequest(path);
    return null;
  }
}
