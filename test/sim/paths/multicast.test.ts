/**
 * Tests multicast in simulated meshes, with thousands of joins and leaves during restarts and
 * partitions. A subscribed host must receive the group from every reachable host, and no state may
 * remain for departed hosts or listeners.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  MulticastTable,
  type MulticastTableDeps,
} from '../../../features/multicast/multicast-table.ts';
import type { Mac } from '../../../lib/core/mac.ts';
import {
  type MulticastGroup,
  multicastGroupToBytes,
  multicastGroupToMac,
  readMulticastGroup,
} from '../../../lib/core/multicast-group.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { DataPath } from '../world/data-path.ts';
import { converge } from '../world/expect.ts';
import { ethernet, ipv4Packet } from '../world/frames.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const GROUPS = Array.from({ length: 6 }, (_, i) =>
  readMulticastGroup(Uint8Array.of(239, 1, 1, i), 0, 4),
);
const WORKLOADS = [0xa, 0xb, 0xc] as Mac[];
/** Time for a subscription to reach all hosts, including batching and propagation delays. */
const ANNOUNCE_MS = 400;
/**
 * Time for a subscription to reach all hosts after a lost message, through the next digest
 * comparison.
 */
const RESYNC_MS = 31_000;

/** A simulated router with workloads that use IGMP. */
class Host {
  readonly node: SimNode;
  /**
   * The group MAC addresses that each peer subscribes to. A peer with no entry receives all groups.
   */
  readonly needs = new Map<PeerName, ReadonlySet<number>>();
  /** The time since which each group has had at least one listener on this host. */
  readonly joinedMs = new Map<MulticastGroup, number>();
  readonly table: MulticastTable;
  /** Number of frames received from remote workloads, keyed by the last byte of the frame. */
  readonly received = new Map<number, number>();
  readonly #path: DataPath | null;
  readonly #network: SimNetwork;
  readonly #listening = new Map<Mac, Set<MulticastGroup>>(WORKLOADS.map((mac) => [mac, new Set()]));

  constructor(name: PeerName, network: SimNetwork, hasFrames: boolean) {
    this.#network = network;
    this.#path = hasFrames ? new DataPath(network, name) : null;
    if (this.#path !== null) {
      this.#path.onFrame = (frame) => {
        const mark = frame.at(-1) as number;
        this.received.set(mark, (this.received.get(mark) ?? 0) + 1);
      };
    }
    this.node = network.addNode({
      name,
      ...(this.#path === null ? {} : { dataPaths: [this.#path] }),
    });
    const { mesh } = this.node;
    const { peers } = mesh.topology;
    const uidOf = (host: PeerName): bigint | null => peers.get(host)?.uid ?? null;
    const deps = { records: mesh.records, hosts: () => peers.keys(), uidOf };
    const dataPlane: MulticastTableDeps['dataPlane'] = {
      sendMulticastQuery: ({ group }) => this.#answer(group),
      setGroups: (host, macs) => {
        this.#path?.plane.setMulticastSubscriptions(host, macs);
        if (macs === null) this.needs.delete(host);
        else this.needs.set(host, new Set(macs));
      },
      setReportDelivery() {},
    };
    this.table = new MulticastTable(name, { ...deps, dataPlane }, network.nowMs);
    mesh.onPeersChanged(() => this.table.handlePeersChanged());
    this.node.poll(this.table, 20);
  }

  /**
   * Makes a random workload join or leave a group. Occasionally it first drops all of its groups
   * without sending an IGMP leave.
   */
  change(random: SeededRandom): void {
    const mac = random.pick(WORKLOADS);
    if (random.chance(0.05)) this.#listening.get(mac)?.clear();
    this.toggle(random.pick(GROUPS), mac);
  }

  /** Makes the workload join the group, or leave it if it is already a member. */
  toggle(group: MulticastGroup, mac = WORKLOADS[0] as Mac): void {
    const groups = this.#listening.get(mac) as Set<MulticastGroup>;
    if (groups.delete(group)) this.#report(mac, group, true);
    else {
      groups.add(group);
      this.#report(mac, group, false);
    }
    const listened = new Set([...this.#listening.values()].flatMap((all) => [...all]));
    for (const group of this.joinedMs.keys()) if (!listened.has(group)) this.joinedMs.delete(group);
    for (const group of listened) {
      if (!this.joinedMs.has(group)) this.joinedMs.set(group, this.#network.nowMs);
    }
  }

  /** Sends a packet to the group, with `mark` (1 to 255) as its last byte. */
  send(group: MulticastGroup, mark: number): void {
    const packet = ipv4Packet({ payloadBytes: 20, df: true });
    packet.set(multicastGroupToBytes(group), 16);
    packet[packet.length - 1] = mark;
    this.#path?.capture(ethernet(0x0800, packet, this.node.name, multicastGroupToMac(group)));
  }

  sendsTo(other: Host, group: MulticastGroup): boolean {
    return this.needs.get(other.node.name)?.has(multicastGroupToMac(group)) ?? true;
  }

  #report(mac: Mac, group: MulticastGroup, isLeaving: boolean): void {
    this.node.input((nowMs) =>
      this.table.handleMessage({ type: 'report', mac, reports: [{ group, isLeaving }] }, nowMs),
    );
  }

  /** Answers an IGMP query from each workload after a random delay. */
  #answer(about: MulticastGroup | null): void {
    const { events, random } = this.#network;
    for (const [mac, groups] of this.#listening) {
      events.after(random.below(700), () => {
        for (const group of groups) {
          if (about === null || about === group) this.#report(mac, group, false);
        }
      });
    }
  }
}

class MulticastMesh {
  readonly network: SimNetwork;
  hosts: Host[];
  readonly #hasFrames: boolean;

