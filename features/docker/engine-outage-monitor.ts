/**
 * Warns about Docker engines that have containers on the plugin's networks, and that do not answer
 * or lack their firewall rules.
 */

import { HOST_PORTS_LOST } from '../../host/problems.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { FIREWALL_BLOCKS } from '../../lib/core/problems.ts';
import { type DockerContext, follow, isWatched } from './context.ts';
import { publishesOverIpv6 } from './leases.ts';
import { DOCKER_ENGINE_UNREACHABLE } from './problems.ts';

/** How long an engine may be unreachable without a warning. This allows for a normal restart. */
const GRACE_MS = 60_000;
const NFPROTO_IPV6 = 10;

export class EngineOutageMonitor {
  readonly #context: DockerContext;
  /** The time at which each current outage was first seen, by socket path. */
  readonly #downSinceMs = new Map<string, number>();
  /** Docker's rules remain `unseen` if it uses legacy iptables, or manages no firewall. */
  #firewallRules: 'unseen' | 'present' | 'lost' = 'unseen';
  #hasOnlyIpv4Rules = false;
  /** The result of `#countChanges` at the last check of the rules. */
  readonly #checkedChanges = new OwnedFact<number | null>(null);

  constructor(context: DockerContext) {
    this.#context = context;
    follow(context, 'the state of Docker engines', () => this.#noteOutages());
    context.env.health.watch(() =>
      [...this.#downSinceMs].flatMap(([socket, sinceMs]) => {
        if (context.env.clock.nowMs() - sinceMs < GRACE_MS) return [];
        if (!context.engines.isDockerInstalled()) return [];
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
    context.env.health.watch(() => {
      if (!this.#hasOnlyIpv4Rules || !context.leases.list().some(publishesOverIpv6)) return null;
      return FIREWALL_BLOCKS.create(
        'Docker/ip6tables',
        'Docker has no IPv6 firewall rules, so published ports refuse IPv6 clients, which would otherwise appear as a private address',
        'set "ip6tables": true in /etc/docker/daemon.json, before Docker 27 also "experimental": true, and restart Docker',
      );
    });
  }

  #noteOutages(): void {
    const { config, env } = this.#context;
    const nowMs = env.clock.nowMs();
    for (const socket of config.engineSockets) {
      if (isWatched(this.#context, socket) || !this.#hasContainers(socket))
        this.#downSinceMs.delete(socket);
      else if (!this.#downSinceMs.has(socket)) this.#downSinceMs.set(socket, nowMs);
    }
  }

  get needsFirewallCheck(): boolean {
    return this.#countChanges() !== this.#checkedChanges.value;
  }

  /** Counts the changes to nftables, or returns null if no running engine has containers. */
  #countChanges(): number | null {
    const { config, hostDeps } = this.#context;
    const isUsed = config.engineSockets.some(
      (socket) => isWatched(this.#context, socket) && this.#hasContainers(socket),
    );
    return isUsed ? hostDeps.monitor.changeCount('ruleset') : null;
  }

  /**
   * Call this some seconds after a change, because Docker restores its rules after some reloads.
   */
  checkFirewallRules(): void {
    const { hostDeps } = this.#context;
    const changes = this.#countChanges();
    const isUsed = changes !== null;
    const chains = (isUsed ? hostDeps.nft.listChains(hostDeps.netns.host) : []).filter(
      ({ table, name }) => name === 'DOCKER' || table === 'docker-bridges',
    );
    this.#hasOnlyIpv4Rules =
      chains.length > 0 && chains.every(({ family }) => family !== NFPROTO_IPV6);
    if (!isUsed) this.#firewallRules = 'unseen';
    else if (chains.length > 0) this.#firewallRules = 'present';
    else if (this.#firewallRules === 'present') this.#firewallRules = 'lost';
    this.#checkedChanges.value = changes;
  }

  /**
   * Stopped containers count, because an engine stops its containers when it shuts down. A lease
   * that expires is only a leftover, such as that of a removed container.
   */
  #hasContainers(socket: string): boolean {
    return this.#context.leases
      .list()
      .some(
        ({ container, expiresAtMs }) => container?.engine === socket && expiresAtMs === undefined,
      );
  }
}
