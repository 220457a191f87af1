/**
 * Holds the keys of a connection that uses NaCl secretbox. The Weave Net 2 datagram format has no
 * key ID, so the receiver tries the newest key and then the previous one. Legacy peers never rekey.
 */
import { wipeBytes } from '../../lib/core/bytes.ts';

export class SecretboxKeys {
  /** The current send key. */
  sendKey: Uint8Array;
  /** The receive keys. The peer may be using either the newest or the previous key. */
  newestKey: Uint8Array;
  previousKey: Uint8Array | null = null;

  /** Installs a copy of the first key. */
  constructor(first: Uint8Array) {
    this.newestKey = first.slice();
    this.sendKey = this.newestKey;
  }

  /**
   * Installs a copy of a new key. The key is accepted for decryption immediately, but is not used
   * for encryption until `useNewestKey` is called.
   */
  add(key: Uint8Array): void {
    if (this.previousKey !== null) wipeBytes(this.previousKey);
    this.previousKey = this.newestKey;
    this.newestKey = key.slice();
  }

  /** Switches sending to the most recently added key. */
  useNewestKey(): void {
    this.sendKey = this.newestKey;
  }

  wipe(): void {
    wipeBytes(this.newestKey);
    if (this.previousKey !== null) wipeBytes(this.previousKey);
  }
}
