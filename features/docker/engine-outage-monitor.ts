/** Warns about Docker engines that have containers on the plugin's networks and do not answer. */
import type { Env } from '../../lib/core/env.js';
import type { DockerLeases } from './leases.js';
import { DOCKER_ENGINE_UNREACHABLE } from './problems.js';

/** How long an engine may be unreachable without a warning. This allows for a normal restart. */
const GRACE_MS = 60_000;

export interface EngineOutageMonitorDeps {
  readonly leases: Pick<DockerLeases, 'list'>;
  /** Reports whether the router receives an engine's events. */
  readonly isWatched: (engine: string) => boolean;
  readonly isDockerInstalled: () => boolean;
  readonly env: Pick<Env, 'clock' | 'health'>;
}

export class EngineOutageMonitor {
  readonly #sockets: readonly string[];
  readonly #deps: EngineOutageMonitorDeps;
  /** The time at which each current outage was first seen, by socket path. */
  readonly #downSinceMs = new Map<string, number>();

  constructor(sockets: readonly string[], deps: EngineOutageMonitorDeps) {
    this.#sockets = sockets;
    this.#deps = deps;
    deps.env.health.watch(() =>
      [...this.#downSinceMs].flatMap(([socket, sinceMs]) => {
        if (deps.env.clock.nowMs() - sinceMs < GRACE_MS) return [];
        const text = `the Docker engine at ${socket} is not answering, so the names and health of its containers cannot be tracked`;
        return DOCKER_ENGINE_UNREACHABLE.create(`Docker/${socket}`, text);
      }),
    );
  }

  /** Call this every few seconds. */
  check(): void {
    const { isWatched, env } = this.#deps;
    const nowMs = env.clock.nowMs();
    for (const socket of this.#sockets) {
      if (isWatched(socket) || !this.#hasContainers(socket)) this.#downSinceMs.delete(socket);
      else if (!this.#downSinceMs.has(socket)) this.#downSinceMs.set(socket, nowMs);
    }
  }

  /**
   * Stopped containers count, because an engine stops its containers when it shuts down. A lease
   * that expires is only a leftover, such as that of a removed container.
   */
  #hasContainers(socket: string): boolean {
    const { leases, isDockerInstalled } = this.#deps;
    const hasLease = leases
      .list()
      .some(
        ({ container, expiresAtMs }) => container?.engine === socket && expiresAtMs === undefined,
      );
    return hasLease && isDockerInstalled();
  }
}
