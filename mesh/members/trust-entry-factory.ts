/** Builds an admin's certificates and revocations, so that they supersede older ones. */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { isConfirmedName } from './certified-host-names.ts';
import type { AuthenticatedHost, MembershipDeps } from './membership-types.ts';
import type { MembershipView } from './membership-view.ts';
import type { CertificateSerial } from './serial-ranges.ts';
import {
  type CertifiedName,
  computeHostKeyId,
  type HostCertificate,
  KEY_ID_BYTES,
  type KeyRevocation,
  SERIES_BYTES,
  type TrustEntry,
} from './trust-record.ts';
import type { CertifiedHostKey } from './trust-store.ts';

/** Maximum number of earlier keys that one certificate replaces. */
export const MAX_REPLACED_KEYS = 64;
const MAX_REVOCATION_SEQUENCE = 0xffff;
export const MAX_NAME_TIME_MS = 2 ** 48 - 1;

type IssuedFields = Pick<
  HostCertificate,
  'isAdmin' | 'tokenId' | 'hostName' | 'ephemeral' | 'unknown'
>;

/** What a join asks for an ephemeral host. Without `removeAfterSeconds`, the host is permanent. */
export interface RequestedTerms {
  readonly removeAfterSeconds?: number | undefined;
  readonly firstKeyId?: string | undefined;
}

export class TrustEntryFactory {
  /** The serial of the last ephemeral certificate that this process has issued. */
  lastSerial: CertificateSerial | null = null;
  readonly #view: MembershipView;
  readonly #author: PeerName;
  readonly #deps: MembershipDeps;

  constructor(view: MembershipView, author: PeerName, deps: MembershipDeps) {
    this.#view = view;
    this.#author = author;
    this.#deps = deps;
  }

  /** Returns a host's certificate, followed by the revocations of its other keys in `knownKeys`. */
  certify(
    { name, publicKey }: AuthenticatedHost,
    { isAdmin, tokenId, hostName, ephemeral, unknown }: IssuedFields,
    knownKeys: readonly CertifiedHostKey[],
  ): TrustEntry[] {
    const keyId = computeHostKeyId(publicKey);
    const replaced = knownKeys.filter((key) => key.keyId !== keyId).slice(0, MAX_REPLACED_KEYS);
    // The host keeps the name and the restrictions of its own certificate, or of one it replaces.
    const previous = [
      this.#view.store.findCertificate(name, publicKey),
      ...replaced.filter((key) => !this.#view.store.revocations.has(key.keyId)),
    ];
    const inherited = {
      hostName: previous.map((key) => key?.hostName).find(isConfirmedName) ?? hostName,
      unknown: previous.find((key) => key?.unknown !== undefined)?.unknown ?? unknown,
    };
    return [
      {
        type: 'certificate',
        name,
        publicKey,
        isAdmin,
        tokenId,
        author: this.#author,
        ephemeral,
        ...inherited,
      },
      ...replaced.map((key) => this.revoke(key, 'replaced')),
    ];
  }

  /** Returns the ephemeral part of a joining host's certificate. A member keeps the one it has. */
  chooseTerms(
    host: AuthenticatedHost,
    { removeAfterSeconds, firstKeyId }: RequestedTerms,
  ): IssuedFields['ephemeral'] {
    if (removeAfterSeconds === undefined) return undefined;
    const known = this.#view.store.findCertificate(host.name, host.publicKey);
    if (known !== null) return known.ephemeral;
    const next = this.lastSerial && { ...this.lastSerial, number: this.lastSerial.number + 1 };
    // Only a stolen admin voids serials that have not been issued yet.
    this.lastSerial =
      next === null || this.#view.store.deniedSerials.has(next)
        ? { series: this.#deps.random.bytes(SERIES_BYTES).toHex(), number: 0 }
        : next;
    return { serial: this.lastSerial, removeAfterSeconds, firstKeyId };
  }

  revoke(
    { name, keyId }: Pick<CertifiedHostKey, 'name' | 'keyId'>,
    reason: KeyRevocation['reason'],
  ): KeyRevocation {
    const latest = this.#view.latestRevocationOf(name);
    const sequence = latest && Math.min((latest.sequence ?? 0) + 1, MAX_REVOCATION_SEQUENCE);
    return { type: 'revocation', name, keyId, reason, author: this.#author, sequence };
  }

  /** Records a change for a Weave Net 2 host, which has no key that could be revoked. */
  revokeKeyless(name: PeerName, reason: KeyRevocation['reason']): KeyRevocation {
    return this.revoke({ name, keyId: this.#deps.random.bytes(KEY_ID_BYTES).toHex() }, reason);
  }

  nameTimeMs(): number {
    return Math.max(1, Math.floor(this.#deps.wallMs()));
  }

  /** Dates a host name so that it replaces `previous`, even if this host's clock is behind. */
  stampName(label: string, previous?: CertifiedName): CertifiedName {
    const signedAtMs = Math.max(this.nameTimeMs(), (previous?.signedAtMs ?? 0) + 1);
    return { label, signedAtMs: Math.min(signedAtMs, MAX_NAME_TIME_MS) };
  }

  /**
   * Returns new certificates for the hosts that have a suffix because one of `owners` has their
   * name. Without them, such a host would inherit the name and its access when the owner loses it.
   */
  certifySuffixedNames(owners: readonly PeerName[]): HostCertificate[] {
    const { hostNames } = this.#view;
    const freed = new Set(owners.map((owner) => hostNames.nameOf(owner)));
    return this.#view.nameHolders().flatMap((key) => {
      const label = hostNames.nameOf(key.name);
      const isHeir = freed.has(key.hostName?.label ?? '') && !freed.has(label);
      return isHeir && label !== null
        ? { ...key, hostName: this.stampName(label, key.hostName) }
        : [];
    });
  }
}
