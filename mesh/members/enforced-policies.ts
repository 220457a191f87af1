/**
 * Decides which rules or route approvals this host enforces. Normally these are the active entries
 * that the current CA key has signed. However, the trust store is empty for a while after root has
 * replaced the CA key or the stored records were lost, and an empty rule set allows all traffic.
 * This class therefore keeps a separate copy of the entries, and carries over any that go missing:
 *
 *   signed ──> pending ──> kept ──> lost
 *                 └──────────────────^
 *
 * - `pending`: The entry is still enforced, because this host has not synchronised its records.
 * - `kept`: The entry is still enforced, because the network has no entries of its own. This
 *   happens when the password is replaced on all hosts.
 * - `lost`: The network's own entries have superseded the entry. It is remembered only in order to
 *   warn the user.
 *
 * An entry leaves these states when an admin signs or removes it, or when root on this host
 * discards it. An entry that a password rotation leaves out is dropped immediately.
 */
import * as z from 'zod';
import type { Logger } from '../../core/log.js';
import type { PeerName } from '../../core/peer-name.js';
import type { NetworkMembership } from './members.js';
import type { PolicyEntry } from './trust-record.js';

/** Maximum number of lost entries to remember. */
const MAX_LOST_ENTRIES = 2_000;
/** Maximum number of entries that get their own warning. The log names all of them. */
const MAX_WARNINGS = 20;

const entrySchema = z.object({
  text: z.string(),
  /** The peer name of the admin that added the entry, or null if the entry was never signed. */
  author: z.number().nullable(),
  /** The entry's version under the saved CA key, or 0 if that key has not signed it. */
  version: z.number(),
  status: z.enum(['signed', 'pending', 'kept', 'lost']),
});

export const savedPoliciesSchema = z
  .object({ caKey: z.string().nullable(), entries: z.array(entrySchema) })
  .default({ caKey: null, entries: [] });

export type SavedPolicy = z.infer<typeof entrySchema>;
export type SavedPolicies = z.infer<typeof savedPoliciesSchema>;

export const isEnforcedPolicy = ({ status }: SavedPolicy): boolean => status !== 'lost';

/** What a feature needs in order to read and change CA-signed entries. */
export interface PolicyAuthority {
  readonly members: NetworkMembership;
  /** @throws {RequestError} With code `not-admin` on a worker. The message names the admins. */
  readonly assertAdmin: () => void;
  /** Writes the membership state to disk. */
  readonly flush: () => Promise<void>;
  /** Returns whether the records have matched a neighbour's under the current CA key. */
  readonly isSynced: () => boolean;
  /** Returns a member's nickname, or its peer name if the nickname is unknown. */
  readonly nicknameOf: (name: PeerName) => string;
}

/** Describes the text format of one type of entry. */
export interface PolicyFormat {
  readonly type: PolicyEntry['type'];
  /**
   * Returns what an entry applies to, such as the target of a rule. Returns null if the entry must
   * be ignored, for example because this version cannot parse it.
   */
  readonly subjectOf: (text: string) => string | null;
  /** Returns the health warning for an entry that the current CA key has not signed. */
  readonly formatWarning: (entry: SavedPolicy) => string;
}

export interface EnforcedPoliciesDeps extends Pick<PolicyAuthority, 'members' | 'isSynced'> {
  readonly log: Logger;
  /** Called whenever the state changes. It must save the state to disk. */
  readonly onChange: (state: SavedPolicies) => void;
}

export class EnforcedPolicies {
  readonly #format: PolicyFormat;
  readonly #deps: EnforcedPoliciesDeps;
  #state: SavedPolicies;
  /** The texts of the entries from before the last restart or CA key change. */
  #previous: ReadonlySet<string>;
  #hasIgnoredEntries = false;
  #isStale = true;
  #wasSynced = false;

  constructor(saved: SavedPolicies, format: PolicyFormat, deps: EnforcedPoliciesDeps) {
    this.#state = saved;
    this.#previous = new Set(saved.entries.map(({ text }) => text));
    this.#format = format;
    this.#deps = deps;
    deps.members.subscribe(() => {
      this.#isStale = true;
    });
  }

  /** The entries as of the last call to `update`, including lost ones. */
  get entries(): readonly SavedPolicy[] {
    return this.#state.entries;
  }

  /** Whether the CA key has signed an active entry for which `subjectOf` returns null. */
  get hasIgnoredEntries(): boolean {
    return this.#hasIgnoredEntries;
  }

