/** Decides which records of expired hosts an admin may replace with void ranges of serials. */
import { equalBytes } from '../../lib/core/bytes.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PolicySummary } from './membership-types.ts';
import type { MembershipView } from './membership-view.ts';
import { type CertificateSerial, SerialRanges, toSerialRange } from './serial-ranges.ts';
import type { TrustEntry } from './trust-record.ts';
import type { CertifiedHostKey } from './trust-store.ts';

/**
 * Number of recent expiries whose records are kept, so that hosts can still show them. Older ones
 * are discarded once there are as many again.
 */
const KEPT_EXPIRIES = 32;
/** Maximum number of ranges in a void record. */
const MAX_VOID_RANGES = 32_000;

/**
 * Returns the entries of a new void record, or none if too few records could be discarded.
 * @param rangeOwners The hosts that own address ranges. Releasing these takes their revocations.
 */
export function chooseVoidRanges(
  members: MembershipView & { activePolicies(): PolicySummary[] },
  rangeOwners: ReadonlySet<PeerName>,
): TrustEntry[] {
  const { store } = members;
  const expiries = [...store.revocations.values()].filter(({ reason }) => reason === 'expired');
  if (expiries.length < 2 * KEPT_EXPIRIES) return [];
  // A route approval or a grant can name a key, and must not apply again if that is forgotten.
  const namedKeys = new Set(members.activePolicies().flatMap(({ text }) => text.split(' ')));
  // A name whose latest revocation is `replaced` would seem to belong to a Weave Net 2 host.
  const replaced = new Set(
    members.revocations().flatMap(({ name, reason }) => (reason === 'replaced' ? name : [])),
  );
  const latest = new Map(expiries.map((expiry) => [expiry.name, expiry]));
  const discarded = expiries.slice(0, -KEPT_EXPIRIES).flatMap((expiry) => {
    const { name, keyId, serial } = expiry;
    const key = store.findRevokedCertificate(expiry);
    const isNeeded =
      (rangeOwners.has(name) && store.holderOf(name) === null) ||
      namedKeys.has(keyId) ||
      (replaced.has(name) && latest.get(name) === expiry) ||
      // Another admin made the key permanent while it expired.
      (key !== null && key.ephemeral === undefined);
    if (isNeeded || serial === undefined) return [];
    // If two admins certified the key concurrently, the second certificate must become void too.
    return [serial, ...(key === null ? [] : listSerials(key))].map(toSerialRange);
  });
  if (discarded.length < KEPT_EXPIRIES) return [];
  const { ranges } = new SerialRanges([...store.voidSerials.ranges, ...discarded]);
  if (ranges.length > MAX_VOID_RANGES) return [];
  return ranges.map((range) => ({ type: 'void', ...range }));
}

/** Returns the serials of a key's certificates, except for a certificate in a snapshot. */
const listSerials = ({ records, publicKey }: CertifiedHostKey): CertificateSerial[] =>
  records
    .flatMap(({ entries }) => entries)
    .flatMap((entry) =>
      entry.type === 'certificate' && equalBytes(entry.publicKey, publicKey)
        ? (entry.ephemeral?.serial ?? [])
        : [],
    );
