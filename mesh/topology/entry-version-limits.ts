/**
 * Stops an attacker from using up the version numbers of a host's topology entry.
 *
 * Topology entries are unsigned, so any member can forge one for another host. The victim normally
 * overrides the forgery by publishing a higher version. That would be impossible if the attacker
 * used the maximum version. An entry is therefore only accepted if its version is within a limit
 * that its host has published in a signed record.
 *
 * The record contains the limit as a 64-bit unsigned integer. If a host has published no record,
 * its limit is HEADROOM. A host's version only gets that high during an attack.
 */
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../records/signed-record.ts';

/**
 * The initial limit on the version number of a host's topology entry, and the amount by which the
 * host raises that limit. In normal use, a host takes years to use this many versions. An attacker
 * would have to make the host raise its limit 2^31 times to exhaust the version numbers.
 */
const HEADROOM = 2n ** 32n;
/**
 * This host overrides a forgery of its topology entry by publishing a higher version, but only if
 * the forged version is at most this value. A forgery can arrive even if it exceeds the host's
 * published limit, because Weave Net 2 peers relay entries without checking them.
 */
const MAX_SUPERSEDED_VERSION = 2n ** 63n;
const MAX_VERSION = 2n ** 64n - 1n;

export interface TopologyVersionLimitsDeps {
  readonly localPeer: PeerName;
  readonly records: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  readonly hasKey: (host: PeerName) => boolean;
  /**
   * Called when any host's version limit changes. Topology entries that were rejected earlier may
   * now be valid, and should be fetched again.
   */
  readonly onLimitChanged: () => void;
}

export class TopologyVersionLimits {
  readonly #deps: TopologyVersionLimitsDeps;
  /**
   * The highest topology entry version that each host currently allows. The size of the map is
   * limited by the number of hosts in the record store.
   */
  readonly #limits = new Map<PeerName, bigint>();

  constructor(deps: TopologyVersionLimitsDeps) {
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.versionLimit, {
      decode: (content) => new ByteReader(content).u64be(),
      onRecords: (host, [limit]) => {
        if (limit === undefined) this.#limits.delete(host);
        else this.#limits.set(host, limit);
        deps.onLimitChanged();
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
  allowsVersion(host: PeerName, version: bigint): boolean {
    if (version <= this.#limitOf(host)) return true;
    return host === this.#deps.localPeer ? version <= MAX_SUPERSEDED_VERSION : !this.hasKey(host);
  }

  /**
   * Makes sure that this host's published version limit is at least `version`, and publishes a
   * higher limit if it is not. Call this before announcing a topology entry with that version.
   */
  raiseOwnLimitTo(version: bigint): void {
    const { localPeer, records } = this.#deps;
    if (version <= this.#limitOf(localPeer)) return;
    const limit = version < MAX_VERSION - HEADROOM ? version + HEADROOM : MAX_VERSION;
    this.#limits.set(localPeer, limit);
    records.publish(HOST_RECORD_TYPE.versionLimit, 0, new ByteWriter().u64be(limit).finish());
  }

  #limitOf(host: PeerName): bigint {
    return this.#limits.get(host) ?? HEADROOM;
  }
}
