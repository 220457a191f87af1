/**
 * Builds the snapshot with which a password rotation replaces all trust records. It uses only the
 * current records. The denylist is local and has no part in it.
 */
import { equalBytes } from '../../lib/core/bytes.ts';
import type { HostKey } from '../../lib/core/crypto/host-key.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { holderOfGrant, hostHolder, listNamedHolders } from './grants.ts';
import type { PolicySummary, RotationOptions } from './membership-types.ts';
import type { MembershipView } from './membership-view.ts';
import { MAX_POLICIES } from './policy-limits.ts';
import type { TrustEntryFactory } from './trust-entry-factory.ts';
import {
  type CaKeyLink,
  computeHostKeyId,
  type KeyRevocation,
  type TrustEntry,
} from './trust-record.ts';
import { type CertifiedHostKey, MAX_CA_KEY_LINKS } from './trust-store.ts';

/**
 * Maximum number of revocations in a snapshot. Keys that were revoked earlier are still refused,
 * because the snapshot has no certificate for them.
 */
const MAX_SNAPSHOT_REVOCATIONS = 10_000;

/** The membership of the host that rotates the password. */
interface Rotator extends MembershipView {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  activePolicies(): PolicySummary[];
}

/** @param link The current CA key's signature of the next one, or null on a worker. */
export function buildSnapshot(
  members: Rotator,
  factory: TrustEntryFactory,
  link: CaKeyLink | null,
  options: RotationOptions,
): TrustEntry[] {
  const { keepsMember = () => true, keepsPolicy = () => true } = options;
  const kept: CertifiedHostKey[] = [];
  const rejected: KeyRevocation[] = [];
  for (const name of members.store.certificates.keys()) {
    const keys = members.store.unrevokedKeysOf(name);
    // A stolen admin can take over any name by certifying a lower key for it. The key to keep is
    // therefore not always the one that currently holds the name.
    const isLocal = name === members.name;
    const chosen = keys.find((key, rank) =>
      isLocal
        ? equalBytes(key.publicKey, members.hostKey.publicKey)
        : keepsMember(members.summarise(key, rank)),
    );
    if (chosen !== undefined) kept.push(chosen);
    const passedOver = chosen === undefined ? keys : keys.slice(0, keys.indexOf(chosen));
    // Avoid `push(...keys)`, because a stolen admin can certify enough keys to overflow the stack.
    for (const key of passedOver)
      rejected.push(factory.revoke(key, isLocal ? 'replaced' : 'removed'));
  }
  // A revocation applies to a key under every name. A stolen admin can certify an honest host's
  // key under a second name, and dropping that name must not revoke the honest host.
  const keptKeyIds = new Set([
    computeHostKeyId(members.hostKey.publicKey),
    ...kept.map(({ keyId }) => keyId),
  ]);
  const revocations = [
    ...members.revocations(),
    ...rejected.filter(({ keyId }) => !keptKeyIds.has(keyId)),
    ...(options.removedLegacyPeers ?? []).map((name) => factory.revokeKeyless(name, 'removed')),
  ];
  const policies = members.activePolicies().filter(keepsPolicy);
  const entries = policies
    .filter(({ isImplied }) => !isImplied)
    .sort((a, b) => a.firstSeenMs - b.firstSeenMs)
    .slice(0, MAX_POLICIES);
  const holders = new Set(entries.flatMap(listNamedHolders));
  const implied = new Set(policies.filter(({ isImplied }) => isImplied).map(holderOfGrant));
  const certificates = kept.map((key) => ({
    ...toSnapshotCertificate(key, members, factory.nameTimeMs(), options),
    // This host needs the flag too, because its admin certificate may arrive after the snapshot.
    wasAdmin: key.name === members.name || implied.has(hostHolder(key)),
    // A grant or a publication may name the first key.
    ...(holders.has(hostHolder(key)) && { ephemeral: key.ephemeral }),
  }));
  // Only a stolen admin can exceed these limits. The oldest members and rules are then kept.
  return [
    ...[...members.store.validLinks(), ...(link === null ? [] : [link])].slice(-MAX_CA_KEY_LINKS),
    ...certificates.slice(0, MAX_PEERS),
    ...revocations.slice(-MAX_SNAPSHOT_REVOCATIONS),
    ...entries.map((policy) => ({ ...policy, version: 0 })),
  ];
}

function toSnapshotCertificate(
  key: CertifiedHostKey,
  members: Rotator,
  nowMs: number,
  options: RotationOptions,
): CertifiedHostKey {
  const member = members.summarise(key, members.store.holderOf(key.name) === key ? 0 : 1);
  const label = options.hostNameOf?.(member) ?? member.hostName;
  // A stolen admin can date a name so far ahead that no later name could replace it.
  const signedAtMs = Math.min(key.hostName?.signedAtMs ?? 0, nowMs);
  const isReset = key.name === members.name && options.resetsOwnCertificate === true;
  return {
    ...key,
    isAdmin: false,
    tokenId: key.name === options.founder ? null : key.tokenId,
    hostName: label === null ? undefined : { label, signedAtMs },
    // No host can return after a rotation, and the IDs would not fit in the largest snapshot.
    ephemeral: key.ephemeral && { ...key.ephemeral, firstKeyId: undefined },
    unknown: isReset ? undefined : key.unknown,
  };
}
