/** Installs the nftables table that service-rules.ts builds, and repairs it if it is changed. */
import { isDeepStrictEqual } from 'node:util';
import { errorText } from '../../core/errors.js';
import { type Cidr, formatCidr } from '../../core/ip.js';
import { BridgeNetfilter } from '../bridge/bridge-netfilter.js';
import type { ManagedNftTables, NftTableManager } from '../firewall/firewall-writer.js';
import {
  type NftTableSpec,
  renderDeleteTablesScript,
  renderTableDiffScript,
} from '../firewall/table-change.js';
import type { HostDeps } from '../linux/host-deps.js';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../linux/interface-names.js';
import type { LinkState } from '../linux/link-state.js';
import { compileServiceTable, SERVICES_TABLE, type ServiceRulesInput } from './service-rules.js';

export class ServiceProxy {
  readonly #bridge: string;
  readonly #deps: HostDeps;
  readonly #tables: ManagedNftTables<NftTableSpec | null>;
  readonly #netfilter: BridgeNetfilter;
  #table: NftTableSpec | null = null;
  /** The input from which the table was built. */
  #input: ServiceRulesInput | null = null;
  /** Whether the kernel has been checked for a table that a previous router left behind. */
  #hasCheckedKernel = false;

  constructor(bridge: string, filter: NftTableManager, deps: HostDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
    // Loading br_netfilter would subject all of the host's other bridges to its firewall.
    this.#netfilter = new BridgeNetfilter(bridge, deps, { loadsModule: false });
    this.#tables = filter.keep({
      tables: [SERVICES_TABLE],
      gatherMs: 0,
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
   * Installs, updates or deletes the table. A failure raises a health warning, and is retried.
   * While the Service ports are unknown, the previous router's table is left in place. If there is
   * no such table, as after a reboot, connections to the Service ranges are refused.
   */
  async apply(input: ServiceRulesInput, isForwarding: boolean): Promise<void> {
    const [range] = input.ranges;
    if (range === undefined && !this.#tables.isRunning && !this.#hasLeftoverTable()) return;
    if (!isDeepStrictEqual(input, this.#input)) this.#table = compileServiceTable(input);
    this.#input = input;
    this.#tables.start();
    if (input.ports !== null || range === undefined) this.#tables.handleSynced();
    const warnings = range === undefined ? [] : this.#prepareForWorkloads(range, isForwarding);
    try {
      if (this.#tables.phase === 'enforcing') await this.#tables.settle();
    } catch (error) {
      warnings.push(`failed to install the rules for Kubernetes Services: ${errorText(error)}`);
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
   * Makes bridged packets traverse conntrack. A pod's reply to a local workload is bridged, and its
   * source would otherwise not be translated back to the cluster IP. Returns a warning for each
   * requirement of the workloads that this host does not meet.
   */
  #prepareForWorkloads(range: Cidr, isForwarding: boolean): string[] {
    const { ip, netns } = this.#deps;
    this.#netfilter.check();
    const noForwarding = `IP forwarding is disabled; run 'weave route accept ${formatCidr(range)}'`;
    const problems = [this.#netfilter.problem ?? [], isForwarding ? [] : noForwarding].flat();
    const isWorkloadPort = ({ master, name }: LinkState): boolean =>
      master === this.#bridge && !name.startsWith(OVERLAY_INTERFACE_NAME_PREFIX);
    if (problems.length === 0 || !ip.links(netns.host).some(isWorkloadPort)) return [];
    return problems.map((one) => `workloads on this host cannot reach Kubernetes Services: ${one}`);
  }
}

/** Returns a script that changes only the chains and map elements that differ. */
function renderUpdate(before: NftTableSpec | null, after: NftTableSpec | null): string {
  if (after === null) return renderDeleteTablesScript([SERVICES_TABLE]);
  return renderTableDiffScript(before && [before], [after]);
}
