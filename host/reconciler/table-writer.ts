/**
 * Writes one planner's nftables tables, each time in one transaction that changes only what differs.
 * After a failure, or a change by another program, it replaces them completely.
 *
 * The kernel's events also report changes without an effect, and may be lost. So the tables are
 * compared with their fingerprint, if one has been taken since the last transaction.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { announce, dependOn, OwnedFact } from '../../lib/core/facts.ts';
import { runAgainAfter } from '../../lib/core/io/deadlines.ts';
import type { NftTableName } from '../../lib/core/nftables-types.ts';
import type { FlushGuard, GuardedTables } from '../firewall/flush-guard.ts';
import { NftScriptApplier } from '../firewall/nft-script-applier.ts';
import { isEmptyTable, renderTableDiffScript } from '../firewall/nft-table-spec.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import type { KernelPlan, Planner, TableWrite } from './kernel-plan.ts';

/** A fingerprint takes about 50 ms with 1,000 network policies, so not every change gets one. */
const FINGERPRINT_INTERVAL_MS = 30_000;
/** The kernel may reorder set elements for a while after a transaction. */
const QUIET_MS = 1000;
/** Limits the CPU time that is lost to a program which keeps overwriting the tables. */
const REPAIR_INTERVAL_MS = 200;
const READ_RETRY_MS = 1000;

export interface TableWriterDeps extends HostDeps {
  readonly flushGuard: Pick<FlushGuard, 'update'>;
}

/**
 * Applies a script to tables that no plan maintains: those of probes and of the boot, and those
 * that are being removed.
 * @throws {WeaveError} `nft-failed` if the kernel rejects it.
 */
export const writeTablesOnce = (
  { nft, netns }: Pick<HostDeps, 'nft' | 'netns'>,
  script: string,
): Promise<void> => nft.apply(netns.host, script);

type Owner<Plan extends KernelPlan> = Pick<Planner<Plan>, 'name' | 'tables' | 'diffElements'>;

export class TableWriter<Plan extends KernelPlan> implements GuardedTables {
  readonly tables: readonly NftTableName[];
  /** Whether the kernel has tables from the previous router, and none from this one. */
  readonly hasInheritedTables: OwnedFact<boolean>;
  /** Why the last transaction failed, or null. */
  lastError: unknown = null;
  readonly #owner: Owner<Plan>;
  readonly #deps: TableWriterDeps;
  readonly #scripts: NftScriptApplier;
  readonly #stopWatch: () => Promise<void>;
  /** The plan whose tables the kernel has, or null if that is unknown. */
  #inKernel: Plan | null = null;
  #lastWritten: Plan | null = null;
  /** It is empty if none of the tables exists. */
  #fingerprint: string | null = null;
  #fingerprintTimer: NodeJS.Timeout | undefined;
  #nextFingerprintAtMs = 0;
  /** Whether the kernel should have any tables, and whether it has ever accepted them. */
  #presence: 'unwanted' | 'awaited' | 'installed';
  /** When another program touched the tables, if they have not been checked since. */
  #touchedAtMs: number | null = null;
  /** When the change was noticed that has not been repaired yet. */
  #damagedAtMs: number | null = null;
  #repairedAtMs = -Infinity;

