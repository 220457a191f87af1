/**
 * The keys of simulated routers without a password, as if their cards had reached everybody. All
 * simulated routers share what one has found out about a signature, so that none checks it again.
 */
import { concatBytes, equalBytes } from '../../../core/bytes.js';
import { isSignedBy } from '../../../core/crypto/host-key.js';
import type { PeerName } from '../../../core/peer-name.js';
import type { KeyBook } from '../../../mesh/members/key-book.js';
import { hostKeyOf } from '../../support/members.js';

const MAX_CHECKS = 100_000;

interface Check {
  readonly key: Uint8Array;
  readonly content: Uint8Array;
  readonly isGood: boolean;
}

export class HostKeys {
  readonly #publicKeys = new Map<PeerName, Uint8Array>();
  /** By label and signature. BOUNDED by MAX_CHECKS: emptied when it is full. */
  readonly #checks = new Map<string, Check>();

  /** A copied machine has the key of the other one. */
  of(name: PeerName): KeyBook {
    const hostKey = hostKeyOf(name);
    this.#publicKeys.set(name, hostKey.publicKey);
    return { hostKey, keyOf: (peer) => this.#publicKeys.get(peer) ?? null };
  }

  readonly isSigned: typeof isSignedBy = (key, signature, label, ...parts) => {
    const text = label + Buffer.from(signature).toString('latin1');
    const known = this.#checks.get(text);
    const content = concatBytes(...parts);
    if (known !== undefined && equalBytes(known.key, key) && equalBytes(known.content, content)) {
      return known.isGood;
    }
    if (this.#checks.size >= MAX_CHECKS) this.#checks.clear();
    const isGood = isSignedBy(key, signature, label, content);
    this.#checks.set(text, { key, content, isGood });
    return isGood;
  };
}
