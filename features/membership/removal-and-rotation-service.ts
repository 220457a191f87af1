/**
 * Implements `weave remove` and `weave password rotate`. Removing workers revokes their keys.
 * Removing an admin or a Weave Net 2 host rotates the password, because such a host knows it.
 *
 * The CLI first asks for a preview, and then confirms that preview by its ID. A rotation keeps only
 * what the preview listed, so a stolen admin gains nothing by adding entries in between.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { LRUCache } from 'lru-cache';
import type {} from '../../ipam/allocator-types.ts';
import type {
  ChangeMembersReply,
  ChangeMembersRequest,
  ListedHost,
  MembersChangePreview,
  MembersChangeResult,
} from '../../lib/api/membership-endpoints.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { formatProblem } from '../../lib/core/problem.ts';
import type { RangeOwnerStatus } from '../../lib/core/protocol-status.ts';
import { sh } from '../../lib/core/shell.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import { explainLocalMemberStatus } from '../../lib/health/connection-problems.ts';
import { formatFullGrantKey } from '../../mesh/members/grants.ts';
import type { MemberSummary, PolicySummary } from '../../mesh/members/membership-types.ts';
import {
  formatEntryId,
  type KeptTrustEntries,
  listUnreachable,
  type MemberChangeContext,
  type MemberChangeIntent,
  type MemberChangePlan,
  planChange,
} from './member-change-plan.ts';
import { MAX_NAMED_ADMINS } from './member-directory.ts';

const POLL_MS = 50;
/** How long to wait for the neighbours to confirm a change. They normally need one RTT. */
const CONFIRMATION_TIMEOUT_MS = 5_000;
/** How long to wait for IPAM to release the addresses of removed hosts, so as to report them. */
const RELEASE_TIMEOUT_MS = 5_000;
/** Maximum number of previews that can await confirmation. The oldest one is discarded. */
const MAX_PREVIEWS = 8;

/** How a rotation treats this host's own certificate. */
interface OwnCertificateChange {
  /** Whether `--force` was given, which lifts the certificate's unknown restrictions. */
  readonly force: boolean;
  /** The host name at the time of the preview, or null to keep the current one. */
  readonly hostName: string | null;
}

/** What the preview of a rotation showed. Both fields are null if it showed no rotation. */
interface Preview {
  readonly kept: KeptTrustEntries | null;
  /** This host's name, because `kept` lists only the other hosts. */
  readonly hostName: string | null;
}

const NO_PREVIEW: Preview = { kept: null, hostName: null };
const PLAIN_ROTATION = {
  mustRotate: true,
  cutoffMs: Number.POSITIVE_INFINITY,
  approvedEntries: null,
} as const;

