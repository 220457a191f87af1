/**
 * Drops the traffic that the router's tables filter, from the moment another program runs
 * `nft flush ruleset` until all of those tables are back.
 *
 * A flush spares tables with the `owner` flag. The ordinary tables cannot have it, because they
 * must outlive the router. So at each guarded hook, two small chains run after the filters:
 *
 *   canary   ordinary table   sets a bit in the packet's priority, unless it has been flushed
 *                             together with the filters
 *   check    owned table      clears the bit, and applies the guard's rules to packets without it
 *
 * A canary that is restored from a saved ruleset has no effect, so it cannot vouch for the outdated
 * filters that were saved with it. See `VOUCH_CHAIN`.
 *
 * During a take-over, the old router keeps its guard until the new router's is in effect. The two
 * use different table names, and traffic passes only if neither of them has seen a flush.
 * Source: `nft_flush` in net/netfilter/nf_tables_api.c.
 */

import { isDeepStrictEqual } from 'node:util';
import {
  BRIDGE_PORT_NFT_TABLE,
  CANARY_NFT_TABLE,
  GUARD_NFT_TABLE,
  NFT_TABLE,
} from '../../lib/api/host-resource-names.ts';
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import { errorText } from '../../lib/core/errors.ts';
import type { NftTableName } from '../../lib/core/nftables-types.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { PROTECTION_FAILED } from '../../lib/core/problems.ts';
import { RULES_NOT_ENFORCED } from '../../lib/health/problems.ts';
import { NFT_FAMILIES } from '../../lib/sys/netlink/nftables-attributes.ts';
import {
  acceptVerdict,
  dropVerdict,
  gotoViaMap,
  matchPriorityBit,
  NftablesBatch,
  type NftExpression,
  setPriorityBit,
} from '../../lib/sys/netlink/nftables-batch.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import type { NftSocket } from '../linux/nft-tool.ts';
import { CANARY_BIT, locateStage } from './layout.ts';

/**
 * The table names for each of the two routers in a take-over, and the offset of its chains' hook
 * priorities, which keeps each canary next to its check.
 *
 * The trailing space keeps the output of `nft list ruleset` loadable. The kernel would reject the
 * whole file if it named a table that the router owns. `nft` prints names unquoted, so loading
 * creates a table without the space instead, which that `nft` process owns until it exits.
 */
const TABLE_NAMES = [
  { owned: `${GUARD_NFT_TABLE} `, canary: CANARY_NFT_TABLE, offset: 0 },
  { owned: `${GUARD_NFT_TABLE}2 `, canary: `${CANARY_NFT_TABLE}2`, offset: 2 },
] as const;
type TableNames = (typeof TABLE_NAMES)[number];

const FAMILIES = ['inet', 'bridge'] as const;
type GuardedFamily = (typeof FAMILIES)[number];

/**
 * The chain in which the canaries set the bit. They reach it through a map, because a flush
 * unhooks chains one by one, so a canary would briefly outlive the filters. Map elements vanish
 * before the first chain does. Source: `nf_tables_commit`, `nft_mapelem_deactivate`.
 *
 * The table also has a chain of this name without the trailing space, which only accepts. In a
 * saved ruleset both have the same name, so they merge, and the bit is never set.
 */
export const VOUCH_CHAIN = 'vouch ';

/** The guard runs after the filters, so that it also catches packets in flight during the flush. */
const HOOKS = {
  prerouting: locateStage('bridge.prerouting.flush-guard'),
  input: locateStage('ip.input.flush-guard'),
  forward: locateStage('ip.forward.flush-guard'),
  postrouting: locateStage('ip.postrouting.flush-guard'),
};
type Hook = keyof typeof HOOKS;

/** The bridge tables that decide as a frame enters, and so need no guard where it leaves. */
const INGRESS_TABLES = [BRIDGE_PORT_NFT_TABLE, NFT_TABLE];

const RETRY_BACKOFF = { firstMs: 50, maxMs: 10_000 };

