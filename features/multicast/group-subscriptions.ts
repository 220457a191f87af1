/**
 * Tracks the multicast groups that each host subscribes to. Each host publishes its subscriptions
 * as a record that is replicated to all other hosts. After a host starts, it receives the traffic
 * of all groups until it publishes its record. A missing record therefore causes extra traffic, but
 * no loss.
 *
 * A record starts with the host's 64-bit process UID and a type byte. Integers are big-endian.
 * - Type 0 is followed by a 16-bit count of IPv4 groups, the IPv4 groups (4 bytes each), and the
 *   IPv6 groups (16 bytes each).
 * - Type 1 means that the host needs every group. It is followed by a `MulticastFloodReason`.
 */
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { Family } from '../../lib/core/ip.ts';
import {
  getMulticastGroupFamily,
  type MulticastGroup,
  multicastGroupToBytes,
  readMulticastGroup,
} from '../../lib/core/multicast-group.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { parseReasonCode } from '../../lib/core/untrusted-text.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/signed-record.ts';
import {
  MAX_MULTICAST_GROUPS,
  MULTICAST_FLOOD_REASONS,
  type MulticastFloodReason,
} from './local-listeners.ts';

/**
 * The set of multicast groups that a host needs, or a code that explains why the host needs every
 * group.
 */
export type MulticastSubscription = ReadonlySet<MulticastGroup> | MulticastFloodReason;

/**
 * Maximum total number of (host, group) subscriptions. If a host's subscriptions would exceed the
 * limit, that host is sent every group.
 */
const MAX_PAIRS = 65_536;

export interface GroupSubscriptionTableDeps {
  readonly records: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  /**
   * Returns the UID of a host's router process, which changes on every restart. Returns null if the
   * host is not in the topology.
   */
  readonly uidOf: (host: PeerName) => bigint | null;
}

interface GroupRecord {
  readonly uid: bigint;
  readonly subscription: MulticastSubscription;
}

/**
 * Called when a remote host's multicast subscriptions change. `needs` is null if the host's
 * subscriptions are unknown, in which case it must be sent every group.
 */
type ChangeListener = (host: PeerName, needs: MulticastSubscription | null) => void;

export class GroupSubscriptionTable {
  readonly #onChange: ChangeListener;
  readonly #deps: GroupSubscriptionTableDeps;
  /**
   * The latest list of multicast subscriptions that each host has published, even if the host has
   * since restarted.
   */
  readonly #records = new Map<PeerName, GroupRecord>();
  /**
   * The multicast subscriptions that currently apply to each host. Subscriptions published before a
   * host's last restart are excluded.
   */
  readonly #activeSubscriptions = new Map<PeerName, MulticastSubscription>();
  #hostGroupPairCount = 0;

  constructor(deps: GroupSubscriptionTableDeps, onChange: ChangeListener) {
    this.#onChange = onChange;
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.groups, {
      decode: decodeMulticastSubscriptions,
      onRecords: (host, [record]) => {
        if (record === undefined) this.#records.delete(host);
        else this.#records.set(host, record);
        this.#revalidate(host);
      },
    });
  }

  /**
   * Returns the multicast groups that a host subscribes to. Returns null if the host has published
   * no subscriptions since it started, in which case it must be sent every group.
   */
  subscriptionOf(host: PeerName): MulticastSubscription | null {
    return this.#activeSubscriptions.get(host) ?? null;
  }

  /** Publishes this host's multicast subscriptions to the other hosts. */
  publish(self: PeerName, subscription: MulticastSubscription): void {
    this.#activeSubscriptions.set(self, subscription);
    const uid = this.#deps.uidOf(self) ?? 0n;
    this.#deps.records.publish(
      HOST_RECORD_TYPE.groups,
      0,
      encodeMulticastSubscriptions({ uid, subscription }),
    );
  }

  /**
   * Stops using the subscriptions of hosts that have left or restarted. Call this whenever the set
   * of peers changes.
   */
  handlePeersChanged(): void {
    for (const host of this.#records.keys()) this.#revalidate(host);
  }

  #revalidate(host: PeerName): void {
    const record = this.#records.get(host);
    const isCurrent = record !== undefined && this.#deps.uidOf(host) === record.uid;
    const before = this.subscriptionOf(host);
    if (before === (isCurrent ? record.subscription : null)) return;
    this.#hostGroupPairCount -= countOf(before);
    this.#activeSubscriptions.delete(host);
    if (isCurrent) {
      const exceedsLimit = this.#hostGroupPairCount + countOf(record.subscription) > MAX_PAIRS;
      const needs = exceedsLimit ? 'network-limit' : record.subscription;
      this.#hostGroupPairCount += countOf(needs);
      this.#activeSubscriptions.set(host, needs);
    }
    this.#onChange(host, this.subscriptionOf(host));
  }
}

const countOf = (needs: MulticastSubscription | null): number =>
  needs === null || typeof needs === 'string' ? 0 : needs.size;

export function encodeMulticastSubscriptions({ uid, subscription }: GroupRecord): Uint8Array {
  const writer = new ByteWriter().u64be(uid);
  if (typeof subscription === 'string')
    return writer.u8(1).bytes(encodeUtf8(subscription)).finish();
  const groups = [...subscription].sort();
  const ofFamily = (family: Family): MulticastGroup[] =>
    groups.filter((group) => getMulticastGroupFamily(group) === family);
  writer.u8(0).u16be(ofFamily(4).length);
  for (const group of [...ofFamily(4), ...ofFamily(6)]) writer.bytes(multicastGroupToBytes(group));
  return writer.finish();
}

/**
 * Decodes the multicast subscriptions that a host has published.
 * @throws {DecodeError} `truncated` or `multicast-invalid`.
 */
export function decodeMulticastSubscriptions(content: Uint8Array): GroupRecord {
  const reader = new ByteReader(content);
  const uid = reader.u64be();
  if (reader.u8() !== 0) {
    return {
      uid,
      subscription: parseReasonCode(MULTICAST_FLOOD_REASONS, decodeUtf8(reader.rest())),
    };
  }
  const groups = new Set<MulticastGroup>();
  const read = (family: Family): void => {
    groups.add(readMulticastGroup(reader.bytes(family === 4 ? 4 : 16), 0, family));
    if (groups.size > MAX_MULTICAST_GROUPS) {
      throw new DecodeError(
        'multicast-invalid',
        `a host's subscription list has more than ${MAX_MULTICAST_GROUPS} multicast groups`,
      );
    }
  };
  for (let left = reader.u16be(); left > 0; left--) read(4);
  while (reader.remainingBytes > 0) read(6);
  return { uid, subscription: groups };
}
