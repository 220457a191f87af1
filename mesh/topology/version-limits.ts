/**
 * Entries of the topology aren't signed, so any member can invent one for another host. That host
 * overtakes it with the next version, and the lie ends with the liar, unless the liar has used up
 * all versions. So an entry counts only up to the limit that its host has signed on a page:
 *
 *   limit u64      no page: HEADROOM, which only a host that is lied about ever reaches
 */
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import { type PageBook, SUBJECT } from '../book/page.js';

/** More than a host takes in years, and so little that a liar needs 2^31 rounds for all of them. */
const HEADROOM = 2n ** 32n;
/** Originals repeat any version, and believe a host again once it has overtaken it: up to here. */
const OVERTAKEN = 2n ** 63n;
const LAST = 2n ** 64n - 1n;

export interface VersionLimitsModules {
  readonly self: PeerName;
  readonly book: Pick<PageBook, 'follow' | 'write'>;
  readonly hasKey: (host: PeerName) => boolean;
  /** Entries that were refused may count now. */
  readonly onRaised: () => void;
}

export class VersionLimits {
  readonly #modules: VersionLimitsModules;
  /** BOUNDED by the authors of the book. */
  readonly #limits = new Map<PeerName, bigint>();

  constructor(modules: VersionLimitsModules) {
    this.#modules = modules;
    modules.book.follow(SUBJECT.versionLimit, {
      decode: (content) => new ByteReader(content).u64be(),
      onPages: (host, [limit]) => {
        if (limit === undefined) this.#limits.delete(host);
        else this.#limits.set(host, limit);
        modules.onRaised();
      },
    });
  }

  hasKey(host: PeerName): boolean {
    return this.#modules.hasKey(host);
  }

  /** Whether an entry of the host may have this version. Any, if it has no key, as originals. */
  allows(host: PeerName, version: bigint): boolean {
    if (version <= this.#limitOf(host)) return true;
    return host === this.#modules.self ? version <= OVERTAKEN : !this.hasKey(host);
  }

  /** Before others are told of this version of our own entry. */
  cover(version: bigint): void {
    const { self, book } = this.#modules;
    if (version <= this.#limitOf(self)) return;
    const limit = version < LAST - HEADROOM ? version + HEADROOM : LAST;
    this.#limits.set(self, limit);
    book.write(SUBJECT.versionLimit, 0, new ByteWriter().u64be(limit).finish());
  }

  #limitOf(host: PeerName): bigint {
    return this.#limits.get(host) ?? HEADROOM;
  }
}
