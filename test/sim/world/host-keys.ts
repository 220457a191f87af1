/**
 * Provides host keys for simulated routers that have no password, as if every public key had
 * already been distributed. The routers share a cache of signature checks to keep simulations fast.
 */
import { concatBytes, equalBytes } from '../../../lib/core/bytes.ts';
import { isSignedBy, setEd25519Backend } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { loadEd25519Backend } from '../../../lib/sys/crypto/ed25519.ts';
import type { MemberKeyring } from '../../../mesh/members/keyring.ts';
import { hostKeyOf } from '../../support/members.ts';

// Signature checks dominate the cost of these simulations, so use the router's faster backend.
setEd25519Backend(await loadEd25519Backend());

const MAX_CHECKS = 100_000;

interface Check {
  readonly key: Uint8Array;
  readonly content: Uint8Array;
  readonly isGood: boolean;
}

export class HostKeys {
  readonly #publicKeys = new Map<PeerName, Uint8Array>();
  /** Cached results, keyed by label and signature. BOUNDED by MAX_CHECKS; cleared when full. */
  readonly #checks = new Map<string, Check>();

  /** Returns the keyring for a peer. The key depends only on the name, so clones share it. */
  of(name: PeerName): MemberKeyring {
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
