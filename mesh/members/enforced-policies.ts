/**
 * Decides which policy entries (access rules or route approvals) this host enforces. Normally,
 * these are the active entries in the trust store, which are signed with the current CA key.
 *
 * The trust store is temporarily empty if the operator replaces the CA key, or if the stored
 * records are lost. Because an empty rule set allows all traffic, this class keeps its own copy of
 * the entries. An entry that disappears from the trust store moves through these states:
 *
 *   signed ──> pending ──> kept ──> lost
 *                 └──────────────────^
 *
 * - `pending`: The entry is still enforced, because this host has not yet synchronised its trust
 *   store with a neighbour.
 * - `kept`: The entry is still enforced, because synchronisation brought no entries that replace
 *   it. This happens when the password is replaced on all hosts.
 * - `lost`: The entry is no longer enforced, because entries received from the network have
 *   replaced it. It is remembered only in order to warn the user.
 *
 * An entry leaves these three states when an admin host signs or removes it, or when the local
 * operator discards it. An entry that was omitted from a password rotation is dropped immediately.
 */

import { isDeepStrictEqual } from 'node:util';
import * as z from 'zod';
import { announce, dependOn, derive, untracked } from '../../lib/core/facts.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { NetworkMembership } from './network-membership.ts';
import { type PolicyEntry, RECORD_PREFIX } from './trust-record.ts';

/** Maximum number of superseded policy entries (status `lost`) to remember for warnings. */
const MAX_LOST_ENTRIES = 2_000;
/**
 * Maximum number of unsigned policy entries that get an individual health warning. Any further
 * entries are counted in the first warning, but each is still logged.
 */
const MAX_WARNINGS = 20;

const entrySchema = z.object({
  text: z.string(),
  /**
   * The peer name of the admin host that added this rule or route approval, or null if it was never
   * signed.
   */
  author: z.number().nullable(),
  /**
   * The version number of this policy entry, or 0 if the entry has not been signed with the CA key
   * in `SavedPolicies.caKey`.
   */
  version: z.number(),
  status: z.enum(['signed', 'pending', 'kept', 'lost']),
  /** See `PolicyEntry.hasUnknownFields`. */
  hasUnknownFields: z.literal(true).optional(),
});

export const savedPoliciesSchema = z
  .object({ caKey: z.string().nullable(), entries: z.array(entrySchema) })
  .default({ caKey: null, entries: [] });

export type SavedPolicy = z.infer<typeof entrySchema>;
export type SavedPolicies = z.infer<typeof savedPoliciesSchema>;

export const isEnforcedPolicy = ({ status }: SavedPolicy): boolean => status !== 'lost';

/**
 * The membership operations needed to read and change access rules and route approvals, which are
 * signed with the network's CA key.
 */
export interface PolicyAuthority {
  readonly members: NetworkMembership;
  /**
   * Checks that this host has the admin role.
   * @throws {RequestError} With code `not-admin` if this host is a worker. The error message lists
   *   the admin hosts.
   */
  readonly assertAdmin: () => void;
  /**
   * Returns whether this host has synchronised its trust store with at least one neighbour since it
   * adopted the current CA key.
   */
  readonly isSynced: () => boolean;
  /** Returns a member's nickname, or its peer name if the nickname is unknown. */
  readonly nicknameOf: (name: PeerName) => string;
}

/** Defines how to parse and report one type of policy entry: access rules or route approvals. */
export interface PolicyFormat {
  readonly type: PolicyEntry['type'];
  /**
   * Parses a policy entry and returns its subject, such as the destination that an access rule
   * protects. Returns null if the entry is void, such as the approval of a removed gateway.
   */
  readonly subjectOf: (text: string) => string | null;
  /** Returns whether this version understands the entry. If not, the entry must grant nothing. */
  readonly isReadable: (entry: SavedPolicy) => boolean;
  /** Returns the health warning for a policy entry that this version does not understand. */
  readonly describeUnreadable: (entry: SavedPolicy) => Problem;
  /** Returns the health warning for a policy entry that is not signed with the current CA key. */
  readonly describeUnsigned: (entry: SavedPolicy) => Problem;
}

export interface EnforcedPoliciesDeps extends Pick<PolicyAuthority, 'members' | 'isSynced'> {
  readonly log: Logger;
  /** Called whenever the policy state changes. The callback must save the new state to disk. */
  readonly onChange: (state: SavedPolicies) => void;
}

