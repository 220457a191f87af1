/**
 * Removes the ephemeral hosts that have left or stayed absent, and discards their records later.
 * This is the runner of `ExpiryTracker`. It does nothing on a worker.
 */

import type { LivenessReply } from '../../lib/api/peer-liveness-endpoint.js';
import type { Env } from '../../lib/core/env.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import type { Problem } from '../../lib/core/problem.js';
import { joinLabels } from '../../lib/core/truncate-and-escape.js';
import type { AuthenticatedHost } from '../../mesh/members/membership-types.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { Mesh } from '../../mesh/mesh.js';
import {
  type ExpiryDecision,
  ExpiryTracker,
  type HoldReason,
  type ObservedMember,
} from './expiry-tracker.js';
import { EXPIRY_PAUSED, HOST_ISOLATED } from './problems.js';

const MAX_NAMED = 3;

const HOLD_EXPLANATIONS: Readonly<Record<HoldReason, { cause: string; advice: string }>> = {
  'link-down': {
    cause: "this host's own link is down",
    advice: HOST_ISOLATED.advice,
  },
  'admin-missing': {
    cause: 'another admin vanished at the same time and may still reach them',
    advice:
      "restore the connection to that admin; if it is permanently gone, run 'weave remove HOST' for it",
  },
  minority: {
    cause: 'several hosts vanished at the same time, so this host may be the one that is cut off',
    advice: EXPIRY_PAUSED.advice,
  },
  isolated: {
    cause: 'this host has lost all other hosts, so it may be the one that is cut off',
    advice: EXPIRY_PAUSED.advice,
  },
};

export interface ExpiryServiceDeps {
  readonly env: Pick<Env, 'clock' | 'health' | 'log'>;
  readonly members: NetworkMembership;
  readonly mesh: Pick<Mesh, 'canReach' | 'peerState' | 'hasLeftPermanently' | 'silentPeers'>;
  readonly isLinkUp: () => boolean;
  readonly checkLiveness: () => Promise<LivenessReply>;
  /** Returns the hosts that own address ranges. */
  readonly rangeOwners: () => ReadonlySet<PeerName>;
}

type Member = ObservedMember & AuthenticatedHost;

export class ExpiryService {
  readonly #deps: ExpiryServiceDeps;
  readonly #tracker = new ExpiryTracker();
  #allRepliedAtMs = Number.NEGATIVE_INFINITY;
  #isChecking = false;
  /** The absent hosts that the latest poll kept. */
  #held: ExpiryDecision<Member>['held'] = [];

  constructor(deps: ExpiryServiceDeps) {
    this.#deps = deps;
    deps.env.health.watch(() => this.#explainHolds());
  }

  /** Call this about once a second. */
  poll(): void {
    const { env, members, isLinkUp, rangeOwners } = this.#deps;
    this.#held = [];
    if (!members.isAdmin || members.status !== 'member') return;
    members.removeReturnedHosts();
    const observed = this.#observeMembers();
    const hasEphemeral = observed.some(({ removeAfterMs }) => removeAfterMs !== null);
    const decision = this.#tracker.handleView(
      {
        members: observed,
        isLinkUp: !hasEphemeral || isLinkUp(),
        allRepliedAtMs: this.#allRepliedAtMs,
      },
      env.clock.nowMs(),
    );
    this.#held = decision.held;
    if (decision.needsLivenessCheck) void this.#checkLiveness();
    const expired = members.expire(decision.expired);
    for (const { name, presence } of expired) {
      env.log.info('ephemeral host expired', { peer: formatPeerName(name), presence });
    }
    if (expired.length > 0) members.discardExpiredRecords(rangeOwners());
  }

  #observeMembers(): Member[] {
    const { members, mesh } = this.#deps;
    const silent = mesh.silentPeers();
    const presenceOf = (name: PeerName): Member['presence'] => {
      if (mesh.canReach(name)) return silent.has(name) ? 'silent' : 'reachable';
      const state = mesh.peerState(name);
      // Only the host's own announcement counts. `weave rmpeer` outlasts the host's key, and would
      // make its next key expire before it could connect.
      if (state === 'left' && mesh.hasLeftPermanently(name)) return 'left';
      return state === 'stopped' ? 'stopped' : 'missing';
    };
    return members
      .list()
      .filter(({ name }) => name !== members.name)
      .map(({ name, publicKey, keyId, isAdmin, admittedBy, removeAfterSeconds, status }) => ({
        name,
        publicKey,
        keyId,
        isAdmin,
        removeAfterMs: removeAfterSeconds === null ? null : 1000 * removeAfterSeconds,
        isAdmittedHere: admittedBy === members.name,
        // A route to the name of a shadowed key leads to another host.
        presence: status === 'shadowed' ? 'missing' : presenceOf(name),
      }));
  }

  async #checkLiveness(): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    const startedAtMs = this.#deps.env.clock.nowMs();
    // If the check fails, the tracker waits for the sessions to time out instead.
    const reply = await this.#deps.checkLiveness().catch(() => null);
    if (reply?.silent.length === 0) this.#allRepliedAtMs = startedAtMs;
    this.#isChecking = false;
  }

  #explainHolds(): Problem[] {
    const { hostNames } = this.#deps.members;
    return Object.entries(HOLD_EXPLANATIONS).flatMap(([code, { cause, advice }]) => {
      const labels = this.#held
        .filter(({ reason }) => reason === code)
        .map(({ member: { name } }) => hostNames.nameOf(name) ?? formatPeerName(name));
      if (labels.length === 0) return [];
      const text = `not removing absent ephemeral hosts (${joinLabels(labels, MAX_NAMED)}), because ${cause}`;
      const kind = code === 'isolated' ? HOST_ISOLATED : EXPIRY_PAUSED;
      return kind.create(`membership/${code}`, text, advice);
    });
  }
}
