/**
 * Holds the keys of a connection that uses NaCl secretbox. The Weave Net 2 datagram format has no
 * key ID, so the receiver tries the newest key and then the previous one. Legacy peers never rekey.
 */
import { wipeBytes } from '../../core/bytes.js';

export class SecretboxKeys {
  /** The current send key. */
  sealing: Uint8Array;
  /** The receive keys. The peer may be using either the newest or the previous key. */
  newest: Uint8Array;
  previous: Uint8Array | null = null;

  /** Installs a copy of the first key. */
  constructor(first: Uint8Array) {
    this.newest = first.slice();
    this.sealing = this.newest;
  }

  /**
   * Installs a copy of a new key. The key is accepted for decryption immediately, but is not used
   * for encryption until `use` is called.
   */
  add(key: Uint8Array): void {
    if (this.previous !== null) wipeBytes(this.previous);
    this.previous = this.newest;
    this.newest = key.slice();
  }

  /** Switches sending to the most recently added key. */
  use(): void {
    this.sealing = this.newest;
  }

  wipe(): void {
    wipeBytes(this.newest);
    if (this.previous !== null) wipeBytes(this.previous);
  }
}
