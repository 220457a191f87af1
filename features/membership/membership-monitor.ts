/**
 * Generates health warnings and events when members, access rules or route approvals change. The
 * monitor compares the contents of the trust store with those at the previous comparison.
 *
 * The first comparison is against the state that was loaded from disk. Events are therefore not
 * repeated after a restart, and changes made while this host was offline are reported when it
 * receives them.
 */

import { createHostLabeler } from '../../lib/api/host-labels.ts';
import type { NetworkEvent } from '../../lib/api/network-overview.ts';
import { untracked } from '../../lib/core/facts.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { parseTargetHost } from '../../lib/core/peer-target-address.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import {
  adviseMergingSides,
  explainLocalMemberStatus,
  explainNetworkRejection,
} from '../../lib/health/connection-problems.ts';
import type { MemberSummary } from '../../mesh/members/membership-types.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { KeyRevocation, PolicyEntry } from '../../mesh/members/trust-record.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import type { MemberContext } from './context.ts';
import { formatPolicyText, type MemberDirectory, readMemberDirectory } from './member-directory.ts';
import {
  CERTIFICATE_UNSUPPORTED,
  MANY_MEMBERS,
  PASSWORD_FORKED,
  REMOVAL_INCOMPLETE,
} from './problems.ts';

/**
 * Maximum number of membership changes of one kind to report as individual events. If a comparison
 * finds more changes than this, they are reported in a single summary event.
 */
const MAX_EVENTS_PER_KIND = 10;
/**
 * How long to hold back further events after emitting a summary event. Changes are batched during
 * this time, so that a long synchronisation does not flood the event log.
 */
const SUMMARY_PAUSE_MS = 10_000;
/** Maximum number of hosts named in one warning or event. */
const MAX_NAMED = 3;
/** The number of members above which the router warns that MAX_PEERS is near. */
const MEMBER_WARNING_COUNT = 9_000;

const POLICY_VERBS = {
  rule: { active: 'added', inactive: 'removed' },
  route: { active: 'approved', inactive: 'withdrew the approval of' },
  grant: { active: 'added', inactive: 'withdrew' },
  publication: { active: 'added', inactive: 'removed' },
  placement: { active: 'added', inactive: 'withdrew' },
} as const;
const POLICY_TYPES = Object.keys(POLICY_VERBS);

interface TrustState {
  readonly caKey: string;
  /** The host keys that have not been revoked, indexed by peer name and key ID (see `identify`). */
  readonly keys: ReadonlyMap<string, MemberSummary>;
  readonly revocations: ReadonlyMap<string, KeyRevocation>;
  readonly policies: ReadonlyMap<string, PolicyEntry>;
}

interface MembershipChangeEvent {
  /** The host that the event is about. Its name is displayed in front of `text`. */
  readonly subject: PeerName;
  readonly text: string;
  readonly author: PeerName;
}

export class MembershipMonitor {
  readonly #context: MemberContext;
  /** The contents of the trust store when events were last generated. */
  #lastReportedState: TrustState;
  #pausedUntilMs = 0;

  constructor(context: MemberContext) {
    const { members } = context;
    this.#context = context;
    this.#lastReportedState = readTrustState(members);
    this.#saveAdminCaKey();
    context.env.health.watch(() => {
      const { memberNicknames, nameConflict } = context.store.state;
      const label = createHostLabeler(new Map(Object.entries(memberNicknames)));
      const displayNameOf = (name: PeerName): string => label(formatPeerName(name));
      const directory = { certifiedKeys: members.list(), displayNameOf };
      return listMembershipWarnings(members, directory, nameConflict !== null);
    });
  }

  /** Returns the events since the last call, oldest first. Everything that it reads is a fact. */
  takeEvents(): NetworkEvent[] {
    this.#saveAdminCaKey();
    if (!hasPassed(this.#context.env.clock, this.#pausedUntilMs)) return [];
    // The directory only names the hosts, so a change of the topology needs no comparison.
    return this.#createEvents(untracked(() => readMemberDirectory(this.#context)));
  }

  #saveAdminCaKey(): void {
    const { members, store } = this.#context;
    const { isAdmin, caKey } = members;
    if (isAdmin && store.state.adminCaKey !== caKey) store.update({ adminCaKey: caKey });
  }

  #createEvents(directory: MemberDirectory): NetworkEvent[] {
    const { members, env } = this.#context;
    const before = this.#lastReportedState;
    const wallMs = env.clock.wallMs();
    const now = readTrustState(members);
    this.#lastReportedState = now;

    const events: NetworkEvent[] = [];
    const add = (subject: PeerName, text: string): void => {
      const host = directory.displayNameOf(subject);
      events.push({ atSeconds: Math.floor(wallMs / 1000), level: 'ok', host, text });
    };
    const rotatedBy = members.rotatedBy ?? members.name;
    if (now.caKey !== before.caKey) add(rotatedBy, 'changed the network password');
    const comparison = {
      before,
      after: now,
      members,
      rotatedBy,
      displayNameOf: directory.displayNameOf,
    };
    const policies = findPolicyChanges(comparison);
    const kinds = [
      ['removals', findRemovals(comparison)],
      ['admissions', findAdmissions(comparison)],
      ['renamed hosts', findRenames(comparison)],
      ...POLICY_TYPES.map(
        (type) => [`${type} changes`, policies.filter((change) => change.type === type)] as const,
      ),
    ] as const;
    for (const [kind, changes] of kinds) {
      if (changes.length <= MAX_EVENTS_PER_KIND) {
        for (const { subject, text } of changes) add(subject, text);
        continue;
      }
      const authors = changes.map(({ author }) => directory.displayNameOf(author));
      const by = joinLabels(authors, MAX_NAMED);
      add(members.name, `learned of ${changes.length} ${kind} by ${by}`);
      this.#pausedUntilMs = env.clock.nowMs() + SUMMARY_PAUSE_MS;
    }
    return events;
  }
}