export class EnforcedPolicies {
  readonly #format: PolicyFormat;
  readonly #deps: EnforcedPoliciesDeps;
  #state: SavedPolicies;
  /** The text of each policy entry that existed before the last restart or CA key change. */
  #previousEntryTexts: ReadonlySet<string>;
  #unreadable: ReadonlySet<SavedPolicy> | null = null;
  /** Reading this applies whatever has changed among the facts that `#followStore` reads. */
  readonly #followed = derive(() => this.#followStore());

  constructor(saved: SavedPolicies, format: PolicyFormat, deps: EnforcedPoliciesDeps) {
    this.#state = saved;
    this.#previousEntryTexts = new Set(saved.entries.map(({ text }) => text));
    this.#format = format;
    this.#deps = deps;
  }

  /**
   * The policy entries as of the last call to `update`. The list includes superseded entries
   * (status `lost`), which are not enforced.
   */
  get entries(): readonly SavedPolicy[] {
    dependOn(this);
    return this.#state.entries;
  }

  /** The entries that this version does not understand. None of them is `lost`. */
  get unreadable(): ReadonlySet<SavedPolicy> {
    dependOn(this);
    this.#unreadable ??= new Set(
      this.entries.filter((entry) => isEnforcedPolicy(entry) && !this.#format.isReadable(entry)),
    );
    return this.#unreadable;
  }

