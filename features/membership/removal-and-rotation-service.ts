/**
 * Implements `weave remove` and `weave password rotate`. Removing workers revokes their keys.
 * Removing an admin or a Weave Net 2 host rotates the password, because such a host knows it.
 *
 * The CLI first asks for a preview, and then confirms that preview by its ID. A rotation keeps only
 * what the preview listed, so a stolen admin gains nothing by adding entries in between.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { LRUCache } from 'lru-cache';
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
import { formatEntryId, type MemberOrPolicy } from '../../mesh/members/member-change.ts';
import type { MemberSummary } from '../../mesh/members/membership-types.ts';
import {
  type ChangeIntent,
  type KeptTrustEntries,
  listUnreachable,
  type MemberChangeContext,
  type MemberChangePlan,
  planChange,
} from './member-change-plan.ts';

const POLL_MS = 50;
/** How long to wait for the neighbours to confirm a change. They normally need one RTT. */
const CONFIRMATION_TIMEOUT_MS = 5_000;
/** How long to wait for IPAM to release the addresses of removed hosts, so as to report them. */
const RELEASE_TIMEOUT_MS = 5_000;
/** Maximum number of previews that can await confirmation. The oldest one is discarded. */
const MAX_PREVIEWS = 8;
const MAX_NAMED_ADMINS = 5;

/** What the operator has seen in a preview, and agreed to. */
type Approval =
  | { readonly kind: 'no-preview' }
  | { readonly kind: 'removal' }
  | {
      readonly kind: 'rotation';
      readonly kept: KeptTrustEntries;
      /** This host's name in the preview, because `kept` lists only the other hosts. */
      readonly hostName: string | null;
    };

function decideRotation(
  { remove, since }: ChangeMembersRequest,
  approval: Approval,
  isAdmin: boolean,
): ChangeIntent['rotation'] {
  const cutoffMs = since === undefined ? Infinity : Date.parse(since);
  if (approval.kind === 'rotation') return { kind: 'confirmed', cutoffMs, approved: approval.kept };
  const isPlainRemoval = remove.length > 0 && since === undefined && isAdmin;
  return isPlainRemoval ? { kind: 'if-needed' } : { kind: 'required', cutoffMs };
}

function decideStep({ dryRun }: ChangeMembersRequest, approval: Approval, plan: MemberChangePlan) {
  if (dryRun === true) return 'preview';
  if (plan.summary.rotation === null) return 'revoke-keys';
  // A removal that has come to need a rotation since its preview must be confirmed again.
  return approval.kind === 'removal' ? 'preview' : 'rotate';
}

type SavedPassword = Pick<MembersChangeResult, 'passwordFile' | 'password'>;