/**
 * Returns a unique ID for a certificate. The ID includes the peer name, because a compromised admin
 * host could certify the same key for several peer names.
 */
const identify = ({ name, keyId }: MemberSummary): string => `${name} ${keyId}`;

function readTrustState(members: NetworkMembership): TrustState {
  return {
    caKey: members.caKey,
    keys: new Map(members.list().map((key) => [identify(key), key])),
    revocations: new Map(members.store.revocations),
    policies: new Map(members.store.policies),
  };
}

interface TrustStateComparison extends Pick<MemberDirectory, 'displayNameOf'> {
  readonly before: TrustState;
  readonly after: TrustState;
  readonly members: NetworkMembership;
  /** The admin host that last rotated the password. Defaults to the local host if unknown. */
  readonly rotatedBy: PeerName;
}

function findAdmissions({
  before,
  after,
  members,
  rotatedBy,
  displayNameOf,
}: TrustStateComparison): MembershipChangeEvent[] {
  return [...after.keys.values()].flatMap((key) => {
    const { name, isAdmin, admittedBy } = key;
    const known = before.keys.get(identify(key));
    if (known === undefined) {
      const text =
        admittedBy === name && isAdmin
          ? 'became an admin by using the password'
          : `was admitted as ${isAdmin ? 'an admin' : 'a worker'} by ${displayNameOf(admittedBy)}`;
      return { subject: name, text, author: admittedBy };
    }
    // Do not report a promotion for the host that rotated the password. A rotation records every
    // host as a worker, and the rotating host then issues itself a new admin certificate.
    if (!isAdmin || known.isAdmin || name === rotatedBy) return [];
    const author = findPromoter(key, members);
    const text =
      author === name
        ? 'became an admin by using the password'
        : `was made an admin by ${displayNameOf(author)}`;
    return { subject: name, text, author };
  });
}

/** Returns the peer name of the host that granted the admin role to this member. */
function findPromoter({ name, publicKey }: MemberSummary, members: NetworkMembership): PeerName {
  const records = members.store.findCertificate(name, publicKey)?.records ?? [];
  const promotion = records
    .flatMap(({ entries }) => entries)
    .find((entry) => entry.type === 'certificate' && entry.name === name && entry.isAdmin);
  return promotion?.type === 'certificate' ? promotion.author : name;
}

function findRenames({
  before,
  after,
  members,
  rotatedBy,
}: TrustStateComparison): MembershipChangeEvent[] {
  return [...after.keys].flatMap(([id, { name, publicKey, hostName }]) => {
    const former = before.keys.get(id)?.hostName ?? hostName;
    if (former === hostName) return [];
    const author = members.store.findCertificate(name, publicKey)?.records.at(-1)?.author;
    return { subject: name, text: `was renamed from ${former}`, author: author ?? rotatedBy };
  });
}

function findRemovals({
  before,
  after,
  members,
  rotatedBy,
  displayNameOf,
}: TrustStateComparison): MembershipChangeEvent[] {
  const revoked = [...after.revocations.values()]
    .filter(({ keyId }) => !before.revocations.has(keyId))
    // A host that has just joined receives all earlier removals, but not the names of those hosts.
    .filter(({ name }) => before.keys.size > 1 || displayNameOf(name) !== formatPeerName(name))
    .map(({ name, reason, author }) => {
      if (reason === 'expired') return { subject: name, text: 'expired', author };
      const action = reason === 'removed' ? 'was removed' : 'had its old key revoked';
      return { subject: name, text: `${action} by ${displayNameOf(author)}`, author };
    });
  const unlisted = [...before.keys.values()]
    .filter((key) => !after.keys.has(identify(key)) && !after.revocations.has(key.keyId))
    .map(({ name, keyId, admittedBy }) => {
      // This host was offline for so long that the revocation has been discarded.
      if (before.caKey === after.caKey || members.store.expiredKeys.has(keyId)) {
        return { subject: name, text: 'expired', author: admittedBy };
      }
      const text = `lost its certificate when ${displayNameOf(rotatedBy)} changed the password`;
      return { subject: name, text, author: rotatedBy };
    });
  return [...revoked, ...unlisted];
}

