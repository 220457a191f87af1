/** Decides which key is trusted when several members claim the same peer name. */
import type { PeerName } from '../../core/peer-name.js';
import type { MemberIdentity } from './member-identity.js';

export interface TrustedKeySelection {
  /** The trusted identity for each peer name. */
  readonly byName: Map<PeerName, MemberIdentity>;
  /**
   * Trusted identities whose peer name is also claimed by another key with a higher generation
   * number. They remain trusted for now.
   */
  readonly challenged: readonly MemberIdentity[];
  /**
   * The highest generation number among the other keys that claim this host's peer name, or -1 if
   * no other key claims the name.
   */
  readonly rivalTurn: number;
}

/**
 * Selects which key to trust for each peer name, since several keys may claim the same name.
 *
 * There are at most two candidates: the currently trusted key, and the key with the highest
 * generation number. The candidate that this host learned first wins. A member therefore cannot
 * take a running host's name just by claiming a high generation. A reinstalled host is accepted
 * once its old key has been dropped from `currentKeys`.
 * @param members All member identities by host ID, in the order in which they were learned.
 * @param currentKeys The currently trusted identity for each peer name.
 */
export function selectTrustedKeys(
  members: ReadonlyMap<string, MemberIdentity>,
  self: MemberIdentity,
  currentKeys: ReadonlyMap<PeerName, MemberIdentity>,
): TrustedKeySelection {
  const highest = new Map<PeerName, MemberIdentity>();
  let rivalTurn = -1;
  for (const identity of members.values()) {
    const other = highest.get(identity.name);
    if (other === undefined || identity.turn > other.turn) highest.set(identity.name, identity);
    const isRival = identity.name === self.name && identity.id !== self.id;
    if (isRival) rivalTurn = Math.max(rivalTurn, identity.turn);
  }
  const byName = new Map<PeerName, MemberIdentity>();
  const localIdentity = members.get(self.id);
  if (localIdentity !== undefined) byName.set(localIdentity.name, localIdentity);
  for (const identity of members.values()) {
    const isCurrentKey = currentKeys.get(identity.name)?.id === identity.id;
    if (byName.has(identity.name) || !(isCurrentKey || highest.get(identity.name) === identity))
      continue;
    byName.set(identity.name, identity);
  }
  const isOutranked = ({ name, turn }: MemberIdentity): boolean =>
    (highest.get(name)?.turn ?? 0) > turn;
  return { byName, challenged: [...byName.values()].filter(isOutranked), rivalTurn };
}
