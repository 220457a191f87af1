/**
 * Removes the ephemeral hosts that have left or stayed absent, and discards their records later.
 * This is the runner of `ExpiryTracker`. It does nothing on a worker.
 */

import { OwnedFact } from '../../lib/core/facts.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import type { AuthenticatedHost } from '../../mesh/members/membership-types.ts';
import type { MemberContext } from './context.ts';
import { ExpiryTracker, type ObservedMember } from './expiry-tracker.ts';
import { FLEET_ABSENT, HOST_ISOLATED } from './problems.ts';

const MAX_NAMED = 3;

type Member = ObservedMember & AuthenticatedHost;

const isAlone = ({ members, mesh }: MemberContext): boolean =>
  !members.list().some(({ name }) => name !== members.name && mesh.canReach(name));

export class ExpiryService {
  readonly #context: MemberContext;
  readonly #isLinkUp: () => boolean;
  readonly #tracker = new ExpiryTracker();
  /** The ephemeral hosts, if all of them were missing at the latest poll. */
  #lostFleet: readonly Member[] = [];
  /** Whether the latest poll saw any ephemeral host. One more poll then forgets the last one. */
  readonly #isTracking = new OwnedFact(false);

  constructor(context: MemberContext, isLinkUp: () => boolean) {
    this.#isLinkUp = isLinkUp;
    this.#context = context;
    context.env.health.watch(() => this.#explainLostFleet());
  }

  get isNeeded(): boolean {
    const { members } = this.#context;
    if (this.#isTracking.value) return true;
    return members.isAdmin && members.list().some((key) => key.removeAfterSeconds !== null);
  }

  /** Call this about once a second while `isNeeded`. */
  poll(): void {
    const { env, members, mesh, ipam } = this.#context;
    const mayExpire = members.isAdmin && members.status === 'member';
    if (mayExpire) members.removeReturnedHosts();
    const observed = mayExpire ? this.#observeMembers() : [];
    this.#isTracking.value = observed.length > 0;
    const isOffline = observed.length > 0 && isAlone(this.#context) && !this.#isLinkUp();
    const decision = this.#tracker.handleView({ members: observed, isOffline }, env.clock.nowMs());
    this.#lostFleet = decision.missing.length === observed.length ? observed : [];
    if (!mayExpire) return;
    mesh.callRoll(decision.suspected.map(({ name }) => name));
    const expired = members.expire(decision.expired);
    for (const { name, presence } of expired) {
      env.log.info('ephemeral host expired', { peer: formatPeerName(name), presence });
    }
    if (expired.length === 0) return;
    members.discardExpiredRecords(new Set(ipam?.client.status().owners.map(({ peer }) => peer)));
  }

  #observeMembers(): Member[] {
    const { members, mesh } = this.#context;
    const presenceOf = (name: PeerName): Member['presence'] => {
      if (mesh.canReach(name)) return 'reachable';
      const state = mesh.peerState(name);
      // Only the host's own announcement counts. `weave rmpeer` outlasts the host's key, and would
      // make its next key expire before it could connect.
      if (state === 'left' && mesh.hasLeftPermanently(name)) return 'left';
      return state === 'stopped' ? 'stopped' : 'missing';
    };
    return members.list().flatMap(({ name, publicKey, keyId, removeAfterSeconds, status }) => {
      if (removeAfterSeconds === null || name === members.name) return [];
      // The route and the announcements for the name of a shadowed key belong to another host.
      const isShadowed = status === 'shadowed';
      return {
        name,
        publicKey,
        keyId,
        removeAfterMs: 1000 * removeAfterSeconds,
        presence: isShadowed ? 'missing' : presenceOf(name),
        silentForMs: isShadowed ? Number.POSITIVE_INFINITY : mesh.msSinceStateChange(name),
      };
    });
  }

  /** One absent ephemeral host is routine, but the loss of all of them suggests an outage. */
  #explainLostFleet(): Problem | null {
    if (this.#lostFleet.length < 2) return null;
    const { hostNames } = this.#context.members;
    const labels = this.#lostFleet.map(({ name }) => hostNames.labelOf(name));
    const text = `all ephemeral hosts are absent (${joinLabels(labels, MAX_NAMED)})`;
    return isAlone(this.#context)
      ? HOST_ISOLATED.create(
          'membership',
          `this host has lost all other hosts, and ${text}`,
          FLEET_ABSENT.advice,
        )
      : FLEET_ABSENT.create('membership', text);
  }
}

/**
 * Returns a fault if this host's underlay link is down and it reaches no other member. Hosts that
 * are ephemeral or stopped are not faults themselves, so nothing else would report this.
 */
export function findLinkFault(context: MemberContext, isLinkUp: () => boolean): Problem | null {
  if (!isAlone(context)) return null;
  const { members, mesh } = context;
  const others = members.list().filter(({ name }) => name !== members.name);
  if (others.every(({ name }) => mesh.hasLeftPermanently(name)) || isLinkUp()) return null;
  return HOST_ISOLATED.create(
    'underlay',
    "this host's own link is down, so it cannot reach the other hosts",
  );
}