function findPolicyChanges({
  before,
  after,
  rotatedBy,
  displayNameOf,
}: TrustStateComparison): (MembershipChangeEvent & Pick<PolicyEntry, 'type'>)[] {
  const describe = (entry: PolicyEntry, verb: string, author: PeerName, suffix = '') => {
    const text = `${verb} ${entry.type} ${formatPolicyText(entry, displayNameOf)}${suffix}`;
    return { type: entry.type, subject: author, text, author };
  };
  const changed = [...after.policies].flatMap(([key, entry]) => {
    const known = before.policies.get(key);
    // A password rotation resets all versions to zero, which does not count as a change. Any other
    // new version is reported, even if the entry was changed and then reverted in the meantime.
    const isChanged =
      entry.isActive !== (known?.isActive ?? false) ||
      (entry.version !== 0 && entry.version !== known?.version);
    const verb = POLICY_VERBS[entry.type][entry.isActive ? 'active' : 'inactive'];
    return isChanged ? describe(entry, verb, entry.author) : [];
  });
  // The grants of a join token disappear with the records of its last expired host.
  if (before.caKey === after.caKey) return changed;
  const dropped = [...before.policies]
    .filter(([key, entry]) => entry.isActive && !after.policies.has(key))
    .map(([, entry]) => describe(entry, 'dropped', rotatedBy, ' by changing the password'));
  return [...changed, ...dropped];
}

/**
 * Returns the reason why the other hosts refuse connections from this host. Returns null if this
 * host is connected to any peer, or if no peer has refused it. A removed host can forge such a
 * refusal, so the result may be shown but must not block a command.
 */
export const findNetworkRejectionReason = ({ connections }: Pick<MeshStatus, 'connections'>) =>
  explainNetworkRejection(
    connections.map(({ state, lastError }) => ({ state, errorCode: lastError?.code ?? null })),
  );

/**
 * Warns about peers that trust another CA key, as after concurrent rotations. Any host that has the
 * pre-shared key can cause this warning, so it names addresses, and its advice is conditional.
 */
export function findForkWarning({ connections }: Pick<MeshStatus, 'connections'>): Problem | null {
  const addresses = connections
    .filter(({ state, lastError }) => state !== 'established' && lastError?.code === 'other-ca')
    .map(({ address }) => parseTargetHost(address));
  if (addresses.length === 0) return null;
  const hosts = joinLabels(addresses.sort(), MAX_NAMED);
  return PASSWORD_FORKED.create(
    'membership',
    `another network password is in use at ${hosts}, for example because two admins changed it at the same time`,
    adviseMergingSides(hosts),
  );
}

/**
 * Returns the warnings that follow from the signed records. A peer cannot forge these.
 * @param hasNewName Whether this host has given up its peer name to another host.
 */
export function listMembershipWarnings(
  members: Pick<
    NetworkMembership,
    'name' | 'isAdmin' | 'status' | 'isEphemeral' | 'isPasswordExposed'
  >,
  { certifiedKeys, displayNameOf }: Pick<MemberDirectory, 'certifiedKeys' | 'displayNameOf'>,
  hasNewName = false,
): Problem[] {
  const former = {
    peer: formatPeerName(members.name),
    role: members.isAdmin ? 'admin' : 'worker',
  } as const;
  const localProblem = explainLocalMemberStatus(members, hasNewName ? undefined : former);
  if (localProblem !== null) return [localProblem];
  const warnings: Problem[] = [];
  const denied = certifiedKeys.filter(({ status }) => status === 'denied').map(({ name }) => name);
  if (denied.length > 0) {
    const hosts = joinLabels(denied.map(displayNameOf), MAX_NAMED);
    const peers = denied.slice(0, MAX_NAMED).map(formatPeerName);
    warnings.push(
      REMOVAL_INCOMPLETE.create(
        'membership/keys',
        `the admin that last changed the password had missed the removal of ${hosts}, so other hosts may still accept that key`,
        sh`run 'weave remove ${peers}' on an admin`,
      ),
    );
  }
  const unsupported = certifiedKeys.filter(({ status }) => status === 'unsupported');
  if (unsupported.length > 0) {
    const labels = unsupported.map(({ name }) => displayNameOf(name));
    warnings.push(
      CERTIFICATE_UNSUPPORTED.create(
        'membership',
        `refusing ${joinLabels(labels, MAX_NAMED)} because of a certificate restriction that this version cannot enforce`,
      ),
    );
  }
  if (members.isPasswordExposed) {
    warnings.push(
      REMOVAL_INCOMPLETE.create(
        'membership',
        'a host that was removed as a worker knows the network password and can rejoin',
      ),
    );
  }
  if (certifiedKeys.length > MEMBER_WARNING_COUNT) {
    warnings.push(
      MANY_MEMBERS.create(
        'membership',
        `the network has over ${MEMBER_WARNING_COUNT} members, and the limit is ${MAX_PEERS}`,
      ),
    );
  }
  return warnings;
}