  /** The health warnings for the entries that the current CA key has not signed. */
  get warnings(): string[] {
    const unsigned = this.entries.filter(({ status }) => status !== 'signed');
    const warnings = unsigned.slice(0, MAX_WARNINGS).map(this.#format.formatWarning);
    const more = unsigned.length - warnings.length;
    if (more === 0) return warnings;
    return [...warnings, `${more} more ${this.#format.type}s are affected; the log names them`];
  }

  /** Applies the membership changes since the last call. It is cheap if there were none. */
  update(): void {
    const { members, log } = this.#deps;
    const { type, subjectOf } = this.#format;
    const isSynced = this.#deps.isSynced();
    if (!this.#isStale && isSynced === this.#wasSynced) return;
    this.#isStale = false;
    this.#wasSynced = isSynced;

    const records = new Map(members.policies(type).map((one) => [one.text, one]));
    const allActive = [...records.values()].filter(({ isActive }) => isActive);
    const active = allActive.filter(({ text }) => subjectOf(text) !== null);
    this.#hasIgnoredEntries = active.length < allActive.length;
    const isSameKey = this.#state.caKey === members.caKey;
    const isRotated = !isSameKey && this.#isRotatedFrom(this.#state.caKey);
    if (!isSameKey) this.#previous = new Set(this.entries.map(({ text }) => text));
    const hasOwnEntries = active.some(({ text }) => !this.#previous.has(text));
    const subjects = new Set(active.map(({ text }) => subjectOf(text)));
    const nextStatus = ({ text, status }: SavedPolicy): keyof typeof STATUS_MESSAGES => {
      if (status === 'lost') return 'lost';
      if (!isSynced) return status === 'kept' && isSameKey ? 'kept' : 'pending';
      // Only the first synchronisation shows whether this host has joined another network. A later
      // entry supersedes only the entries with the same subject.
      const hasJoined = hasOwnEntries && status !== 'kept';
      return hasJoined || subjects.has(subjectOf(text)) ? 'lost' : 'kept';
    };

    const carried = this.entries.flatMap((entry): SavedPolicy[] => {
      const { text } = entry;
      const version = isSameKey ? entry.version : 0;
      const record = records.get(text);
      // Records arrive in any order, so a removal may be older than the saved entry.
      const isSettled = record && (record.isActive || record.version >= version || isSynced);
      if (isSettled || subjectOf(text) === null) return [];
      if (isRotated && entry.status === 'signed') {
        log.warn('policy entry dropped by a password rotation', { [type]: text });
        return [];
      }
      const status = nextStatus(entry);
      if (status !== entry.status) log.warn(STATUS_MESSAGES[status], { [type]: text });
      return [{ ...entry, version, status }];
    });
    const versions = new Map(isSameKey ? this.entries.map((one) => [one.text, one.version]) : []);
    const signed = active.map(({ text, author, version }): SavedPolicy => {
      const highest = isSynced ? version : Math.max(version, versions.get(text) ?? 0);
      return { text, author, version: highest, status: 'signed' };
    });
    const lost = carried.filter((one) => !isEnforcedPolicy(one)).slice(-MAX_LOST_ENTRIES);
    this.#save([...signed, ...carried.filter(isEnforcedPolicy), ...lost]);
  }

  /**
   * Signs changes with the CA key and applies them.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  sign(texts: readonly string[], isActive: boolean): void {
    this.signChanges(texts.map((text) => ({ text, isActive })));
  }

  /** Like `sign`, but combines additions and removals into one atomic change. */
  signChanges(changes: readonly Pick<PolicyEntry, 'text' | 'isActive'>[]): void {
    const { type } = this.#format;
    this.#deps.members.setPolicies(changes.map((change) => ({ ...change, type })));
    this.update();
    this.discard(changes.flatMap(({ text, isActive }) => (isActive ? [] : text)));
  }

  /** Forgets entries that the current CA key has not signed. This affects only this host. */
  discard(texts: readonly string[]): void {
    this.#save(this.entries.filter((one) => one.status === 'signed' || !texts.includes(one.text)));
  }

  /**
   * Returns whether the current snapshot was built from the records of `formerKey`, so that it
   * lists every entry that is meant to stay. A snapshot that this host created always qualifies,
   * because a forced rotation has no link to the former key.
   */
  #isRotatedFrom(formerKey: string | null): boolean {
    const { store, name } = this.#deps.members;
    return store.rotationRecords.some(
      ({ isSnapshot, author, entries }) =>
        isSnapshot &&
        (author === name || entries.some((one) => one.type === 'link' && one.from === formerKey)),
    );
  }

  #save(entries: SavedPolicy[]): void {
    const state = { caKey: this.#deps.members.caKey, entries };
    if (JSON.stringify(state) === JSON.stringify(this.#state)) return;
    this.#state = state;
    this.#deps.onChange(state);
  }
}

const STATUS_MESSAGES = {
  pending: 'policy entry is not signed by the current CA key; keeping it until synchronised',
  kept: 'policy entry is not signed by the current CA key; keeping it on this host',
  lost: 'policy entry lost in a CA key change',
} as const;
