/**
 * Installs the routes and nftables rules that send this host's Internet traffic through an exit
 * node, and restores them if another program changes them.
 */

import type {
  ManagedNftTables,
  NftTableManager,
} from '../../../host/firewall/nft-table-manager.js';
import {
  NFT_TABLE_RENDERER,
  type NftTableSpec,
  renderTablesScript,
} from '../../../host/firewall/nft-table-spec.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { isDefaultRoute } from '../../../host/linux/link-state.js';
import { removePolicyRouting } from '../../../host/linux/policy-routing.js';
import { runInsideNetns } from '../../../host/linux/run-inside-netns.js';
import type { HostRouteManager } from '../../../host/routes/host-route-manager.js';
import type { Ip } from '../../../lib/core/ip.js';
import { RouteChangeMonitor } from '../../../lib/sys/netlink/route-change-monitor.js';
import {
  buildExitGuardRules,
  buildExitTables,
  EXIT_TABLES,
  type ExitRulesInput,
} from './exit-nft-tables.js';
import { type ExitPlan, readExitPlan } from './exit-plan.js';
import { syncExitRoutes } from './exit-routes.js';
import { readListeningPorts } from './listening-tcp-ports.js';

export interface ExitNodeRouteInstallerConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  /** The mesh port (`--port`). */
  readonly port: number;
}

/** The parts of `HostNetwork` that the exit node feature uses. */
export interface ExitHost {
  readonly nftTables: NftTableManager;
  readonly routes: HostRouteManager;
  exposures(): readonly { readonly cidr: string; readonly open: boolean }[];
}

export class ExitNodeRouteInstaller {
  /** The interfaces that have a default route. Empty unless an exit node has been chosen. */
  uplinks: readonly string[] = [];
  readonly #config: ExitNodeRouteInstallerConfig;
  readonly #host: ExitHost;
  readonly #deps: HostDeps;
  readonly #tables: ManagedNftTables<readonly NftTableSpec[]>;
  #desiredTables: readonly NftTableSpec[] = [];
  #listeningPorts: readonly number[] | null = null;
  #routeChangeMonitor: RouteChangeMonitor | null = null;
  /**
   * The inputs of the last `install` call as JSON, used to skip redundant updates. The string is
   * empty if that call failed or nothing is installed.
   */
  #installedPlanKey = '';

  constructor(config: ExitNodeRouteInstallerConfig, host: ExitHost, deps: HostDeps) {
    this.#config = config;
    this.#host = host;
    this.#deps = deps;
    this.#tables = host.nftTables.manage({
      tables: EXIT_TABLES,
      debounceMs: 0,
      rules: { compile: () => this.#desiredTables, ...NFT_TABLE_RENDERER },
    });
  }

  hasTables(): boolean {
    return this.#deps.nft.fingerprint(this.#deps.netns.host, EXIT_TABLES) !== '';
  }

  /**
   * Sends Internet traffic to `via`, or blocks it if `via` is null. The call is cheap if nothing
   * has changed. The routes are installed even if the kernel rejects the rules, and vice versa.
   * @param exitAddresses The IPv4 addresses that the exit node has published as its own.
   */
  async install(via: Ip | null, exitAddresses: readonly Ip[]): Promise<void> {
    const { ip, netns } = this.#deps;
    const { routes } = this.#host;
    const { peerEndpoints } = routes;
    this.#routeChangeMonitor ??= runInsideNetns(netns.host, () => new RouteChangeMonitor());
    const inputs = JSON.stringify([via, exitAddresses, peerEndpoints]);
    if (
      !this.#routeChangeMonitor.pollHasChanged() &&
      inputs === this.#installedPlanKey &&
      this.#tables.isSettled
    )
      return;
    this.#installedPlanKey = '';
    const plan = readExitPlan(via, this.#config, this.#deps);
    const rules = this.#readRulesInput(plan, exitAddresses);
    this.#setTables(buildExitTables(rules));
    this.#host.nftTables.flushGuard.setRules(this, buildExitGuardRules(rules));
    try {
      syncExitRoutes(netns.host, plan, () => routes.check());
    } finally {
      await this.#tables.settle();
    }
    const defaultRoutes = ip.routes(netns.host).filter(isDefaultRoute);
    this.uplinks = [...new Set(defaultRoutes.flatMap(({ device }) => device || []))];
    this.#installedPlanKey = inputs;
  }

  /** Returns an nftables script that blocks Internet traffic on a host that is still booting. */
  renderBootScript(): string {
    // Until their bridges exist, traffic to the internal networks would leave through the uplink.
    const plan = { ...readExitPlan(null, this.#config, this.#deps), internalNetworks: [] };
    return renderTablesScript(buildExitTables(this.#readRulesInput(plan, [])));
  }

  /** Removes the routes and rules, so that Internet traffic uses the host's own routes again. */
  async remove(): Promise<void> {
    this.#installedPlanKey = '';
    this.#listeningPorts = null;
    this.uplinks = [];
    removePolicyRouting(this.#deps.netns.host, ['exit']);
    this.#host.routes.check();
    this.#host.nftTables.flushGuard.setRules(this, []);
    const tables = EXIT_TABLES.filter(({ family }) => family === 'ip' || this.#deps.hasIpv6);
    this.#setTables(tables.map((table) => ({ ...table, sets: {}, chains: {} })));
    await this.#tables.settle();
  }

  /** Stops monitoring the exit node's routes and nftables rules, but leaves them installed. */
  async stop(): Promise<void> {
    this.#routeChangeMonitor?.close();
    this.#routeChangeMonitor = null;
    await this.#tables.stop();
  }

  #readRulesInput(plan: ExitPlan, exitAddresses: readonly Ip[]): ExitRulesInput {
    const { netns, sysctl } = this.#deps;
    const ephemeralPorts = sysctl.read(netns.host, 'net/ipv4/ip_local_port_range') ?? '1024';
    this.#listeningPorts ??= readListeningPorts();
    return {
      ...plan,
      exitAddresses,
      listeningPorts: this.#listeningPorts,
      meshPort: this.#config.port,
      peerEndpoints: this.#host.routes.peerEndpoints,
      routerUid: process.geteuid?.() ?? 0,
      firstEphemeralPort: Number.parseInt(ephemeralPorts, 10),
    };
  }

  #setTables(tables: readonly NftTableSpec[]): void {
    this.#desiredTables = tables;
    this.#tables.start();
    this.#tables.handleSynced();
  }
}
