/**
 * Turns changes of the trust store into health warnings and events. It compares the complete state
 * with that of the previous poll, so it does nothing unless the store has changed.
 *
 * The first state is the one that was loaded from disk. A restart therefore repeats no events, and
 * the changes that this host missed while it was off are reported when they arrive.
 */
import { joinLabels } from '../../api/host-labels.js';
import type { NetworkEvent } from '../../api/overview.js';
import type { Env } from '../../core/env.js';
import type { PeerName } from '../../core/peer-name.js';
import type { NetworkMembership } from '../../mesh/members/members.js';
import type { MemberSummary } from '../../mesh/members/membership-types.js';
import type { KeyRevocation, PolicyEntry } from '../../mesh/members/trust-record.js';
import {
  formatPolicyText,
  type MemberDirectory,
  type MemberDirectoryDeps,
  readMemberDirectory,
} from './member-directory.js';
import { listMembershipWarnings } from './warnings.js';

/** Maximum number of changes of one kind to report individually. More get one summary event. */
const MAX_EVENTS_PER_KIND = 10;
/** How long to collect changes after a summary event, so that a long sync causes few events. */
const SUMMARY_PAUSE_MS = 10_000;
/** How long to delay the event for a new member, so that it can connect and send its nickname. */
const NICKNAME_WAIT_MS = 10_000;
/** Maximum number of events that wait for `takeEvents`. The oldest ones are dropped. */
const MAX_QUEUED_EVENTS = 200;
const MAX_NAMED_AUTHORS = 3;

const POLICY_VERBS = {
  rule: { active: 'added', inactive: 'removed' },
  route: { active: 'approved', inactive: 'withdrew the approval of' },
} as const;

export interface MembershipMonitorDeps extends MemberDirectoryDeps {
  readonly env: Pick<Env, 'clock' | 'health'>;
}

interface TrustState {
  readonly caKey: string;
  /** The unrevoked keys, indexed by the result of `identify`. */
  readonly keys: ReadonlyMap<string, MemberSummary>;
  readonly revocations: ReadonlyMap<string, KeyRevocation>;
  readonly policies: ReadonlyMap<string, PolicyEntry>;
}

interface Change {
  /** The host with which the event's sentence starts. */
  readonly subject: PeerName;
  readonly text: string;
  readonly author: PeerName;
}

export class MembershipMonitor {
  readonly #deps: MembershipMonitorDeps;
  /** The state that has already been reported as events. */
  #reported: TrustState;
  #events: NetworkEvent[] = [];
  #hasUnreportedChanges = false;
  #areWarningsStale = true;
  #pausedUntilMs = 0;

  constructor(deps: MembershipMonitorDeps) {
    const { members } = deps;
    this.#deps = deps;
    this.#reported = readTrustState(members, members.list());
    this.#saveAdminCaKey();
    members.subscribe(() => {
      this.#hasUnreportedChanges = true;
      this.#areWarningsStale = true;
    });
  }

