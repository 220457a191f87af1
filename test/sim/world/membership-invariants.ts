/** Tracks what really happened in a history, and checks each host's state against it. */
import assert from 'node:assert/strict';
import type { SignatureVerifier } from '../../../mesh/members/keyring.ts';
import { toSerialRange } from '../../../mesh/members/serial-ranges.ts';
import {
  type CaKeyLink,
  computeHostKeyId,
  isCaKeyLinkValid,
  type TrustEntry,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import type { CheckedHost } from './membership-host.ts';

export class MembershipInvariants {
  /** Every record that a host has stored, by ID. The attacker can replay them all. */
  readonly published = new Map<string, TrustRecord>();
  /** The IDs of the records that the attacker has created. */
  readonly forged = new Set<string>();
  /** The CA keys whose password the attacker has. */
  readonly stolenCaKeys = new Set<string>();
  /** What an admin typed, or confirmed in a rotation, as a CA key followed by a fact. */
  readonly #approved = new Set<string>();
  /** The successors of each CA key, according to the valid links that anyone has signed. */
  readonly #successors = new Map<string, Set<string>>();
  readonly #isSigned: SignatureVerifier;

  constructor(isSigned: SignatureVerifier) {
    this.#isSigned = isSigned;
  }

  approve(caKey: string, facts: readonly string[]): void {
    for (const fact of facts) this.#approved.add(`${caKey} ${fact}`);
  }

  noteLink(link: CaKeyLink): void {
    const successors = this.#successors.get(link.from) ?? new Set();
    if (successors.has(link.to) || !isCaKeyLinkValid(link, this.#isSigned)) return;
    this.#successors.set(link.from, successors.add(link.to));
  }

  /**
   * Checks the safety invariants. Call this after every change of a host.
   * @param isRepinned Whether root has just chosen this host's CA key.
   */
  observe(host: CheckedHost, isRepinned = false): void {
    const { seen, members, caKey } = host;
    const password = members.password();
    if (password !== null) seen.passwords.add(password);
    if (isRepinned) seen.revokedKeys.clear();
    if (isRepinned) seen.voidRanges.length = 0;
    if (isRepinned || caKey !== seen.caKey) seen.records.clear();
    const added = [...members.store.records.values()].filter(({ id }) => !seen.records.has(id));
    for (const record of added) this.#publish(record);
    const areTokensVoid = caKey !== seen.caKey;
    if (caKey !== seen.caKey) this.#checkCaKeyChange(host, isRepinned);

    for (const { id, entries } of added) {
      seen.records.add(id);
      for (const entry of entries) {
        if (entry.type === 'link') continue;
        const isApproved = this.#approved.has(`${caKey} ${formatFact(entry)}`);
        const isExcused = this.stolenCaKeys.has(caKey);
        assert(isApproved || isExcused, 'an entry is in force that no admin approved');
        if (entry.type === 'void') seen.voidRanges.push(entry);
        if (entry.type === 'revocation' && entry.serial)
          seen.voidRanges.push(toSerialRange(entry.serial));
        else if (entry.type === 'revocation') seen.revokedKeys.add(entry.keyId);
        if (entry.type === 'revokedToken')
          seen.revokedTokens.push({ id: entry.tokenId, epoch: members.tokenEpoch });
      }
    }
    if (added.length > 0) {
      for (const name of members.store.certificates.keys()) {
        const key = members.keyOf(name);
        assert(!(key && seen.revokedKeys.has(computeHostKeyId(key))), 'a revoked key came back');
        assert(!(key && host.hasSeenExpire(name)), 'an expired key came back');
      }
    }
    if (areTokensVoid && seen.tokenEpoch !== null) seen.voidEpochs.add(seen.tokenEpoch);
    seen.tokenEpoch = members.tokenEpoch;
    assert(!seen.voidEpochs.has(members.tokenEpoch), 'a token outlived its CA key');
    assert(
      !seen.revokedTokens.some((token) => host.acceptsToken(token)),
      'a revoked token came back',
    );
  }

  #publish(record: TrustRecord): void {
    if (this.published.has(record.id)) return;
    this.published.set(record.id, record);
    for (const entry of record.entries) if (entry.type === 'link') this.noteLink(entry);
    // Any other record of an honest admin is the direct result of a command or of a start.
    if (record.isSnapshot || this.forged.has(record.id)) return;
    this.approve(record.caKey, record.entries.map(formatFact));
  }

  #checkCaKeyChange({ seen, caKey }: CheckedHost, isRepinned: boolean): void {
    assert(!seen.formerCaKeys.has(caKey), 'a host returned to a former CA key');
    if (!isRepinned && seen.caKey !== null) {
      const reached = new Set([seen.caKey]);
      for (const key of reached) for (const to of this.#successors.get(key) ?? []) reached.add(to);
      assert(reached.has(caKey), 'a host changed its CA key without a signed link');
      seen.formerCaKeys.add(seen.caKey);
    }
    seen.caKey = caKey;
  }
}

/** Describes what an entry asserts, without the details that a rotation may change. */
function formatFact(entry: TrustEntry): string {
  switch (entry.type) {
    case 'certificate':
      return `certificate ${computeHostKeyId(entry.publicKey)}`;
    case 'revocation':
      return `revocation ${entry.keyId}`;
    case 'revokedToken':
      return `revoked token ${entry.tokenId}`;
    case 'void':
      return `void ${entry.series} ${entry.first} ${entry.last}`;
    case 'link':
      return `link ${entry.to}`;
    default:
      return `${entry.type} ${entry.text}`;
  }
}
