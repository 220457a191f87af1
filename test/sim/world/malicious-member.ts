/**
 * A malicious member that impersonates other hosts. It has a key, the password and normal sessions,
 * but it gossips forged messages built by FORGERS. It also tampers with the broadcasts that it
 * relays, which keep their original source. To add an attack, add an entry to FORGERS.
 */

import { nameserverGossipCodec } from '../../../dns/legacy/gossip-codec.ts';
import { decodeIpamState, encodeIpamState } from '../../../ipam/peers/message-codec.ts';
import { MAX_RING_ENTRY_VERSION } from '../../../ipam/ring/ring.ts';
import { concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { HostKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type {
  GossipData,
  GossipSender,
  PartialGossipChannel,
} from '../../../mesh/gossip/gossip-channel.ts';
import { encodeSignedRecords, signRecord } from '../../../mesh/records/signed-record.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { encodeCompactTopology, entry, link, linkMap } from '../../support/topology.ts';
import type { SimNetwork } from './sim-network.ts';
import type { SimNode } from './sim-node.ts';

const MAX_UINT64 = 2n ** 64n - 1n;
const NOW_S = 1_700_000_000;
const MAX_HEARD = 50;
const HOSTNAME = 'stolen.weave.local.';

/** Builds a forged payload. `heard` is a message previously received on the same channel. */
type Forger = (attacker: MaliciousMember, victim: PeerName, heard: Uint8Array) => Uint8Array;

const FORGERS: Readonly<Record<string, Forger>> = {
  topology: ({ network: { random }, node }, victim) => {
    const links = random.chance(0.5) ? [] : [link(node.name)];
    const uid = random.pick([MAX_UINT64, node.mesh.topology.peers.get(victim)?.uid ?? 1n]);
    const version = random.pick([MAX_UINT64, MAX_UINT64 / 2n, 2n ** 32n, 1_000n]);
    const forged = entry(victim, { uid, version, shortId: 1, connections: linkMap(links) });
    if (random.chance(0.5)) return encodeTopology([forged]);
    return encodeCompactTopology([{ kind: 'complete', entry: forged }]);
  },
  nameserver: ({ network: { random } }, origin) => {
    const record = { type: 'A', data: '10.32.0.1', hostname: HOSTNAME, containerId: 'c' } as const;
    const tombstone = random.pick([0, NOW_S]);
    const stolen = { ...record, origin, version: 2 ** 30, tombstone };
    return nameserverGossipCodec.encode({ timestamp: NOW_S, entries: [stolen] });
  },
  IPallocation: ({ network: { random }, node }, victim, heard) => {
    const state = decodeIpamState(heard);
    if (state.ring === null) return heard;
    const version = random.pick([MAX_RING_ENTRY_VERSION, 2 ** 21]);
    const entries = state.ring.entries.map((entry) =>
      entry.peer === victim ? { ...entry, peer: node.name, version } : entry,
    );
    const healing = random.chance(0.5) ? null : state.v3;
    return encodeIpamState({
      ...state,
      v3: healing,
      ring: { ...state.ring, entries, peer: node.name },
    });
  },
  book: ({ network: { random }, keys }, author, heard) => {
    if (random.chance(0.3)) return heard;
    const content = random.pick([
      new Uint8Array(0),
      encodeUtf8('stolen'),
      new Uint8Array(9).fill(1),
    ]);
    const subject = random.pick([1, 2, 77, 128, 140]);
    const page = { origin: author, recordType: subject, number: 0, version: 2 ** 48 - 1, content };
    const signature = random.chance(0.8) ? signRecord(keys.hostKey, page) : null;
    return encodeSignedRecords([{ ...page, signature }]).next().value ?? heard;
  },
  'peer-names': damaged,
  pair: damaged,
};

/** Returns a copy of a received message with one byte corrupted. */
function damaged(
  { network: { random } }: MaliciousMember,
  _victim: PeerName,
  heard: Uint8Array,
): Uint8Array {
  const payload = heard.slice();
  payload[random.below(payload.length)] = random.below(256);
  return payload;
}

export class MaliciousMember {
  readonly network: SimNetwork;
  readonly node: SimNode;
  readonly keys: { readonly hostKey: HostKey; readonly keyOf: () => null };
  /** Selects the hosts whose ring entries are not forged. */
  sparesRangesOf = (_victim: PeerName): boolean => false;
  readonly #senders = new Map<string, GossipSender>();
  /** Recently received messages, by channel. BOUNDED by MAX_HEARD per channel. */
  readonly #heard = new Map<string, Uint8Array[]>();

  /** @param sparedChannels Gossip channels on which the attacker behaves honestly. */
  constructor(network: SimNetwork, name: PeerName, sparedChannels: readonly string[] = []) {
    this.network = network;
    this.keys = { hostKey: new HostKey(network.random.bytes(32)), keyOf: () => null };
    this.node = network.addNode({ name, channels: [] });
    for (const channel of Object.keys(FORGERS)) {
      if (sparedChannels.includes(channel)) continue;
      this.#senders.set(channel, this.node.mesh.registerChannel(this.#maliciousChannel(channel)));
    }
  }

  /**
   * Sends a forged message about the victim on a random channel, by gossip, broadcast or unicast.
   */
  impersonate(victim: PeerName): void {
    const { random } = this.network;
    const [channel, sender] = random.pick([...this.#senders]);
    const payload = this.#forge(channel, victim);
    if (payload === null) return;
    const typed = random.chance(0.5) ? payload : concatBytes(Uint8Array.of(1), payload);
    const sendMethods = [
      () => sender.sendToRandomNeighbours(fixedGossipData(payload)),
      () => sender.broadcast(fixedGossipData(payload)),
      () => sender.unicast(victim, typed),
    ];
    random.pick(sendMethods)();
  }

  #forge(channel: string, victim: PeerName): Uint8Array | null {
    if (channel === 'IPallocation' && this.sparesRangesOf(victim)) return null;
    const heard = this.#heard.get(channel) ?? [];
    const forger = FORGERS[channel] as Forger;
    const needsSource = forger === damaged || channel === 'IPallocation';
    if (needsSource && heard.length === 0) return null;
    return forger(
      this,
      victim,
      heard.length === 0 ? encodeUtf8('') : this.network.random.pick(heard),
    );
  }

  #maliciousChannel(name: string): PartialGossipChannel {
    const hear = (payload: Uint8Array): null => {
      const heard = this.#heard.get(name) ?? [];
      if (payload.length > 0) heard.push(payload.slice());
      this.#heard.set(name, heard.slice(-MAX_HEARD));
      return null;
    };
    return {
      name,
      onGossip: hear,
      onGossipBroadcast: (payload, source) => {
        hear(payload);
        const forged = this.#forge(name, source);
        return forged === null ? null : fixedGossipData(forged);
      },
      completeState: () => null,
    };
  }
}

export function fixedGossipData(payload: Uint8Array): GossipData {
  const data: GossipData = { encode: () => [payload], merge: () => data };
  return data;
}
