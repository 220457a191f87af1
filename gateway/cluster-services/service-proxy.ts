/**
 * Installs the nftables table that translates Kubernetes cluster IPs to pod addresses, and restores
 * the table if another program modifies it. The rules are built in service-nft-table.ts.
 */

import { isDeepStrictEqual } from 'node:util';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../../api/host-resource-names.js';
import { errorText } from '../../core/errors.js';
import { type Cidr, formatCidr } from '../../core/ip.js';
import { createWarning, fixByRunning, type Problem } from '../../core/problem.js';
import { BridgeNetfilter } from '../../host/bridge/bridge-netfilter.js';
import type { ManagedNftTables, NftTableManager } from '../../host/firewall/nft-table-manager.js';
import {
  type NftTableSpec,
  renderDeleteTablesScript,
  renderTableDiffScript,
} from '../../host/firewall/nft-table-spec.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import type { LinkState } from '../../host/linux/link-state.js';
import {
  compileServiceTable,
  SERVICES_TABLE,
  type ServiceRulesInput,
} from './service-nft-table.js';

export class ServiceProxy {
  readonly #bridge: string;
  readonly #deps: HostDeps;
  readonly #tables: ManagedNftTables<NftTableSpec | null>;
  readonly #netfilter: BridgeNetfilter;
  #table: NftTableSpec | null = null;
  /** The input from which `#table` was built. The table is rebuilt only when this changes. */
  #input: ServiceRulesInput | null = null;
  /** Whether we have checked for an nftables table left behind by a previous router process. */
  #hasCheckedKernel = false;

  constructor(bridge: string, filter: NftTableManager, deps: HostDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
    // Do not load br_netfilter. Loading it would make the host's firewall start filtering the
    // traffic on all of the host's other bridges.
    this.#netfilter = new BridgeNetfilter(bridge, deps, { loadsModule: false });
    this.#tables = filter.manage({
      tables: [SERVICES_TABLE],
      debounceMs: 0,
      rules: {
        start: () => this.#table,
        compile: () => this.#table,
        renderAll: (table) => renderUpdate(null, table),
        renderChange: (before, after) =>
          before === after ? null : renderUpdate(before, after) || null,
      },
    });
  }

  /**
   * Installs, updates or deletes the nftables table for Kubernetes Services. A failure raises a
   * health warning, and is retried.
   *
   * Until the list of Service ports has been received, the table installed by the previous router
   * process is left in place. If there is no such table, for example after a reboot, connections to
   * cluster IPs are rejected.
   */
  async apply(input: ServiceRulesInput, isForwarding: boolean): Promise<void> {
    const [range] = input.serviceRanges;
    if (range === undefined && !this.#tables.isRunning && !this.#hasLeftoverTable()) return;
    if (!isDeepStrictEqual(input, this.#input)) this.#table = compileServiceTable(input);
    this.#input = input;
    this.#tables.start();
    if (input.ports !== null || range === undefined) this.#tables.handleSynced();
    const warnings = range === undefined ? [] : this.#prepareForWorkloads(range, isForwarding);
    try {
      if (this.#tables.phase === 'enforcing') await this.#tables.settle();
    } catch (error) {
      warnings.push(
        createWarning(
          'service-rules-failed',
          'Services',
          `failed to install the rules for Kubernetes Services: ${errorText(error)}`,
        ),
      );
    }
    this.#deps.env.health.set('Service rules', warnings);
  }

  #hasLeftoverTable(): boolean {
    if (this.#hasCheckedKernel) return false;
    this.#hasCheckedKernel = true;
    const { nft, netns } = this.#deps;
    return nft.fingerprint(netns.host, [SERVICES_TABLE]) !== '';
  }

  /**
   * Enables netfilter for bridged packets, so that local workloads can use Kubernetes Services. A
   * pod's reply to a local workload is bridged, and must pass through conntrack to have its source
   * address translated back to the cluster IP.
   *
   * Returns warnings if this host has workloads but lacks bridge netfilter or IP forwarding.
   */
  #prepareForWorkloads(range: Cidr, isForwarding: boolean): Problem[] {
    const { ip, netns } = this.#deps;
    this.#netfilter.check();
    const effect = 'workloads on this host cannot reach Kubernetes Services';
    const { problem } = this.#netfilter;
    const fix = fixByRunning(`weave route accept ${formatCidr(range)}`);
    const problems = [
      problem === null
        ? []
        : createWarning('bridge-netfilter-off', 'Services', `${effect}: ${problem}`),
      isForwarding
        ? []
        : createWarning('forwarding-off', 'Services', `${effect}: IP forwarding is disabled`, fix),
    ].flat();
    const isWorkloadPort = ({ master, name }: LinkState): boolean =>
      master === this.#bridge && !name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX);
    if (problems.length === 0 || !ip.links(netns.host).some(isWorkloadPort)) return [];
    return problems;
  }
}

/** Returns an nft script that updates only the chains and map elements that have changed. */
function renderUpdate(before: NftTableSpec | null, after: NftTableSpec | null): string {
  if (after === null) return renderDeleteTablesScript([SERVICES_TABLE]);
  return renderTableDiffScript(before === null ? [] : [before], [after]);
}