export class RemovalAndRotationService {
  readonly #context: MemberChangeContext;
  /** The pending previews, by ID. */
  readonly #previews = new LRUCache<string, Approval>({ max: MAX_PREVIEWS });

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
    const { members, authority } = this.#context;
    const { force = false, previewId, keepToken } = request;
    const peersToRemove = new Set(request.remove.map(parseName));
    if (!force) authority.assertAdmin();
    const approval = this.#takeApproval(previewId);
    // Another admin can influence these checks, so they must not block a confirmed change.
    if (approval.kind === 'no-preview') this.#validate(peersToRemove, force);
    const rotation = decideRotation(request, approval, members.isAdmin);
    const intent = { peersToRemove, rotation, keepToken };
    const plan = this.#planRepeat(intent) ?? planChange(intent, this.#context);
    if (keepToken === true && plan.summary.rotation !== null) {
      const text =
        'nothing was changed, because this removal changes the password, which revokes all join tokens; omit --keep-token';
      throw new RequestError('member-invalid', text, 409);
    }
    const step = decideStep(request, approval, plan);
    if (step === 'preview') return this.#preview(plan);
    const removed = new Set([...plan.removedNames, ...peersToRemove]);
    const addresses = countAddresses(this.#listOwners(removed));
    // The change is made in the same turn of the event loop as its plan, except on Kubernetes.
    const saved =
      step === 'rotate' ? await this.#rotate(plan, approval, force) : this.#revokeKeys(plan);
    return { ...(await this.#awaitResult(plan, removed, addresses)), ...saved };
  }

  /**
   * Returns the plan for hosts that were already removed, or null if they were not. Such a plan
   * never changes the password, although `--since` or an earlier preview asks for that.
   * @throws {RequestError} With code `member-invalid` if `--since` still has entries to drop.
   */
  #planRepeat(intent: ChangeIntent): MemberChangePlan | null {
    const { peersToRemove, rotation } = intent;
    if (peersToRemove.size === 0 || !this.#context.members.isAdmin) return null;
    // A stolen admin must not be able to cancel a confirmed `--since` by removing the hosts first.
    if (rotation.kind === 'confirmed' && Number.isFinite(rotation.cutoffMs)) return null;
    const plan = planChange({ ...intent, rotation: { kind: 'if-needed' } }, this.#context);
    if (!plan.isRepeat) return null;
    if (!planChange(intent, this.#context).summary.rotation?.tooNew.length) return plan;
    const text =
      "nothing was changed, because those hosts were already removed; to drop the entries that are newer than the --since time, run 'weave password rotate' with that option";
    throw new RequestError('member-invalid', text, 409);
  }

  #validate(remove: ReadonlySet<PeerName>, force: boolean): void {
    const { members, facts } = this.#context;
    if (remove.has(members.name)) {
      const text =
        "a host cannot remove itself; run this command on another admin, or run 'weave reset' on this host";
      throw new RequestError('member-invalid', text, 409);
    }
    for (const name of remove) {
      // A removed node would read the new password from the Kubernetes Secret and rejoin.
      const node = facts.nodeNames.value.get(formatPeerName(name));
      if (node === undefined) continue;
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
        ? { kind: 'removal' }
        : { kind: 'rotation', kept: keptEntries, hostName: hostNames.nameOf(name) },
    );
    return { ...summary, isApplied: false, previewId };
  }

  #takeApproval(previewId: string | undefined): Approval {
    if (previewId === undefined) return { kind: 'no-preview' };
    const preview = this.#previews.get(previewId);
    this.#previews.delete(previewId);
    if (preview !== undefined) return preview;
    const text =
      'nothing was changed, because the router no longer has the preview of this change; run the command again';
    throw new RequestError('preview-expired', text, 409);
  }

  #revokeKeys({ removedNames, tokenIds }: MemberChangePlan): SavedPassword {
    const { members, membershipStore } = this.#context;
    members.removeWorkers(removedNames, tokenIds);
    // A repeated removal changes nothing, but must not succeed before the first one is saved.
    membershipStore.handleMembershipChanged();
    return { passwordFile: null, password: null };
  }

  /** @param force Whether to lift the unknown restrictions of this host's certificate. */
  async #rotate(
    plan: MemberChangePlan,
    approval: Approval,
    force: boolean,
  ): Promise<SavedPassword> {
    const { keptEntries: kept, removedNames, removedLegacyPeers } = plan;
    const { members, membershipStore, passwordStorage } = this.#context;
    const { storeInCluster } = passwordStorage;
    const password = members.generatePassword();
    const secret =
      storeInCluster && (await storeInCluster(password, removedNames.map(formatPeerName)));
    const keeps = (entry: MemberOrPolicy): boolean => kept.has(formatEntryId(entry));
    const hostNameOf = (member: MemberSummary): string | null => {
      if (member.name === members.name)
        return approval.kind === 'rotation' ? approval.hostName : null;
      const listed = kept.get(formatEntryId(member));
      return listed?.type === 'host' ? (listed.hostName ?? null) : null;
    };
    passwordStorage.commitRotation(
      members.prepareRotation({
        keepsMember: keeps,
        keepsPolicy: keeps,
        hostNameOf,
        removedLegacyPeers,
        resetsOwnCertificate: force,
        password,
      }),
    );
    const passwordFile = secret ?? membershipStore.passwordFile;
    return { passwordFile, password: passwordFile === null ? password : null };
  }

  /**
   * Waits for the effects of a change that has been made, and describes them.
   * @param addresses The number of addresses that the removed hosts owned before the change.
   */
  async #awaitResult(
    { summary, remainingHosts, isRepeat, tokenIds }: MemberChangePlan,
    removed: ReadonlySet<PeerName>,
    addresses: number,
  ): Promise<Omit<MembersChangeResult, keyof SavedPassword>> {
    const changed = !isRepeat || tokenIds.length > 0;
    // After a forced rotation, this host is alone.
    const isAlone = summary.rotation?.isNewCa === true;
    const confirmations = isAlone || !changed ? 0 : await this.#awaitConfirmations(remainingHosts);
    const pending = await this.#awaitRelease(removed);
    const unreachable = listUnreachable(remainingHosts, this.#context.mesh);
    return {
      ...summary,
      isApplied: true,
      changed,
      unreachable,
      members: remainingHosts.size + 1,
      confirmations,
      addresses: Math.max(0, addresses - countAddresses(pending)),
      faults: pending.map((owner) => this.#explainPendingRelease(owner, unreachable)),
    };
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
