/**
 * Simulates a converged network from the point of view of the router under test. The simulated
 * members share one copy of the replicated state, so the cost of the simulation grows linearly with
 * their number. A member's connection state is created only when the router dials that member.
 */
import type { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { IPAM_CHANNEL } from '../../ipam/allocator-types.ts';
import { systemClock } from '../../lib/core/clock.ts';
import type { NetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import { systemRandom } from '../../lib/sys/random.ts';
import type { PartialGossipChannel } from '../../mesh/gossip/gossip-channel.ts';
import { hostHolder, tokenHolder } from '../../mesh/members/grants.ts';
import type { JoinGrant } from '../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { encodeTrustRecordList } from '../../mesh/members/trust-record.ts';
import { TrustRecordChannel } from '../../mesh/members/trust-record-channel.ts';
import { RecordStore } from '../../mesh/records/record-store.ts';
import { encodeSignedRecords, type SignedRecord } from '../../mesh/records/signed-record.ts';
import { HashRings } from '../../mesh/topology/link-selector.ts';
import { type PeerLink, PeerTable } from '../../mesh/topology/peer-table.ts';
import { TOPOLOGY_CHANNEL, TopologyChannel } from '../../mesh/topology/topology-channel.ts';
import { encodeCompactTopology } from '../../test/support/topology.ts';
import { SimulatedAllocators } from './simulated-allocators.ts';
import {
  createMember,
  DATABASE_RULES,
  MEMBER_PORT,
  REMOVED_MEMBER,
  RULES,
  type SimulatedMember,
  signRecordsOf,
} from './simulated-member.ts';
import { SimulatedNeighbour } from './simulated-neighbour.ts';

/** Simulated members sign their messages, but skip verification to save time. */
const DEPS = { random: systemRandom, wallMs: Date.now, verifySignature: () => true };
/** How long hosts wait before they announce links, or compare digests after a change. */
const ANNOUNCE_MS = 1_000;
/** The simulated per-hop propagation delay of a topology update. */
const HOP_MS = 400;
const HOPS = 4;
const EPHEMERAL_PORT = 40_000;
/** The ID of the join token with which every worker has joined. */
const TOKEN_ID = '0123456789abcdef';

export interface SimulatedNetworkOptions {
  readonly size: number;
  readonly router: PeerName;
  readonly routerIp: string;
  readonly password: NetworkPassword;
}

export class SimulatedNetwork {
  readonly #options: SimulatedNetworkOptions;
  readonly #members = new Map<PeerName, SimulatedMember>();
  readonly #admin = createMember(0);
  readonly #grants = new Map<PeerName, JoinGrant>();
  readonly #trust: NetworkMembership;
  readonly #trustChannel: TrustRecordChannel;
  readonly #records: RecordStore;
  readonly #allocators: SimulatedAllocators;
  /**
   * The topology table that all simulated members share. The table requires an entry for the local
   * peer, so it is given a placeholder that is never sent.
   */
  readonly #table = new PeerTable(
    { localPeer: { name: UNKNOWN_PEER, nickname: '', uid: 0n, shortId: null } },
    DEPS,
  );
  /** The simulated members that the router has dialled so far, keyed by underlay address. */
  readonly #dialled = new Map<string, SimulatedNeighbour>();
  readonly #connected = new Set<SimulatedNeighbour>();

  constructor(options: SimulatedNetworkOptions) {
    this.#options = options;
    const { size, router, password } = options;
    this.#trust = new NetworkMembership({ ...this.#admin, password }, DEPS);
    this.#trustChannel = new TrustRecordChannel(this.#trust, () => []);
    this.#records = new RecordStore({
      ...DEPS,
      localPeer: UNKNOWN_PEER,
      keys: this.#trust,
      isPresent: (name) => this.#isPresent(name),
      nowMs: () => systemClock.nowMs(),
      countEvent: () => {},
    });
    setInterval(() => this.#records.handleTimeout(systemClock.nowMs()), 100);
    this.#allocators = new SimulatedAllocators({
      router,
      members: this.#members,
      unicast: ({ name: source }, payload) =>
        this.#relayFor(source)?.send({
          kind: 'unicast',
          channel: IPAM_CHANNEL,
          source,
          destination: router,
          payload,
        }),
      broadcast: (source, encode) => {
        const relay = this.#relayFor(source);
        relay?.send({
          kind: 'broadcast',
          channel: IPAM_CHANNEL,
          source,
          payload: encode(),
        });
      },
    });
    for (let index = 0; index < size; index++) this.#allocators.add(this.#admit(index));
    for (const text of RULES) this.#trust.setPolicies([{ type: 'rule', text, isActive: true }]);
    this.#grantRuleNames();
    const rings = new HashRings(this.#members.keys());
    for (const member of this.#members.values()) {
      this.#setLinks(member.name, rings.neighboursOf(member.name));
      this.#publishRecords(member);
    }
  }

  /**
   * The address that the router dials first. It belongs to a member that the router will keep as a
   * neighbour after it has learned the full topology.
   */
  get seedAddress(): string {
    const [name] = new HashRings(this.#members.keys()).neighboursOf(this.#options.router);
    return this.#member(name as PeerName).underlayIp;
  }

  /** Passes a connection to the member whose address the router has dialled. */
  accept(socket: Socket): void {
    const member = this.#members.values().find((peer) => peer.underlayIp === socket.localAddress);
    if (member === undefined) socket.destroy();
    else (this.#dialled.get(member.underlayIp) ?? this.#createNeighbour(member)).accept(socket);
  }

  /**
   * Simulates a worker host joining the network. The host connects to its neighbours, publishes its
   * DNS names and obtains an address range.
   */
  async join(): Promise<void> {
    const member = this.#admit(this.#options.size);
    const { name } = member;
    this.#gossipLastTrustRecord();
    await sleep(ANNOUNCE_MS);
    this.#compare(this.#trustChannel.name);
    const neighbours = new HashRings(this.#members.keys()).neighboursOf(name);
    this.#setLinks(name, neighbours);
    for (const neighbour of neighbours) this.#setLink(neighbour, name, true);
    await this.#announceOverTime([...neighbours].toSpliced(1, 0, name));
    for (const record of this.#publishRecords(member)) {
      for (const payload of encodeSignedRecords([record])) {
        this.#relayFor(name)?.send({
          kind: 'broadcast',
          channel: this.#records.name,
          source: name,
          payload,
        });
      }
    }
    this.#allocators.add(member);
    this.#allocators.announceJoin(member, createMember(member.index - 1));
  }

  /** Simulates running `weave remove` on the admin host to remove a worker that is online. */
  async remove(): Promise<void> {
    const member = createMember(REMOVED_MEMBER);
    this.#trust.removeWorkers([member.name]);
    this.#gossipLastTrustRecord();
    this.#members.delete(member.name);
    this.#records.scheduleRecheck();
    await sleep(ANNOUNCE_MS);
    this.#compare(this.#trustChannel.name);
    // After a removal, every host republishes its topology entry. An update this large is not
    // pushed, so the router fetches it by comparing digests with its neighbours.
    for (let hop = 0; hop < HOPS; hop++) {
      for (const { name, index } of this.#members.values()) {
        if (index % HOPS === hop) this.#setLink(name, member.name, false);
      }
      [...this.#connected][hop]?.compare(TOPOLOGY_CHANNEL);
      await sleep(HOP_MS);
    }
    this.#compare(TOPOLOGY_CHANNEL);
    await sleep(ANNOUNCE_MS);
    this.#allocators.startTakeover(this.#admin, member);
  }

  #member(name: PeerName): SimulatedMember {
    return this.#members.get(name) as SimulatedMember;
  }

  #isPresent(name: PeerName): boolean {
    return name === this.#options.router || this.#members.has(name);
  }

  #admit(index: number): SimulatedMember {
    const member = createMember(index);
    const { name, hostKey } = member;
    const isAdmin = name === this.#admin.name;
    const role = { isAdmin, tokenId: isAdmin ? null : TOKEN_ID, label: member.nickname };
    this.#members.set(name, member);
    this.#grants.set(name, this.#trust.admit({ name, publicKey: hostKey.publicKey }, role));
    return member;
  }

  /** Grants `web` to the join token, and each other name in the rules to the worker that runs it. */
  #grantRuleNames(): void {
    const grant = (text: string): void =>
      this.#trust.setPolicies([{ type: 'grant', text, isActive: true }]);
    grant(`web ${tokenHolder(TOKEN_ID)}`);
    for (let index = 1; index < DATABASE_RULES; index++) {
      const { name, hostKey } = createMember(index);
      const holder = hostHolder({ name, publicKey: hostKey.publicKey });
      for (const kind of ['app', 'db']) grant(`${kind}-${index} ${holder}`);
    }
  }

  #publishRecords(member: SimulatedMember): SignedRecord[] {
    const records = signRecordsOf(member, this.#linksOf(member.name));
    for (const payload of encodeSignedRecords(records)) {
      this.#records.onGossip(payload, member.name, systemClock.nowMs());
    }
    return records;
  }

  #linksOf(name: PeerName): PeerName[] {
    return [...(this.#table.peers.get(name)?.connections.keys() ?? [])];
  }

  #setLink(name: PeerName, remote: PeerName, isUp: boolean): void {
    const others = this.#linksOf(name).filter((neighbour) => neighbour !== remote);
    this.#setLinks(name, isUp ? [...others, remote] : others);
  }

  #setLinks(name: PeerName, remotes: Iterable<PeerName>): void {
    const connections = new Map<PeerName, PeerLink>();
    for (const remotePeer of remotes) {
      if (!this.#isPresent(remotePeer)) continue;
      const outbound = name < remotePeer;
      const ip = this.#members.get(remotePeer)?.underlayIp ?? this.#options.routerIp;
      const remoteTcpAddr = `${ip}:${outbound ? MEMBER_PORT : EPHEMERAL_PORT + (name % 20_000)}`;
      connections.set(remotePeer, { remotePeer, remoteTcpAddr, outbound, established: true });
    }
    const version = (this.#table.peers.get(name)?.version ?? 0n) + 1n;
    const entry = { ...this.#member(name), version, connections };
    this.#table.applyUpdate(encodeCompactTopology([{ kind: 'complete', entry }]));
  }

  /** Returns the neighbour through which a member's messages reach the router. */
  #relayFor(source: PeerName): SimulatedNeighbour | undefined {
    const all = [...this.#connected];
    return all.find(({ member }) => member.name === source) ?? all[source % all.length];
  }

  #gossip(
    channel: string,
    payload: Uint8Array,
    from: Iterable<SimulatedNeighbour> = this.#connected,
  ): void {
    for (const link of from)
      link.send({ kind: 'gossip', channel, source: link.member.name, payload });
  }

  #gossipLastTrustRecord(): void {
    const last = [...this.#trust.store.records.values()].slice(-1);
    this.#gossip(this.#trustChannel.name, encodeTrustRecordList(last));
  }

  /**
   * Sends topology entries to the router in several batches, to simulate updates from hosts that
   * are different numbers of hops away.
   */
  async #announceOverTime(names: PeerName[]): Promise<void> {
    const batchSize = Math.ceil(names.length / HOPS);
    while (names.length > 0) {
      this.#gossip(TOPOLOGY_CHANNEL, this.#table.encodeCompact(names.splice(0, batchSize), true));
      await sleep(HOP_MS);
    }
  }

  #compare(channel: string): void {
    for (const neighbour of this.#connected) neighbour.compare(channel);
  }

  /** Creates the gossip channel for the shared topology. The channel omits removed members. */
  #createTopologyChannel(): PartialGossipChannel {
    const channel = new TopologyChannel({ topology: this.#table, onUpdate: () => {} });
    const isPresent = (name: number): boolean => this.#isPresent(name as PeerName);
    return {
      name: channel.name,
      startsOwnDigestSync: true,
      onGossip: (...message) => channel.onGossip(...message),
      digestSync: {
        digests: () =>
          new Map([...channel.digestSync.digests()].filter(([name]) => isPresent(name))),
        stateOf: (names) => channel.digestSync.stateOf(new Set([...names].filter(isPresent))),
      },
    };
  }

  #createNeighbour(member: SimulatedMember): SimulatedNeighbour {
    const { name } = member;
    const { router } = this.#options;
    const grant = this.#grants.get(name) ?? null;
    const membership = new NetworkMembership({ ...member, password: null, grant }, DEPS);
    membership.subscribe(({ records }) => this.#trust.receive(records, 'gossip'));
    const neighbour: SimulatedNeighbour = new SimulatedNeighbour(member, {
      router,
      membership,
      channels: [
        this.#createTopologyChannel(),
        this.#records,
        this.#trustChannel,
        this.#allocators.channelOf(member),
      ],
      onUnicast: ({ channel, destination, payload }) => {
        const to = this.#members.get(destination);
        if (to !== undefined && channel === IPAM_CHANNEL)
          this.#allocators.handleUnicast(to, payload);
      },
      onLinkChanged: (isUp) => {
        if (isUp) this.#connected.add(neighbour);
        else this.#connected.delete(neighbour);
        if (!this.#members.has(name)) return;
        this.#setLink(name, router, isUp);
        const entry = this.#table.encodeCompact([name], true);
        this.#gossip(TOPOLOGY_CHANNEL, entry, isUp ? [neighbour] : this.#connected);
      },
    });
    this.#dialled.set(member.underlayIp, neighbour);
    return neighbour;
  }
}
