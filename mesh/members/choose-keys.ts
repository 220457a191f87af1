/** Decides which key is trusted when several members claim the same peer name. */
import type { PeerName } from '../../core/peer-name.js';
import type { MemberIdentity } from './member-identity.js';

export interface TrustedKeySelection {
  /** The trusted identity for each peer name. */
  readonly byName: Map<PeerName, MemberIdentity>;
  /**
   * Identities that are still trusted although another key for the same name has a higher
   * generation.
   */
  readonly challenged: readonly MemberIdentity[];
  /**
   * The highest generation of any other key that claims the local peer name, or -1 if there is
   * none.
   */
  readonly rivalTurn: number;
}

/**
 * Selects the trusted key for each peer name. The candidates are the key with the highest
 * generation and the currently trusted key, and the candidate that this host learned first wins. A
 * reinstalled host is therefore accepted eventually, but no member can take the name of a running
 * host by claiming a high generation.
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
