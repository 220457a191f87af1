/**
 * Listens on the Unix sockets through which Docker reaches the plugin. plugin-request-handler.ts
 * handles the requests.
 */
import { EventEmitter, once } from 'node:events';
import type { RequestListener } from 'node:http';
import { type HttpListener, listen } from '../core/io/http-listener.js';
import {
  createPluginListener,
  type PluginCounters,
  type PluginServerDeps,
  type PluginServerOptions,
} from './plugin-request-handler.js';

/**
 * The Unix socket on which Docker calls the plugin. It can be opened before the plugin is ready, in
 * which case requests wait until `serve` is called. This helps at startup, because Docker waits for
 * a slow response but fails if the socket is missing.
 */
export class PluginSocket {
  readonly #requests = new EventEmitter();
  #requestHandler: RequestListener | null = null;
  #httpListener: HttpListener | null = null;
  #counters: PluginCounters | null = null;

  /**
   * Opens the socket.
   * @throws {WeaveError} `listen-failed`
   */
  static async listen(path: string): Promise<PluginSocket> {
    const socket = new PluginSocket();
    const handle: RequestListener = async (request, response) => {
      if (socket.#requestHandler === null) await once(socket.#requests, 'ready');
      socket.#requestHandler?.(request, response);
    };
    socket.#httpListener = await listen({ kind: 'unix', path }, handle, () => {
      if (socket.#counters !== null) socket.#counters['docker-request-failures'] += 1;
    });
    return socket;
  }

  serve(options: PluginServerOptions, deps: PluginServerDeps): void {
    this.#counters = deps.counters;
    this.#requestHandler = createPluginListener(options, deps);
    this.#requests.emit('ready');
  }

  async close(): Promise<void> {
    await this.#httpListener?.close();
  }
}
