/**
 * Replays spooled CNI requests. When the router is down, the CNI plugin saves DEL requests as files
 * in a spool directory. This module executes those requests once the router is running.
 */

import * as z from 'zod';
import type { CniRequest } from '../api/cni.js';
import {
  createSpoolDirectory,
  listSpooledRequests,
  readSpooledRequest,
  removeSpooledRequest,
} from '../api/io/cni-spool.js';
import type { Env } from '../core/env.js';
import { errorCode, errorText } from '../core/errors.js';
import { createWarning } from '../core/problem.js';
import { SerialQueue } from '../core/serial-queue.js';
import { cniRequestSchema } from './request-schema.js';

export interface CniSpoolReplayerDeps {
  readonly env: Env;
  /**
   * Executes a CNI request that was read from the spool directory, and returns whether it
   * succeeded. On success, the caller deletes the request's file.
   */
  readonly perform: (request: CniRequest) => Promise<boolean>;
}

export class CniSpoolReplayer {
  readonly #directory: string;
  readonly #deps: CniSpoolReplayerDeps;
  #stopPolling: () => void = () => {};
  readonly #queue = new SerialQueue();

  constructor(directory: string, deps: CniSpoolReplayerDeps) {
    this.#directory = directory;
    this.#deps = deps;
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
    return this.#queue.run(this.#directory, () => this.#drainNow());
  }

  async #drainNow(): Promise<void> {
    const { perform } = this.#deps;
    const { log, health } = this.#deps.env;
    const key = 'spooled CNI requests';
    try {
      for (const path of listSpooledRequests(this.#directory)) {
        const request = cniRequestSchema.safeParse(readSpooledRequest(path));
        if (!request.success) {
          const fields = { path, error: z.prettifyError(request.error) };
          log.warn('discarding malformed spooled CNI request', fields);
        }
        if (!request.success || (await perform(request.data))) removeSpooledRequest(path);
      }
      health.set(key, null);
    } catch (error) {
      health.set(
        key,
        createWarning(
          'cni-replay-failed',
          'pods',
          `failed to replay spooled CNI requests (will retry): ${errorText(error)}`,
        ),
      );
    }
  }
}
