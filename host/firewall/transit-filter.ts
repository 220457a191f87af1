/**
 * Installs and maintains the nftables tables that restrict which traffic other hosts may route
 * through this host. The rules are built in transit-rules.ts.
 */

import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import { createWarning, type Problem } from '../../lib/core/problem.js';
import type { ManagedNftTables, NftTableManager } from './nft-table-manager.js';
import { NFT_TABLE_RENDERER, type NftTableSpec } from './nft-table-spec.js';
import { buildTransitTables, TRANSIT_TABLES, type TransitRulesInput } from './transit-rules.js';

export class TransitFilter {
  readonly #tables: ManagedNftTables<readonly NftTableSpec[]>;
  readonly #env: Pick<Env, 'health'>;
  #input: TransitRulesInput | null = null;

  constructor(filter: NftTableManager, env: Pick<Env, 'health'>) {
    this.#env = env;
    const compile = (): NftTableSpec[] =>
      this.#input === null ? [] : buildTransitTables(this.#input);
    this.#tables = filter.manage({
      tables: TRANSIT_TABLES,
      debounceMs: 0,
      rules: { start: compile, compile, ...NFT_TABLE_RENDERER },
    });
    this.#tables.handleSynced();
  }

  /** Installs or updates the tables. A failure raises a health warning, and is retried later. */
  async apply(input: TransitRulesInput): Promise<void> {
    const isFirst = this.#input === null;
    this.#input = input;
    if (isFirst) this.#tables.start();
    let warning: Problem | null = null;
    try {
      await this.#tables.settle();
    } catch (error) {
      warning = createWarning(
        'transit-rules-failed',
        'firewall',
        `failed to install the rules that stop other hosts from routing through this host (${errorText(error)}); the kernel needs nftables bridge support`,
      );
    }
    this.#env.health.set('transit rules', warning);
  }
}