  /** The health warnings for entries that are unreadable, or not signed with the current CA key. */
  get warnings(): Problem[] {
    const unsigned = this.entries.filter(
      (entry) => entry.status !== 'signed' && this.#format.isReadable(entry),
    );
    const more = `; ${unsigned.length - MAX_WARNINGS} more ${this.#format.type}s are affected, which the log lists`;
    const warnings = unsigned.slice(0, MAX_WARNINGS).map((entry, at) => {
      const warning = this.#format.describeUnsigned(entry);
      const hasCount = at === 0 && unsigned.length > MAX_WARNINGS;
      return hasCount ? { ...warning, message: warning.message + more } : warning;
    });
    // Entries with the same subject have the same effect, so they share a warning.
    const bySubject = new Map(
      [...this.unreadable].map((entry) => [this.#format.subjectOf(entry.text), entry]),
    );
    return [
      ...[...bySubject.values()].slice(0, MAX_WARNINGS).map(this.#format.describeUnreadable),
      ...warnings,
    ];
  }

  /**
   * Updates the policy entries from the trust store. It costs nothing unless an entry of this type
   * has changed, or something else that decides which ones count.
   */
  update(): void {
    void this.#followed.value;
  }

  #followStore(): void {
    const { members, log } = this.#deps;
    const { type, subjectOf } = this.#format;
    const isSynced = this.#deps.isSynced();
    const { entries } = this.#state;
    const records = new Map(
      members.store
        .policiesOf(type)
        .values()
        .map((policy) => [policy.text, policy]),
    );
    const active = [...records.values()]
      .filter(({ text, isActive }) => isActive && subjectOf(text) !== null)
      .sort((a, b) => (a.text < b.text ? -1 : 1));
    const isSameKey = this.#state.caKey === members.caKey;
    const isRotated = !isSameKey && this.#isRotatedFrom(this.#state.caKey);
    if (!isSameKey) this.#previousEntryTexts = new Set(entries.map(({ text }) => text));
    const hasOwnEntries = active.some(({ text }) => !this.#previousEntryTexts.has(text));
    let subjects: ReadonlySet<string | null> | undefined;
    const nextStatus = ({ text, status }: SavedPolicy): keyof typeof STATUS_MESSAGES => {
      if (status === 'lost') return 'lost';
      if (!isSynced) return status === 'kept' && isSameKey ? 'kept' : 'pending';
      // If the first synchronisation brings in unfamiliar entries, this host has joined a different
      // network, whose policy replaces all the old entries. After that first synchronisation, a new
      // entry replaces only old entries with the same subject.
      const hasJoined = hasOwnEntries && status !== 'kept';
      subjects ??= new Set(active.map((record) => subjectOf(record.text)));
      return hasJoined || subjects.has(subjectOf(text)) ? 'lost' : 'kept';
    };

    const carried = entries.flatMap((entry): SavedPolicy[] => {
      const { text } = entry;
      const version = isSameKey ? entry.version : 0;
      const record = records.get(text);
      // Trust records can arrive out of order. Until synchronisation is complete, ignore a removal
      // that is older than the saved policy entry.
      const isSettled = record && (record.isActive || record.version >= version || isSynced);
      if (isSettled || subjectOf(text) === null) return [];
      // The rule stood for a record that was unreadable until this host was upgraded.
      const isRecord = text.startsWith(RECORD_PREFIX);
      if (isRecord && members.store.records.has(text.slice(RECORD_PREFIX.length))) return [];
      if (isRotated && entry.status === 'signed') {
        log.warn('policy entry dropped by a password rotation', { [type]: text });
        return [];
      }
      const status = nextStatus(entry);
      if (status !== entry.status) log.warn(STATUS_MESSAGES[status], { [type]: text });
      return [{ ...entry, version, status }];
    });
    const savedByText = new Map(
      isSameKey && !isSynced ? entries.map((entry) => [entry.text, entry]) : [],
    );
    const signed = active.map((record): SavedPolicy => {
      const { text, author } = record;
      const saved = savedByText.get(text);
      const { version, hasUnknownFields } =
        saved && saved.version > record.version ? saved : record;
      return {
        text,
        author,
        version,
        status: 'signed',
        ...(hasUnknownFields && { hasUnknownFields }),
      };
    });
    const lost = carried.filter((entry) => !isEnforcedPolicy(entry)).slice(-MAX_LOST_ENTRIES);
    this.#save([...signed, ...carried.filter(isEnforcedPolicy), ...lost]);
  }

  /**
   * Adds the given policy entries, or removes them if `isActive` is false. The change is signed
   * with the CA key.
   * @throws {RequestError} With code `not-admin` or `membership-full`.
   */
  sign(texts: readonly string[], isActive: boolean): void {
    this.signChanges(texts.map((text) => ({ text, isActive })));
  }

  /** Like `sign`, but combines additions and removals into one atomic change. */
  signChanges(changes: readonly Pick<PolicyEntry, 'text' | 'isActive'>[]): void {
    const { type } = this.#format;
    const { members } = this.#deps;
    const saved = this.#state.caKey === members.caKey ? this.entries : [];
    const versions = new Map(saved.map(({ text, version }) => [text, version]));
    members.setPolicies(
      changes.map((change) => ({ ...change, type, savedVersion: versions.get(change.text) })),
    );
    this.update();
  }

  /**
   * Deletes the given policy entries on this host only. Entries that are signed with the current CA
   * key are not deleted.
   */
  discard(texts: readonly string[]): void {
    this.#save(
      this.entries.filter((entry) => entry.status === 'signed' || !texts.includes(entry.text)),
    );
  }

  /**
   * Returns whether the current CA key replaced `formerKey` through a password rotation. If so, the
   * rotation's snapshot record lists every policy entry that should be kept.
   *
   * Normally, the snapshot proves this with a statement signed by `formerKey` (a `CaKeyLink`). A
   * forced rotation has no such statement, so a snapshot that this host created is also accepted.
   */
  #isRotatedFrom(formerKey: string | null): boolean {
    const { store, name } = this.#deps.members;
    return store.rotationRecords.some(
      ({ isSnapshot, author, entries }) =>
        isSnapshot &&
        (author === name ||
          entries.some((entry) => entry.type === 'link' && entry.from === formerKey)),
    );
  }

  #save(entries: SavedPolicy[]): void {
    const state = { caKey: this.#deps.members.caKey, entries };
    const before = this.#state;
    const isSame =
      state.caKey === before.caKey &&
      entries.length === before.entries.length &&
      entries.every((entry, at) => isDeepStrictEqual(entry, before.entries[at]));
    if (isSame) return;
    this.#state = state;
    this.#unreadable = null;
    announce(this);
    untracked(() => this.#deps.onChange(state));
  }
}

const STATUS_MESSAGES = {
  pending: 'policy entry is not signed by the current CA key; keeping it until synchronised',
  kept: 'policy entry is not signed by the current CA key; keeping it on this host',
  lost: 'policy entry lost in a CA key change',
} as const;