  /** Processes the changes since the last call. Call this about once a second. */
  poll(): void {
    const isPaused = this.#deps.env.clock.nowMs() < this.#pausedUntilMs;
    const hasEvents = this.#hasUnreportedChanges && !isPaused;
    if (!hasEvents && !this.#areWarningsStale) return;
    const directory = readMemberDirectory(this.#deps);
    if (hasEvents) this.#createEvents(directory);
    if (this.#areWarningsStale) this.updateWarnings(directory);
  }

  /** Updates the health warnings, and saves the nicknames of the hosts that are online. */
  updateWarnings(directory = readMemberDirectory(this.#deps)): void {
    const { members, env } = this.#deps;
    this.#areWarningsStale = false;
    this.#saveAdminCaKey();
    env.health.set('membership', listMembershipWarnings(members, directory));
  }

  /** Returns the events since the last call, oldest first. */
  takeEvents(): readonly NetworkEvent[] {
    return this.#events.splice(0);
  }

  #saveAdminCaKey(): void {
    const { members, store } = this.#deps;
    const { isAdmin, caKey } = members;
    if (isAdmin && store.state.adminCaKey !== caKey) store.update({ adminCaKey: caKey });
  }

  #createEvents(directory: MemberDirectory): void {
    const { members, env } = this.#deps;
    const before = this.#reported;
    const wallMs = env.clock.wallMs();
    const awaitsNickname = (key: MemberSummary): boolean =>
      !before.keys.has(identify(key)) &&
      directory.nicknameOf(key.name) === '' &&
      Math.abs(wallMs - key.firstSeenMs) < NICKNAME_WAIT_MS;
    const keys = directory.keys.filter((key) => !awaitsNickname(key));
    const now = readTrustState(members, keys);
    this.#reported = now;
    this.#hasUnreportedChanges = keys.length < directory.keys.length;

    const add = (subject: PeerName, text: string): void => {
      const host = directory.labelOf(subject);
      this.#events.push({ atSeconds: Math.floor(wallMs / 1000), level: 'ok', host, text });
    };
    const rotatedBy = members.rotatedBy ?? members.name;
    if (now.caKey !== before.caKey) add(rotatedBy, 'changed the network password');
    const comparison = { before, now, members, rotatedBy, labelOf: directory.labelOf };
    const kinds = [
      ['removals', findRemovals(comparison)],
      ['admissions', findAdmissions(comparison)],
      ['rule changes', findPolicyChanges('rule', comparison)],
      ['route changes', findPolicyChanges('route', comparison)],
    ] as const;
    for (const [kind, changes] of kinds) {
      if (changes.length <= MAX_EVENTS_PER_KIND) {
        for (const { subject, text } of changes) add(subject, text);
        continue;
      }
      const authors = changes.map(({ author }) => directory.labelOf(author));
      const by = joinLabels(authors, MAX_NAMED_AUTHORS);
      add(members.name, `learned of ${changes.length} ${kind} by ${by}`);
      this.#pausedUntilMs = env.clock.nowMs() + SUMMARY_PAUSE_MS;
    }
    this.#events = this.#events.slice(-MAX_QUEUED_EVENTS);
  }
}

/** Identifies a certificate. A stolen admin can certify one key under several peer names. */
const identify = ({ name, keyId }: MemberSummary): string => `${name} ${keyId}`;

function readTrustState(members: NetworkMembership, keys: readonly MemberSummary[]): TrustState {
  return {
    caKey: members.caKey,
    keys: new Map(keys.map((key) => [identify(key), key])),
    revocations: new Map(members.store.revocations),
    policies: new Map(members.store.policies),
  };
}

interface Comparison extends Pick<MemberDirectory, 'labelOf'> {
  readonly before: TrustState;
  readonly now: TrustState;
  readonly members: NetworkMembership;
  /** The admin that created the current CA key, or this host if that is unknown. */
  readonly rotatedBy: PeerName;
}

function findAdmissions({ before, now, members, rotatedBy, labelOf }: Comparison): Change[] {
  return [...now.keys.values()].flatMap((key) => {
    const { name, isAdmin, admittedBy } = key;
    const known = before.keys.get(identify(key));
    if (known === undefined) {
      const text =
        admittedBy === name && isAdmin
          ? 'became an admin by using the password'
          : `was admitted as ${isAdmin ? 'an admin' : 'a worker'} by ${labelOf(admittedBy)}`;
      return { subject: name, text, author: admittedBy };
    }
    // A snapshot lists even its author as a worker, and that host then certifies itself again.
    if (!isAdmin || known.isAdmin || name === rotatedBy) return [];
    const author = findPromoter(key, members);
    const text =
      author === name
        ? 'became an admin by using the password'
        : `was made an admin by ${labelOf(author)}`;
    return { subject: name, text, author };
  });
}

/** Returns the admin that issued a key's admin certificate. */
function findPromoter({ name, publicKey }: MemberSummary, members: NetworkMembership): PeerName {
  const records = members.store.findCertificate(name, publicKey)?.records ?? [];
  const promotion = records
    .flatMap(({ entries }) => entries)
    .find((one) => one.type === 'certificate' && one.name === name && one.isAdmin);
  return promotion?.type === 'certificate' ? promotion.author : name;
}

function findRemovals({ before, now, rotatedBy, labelOf }: Comparison): Change[] {
  const revoked = [...now.revocations.values()]
    .filter(({ keyId }) => !before.revocations.has(keyId))
    .map(({ name, reason, author }) => {
      const action = reason === 'removed' ? 'was removed' : 'had its former key revoked';
      return { subject: name, text: `${action} by ${labelOf(author)}`, author };
    });
  const unlisted = [...before.keys.values()]
    .filter((key) => !now.keys.has(identify(key)) && !now.revocations.has(key.keyId))
    .map(({ name }) => {
      const text = `lost its certificate when ${labelOf(rotatedBy)} changed the password`;
      return { subject: name, text, author: rotatedBy };
    });
  return [...revoked, ...unlisted];
}

function findPolicyChanges(type: PolicyEntry['type'], comparison: Comparison): Change[] {
  const { before, now, rotatedBy, labelOf } = comparison;
  const describe = (entry: PolicyEntry): string => `${type} ${formatPolicyText(entry, labelOf)}`;
  const changed = [...now.policies].flatMap(([key, entry]) => {
    const known = before.policies.get(key);
    // Versions restart at zero in a snapshot. Any other new version is a change, even if the entry
    // was changed back before this poll.
    const isChanged =
      entry.isActive !== (known?.isActive ?? false) ||
      (entry.version !== 0 && entry.version !== known?.version);
    if (entry.type !== type || !isChanged) return [];
    const verb = POLICY_VERBS[type][entry.isActive ? 'active' : 'inactive'];
    return { subject: entry.author, text: `${verb} ${describe(entry)}`, author: entry.author };
  });
  const dropped = [...before.policies].flatMap(([key, entry]) => {
    if (entry.type !== type || !entry.isActive || now.policies.has(key)) return [];
    const text = `dropped ${describe(entry)} by changing the password`;
    return { subject: rotatedBy, text, author: rotatedBy };
  });
  return [...changed, ...dropped];
}