/** A rule that applies only between a flush and its repair. */
export interface FlushGuardRule {
  readonly family: GuardedFamily;
  readonly hook: Hook;
  readonly match: readonly NftExpression[];
  /** Whether matching packets skip the remaining rules, instead of being dropped. */
  readonly isExempt?: boolean;
}

export interface GuardedTables {
  readonly tables: readonly NftTableName[];
  readonly awaitsRepair: boolean;
  readonly lastError: unknown;
}

export class FlushGuard {
  readonly #deps: HostDeps;
  /** The tables that must be intact for traffic to flow. */
  readonly #guarded = new Set<GuardedTables>();
  #names: TableNames = TABLE_NAMES[0];
  /** The other canary tables that have no router, and that a killed one may have left behind. */
  #staleCanaries: readonly string[] = [];
  readonly #rulesByOwner = new Map<object, readonly FlushGuardRule[]>();
  /** The transaction that last wrote each family's `check` chains. */
  readonly #installedChecks = new Map<GuardedFamily, Buffer>();
  /** The hooks that have been needed so far, and whether their canary has been installed. */
  readonly #hooks: { readonly family: GuardedFamily; readonly hook: Hook; isArmed: boolean }[] = [];
  #running: {
    readonly socket: NftSocket;
    readonly stopWatch: () => Promise<void>;
    readonly stopReporting: () => void;
  } | null = null;
  /** The fingerprint of the canaries that the router last put into effect. */
  #fingerprint: string | null = null;
  #mayBeFlushed = true;
  /** How often another program has changed the canaries. */
  #externalChanges = 0;
  #lastError: unknown = null;
  #backoffMs = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(deps: HostDeps) {
    this.#deps = deps;
  }

  /** Whether every table is in place, and the next flush would be caught if the kernel allows. */
  get isInEffect(): boolean {
    return (this.#running === null || !this.#mayBeFlushed) && this.#listUnrepaired().length === 0;
  }

  get #canaries(): NftTableName[] {
    return FAMILIES.map((family) => ({ family, name: this.#names.canary }));
  }

  /** Installs the guard. Rules that the kernel rejects are reported as a fault, and are retried. */
  async start(): Promise<void> {
    if (this.#running !== null || !(await this.#isSupported())) return;
    const { nft, netns, env } = this.#deps;
    const free = TABLE_NAMES.filter(
      ({ owned }) => nft.fingerprint(netns.host, [{ family: 'bridge', name: owned }]) === '',
    );
    this.#names = free[0] ?? this.#names;
    this.#staleCanaries = free.slice(1).map(({ canary }) => canary);
    this.#running = {
      socket: nft.openSocket(netns.host),
      stopWatch: nft.watch(netns.host, this.#canaries, () => {
        this.#mayBeFlushed = true;
        this.#externalChanges += 1;
        this.#schedule();
      }),
      stopReporting: env.health.watch(() => this.#findFailure()),
    };
    this.#mayBeFlushed = true;
    this.#update();
  }

  /** Replaces the rules that stand in for `owner`'s tables. */
  setRules(owner: object, rules: readonly FlushGuardRule[]): void {
    if (isDeepStrictEqual(rules, this.#rulesByOwner.get(owner) ?? [])) return;
    this.#rulesByOwner.set(owner, rules);
    this.#schedule();
  }

  /**
   * Starts or stops guarding some tables, and lets traffic flow again if the last of the guarded
   * ones has now been repaired. Call this whenever their state changes.
   */
  update(tables: GuardedTables, isGuarded: boolean): void {
    if (this.#mayBeFlushed || (isGuarded && !this.#guarded.has(tables))) this.#schedule();
    if (isGuarded) this.#guarded.add(tables);
    else this.#guarded.delete(tables);
  }

  /** Removes the guard. The ordinary tables stay in force. */
  stop(): Promise<void> {
    return this.freeze()();
  }

  /**
   * Stops maintaining the guard but leaves it in the kernel, where a flush then blocks traffic
   * until the returned function removes it.
   */
  freeze(): () => Promise<void> {
    if (this.#running === null) return async () => {};
    const { socket, stopWatch, stopReporting } = this.#running;
    const { owned, canary } = this.#names;
    const families = [...this.#installedChecks.keys()];
    this.#running = null;
    this.#installedChecks.clear();
    this.#fingerprint = null;
    stopReporting();
    return async () => {
      try {
        for (const family of families) {
          const batch = new NftablesBatch(NFT_FAMILIES[family]).deleteTable(owned);
          socket.commit(batch.addTable(canary).deleteTable(canary));
        }
      } catch {
        // Closing the socket deletes the owned tables too, and a canary alone does nothing.
      }
      socket.close();
      await stopWatch();
    };
  }

  /** Tests `nft` as well as the kernel, because an older `nft` lists owned tables incorrectly. */
  async #isSupported(): Promise<boolean> {
    const { nft, netns, env } = this.#deps;
    try {
      await nft.apply(netns.host, `add table ip ${GUARD_NFT_TABLE} { flags owner; }\n`);
      return true;
    } catch (cause) {
      const error = errorText(cause);
      if (!/not supported|Invalid argument|unknown table option/.test(error)) return true;
      const text = 'a firewall reload that flushes nftables briefly leaves workloads unprotected';
      const fix = 'upgrade to at least Linux 5.12 and nft 0.9.9, and restart the router';
      env.log.warn(text, { error });
      env.health.watch(() => RULES_NOT_ENFORCED.create('firewall/flush', text, fix));
      return false;
    }
  }

  #findFailure(): Problem | null {
    const unrepaired = this.#mayBeFlushed ? this.#listUnrepaired() : [];
    const error = this.#lastError ?? unrepaired.find(({ lastError }) => lastError)?.lastError;
    if (!error) return null;
    const text =
      this.#mayBeFlushed && this.#fingerprint !== null
        ? "workloads' traffic is blocked until the flushed nftables rules can be restored"
        : 'failed to install the rules that protect workloads if nftables is flushed';
    return PROTECTION_FAILED.create('firewall/flush', `${text}: ${errorText(error)}`);
  }

  #listUnrepaired(): GuardedTables[] {
    return [...this.#guarded].filter(({ awaitsRepair }) => awaitsRepair);
  }

  #schedule(): void {
    if (this.#running === null) return;
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      this.#update();
    }, this.#backoffMs).unref();
  }

  #update(): void {
    if (this.#running === null) return;
    try {
      const rules = [...this.#rulesByOwner.values()].flat();
      this.#addHooks(rules);
      this.#installChecks(this.#running.socket, rules);
      if (this.#mayBeFlushed && this.#restoreCanaries(this.#running.socket)) {
        this.#mayBeFlushed = false;
        this.#installChecks(this.#running.socket, rules);
      }
      this.#lastError = null;
      this.#backoffMs = 0;
    } catch (error) {
      this.#lastError = error;
      this.#backoffMs = nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
      this.#schedule();
    }
  }

  /** Guards only the hooks that need it, because each of them costs every packet two chains. */
  #addHooks(rules: readonly FlushGuardRule[]): void {
    const filtersEgress = [...this.#guarded]
      .flatMap(({ tables }) => tables)
      .some(({ family, name }) => family === 'bridge' && !INGRESS_TABLES.includes(name));
    for (const { family, hook } of rules) {
      if (family === 'bridge' && hook === 'postrouting' && !filtersEgress) continue;
      if (listHooks(this.#hooks, family).includes(hook)) continue;
      this.#hooks.push({ family, hook, isArmed: false });
      this.#mayBeFlushed = true;
    }
  }

  /** Installs the checks at the hooks that have had a canary, because the others would block. */
  #installChecks(socket: NftSocket, rules: readonly FlushGuardRule[]): void {
    const armed = this.#hooks.filter(({ isArmed }) => isArmed);
    for (const family of FAMILIES) {
      const installed = this.#installedChecks.get(family);
      if (installed === undefined) socket.commit(recreateTable(family, this.#names.owned, true));
      const batch = buildChecks(family, this.#names, listHooks(armed, family), rules);
      const encoded = batch.encode();
      if (!installed?.equals(encoded)) socket.commit(batch);
      this.#installedChecks.set(family, encoded);
    }
  }

  /** Returns whether the canaries vouch for the tables now. */
  #restoreCanaries(socket: NftSocket): boolean {
    const { nft, netns } = this.#deps;
    const { canary } = this.#names;
    const read = (): string => nft.fingerprint(netns.host, this.#canaries);
    if (this.#listUnrepaired().length > 0) return false;
    const changesBefore = this.#externalChanges;
    const isIntact = read() === this.#fingerprint;
    const hooks = this.#hooks.filter(({ isArmed }) => !isIntact || !isArmed);
    for (const family of FAMILIES) {
      if (!isIntact) socket.commit(recreateCanaryTable(family, canary, this.#staleCanaries));
      socket.commit(buildCanaries(family, this.#names, listHooks(hooks, family)));
    }
    this.#staleCanaries = [];
    // The commits have revealed any earlier flush. A later one deletes the new chains, and the next
    // commit then fails.
    if (this.#listUnrepaired().length > 0) return false;
    const vouch = { table: canary, name: VOUCH_CHAIN };
    for (const family of isIntact ? [] : FAMILIES) {
      const batch = new NftablesBatch(NFT_FAMILIES[family]);
      socket.commit(batch.addRule(vouch, setPriorityBit(CANARY_BIT, true)));
    }
    const fingerprint = read();
    // Only a commit reveals a flush that came before this read, which then saw no canaries.
    socket.commit(new NftablesBatch(NFT_FAMILIES.inet).addTable(canary));
    if (this.#externalChanges !== changesBefore || this.#listUnrepaired().length > 0) return false;
    for (const hook of hooks) hook.isArmed = true;
    this.#fingerprint = fingerprint;
    return true;
  }
}

const listHooks = (all: readonly Omit<FlushGuardRule, 'match'>[], family: GuardedFamily): Hook[] =>
  all.filter((entry) => entry.family === family).map(({ hook }) => hook);

function recreateTable(family: GuardedFamily, table: string, isOwned: boolean): NftablesBatch {
  const batch = new NftablesBatch(NFT_FAMILIES[family]).addTable(table).deleteTable(table);
  return batch.addTable(table, { isOwned });
}

/** Returns a transaction that creates a canary table whose `VOUCH_CHAIN` is still empty. */
export function recreateCanaryTable(
  family: GuardedFamily,
  table: string,
  staleTables: readonly string[],
): NftablesBatch {
  const twin = { table, name: VOUCH_CHAIN.trim() };
  const batch = recreateTable(family, table, false).addRegularChain(twin);
  for (const stale of staleTables) batch.addTable(stale).deleteTable(stale);
  return batch.addRule(twin, [acceptVerdict]).addMappedChain({ table, name: VOUCH_CHAIN });
}

function buildCanaries(
  family: GuardedFamily,
  { canary: table, offset }: TableNames,
  hooks: readonly Hook[],
): NftablesBatch {
  const batch = new NftablesBatch(NFT_FAMILIES[family]);
  for (const hook of hooks) {
    const chain = { table, name: `canary-${hook}`, ...HOOKS[hook] };
    batch.addChain({ ...chain, priority: chain.priority + offset });
    batch.addRule(chain, gotoViaMap({ table, name: VOUCH_CHAIN }));
  }
  return batch;
}

function buildChecks(
  family: GuardedFamily,
  { owned: table, offset }: TableNames,
  hooks: readonly Hook[],
  rules: readonly FlushGuardRule[],
): NftablesBatch {
  const batch = new NftablesBatch(NFT_FAMILIES[family]);
  for (const hook of hooks) {
    const chain = { table, name: `check-${hook}`, ...HOOKS[hook] };
    batch.addChain({ ...chain, priority: chain.priority + offset + 1 }).deleteRules(chain);
    const clearBit = setPriorityBit(CANARY_BIT, false);
    batch.addRule(chain, [...matchPriorityBit(CANARY_BIT), ...clearBit, acceptVerdict]);
    for (const rule of rules) {
      if (rule.family !== family || rule.hook !== hook) continue;
      batch.addRule(chain, [...rule.match, rule.isExempt ? acceptVerdict : dropVerdict]);
    }
  }
  return batch;
}
