/**
 * The router's HTTP server. It has up to five listeners. Two serve the control API: one on TCP and
 * one on a root-only Unix socket. The other three are read-only, and serve the status, the router's
 * metrics and the network policy metrics. Request size and duration are limited, and malformed
 * requests are counted.
 * Source: spec/weave-net-2/http-api.md 1.
 */

import type { ListenerKind } from '../../lib/core/http/io/route-helpers.ts';
import { type HttpListener, listen } from '../../lib/core/io/http-listener.ts';
import type { OptionalListenerName } from '../../lib/core/io/optional-listeners.ts';
import { isLoopback, type ListenAddress } from '../../lib/core/listen-address.ts';
import {
  type ApiServerDeps,
  createApiHandler,
  type RequestAccessChecks,
  selectRoutesForListener,
} from './request-handler.ts';

interface ApiServerOptions {
  /**
   * The TCP address of the control API. For this field and the ones below, null disables the
   * listener.
   */
  readonly http: ListenAddress | null;
  readonly status: ListenAddress | null;
  readonly metrics: ListenAddress | null;
  readonly policyMetrics?: ListenAddress | null;
  readonly socketPath: string | null;
}

type ListenerOpener = (option: OptionalListenerName, open: () => Promise<void>) => Promise<void>;

export class ApiServer {
  readonly #options: ApiServerOptions;
  readonly #deps: ApiServerDeps;
  #listeners: HttpListener[] = [];

  constructor(options: ApiServerOptions, deps: ApiServerDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /** The addresses of the listeners, in the order in which they were opened. */
  get addresses(): readonly string[] {
    return this.#listeners.map((listening) => listening.address);
  }

  /** An error message if a listener's socket file was deleted, otherwise null. */
  get socketError(): string | null {
    const missing = this.#listeners.find((listening) => !listening.isOpen());
    return missing === undefined ? null : `the socket ${missing.address} was deleted`;
  }

  /**
   * Opens all listeners.
   * @param openListener A wrapper that is called for each listener and decides what to do if the
   *   listener cannot be opened, such as retrying later. If the wrapper throws, all listeners are
   *   closed.
   * @throws {WeaveError} With code `listen-failed` if a listener cannot be opened.
   */
  async start(openListener: ListenerOpener = (_option, open) => open()): Promise<void> {
    const { http, socketPath, status, metrics, policyMetrics = null } = this.#options;
    const socket = socketPath === null ? null : ({ kind: 'unix', path: socketPath } as const);
    // Unix sockets are protected by their file mode, so only TCP clients need a UID check.
    const lookUpClientUid = http?.kind === 'tcp' ? this.#deps.lookUpClientUid : null;
    const { isMetricsClient = null } = this.#deps;
    const checkClient = (address: ListenAddress | null): RequestAccessChecks =>
      address?.kind === 'tcp' ? { isMetricsClient } : {};
    const listeners = [
      ['http-addr', http, 'control', { requiresLocalHostHeader: true, lookUpClientUid }],
      ['socket', socket, 'control', {}],
      ['status-addr', status, 'status', { requiresLocalHostHeader: isLoopback(status) }],
      ['metrics-addr', metrics, 'metrics', checkClient(metrics)],
      ['npc-metrics-addr', policyMetrics, 'policy-metrics', checkClient(policyMetrics)],
    ] as const;
    try {
      for (const [option, address, kind, checks] of listeners) {
        if (address !== null) await openListener(option, () => this.#listen(address, kind, checks));
      }
    } catch (error) {
      await this.close();
      throw error;
    }
  }

  /** Closes all listeners and aborts active requests. It is safe to call at any time. */
  async close(): Promise<void> {
    const listening = this.#listeners;
    this.#listeners = [];
    await Promise.all(listening.map((listener) => listener.close()));
  }

  async #listen(
    address: ListenAddress,
    kind: ListenerKind,
    checks: RequestAccessChecks,
  ): Promise<void> {
    const requiresLocalHostHeader =
      checks.requiresLocalHostHeader === true && address.kind === 'tcp';
    const handler = createApiHandler(
      selectRoutesForListener(kind, this.#deps.routes),
      { ...checks, requiresLocalHostHeader },
      this.#deps,
    );
    const onMalformed = (code: string): void => {
      const slow = code === 'ERR_HTTP_REQUEST_TIMEOUT';
      this.#deps.counters.countRejection(slow ? 'timeout' : 'malformed');
    };
    this.#listeners.push(await listen(address, handler, onMalformed));
  }
}