  /** @param onTouched Called if another program may have changed the tables. */
  constructor(owner: Owner<Plan>, deps: TableWriterDeps, onTouched: () => void) {
    const { nft, netns, env } = deps;
    this.tables = owner.tables ?? [];
    this.#owner = owner;
    this.#deps = deps;
    this.#scripts = new NftScriptApplier((script) => nft.apply(netns.host, script), env.log);
    this.#stopWatch = nft.watch(netns.host, this.tables, () => {
      this.#touchedAtMs ??= env.clock.nowMs();
      announce(this);
      onTouched();
    });
    // Tables that cannot be read count as present, so that no provisional plan replaces them.
    const exist = this.#read() !== '';
    this.hasInheritedTables = new OwnedFact(exist);
    this.#presence = exist ? 'installed' : 'unwanted';
    if (!exist) this.#fingerprint = '';
    this.#updateGuard();
  }

  get hasTables(): boolean {
    return this.#presence !== 'unwanted';
  }

  /** Tables that the kernel has never accepted do not count, because it may not support them. */
  get awaitsRepair(): boolean {
    if (this.#presence === 'awaited') return this.lastError === null;
    return (this.#touchedAtMs ?? this.#damagedAtMs) !== null;
  }

  /**
   * Finds out whether another program has changed the tables, and returns whether they need a
   * repair. The caller runs again after any further change.
   * @param isSuspect Whether to compare them even without an event.
   */
  check(isSuspect: boolean): boolean {
    const { clock } = this.#deps.env;
    dependOn(this);
    const sinceMs = this.#touchedAtMs;
    if (sinceMs === null && !(isSuspect && this.#fingerprint)) return this.#damagedAtMs !== null;
    this.#touchedAtMs = null;
    const isInherited = this.hasInheritedTables.value;
    const found = isInherited || this.#fingerprint !== null ? this.#read() : null;
    if (isInherited && found === null) {
      // A provisional plan must not replace them, but they may have been flushed.
      this.#touchedAtMs = sinceMs;
      runAgainAfter(clock, READ_RETRY_MS);
    } else if (isInherited ? found === '' : found === null || found !== this.#fingerprint) {
      this.hasInheritedTables.value = false;
      [this.#inKernel, this.#fingerprint] = [null, null];
      this.#damagedAtMs ??= sinceMs ?? clock.nowMs();
    }
    this.#updateGuard();
    return this.#damagedAtMs !== null;
  }

  /** @throws {WeaveError} If the kernel rejects the tables. */
  async write(plan: Plan): Promise<Omit<TableWrite, 'waitedMs'>> {
    const { clock, log } = this.#deps.env;
    const isEmpty = (plan.tables ?? []).every(isEmptyTable);
    if (!isEmpty && this.#presence === 'unwanted') this.#presence = 'awaited';
    const damagedAtMs = this.#damagedAtMs;
    try {
      this.#updateGuard();
      if (damagedAtMs !== null) await this.#waitForRepair();
      const extent = isEmpty && this.#fingerprint === '' ? 'none' : await this.#transact(plan);
      this.hasInheritedTables.value = false;
      this.#presence = isEmpty ? 'unwanted' : 'installed';
      [this.#inKernel, this.#lastWritten] = [plan, plan];
      [this.#damagedAtMs, this.lastError] = [null, null];
      if (extent !== 'none') this.#replaceFingerprint(isEmpty);
      const isRepair = damagedAtMs !== null && !isEmpty;
      if (isRepair) {
        const fields = { plan: this.#owner.name, sinceMs: clock.nowMs() - damagedAtMs };
        log.warn('restored nftables rules that another program had changed', fields);
      }
      return { extent, isRepair };
    } catch (error) {
      [this.#inKernel, this.#fingerprint, this.lastError] = [null, null, error];
      throw error;
    } finally {
      this.#updateGuard();
    }
  }

  /**
   * Repairs the tables from the last plan, for a caller that has no new one.
   * @param acceptsLoss Whether tables that no plan of this router describes may stay lost.
   */
  async restore(acceptsLoss: boolean): Promise<void> {
    if (this.#lastWritten !== null || acceptsLoss)
      await this.write(this.#lastWritten ?? ({} as Plan));
  }

  /** Leaves the tables in the kernel. */
  async stop(): Promise<void> {
    clearTimeout(this.#fingerprintTimer);
    this.#deps.flushGuard.update(this, false);
    await this.#stopWatch();
  }

  async #transact(plan: Plan): Promise<TableWrite['extent']> {
    const { nft, netns } = this.#deps;
    const before = this.#inKernel;
    if (before === plan) return 'none';
    if (before !== null) {
      try {
        const elements = this.#owner.diffElements?.(before, plan) ?? null;
        if (elements !== null) {
          if (elements.added.length + elements.removed.length === 0 && !elements.hooks)
            return 'none';
          nft.changeElements(netns.host, elements);
          return 'partial';
        }
        const script = renderTableDiffScript(this.#complete(before), this.#complete(plan));
        if (script === '') return 'none';
        await this.#apply(script);
        return 'partial';
      } catch {
        // Another program may have deleted a table. If not, the replacement reports the cause.
      }
    }
    // Some kernels lack the bridge family, and reject even the deletion of such a table.
    const tables = this.#complete(plan).filter(
      (table) => !isEmptyTable(table) || table.family !== 'bridge' || this.#read([table]) !== '',
    );
    await this.#apply(renderTableDiffScript([], tables));
    return 'full';
  }

  #apply(script: string): Promise<void> {
    clearTimeout(this.#fingerprintTimer);
    return this.#scripts.apply(script);
  }

  /** Returns a version of every table, which is empty if the plan leaves it out. */
  #complete({ tables = [] }: Plan) {
    const stray = tables.find((one) => !this.tables.some((own) => isSame(own, one)));
    if (stray !== undefined)
      throw new Error(`the planner has not declared the table ${stray.family} ${stray.name}`);
    return this.tables.map(
      (own) => tables.find((one) => isSame(own, one)) ?? { ...own, sets: {}, chains: {} },
    );
  }

  async #waitForRepair(): Promise<void> {
    const { clock } = this.#deps.env;
    const waitMs = this.#repairedAtMs + REPAIR_INTERVAL_MS - clock.nowMs();
    if (waitMs > 0) await delay(waitMs);
    this.#repairedAtMs = clock.nowMs();
  }

  #replaceFingerprint(isEmpty: boolean): void {
    const { monitor, env } = this.#deps;
    this.#fingerprint = isEmpty ? '' : null;
    clearTimeout(this.#fingerprintTimer);
    if (isEmpty) return;
    const take = (): void => {
      this.#nextFingerprintAtMs = env.clock.nowMs() + FINGERPRINT_INTERVAL_MS;
      const fingerprint = this.#read();
      try {
        // It must not include a change whose event is still waiting.
        monitor.dispatchTableChanges();
      } catch {
        // Without a fingerprint, the next event counts as a change.
        return;
      }
      if (!this.awaitsRepair && fingerprint) this.#fingerprint = fingerprint;
    };
    const waitMs = Math.max(QUIET_MS, this.#nextFingerprintAtMs - env.clock.nowMs());
    this.#fingerprintTimer = setTimeout(take, waitMs).unref();
  }

  /** Returns null if the tables cannot be read, which then count as changed. */
  #read(tables = this.tables): string | null {
    try {
      return this.#deps.nft.fingerprint(this.#deps.netns.host, tables);
    } catch {
      return null;
    }
  }

  #updateGuard(): void {
    this.#deps.flushGuard.update(this, this.hasTables);
  }
}

const isSame = (a: NftTableName, b: NftTableName): boolean =>
  a.family === b.family && a.name === b.name;