  /**
   * Creates a mesh and waits for it to converge.
   * @param links Pairs of host indexes that can reach each other, or null if all hosts can.
   * @param hasFrames Whether the hosts run real data planes.
   */
  constructor(
    random: SeededRandom,
    count: number,
    links: readonly (readonly [number, number])[] | null = null,
    hasFrames = links !== null,
  ) {
    this.network = new SimNetwork(random, { blockProbability: 0, cutsWrites: !hasFrames });
    this.#hasFrames = hasFrames;
    this.hosts = Array.from({ length: count }, (_, i) => this.#add((i + 1) as PeerName));
    for (const [i, a] of this.nodes.entries()) {
      for (const [j, b] of this.nodes.entries()) {
        const isLinked = links?.some((link) => link.includes(i) && link.includes(j)) ?? true;
        if (i < j && !isLinked) this.network.cut(a, b);
      }
    }
    for (const [i, j] of links ?? []) this.nodes[i]?.connect([this.nodes[j] as SimNode]);
    converge(this.network, this.nodes, 2 * MINUTE);
    this.network.run(MINUTE);
  }

  get nodes(): SimNode[] {
    return this.hosts.map(({ node }) => node);
  }

  restart(at: number): void {
    const { node } = this.hosts[at] as Host;
    node.kill();
    this.hosts[at] = this.#add(node.name);
  }

  /**
   * Asserts that every host forwards each group to the hosts that joined it at least `knownMs` ago.
   */
  check(knownMs: number, hosts = this.hosts): void {
    const { nowMs } = this.network;
    for (const from of hosts) {
      for (const to of hosts) {
        if (from === to) continue;
        for (const [group, joinedMs] of to.joinedMs) {
          if (nowMs - joinedMs < knownMs || from.sendsTo(to, group)) continue;
          const age = nowMs - joinedMs;
          assert.fail(
            `${to.node.name} gets nothing from ${from.node.name} ${age} ms after joining`,
          );
        }
      }
    }
  }

  /** Returns whether each host is sent exactly the groups that it has joined. */
  isLean(): boolean {
    return this.hosts.every((from) =>
      this.hosts.every(
        (to) =>
          from === to ||
          GROUPS.every((group) => from.sendsTo(to, group) === to.joinedMs.has(group)),
      ),
    );
  }

  #add(name: PeerName): Host {
    const host = new Host(name, this.network, this.#hasFrames);
    const others = this.hosts?.filter(({ node }) => node.alive) ?? [];
    const [first = null] = others;
    if (name > 1 || first !== null) {
      const target = first?.node ?? (this.network.nodes[0] as SimNode);
      if (target !== host.node) host.node.connect([target]);
    }
    return host;
  }
}

test('multicast traffic reaches only hosts that joined the group, and starts within 400 ms of joining', () => {
  forSeeds(8000, searchSize(4, 20), (random) => {
    const mesh = new MulticastMesh(random, 5);
    for (let i = 0; i < 500; i++) {
      random.pick(mesh.hosts).change(random);
      mesh.network.run(random.below(1_500));
      mesh.check(ANNOUNCE_MS);
    }
    mesh.network.runUntil(() => mesh.isLean(), 5 * MINUTE, 'multicast forwarding is pruned');
  });
});

test('multicast recovers after restarts, connection resets and partitions', () => {
  forSeeds(8100, searchSize(6, 20), (random) => {
    const mesh = new MulticastMesh(random, 6);
    for (let round = 0; round < 10; round++) {
      const left = mesh.hosts.slice(0, 3);
      const right = mesh.hosts.slice(3);
      const isDivided = random.chance(0.4);
      if (isDivided) mesh.network.partition(mesh.nodes.slice(0, 3), mesh.nodes.slice(3));
      for (let i = 0; i < 20; i++) {
        random.pick(mesh.hosts).change(random);
        mesh.network.run(random.below(3_000));
        if (random.chance(0.1)) mesh.network.breakConnection();
        if (!isDivided && random.chance(0.1)) mesh.restart(random.below(mesh.hosts.length));
        for (const half of isDivided ? [left, right] : [mesh.hosts]) mesh.check(RESYNC_MS, half);
      }
      mesh.network.heal();
      converge(mesh.network, mesh.nodes, 5 * MINUTE);
      mesh.network.run(RESYNC_MS);
      mesh.check(RESYNC_MS);
    }
    mesh.network.runUntil(() => mesh.isLean(), 10 * MINUTE, 'multicast forwarding is pruned');
  });
});

test('a restarted host receives all multicast groups until it announces its subscriptions', () => {
  forSeeds(8300, 4, (random) => {
    const mesh = new MulticastMesh(random, 5);
    assert.ok(mesh.isLean());
    mesh.restart(2);
    converge(mesh.network, mesh.nodes, 2 * MINUTE);
    mesh.network.run(1_000);
    const back = mesh.hosts[2] as Host;
    const others = mesh.hosts.filter((host) => host !== back);
    assert.ok(others.every((host) => GROUPS.every((group) => host.sendsTo(back, group))));
    mesh.network.runUntil(() => mesh.isLean(), 5 * MINUTE, 'multicast forwarding is pruned');
  });
});

test('multicast state for a host is removed when the host leaves', () => {
  forSeeds(8200, 2, (random) => {
    const mesh = new MulticastMesh(random, 4);
    for (let i = 0; i < 20; i++) random.pick(mesh.hosts).change(random);
    const gone = mesh.hosts.pop() as Host;
    gone.node.kill();
    mesh.network.runUntil(
      () => mesh.hosts.every(({ node }) => !node.mesh.topology.peers.has(gone.node.name)),
      10 * MINUTE,
      'removal of the host from the topology',
    );
    mesh.network.run(1_000);
    for (const { needs, table } of mesh.hosts) {
      assert.equal(needs.has(gone.node.name), false);
      const { groups, hostsReceivingAllGroups } = table.status();
      const hosts = [...groups.flatMap(({ listeners }) => listeners), ...hostsReceivingAllGroups];
      assert.ok(hosts.every(({ host }) => host !== gone.node.name));
    }
  });
});

/**
 * Links of a sparse mesh, as zero-based host indexes. In the diagram, hosts are numbered from 1.
 *
 *   1 ── 2 ── 3 ── 4         5 is linked to 1 and 2, and 6 is linked to 3
 */
const SPARSE = [
  [0, 1],
  [1, 2],
  [2, 3],
  [1, 4],
  [2, 5],
  [0, 4],
] as const;

test('relays forward multicast traffic only along branches that lead to a listener', () => {
  forSeeds(8400, 3, (random) => {
    const mesh = new MulticastMesh(random, 6, SPARSE);
    const G = GROUPS[0] as MulticastGroup;
    const arrived = (from: number): string => {
      for (const { received } of mesh.hosts) received.clear();
      // The first frame makes each relay compute its downstream hosts, so count only the second.
      for (const mark of [1, 2]) {
        mesh.hosts[from]?.send(G, mark);
        mesh.network.run(200);
      }
      return mesh.hosts.map(({ received }) => received.get(2) ?? 0).join('');
    };
    const join = (at: number): void => mesh.hosts[at]?.toggle(G);
    assert.equal(arrived(0), '000000');
    join(3);
    mesh.network.run(ANNOUNCE_MS);
    assert.equal(arrived(0), '011100');
    assert.equal(arrived(5), '001100');
    join(4);
    mesh.network.run(ANNOUNCE_MS);
    assert.equal(arrived(0), '011110');
    assert.equal(arrived(3), '011010');
    join(3);
    mesh.network.run(3_000);
    assert.equal(arrived(0), '000010');
    // Restart a relay. Traffic must be rerouted so that the remaining listeners still receive it.
    join(5);
    mesh.network.run(ANNOUNCE_MS);
    mesh.restart(1);
    mesh.network.run(3_000);
    assert.equal(arrived(0), '011011');
  });
});

test('after a relay crashes, multicast recovers no more than 500 ms later than broadcast', () => {
  forSeeds(8500, searchSize(6, 20), (random) => {
    const ring = Array.from({ length: 6 }, (_, i) => [i, (i + 1) % 6] as const);
    const mesh = new MulticastMesh(random, 6, ring);
    const [sender, near, , listener] = mesh.hosts as [Host, Host, Host, Host];
    const [G] = GROUPS as [MulticastGroup];
    const floodedGroup = readMulticastGroup(Uint8Array.of(224, 0, 0, 251), 0, 4);
    listener.toggle(G);
    mesh.network.run(ANNOUNCE_MS);
    const silences = [0, 0];
    const heardMs = [mesh.network.nowMs, mesh.network.nowMs];
    for (let i = 0; i < 1_500; i++) {
      if (i === 100) near.node.kill();
      listener.received.clear();
      sender.send(G, 1);
      sender.send(floodedGroup, 2);
      mesh.network.run(20);
      for (const which of [0, 1] as const) {
        const { nowMs } = mesh.network;
        if (listener.received.has(which + 1)) heardMs[which] = nowMs;
        silences[which] = Math.max(silences[which] as number, nowMs - (heardMs[which] as number));
      }
    }
    const [stream, broadcast] = silences as [number, number];
    assert.ok(broadcast > 100 && broadcast < 10_000, `broadcasts: ${broadcast} ms`);
    assert.ok(stream <= broadcast + 500, `stream: ${stream} ms, broadcasts: ${broadcast} ms`);
  });
});
