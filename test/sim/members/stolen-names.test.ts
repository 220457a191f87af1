/**
 * Tests a malicious member that tries to take over the peer name of a running host. The attacker
 * can send any message to any peer, but like a worker it cannot sign with the CA key.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { type HostKey, SIGNATURE_BYTES, SigningKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipData, PartialGossipChannel } from '../../../mesh/gossip/gossip-channel.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import {
  decodeTrustRecord,
  encodeTrustRecordList,
  signTrustRecord,
} from '../../../mesh/members/trust-record.ts';
import { encodePeerNameMessage } from '../../../mesh/peer/peer-name-conflict-resolver.ts';
import { hostKeyOf, networkPassword } from '../../support/members.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { encodeCompactTopology, entry, link, linkMap } from '../../support/topology.ts';
import { converge } from '../world/expect.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const PASSWORD = encodeUtf8('wfvAwt7sj');
/** The UID that the attacker uses when it impersonates the victim. */
const UID = 7n;

/** Sends the messages of a host that has the victim's name but the attacker's key. */
class Impersonator {
  victim: SimNode;
  readonly #node: SimNode;
  readonly #key: HostKey;
  #attempts = 0;

  constructor(node: SimNode, victim: SimNode, key: HostKey) {
    this.#node = node;
    this.victim = victim;
    this.#key = key;
  }

  /** Announces a certificate for the victim's name and the attacker's key, without the CA key. */
  announceCertificate(): void {
    const { name } = this.victim;
    const { publicKey } = this.#key;
    const author = ++this.#attempts as PeerName;
    const { bytes } = signTrustRecord(new SigningKey(publicKey.slice(0, 32)), {
      isSnapshot: false,
      author,
      entries: [{ type: 'certificate', name, publicKey, isAdmin: true, tokenId: null, author }],
    });
    // Every second record claims to be signed with the network's CA key.
    if (author % 2 === 0) bytes.set(Uint8Array.fromHex(this.victim.members?.caKey ?? ''));
    this.#gossip('members', encodeTrustRecordList([decodeTrustRecord(bytes)]));
  }

  /** Announces a forged topology entry for the victim, with a higher version. */
  announceEntry(): void {
    const { self } = this.victim.mesh.topology;
    const links = linkMap([link(this.#node.name)]);
    const forged = entry(self.name, { uid: UID, version: self.version + 9n, connections: links });
    this.#gossip('topology', encodeCompactTopology([{ kind: 'complete', entry: forged }]));
  }

  /** Announces a signed claim to the victim's peer name. */
  claimName(): void {
    const { name, uid: about } = this.victim.mesh.topology.self;
    const claim = {
      kind: 'kept',
      name,
      uid: UID,
      namePriorityMs: 1e14,
      about,
      nickname: '',
    } as const;
    const unsigned = encodePeerNameMessage({ ...claim, proof: new Uint8Array(SIGNATURE_BYTES) });
    const proof = this.#key.sign('weave-net 3 name claim', unsigned.subarray(0, -SIGNATURE_BYTES));
    this.#gossip('peer-names', encodePeerNameMessage({ ...claim, proof }));
  }

  #gossip(name: string, payload: Uint8Array): void {
    const data: GossipData = { encode: () => [payload], merge: () => data };
    const channel: PartialGossipChannel = { name, onGossip: () => null, completeState: () => data };
    this.#node.mesh.registerChannel(channel).sendToRandomNeighbours(data);
  }
}

/** Returns the membership state of an existing member after a restart. */
function restart(name: PeerName): NetworkMembership {
  const options = { name, hostKey: hostKeyOf(name), password: networkPassword(PASSWORD) };
  const deps = { random: new SeededRandom(name), wallMs: () => 0 };
  return new NetworkMembership(
    { ...options, state: new NetworkMembership(options, deps).state() },
    deps,
  );
}

test("a malicious member cannot take over another host's peer name", () => {
  forSeeds(9700, searchSize(6, 100), (random) => {
    const network = new SimNetwork(random, { blockProbability: 0, password: PASSWORD });
    const names = [1, 2, 3, 4, 5, 6] as PeerName[];
    const nodes = names.map((name) => network.addNode({ name, members: restart(name) }));
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    converge(network, nodes, MINUTE);
    network.run(random.pick([0, 20 * MINUTE]));
    const [first, attacker, ...others] = nodes as [SimNode, SimNode, ...SimNode[]];
    let victim = first;
    const impersonator = new Impersonator(attacker, victim, hostKeyOf(99 as PeerName));
    const announcesCertificate = random.chance(0.7);
    const restartsAt = random.below(300);
    let isBackMs = 0;
    for (let round = 0; round < 400; round++) {
      if (announcesCertificate) impersonator.announceCertificate();
      // Forged links may disrupt routing, but only while the attacker keeps sending them.
      if (round >= 120 && round < 240) {
        impersonator.announceEntry();
        isBackMs = Math.max(isBackMs, network.nowMs + 5_000);
      }
      impersonator.claimName();
      if (round === 200) {
        const newcomer = network.addNode({ name: 7 as PeerName });
        newcomer.connect(others);
        others.push(newcomer);
        isBackMs = network.nowMs + 10_000;
      }
      if (round === restartsAt) {
        victim.kill();
        network.run(random.below(3_000));
        victim = network.addNode({ name: victim.name, members: restart(victim.name) });
        victim.connect(others);
        impersonator.victim = victim;
        isBackMs = network.nowMs + 5_000;
      }
      network.run(500);
      assert.equal(victim.lostTo, null, `the name is lost after ${round / 2} s`);
      if (network.nowMs < isBackMs) continue;
      for (const { name, mesh } of others) {
        const isThere = mesh.routes.unicast.has(victim.name);
        assert.ok(isThere, `host${name} has no route to the victim after ${round / 2} s`);
        const { uid } = mesh.topology.peers.get(victim.name) ?? {};
        assert.equal(
          uid,
          victim.mesh.topology.self.uid,
          `host${name} has the wrong UID for the victim`,
        );
      }
    }
  });
});
