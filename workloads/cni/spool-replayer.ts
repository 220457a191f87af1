/**
 * Replays spooled CNI requests. When the router is down, the CNI plugin saves DEL requests as files
 * in a spool directory. This module executes those requests once the router is running.
 */

import * as z from 'zod';
import { CniErrorCode, type CniReply, type CniRequest } from '../../lib/api/cni-endpoint.js';
import {
  createSpoolDirectory,
  hasSpooledRequest,
  listSpooledRequests,
  readSpooledRequest,
  removeSpooledRequest,
} from '../../lib/api/io/cni-spool.js';
import type { Env } from '../../lib/core/env.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import type { WatchedOperation } from '../../lib/core/health-tracker.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';
import { SerialQueue } from '../../lib/core/serial-queue.js';
import { cniRequestSchema } from './request-schema.js';

/** The errors that are caused by the request itself, so that repeating it cannot help. */
const PERMANENT_ERRORS: readonly number[] = [
  CniErrorCode.incompatibleVersion,
  CniErrorCode.invalidConfig,
];

export interface CniSpoolReplayerDeps {
  readonly env: Env;
  /** Executes a CNI request that was read from the spool directory. */
  readonly runRequest: (request: CniRequest) => Promise<CniReply>;
}

export class CniSpoolReplayer {
  readonly #directory: string;
  readonly #deps: CniSpoolReplayerDeps;
  #stopPolling: () => void = () => {};
  readonly #queue = new SerialQueue();
  readonly #replaying: WatchedOperation;

  constructor(directory: string, deps: CniSpoolReplayerDeps) {
    this.#directory = directory;
    this.#deps = deps;
    this.#replaying = deps.env.health.watchOperation((reason) =>
      OPERATION_FAILED.create('pods/spool', `failed to replay spooled CNI requests: ${reason}`),
    );
  }

  /**
   * Creates the directory in which the CNI plugin saves DEL requests while the router is down. Call
   * this before attaching a pod, so that the directory exists when the pod is deleted.
   */
  prepare(): void {
    try {
      createSpoolDirectory(this.#directory);
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#deps.env.log.warn(
        'failed to create CNI spool directory; pods deleted while the router is down may leak addresses',
        fields,
      );
    }
  }

  /** Replays the spooled requests, then starts polling for new ones. */
  async start(): Promise<void> {
    await this.drain();
    const { scheduler } = this.#deps.env;
    // Keep polling the spool directory after startup. A CNI plugin process may have failed to
    // connect just before the router started, and may still be writing its request to disk.
    this.#stopPolling = scheduler.every(5000, 'replay spooled CNI requests', () => this.drain());
  }

  async stop(): Promise<void> {
    this.#stopPolling();
    // Wait for the requests that are in progress.
    await this.#queue.run(this.#directory, async () => {});
  }

  /**
   * Executes the CNI requests that are waiting in the spool directory. Resolves when each request
   * has been attempted once.
   */
  drain(): Promise<void> {
    return this.#queue.run(this.#directory, () =>
      this.#replaying.attemptAsync(() => this.#drainNow()),
    );
  }

  /** Reports whether a request for this attachment is still waiting to be replayed. */
  isPending(attachmentId: string): boolean {
    return hasSpooledRequest(this.#directory, attachmentId);
  }

  async #drainNow(): Promise<void> {
    let failure: string | null = null;
    for (const path of listSpooledRequests(this.#directory)) {
      failure = (await this.#replay(path)) ?? failure;
    }
    if (failure !== null) throw new Error(failure);
  }

  /** Executes a request and deletes its file. Returns an error message if it must be retried. */
  async #replay(path: string): Promise<string | null> {
    const { runRequest, env } = this.#deps;
    const request = cniRequestSchema.safeParse(readSpooledRequest(path));
    const reply = request.success
      ? await runRequest(request.data)
      : { error: { code: CniErrorCode.invalidConfig, msg: z.prettifyError(request.error) } };
    if ('error' in reply) {
      if (!PERMANENT_ERRORS.includes(reply.error.code)) return reply.error.msg;
      env.log.warn('discarding malformed spooled CNI request', { path, error: reply.error.msg });
    }
    removeSpooledRequest(path);
    return null;
  }
}
