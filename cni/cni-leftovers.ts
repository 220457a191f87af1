/** Performs the requests that CNI plugins left on disk while no router was running. */

import { z } from 'zod';
import type { CniRequest } from '../api/cni.js';
import { listSpooled, makeSpool, readSpooled, removeSpooled } from '../api/io/cni-spool.js';
import type { Env } from '../core/env.js';
import { errorCode, errorText } from '../core/errors.js';
import { SerialQueue } from '../core/serial-queue.js';
import { cniRequest } from './request-schema.js';

export interface CniLeftoversDeps {
  readonly env: Env;
  /** @returns whether it succeeded, so that the file can be removed. */
  readonly perform: (request: CniRequest) => Promise<boolean>;
}

export class CniLeftovers {
  readonly #folder: string;
  readonly #deps: CniLeftoversDeps;
  #endChecks: () => void = () => {};
  readonly #queue = new SerialQueue();

  constructor(folder: string, deps: CniLeftoversDeps) {
    this.#folder = folder;
    this.#deps = deps;
  }

  /** To be called before a pod is attached: its end may come while no router runs. */
  prepare(): void {
    try {
      makeSpool(this.#folder);
    } catch (error) {
      const fields = { code: errorCode(error), error: errorText(error) };
      this.#deps.env.log.warn('pods that end without this router may keep their addresses', fields);
    }
  }

  /** Resolves after the first check. */
  async start(): Promise<void> {
    await this.drain();
    const { scheduler } = this.#deps.env;
    // A plugin may have tried just before the socket was opened.
    this.#endChecks = scheduler.every(5000, 'requests of CNI plugins', () => this.drain());
  }

  async stop(): Promise<void> {
    this.#endChecks();
    // Wait for the requests that are in progress.
    await this.#queue.run(this.#folder, async () => {});
  }

  /** Resolves when every request that was on disk at the time of the call has been tried. */
  drain(): Promise<void> {
    return this.#queue.run(this.#folder, () => this.#drainNow());
  }

  async #drainNow(): Promise<void> {
    const { perform } = this.#deps;
    const { log, health } = this.#deps.env;
    const key = 'requests of CNI plugins';
    try {
      for (const path of listSpooled(this.#folder)) {
        const request = cniRequest.safeParse(readSpooled(path));
        if (!request.success) {
          const fields = { path, error: z.prettifyError(request.error) };
          log.warn('dropping an unreadable request that a CNI plugin left on disk', fields);
        }
        if (!request.success || (await perform(request.data))) removeSpooled(path);
      }
      health.set(key, null);
    } catch (error) {
      const text =
        'requests that CNI plugins left on disk could not be performed, and are tried again';
      health.set(key, `${text}: ${errorText(error)}`);
    }
  }
}
