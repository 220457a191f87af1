/**
 * Warns about Docker engines that have containers on the plugin's networks, and that do not answer
 * or have lost their firewall rules.
 */

import { HOST_PORTS_LOST } from '../../host/problems.js';
import { type DockerContext, isWatched } from './context.js';
import { DOCKER_ENGINE_UNREACHABLE } from './problems.js';

/** How long an engine may be unreachable without a warning. This allows for a normal restart. */
const GRACE_MS = 60_000;

export class EngineOutageMonitor {
  readonly #context: DockerContext;
  /** The time at which each current outage was first seen, by socket path. */
  readonly #downSinceMs = new Map<string, number>();
  /** Docker's rules remain `unseen` if it uses legacy iptables, or manages no firewall. */
  #firewallRules: 'unseen' | 'present' | 'lost' = 'unseen';

  constructor(context: DockerContext) {
    this.#context = context;
    context.env.health.watch(() =>
      [...this.#downSinceMs].flatMap(([socket, sinceMs]) => {
        if (context.env.clock.nowMs() - sinceMs < GRACE_MS) return [];
        const text = `the Docker engine at ${socket} is not answering, so the names and health of its containers cannot be tracked`;
        return DOCKER_ENGINE_UNREACHABLE.create(`Docker/${socket}`, text);
      }),
    );
    context.env.health.watch(() => {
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
    const { config, env } = this.#context;
    const nowMs = env.clock.nowMs();
    for (const socket of config.engineSockets) {
      if (isWatched(this.#context, socket) || !this.#hasContainers(socket))
        this.#downSinceMs.delete(socket);
      else if (!this.#downSinceMs.has(socket)) this.#downSinceMs.set(socket, nowMs);
    }
    this.#checkFirewallRules();
  }

  #checkFirewallRules(): void {
    const { config, hostDeps } = this.#context;
    if (
      !config.engineSockets.some(
        (socket) => isWatched(this.#context, socket) && this.#hasContainers(socket),
      )
    )
      this.#firewallRules = 'unseen';
    else if (
      hostDeps.nft
        .listChains(hostDeps.netns.host)
        .some(({ table, name }) => name === 'DOCKER' || table === 'docker-bridges')
    )
      this.#firewallRules = 'present';
    else if (this.#firewallRules === 'present') this.#firewallRules = 'lost';
  }

  /**
   * Stopped containers count, because an engine stops its containers when it shuts down. A lease
   * that expires is only a leftover, such as that of a removed container.
   */
  #hasContainers(socket: string): boolean {
    const { leases, engines } = this.#context;
    const hasLease = leases
      .list()
      .some(
        ({ container, expiresAtMs }) => container?.engine === socket && expiresAtMs === undefined,
      );
    return hasLease && engines.isDockerInstalled();
  }
}