export class RemovalAndRotationService {
  readonly #context: MemberChangeContext;
  /** The pending previews, by ID. */
  readonly #previews = new LRUCache<string, Preview>({
    max: MAX_PREVIEWS,
  });

  constructor(context: MemberChangeContext) {
    this.#context = context;
  }

  /**
   * Previews or performs a removal or a password rotation.
   * @throws {RequestError} With code `not-admin` on a worker, `not-member` if this host is not a
   *   member, `member-invalid` or `member-is-node` if a host cannot be removed, or
   *   `preview-expired` if the preview ID is unknown.
   */
  async changeMembers(request: ChangeMembersRequest): Promise<ChangeMembersReply> {
    const { members } = this.#context;
    const { force = false, since, dryRun = false, previewId, keepToken } = request;
    const peersToRemove = new Set(request.remove.map(parseName));
    if (!force) this.#context.authority.assertAdmin();
    // Another admin can influence these checks, so they must not block a confirmed change.
    if (previewId === undefined) this.#validate(peersToRemove, force);
    const { kept: approvedEntries, hostName } =
      previewId === undefined ? NO_PREVIEW : this.#takePreview(previewId);
    const mustRotate =
      peersToRemove.size === 0 ||
      since !== undefined ||
      approvedEntries !== null ||
      !members.isAdmin;
    const cutoffMs = since === undefined ? Number.POSITIVE_INFINITY : Date.parse(since);
    const intent = { peersToRemove, mustRotate, cutoffMs, approvedEntries, keepToken };
    const plan = this.#planRepeat(intent) ?? planChange(intent, this.#context);
    if (keepToken === true && plan.summary.rotation !== null) {
      const text =
        'nothing was changed, because this removal changes the password, which revokes all join tokens; omit --keep-token';
      throw new RequestError('member-invalid', text, 409);
    }
    const isRotationUnconfirmed =
      previewId !== undefined && approvedEntries === null && plan.summary.rotation !== null;
    return dryRun || isRotationUnconfirmed
      ? this.#preview(plan)
      : await this.#apply(plan, peersToRemove, { force, hostName });
  }

  /**
   * Rotates to a password from `generatePassword` that is already in the Kubernetes Secret, and
   * removes the given peers. On a worker, the rotation has no link to the former CA key.
   * @throws If the new state cannot be saved. Nothing has changed in that case.
   */
  rotateTo(password: string, removedPeers: readonly string[]): void {
    const peersToRemove = new Set(removedPeers.map(parseName));
    this.#rotate(planChange({ ...PLAIN_ROTATION, peersToRemove }, this.#context), password);
  }

  /**
   * Rotates the password, and leaves the grant `*` of the founder out of the snapshot.
   * @throws If the new state cannot be saved. Nothing has changed in that case.
   */
  demoteFounder(founder: MemberSummary): void {
    const plan = planChange({ ...PLAIN_ROTATION, peersToRemove: new Set() }, this.#context);
    const keptEntries = new Map(plan.keptEntries);
    keptEntries.delete(formatFullGrantKey(founder));
    const password = this.#context.members.generatePassword();
    this.#rotate({ ...plan, keptEntries, founder: founder.name }, password);
  }

  /**
   * Returns the plan for hosts that were already removed, or null if they were not. Such a plan
   * never changes the password, although `--since` or an earlier preview asks for that.
   * @throws {RequestError} With code `member-invalid` if `--since` still has entries to drop.
   */
  #planRepeat(intent: MemberChangeIntent): MemberChangePlan | null {
    const { peersToRemove, cutoffMs, approvedEntries } = intent;
    if (peersToRemove.size === 0 || !this.#context.members.isAdmin) return null;
    // A stolen admin must not be able to cancel a confirmed `--since` by removing the hosts first.
    if (approvedEntries !== null && Number.isFinite(cutoffMs)) return null;
    const unforced = {
      mustRotate: false,
      cutoffMs: Number.POSITIVE_INFINITY,
      approvedEntries: null,
    };
    const plan = planChange({ ...intent, ...unforced }, this.#context);
    if (!plan.isRepeat) return null;
    if (!planChange(intent, this.#context).summary.rotation?.tooNew.length) return plan;
    const text =
      "nothing was changed, because those hosts were already removed; to drop the entries that are newer than the --since time, run 'weave password rotate' with that option";
    throw new RequestError('member-invalid', text, 409);
  }

  #validate(remove: ReadonlySet<PeerName>, force: boolean): void {
    const { members, kubernetes } = this.#context;
    if (remove.has(members.name)) {
      const text =
        "a host cannot remove itself; run this command on another admin, or run 'weave reset' on this host";
      throw new RequestError('member-invalid', text, 409);
    }
    for (const name of remove) {
      // A removed node would read the new password from the Kubernetes Secret and rejoin.
      const node = kubernetes?.nodeOf(formatPeerName(name)) ?? null;
      if (node === null) continue;
      const text = `${node} is a node of this cluster and would rejoin within seconds; run '${sh`kubectl delete node ${node}`}' instead, which removes it from the network a minute later`;
      throw new RequestError('member-is-node', text, 409);
    }
    const problem = force ? null : explainLocalMemberStatus(members);
    if (problem === null) return;
    const text = `${formatProblem(problem)}. To make the change on this host anyway, add --force`;
    throw new RequestError('not-member', text, 409);
  }

  #preview({ summary, keptEntries }: MemberChangePlan): MembersChangePreview {
    const previewId = this.#context.env.random.bytes(8).toHex();
    const { hostNames, name } = this.#context.members;
    this.#previews.set(
      previewId,
      summary.rotation === null
        ? NO_PREVIEW
        : { kept: keptEntries, hostName: hostNames.nameOf(name) },
    );
    return { ...summary, isApplied: false, previewId };
  }

  #takePreview(previewId: string): Preview {
    const preview = this.#previews.get(previewId);
    this.#previews.delete(previewId);
    if (preview !== undefined) return preview;
    const text =
      'nothing was changed, because the router no longer has the preview of this change; run the command again';
    throw new RequestError('preview-expired', text, 409);
  }

  /** Makes the change. Call this in the same turn of the event loop as `planChange`. */
  async #apply(
    plan: MemberChangePlan,
    requested: ReadonlySet<PeerName>,
    own: OwnCertificateChange,
  ): Promise<MembersChangeResult> {
    const { members, membershipStore, mesh, kubernetes } = this.#context;
    const { summary, removedNames, remainingHosts } = plan;
    const removed = new Set([...removedNames, ...requested]);
    const addresses = countAddresses(this.#listOwners(removed));
    const changed = !plan.isRepeat || plan.tokenIds.length > 0;
    let saved: Pick<MembersChangeResult, 'passwordFile' | 'password'>;
    if (summary.rotation === null) {
      members.removeWorkers(removedNames, plan.tokenIds);
      // A repeated removal changes nothing, but must not succeed before the first one is saved.
      membershipStore.handleMembershipChanged();
      saved = { passwordFile: null, password: null };
    } else {
      const password = members.generatePassword();
      const secret =
        kubernetes &&
        (await kubernetes.storeNewPassword(password, removedNames.map(formatPeerName)));
      this.#rotate(plan, password, own);
      const passwordFile = secret ?? membershipStore.passwordFile;
      saved = { passwordFile, password: passwordFile === null ? password : null };
    }
    this.#context.onRemoved?.();
    // After a forced rotation, this host is alone.
    const isAlone = summary.rotation?.isNewCa === true;
    const confirmations = isAlone || !changed ? 0 : await this.#awaitConfirmations(remainingHosts);
    const pending = await this.#awaitRelease(removed);
    const unreachable = listUnreachable(remainingHosts, mesh);
    return {
      ...summary,
      ...saved,
      isApplied: true,
      changed,
      unreachable,
      members: remainingHosts.size + 1,
      confirmations,
      addresses: Math.max(0, addresses - countAddresses(pending)),
      faults: pending.map((owner) => this.#explainPendingRelease(owner, unreachable)),
    };
  }

  #rotate(
    plan: MemberChangePlan & { readonly founder?: PeerName },
    password: string,
    own?: OwnCertificateChange,
  ): void {
    const { keptEntries: kept, removedLegacyPeers, founder } = plan;
    const { members, membershipStore } = this.#context;
    const keeps = (entry: MemberSummary | PolicySummary): boolean => kept.has(formatEntryId(entry));
    const hostNameOf = (member: MemberSummary): string | null => {
      if (member.name === members.name) return own?.hostName ?? null;
      const listed = kept.get(formatEntryId(member));
      return listed?.type === 'host' ? (listed.hostName ?? null) : null;
    };
    membershipStore.commitRotation(
      members.prepareRotation({
        keepsMember: keeps,
        keepsPolicy: keeps,
        hostNameOf,
        removedLegacyPeers,
        founder,
        resetsOwnCertificate: own?.force === true,
        password,
      }),
    );
  }

  /** Waits for the remaining neighbours to confirm the change, and returns how many have. */
  async #awaitConfirmations(remaining: MemberChangePlan['remainingHosts']): Promise<number> {
    const { mesh, runner, env } = this.#context;
    const neighbours = runner
      .status()
      .connections.flatMap(({ peer, state }) =>
        peer !== null && (state === 'established' || state === 'pending') ? [peer.name] : [],
      )
      .filter((name) => remaining.has(name));
    for (const untilMs = env.clock.nowMs() + CONFIRMATION_TIMEOUT_MS; ; await sleep(POLL_MS)) {
      const confirmed = new Set(
        mesh.membershipConfirmations().filter((name) => remaining.has(name)),
      );
      const isComplete = neighbours.every((name) => confirmed.has(name) || !mesh.canReach(name));
      if (isComplete || env.clock.nowMs() >= untilMs) return confirmed.size;
    }
  }

  /** Returns the ring's owners among the given hosts. */
  #listOwners(names: ReadonlySet<PeerName>): readonly RangeOwnerStatus[] {
    return (this.#context.ipam?.client.status().owners ?? []).filter(({ peer }) => names.has(peer));
  }

  /** Waits for IPAM to release the ranges of revoked hosts, and returns those that remain. */
  async #awaitRelease(names: ReadonlySet<PeerName>): Promise<readonly RangeOwnerStatus[]> {
    const { clock } = this.#context.env;
    for (const untilMs = clock.nowMs() + RELEASE_TIMEOUT_MS; ; await sleep(POLL_MS)) {
      const owners = this.#listOwners(names);
      if (owners.length === 0 || clock.nowMs() >= untilMs) return owners;
    }
  }

  #explainPendingRelease({ peer }: RangeOwnerStatus, unreachable: readonly ListedHost[]): string {
    const subject = `the addresses of ${formatPeerName(peer)} will be released`;
    const admins = unreachable.filter((host) => {
      return this.#context.members.hasAdminCertificate(parsePeerName(host.peer));
    });
    if (admins.length === 0) return `${subject} once the other hosts have replied`;
    const labels = joinLabels(
      admins.map(({ label }) => label),
      MAX_NAMED_ADMINS,
    );
    return `${subject} once more admins are reachable (${labels}); remove any that are permanently gone with 'weave remove'`;
  }
}

const countAddresses = (owners: readonly RangeOwnerStatus[]): number =>
  owners.reduce((sum, { addresses }) => sum + addresses, 0);

function parseName(text: string): PeerName {
  try {
    return parsePeerName(text);
  } catch (error) {
    throw new RequestError('member-invalid', errorText(error));
  }
}
