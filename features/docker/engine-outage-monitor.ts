/**
 * Warns about Docker engines that have containers on the plugin's networks, and that do not answer
 * or have lost their firewall rules.
 */
import { HOST_PORTS_LOST } from '../../host/problems.js';
import type { Env } from '../../lib/core/env.js';
import type { NftChainInfo } from '../../lib/core/nftables-types.js';
import type { DockerLeases } from './leases.js';
import { DOCKER_ENGINE_UNREACHABLE } from './problems.js';

/** How long an engine may be unreachable without a warning. This allows for a normal restart. */
const GRACE_MS = 60_000;

export interface EngineOutageMonitorDeps {
  readonly leases: Pick<DockerLeases, 'list'>;
  /** Reports whether the router receives an engine's events. */
  readonly isWatched: (engine: string) => boolean;
  readonly isDockerInstalled: () => boolean;
  readonly listChains: () => readonly Pick<NftChainInfo, 'table' | 'name'>[];
  readonly env: Pick<Env, 'clock' | 'health'>;
}

export class EngineOutageMonitor {
  readonly #sockets: readonly string[];
  readonly #deps: EngineOutageMonitorDeps;
  /** The time at which each current outage was first seen, by socket path. */
  readonly #downSinceMs = new Map<string, number>();
  /** Docker's rules remain `unseen` if it uses legacy iptables, or manages no firewall. */
  #firewallRules: 'unseen' | 'present' | 'lost' = 'unseen';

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
    deps.env.health.watch(() => {
      if (this.#firewallRules !== 'lost') return null;
      return HOST_PORTS_LOST.create(
        'Docker/firewall',
        "a firewall reload or flush removed Docker's own rules, so containers cannot reach the Internet or publish ports, and Docker's bridge networks are not isolated",
        "run 'systemctl restart docker', which stops the containers unless live-restore is enabled",
      );
    });
  }

  /** Call this every few seconds. */
  check(): void {
    const { isWatched, env } = this.#deps;
    const nowMs = env.clock.nowMs();
    for (const socket of this.#sockets) {
      if (isWatched(socket) || !this.#hasContainers(socket)) this.#downSinceMs.delete(socket);
      else if (!this.#downSinceMs.has(socket)) this.#downSinceMs.set(socket, nowMs);
    }
    this.#checkFirewallRules();
  }

  #checkFirewallRules(): void {
    const { isWatched, listChains } = this.#deps;
    if (!this.#sockets.some((socket) => isWatched(socket) && this.#hasContainers(socket)))
      this.#firewallRules = 'unseen';
    else if (
      listChains().some(({ table, name }) => name === 'DOCKER' || table === 'docker-bridges')
    )
      this.#firewallRules = 'present';
    else if (this.#firewallRules === 'present') this.#firewallRules = 'lost';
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
