/**
 * Prevents version exhaustion attacks on topology entries. Entries are unsigned, so any member can
 * forge one for another host. The victim supersedes the forgery with a higher version, unless the
 * attacker has used the maximum version. An entry is therefore only accepted up to a limit that its
 * host has published in a signed record:
 *
 *   limit u64      defaults to HEADROOM, which a host only reaches under attack
 */
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../records/record.js';

/**
 * The amount by which a version limit is raised. One step lasts for years of normal use, and an
 * attacker needs 2^31 steps to exhaust all versions.
 */
const HEADROOM = 2n ** 32n;
/**
 * The highest version of a forged local entry that this host will supersede. Such versions can
 * arrive because legacy peers relay entries without checking limits.
 */
const MAX_SUPERSEDED_VERSION = 2n ** 63n;
const MAX_VERSION = 2n ** 64n - 1n;

export interface TopologyVersionLimitsDeps {
  readonly self: PeerName;
  readonly records: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  readonly hasKey: (host: PeerName) => boolean;
  /** Called when a limit changes, since previously rejected entries may now be valid. */
  readonly onRaised: () => void;
}

export class TopologyVersionLimits {
  readonly #deps: TopologyVersionLimitsDeps;
  /** Published limits by host. BOUNDED by the number of origins in the record store. */
  readonly #limits = new Map<PeerName, bigint>();

  constructor(deps: TopologyVersionLimitsDeps) {
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.versionLimit, {
      decode: (content) => new ByteReader(content).u64be(),
      onRecords: (host, [limit]) => {
        if (limit === undefined) this.#limits.delete(host);
        else this.#limits.set(host, limit);
        deps.onRaised();
      },
    });
  }

  hasKey(host: PeerName): boolean {
    return this.#deps.hasKey(host);
  }

  /**
   * Returns true if the host's entry may have this version. Hosts without a key, such as legacy
   * peers, have no limit.
   */
  allows(host: PeerName, version: bigint): boolean {
    if (version <= this.#limitOf(host)) return true;
    return host === this.#deps.self ? version <= MAX_SUPERSEDED_VERSION : !this.hasKey(host);
  }

  /** Raises the published local limit if necessary. Call this before announcing the version. */
  cover(version: bigint): void {
    const { self, records } = this.#deps;
    if (version <= this.#limitOf(self)) return;
    const limit = version < MAX_VERSION - HEADROOM ? version + HEADROOM : MAX_VERSION;
    this.#limits.set(self, limit);
    records.publish(HOST_RECORD_TYPE.versionLimit, 0, new ByteWriter().u64be(limit).finish());
  }

  #limitOf(host: PeerName): bigint {
    return this.#limits.get(host) ?? HEADROOM;
  }
}
