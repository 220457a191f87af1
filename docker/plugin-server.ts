/** The sockets on which container engines find this router as a plugin; plugin-app.ts answers. */
import { EventEmitter, once } from 'node:events';
import type { RequestListener } from 'node:http';
import { type Listening, listen } from '../core/io/listen.js';
import {
  answerEngine,
  type PluginCounters,
  type PluginServerDeps,
  type PluginServerOptions,
} from './plugin-app.js';

/**
 * A socket that engines can connect to before the plugin works. They wait for the answers, but not
 * for the socket.
 */
export class PluginSocket {
  readonly #requests = new EventEmitter();
  #handle: RequestListener | null = null;
  #listening: Listening | null = null;
  #counters: PluginCounters | null = null;

  /** @throws {WeaveError} `listen-failed` */
  static async listen(path: string): Promise<PluginSocket> {
    const socket = new PluginSocket();
    const handle: RequestListener = async (request, response) => {
      if (socket.#handle === null) await once(socket.#requests, 'ready');
      socket.#handle?.(request, response);
    };
    socket.#listening = await listen({ kind: 'unix', path }, handle, () => {
      if (socket.#counters !== null) socket.#counters['docker-request-failures'] += 1;
    });
    return socket;
  }

  serve(options: PluginServerOptions, deps: PluginServerDeps): void {
    this.#counters = deps.counters;
    this.#handle = answerEngine(options, deps);
    this.#requests.emit('ready');
  }

  async close(): Promise<void> {
    await this.#listening?.close();
  }
}
