/**
 * Lists everything that a peer can reach before its admission, and attacks each entry. The attacker
 * has the pre-shared key, a revoked host key, two former passwords and every record that it saw as
 * a member. It must not change anything, and must not be sent anything secret.
 *
 * The lists of control tags and membership messages are checked by the compiler, so a new message
 * type needs a new entry here.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { type HostKey, SIGNATURE_BYTES, SigningKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { CONTROL_TAG, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import type {
  MembershipHello,
  MembershipMessage,
} from '../../../mesh/members/membership-messages.ts';
import {
  encodeTrustRecordList,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import {
  encodePeerNameInUseMessage,
  encodePeerNameMessage,
} from '../../../mesh/peer/peer-name-conflict-resolver.ts';
import { claimCaKey, networkPassword, removeHosts } from '../../support/members.ts';
import { formatTopologyView } from '../world/expect.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { RAW_PEER_ADDRESS, RAW_PEER_IP, RawPeer, type RawPeerOptions } from '../world/raw-peer.ts';
import { SeededRandom } from '../world/seeded-random.ts';

/** A network from which an admin has been removed, and what the attacker took from that admin. */
class Fixture {
  readonly world = new MembersWorld(new SeededRandom(66));
  readonly nodes: MemberNode[];
  /** The admin under attack. */
  readonly target: MemberNode;
  readonly bystander: MemberNode;
  readonly stolen: MemberNode;
  readonly formerPasswords = [this.world.firstPassword];
  readonly formerRecords: TrustRecord[];

  constructor() {
    const { world } = this;
    const [target, stolen, bystander, other] = world.build(2, 2) as MemberNode[] as [
      MemberNode,
      MemberNode,
      MemberNode,
      MemberNode,
    ];
    [this.target, this.stolen, this.bystander] = [target, stolen, bystander];
    this.nodes = [target, bystander, other];
    stolen.members.prepareRotation().apply();
    world.run(5_000);
    const password = stolen.members.password() ?? assert.fail();
    this.formerPasswords.push(password);
    target.members.setPassword(networkPassword(encodeUtf8(password)));
    world.run(5_000);
    this.formerRecords = [...stolen.members.store.records.values()];
    stolen.kill();
    removeHosts(target.members, [stolen.name]);
    target.members.setPolicies([{ type: 'rule', text: 'web db', isActive: true }]);
    world.awaitMesh(this.nodes);
    world.run(60_000);
  }

  /** Returns all state that an unadmitted peer must not influence. */
  observe(): unknown[] {
    return this.nodes.map((node) => ({
      membership: node.members.state(),
      topology: formatTopologyView(node),
      sessions: node.status().terminationCount,
      admissions: node.status().counters['handshakes-ok'],
      // The duplicate name check and probes would show up here.
      unicasts: node.status().counters[`messages-received-tag-${CONTROL_TAG.gossipUnicast}`],
      probes: this.world.journal?.filter((line) => line.includes(' probe ')),
      // A transport accepts datagrams only for the connections that it has been given.
      transports: node.overlays.map(({ links }) => [...links.keys()]),
      name: [node.lostTo, node.isKeyRevoked, node.mesh.mayHaveNameConflict(this.world.nowMs)],
      warnings: node.status().warnings,
      words: [[...node.words.words], node.words.unicasts.length],
    }));
  }
}

/** One connection of the attacker. */
class Attack {
  readonly fixture: Fixture;
  readonly identity: RawPeerOptions;
  readonly peers: RawPeer[] = [];
  readonly #caKey: string;

  constructor(fixture: Fixture, identity: RawPeerOptions, caKey: string) {
    this.fixture = fixture;
    this.identity = identity;
    this.#caKey = caKey;
  }

  connect(options: Partial<RawPeerOptions> = {}): RawPeer {
    const { world, target } = this.fixture;
    const peer = new RawPeer(world, target, { ...this.identity, ...options });
    this.peers.push(peer);
    return peer;
  }

  hello(records = this.fixture.formerRecords): MembershipHello {
    return { kind: 'hello', caKey: this.#caKey, hasSnapshot: false, hasPassword: true, records };
  }

  /** Sends a message as the first one of a session, and in another session after a `hello`. */
  sendTagged(tag: number, payload: Uint8Array): void {
    this.connect().sendTagged(tag, payload);
    const peer = this.connect();
    peer.send(this.hello());
    peer.sendTagged(tag, payload);
  }

  send(...messages: MembershipMessage[]): void {
    this.connect().send(...messages);
    this.connect().send(this.hello(), ...messages);
  }

  /**
   * Returns certificates and rotations that former CA keys have signed or that have been forged.
   */
  forgeRecords(): TrustRecord[] {
    const { target, formerPasswords, world } = this.fixture;
    const { name, hostKey } = this.identity;
    const { publicKey } = hostKey;
    const entries: TrustEntry[] = [
      { type: 'certificate', name, publicKey, isAdmin: true, tokenId: null, author: name },
      { type: 'rule', text: 'any any', version: 9, isActive: true, author: name },
    ];
    const next = new SigningKey(world.random.bytes(32));
    return formerPasswords.flatMap((password) => {
      const former = new SigningKey(networkPassword(encodeUtf8(password)).caSeed);
      const record = signTrustRecord(former, { isSnapshot: false, author: name, entries });
      const link = signCaKeyLink(former, next.publicKey.toHex());
      const snapshots = [link, { ...link, from: target.members.caKey }].map((signedLink) =>
        signTrustRecord(next, {
          isSnapshot: true,
          author: name,
          entries: [signedLink, ...entries],
        }),
      );
      return [record, claimCaKey(record, target.members.caKey), ...snapshots];
    });
  }

  gossip(tag: number, channel: string, payload: Uint8Array): void {
    const destination = tag === CONTROL_TAG.gossipUnicast && {
      destination: this.fixture.target.name,
    };
    this.sendTagged(
      tag,
      encodeGossip({ channel, source: this.identity.name, payload, ...destination }),
    );
  }

  /**
   * Returns the claim that another host keeps the target's name, signed with the attacker's key.
   */
  claimTargetName(): Uint8Array {
    const { name, uid: about } = this.fixture.target.mesh.topology.self;
    const claim = {
      kind: 'kept',
      name,
      uid: 1n,
      namePriorityMs: 1e14,
      about,
      nickname: '',
    } as const;
    const unsigned = encodePeerNameMessage({ ...claim, proof: new Uint8Array(SIGNATURE_BYTES) });
    const signed = unsigned.subarray(0, -SIGNATURE_BYTES);
    const proof = this.identity.hostKey.sign('weave-net 3 name claim', signed);
    return encodePeerNameMessage({ ...claim, proof });
  }
}

type Surface = (attack: Attack) => void;
const WORD = encodeUtf8('planted');
const sendEmpty =
  (tag: number): Surface =>
  (attack) =>
    attack.sendTagged(tag, new Uint8Array(0));

const CONTROL_TAGS: Record<keyof typeof CONTROL_TAG, Surface> = {
  heartbeat: sendEmpty(CONTROL_TAG.heartbeat),
  gossip: (attack) => {
    attack.gossip(CONTROL_TAG.gossip, 'words', WORD);
    attack.gossip(CONTROL_TAG.gossip, 'peer-names', attack.claimTargetName());
    attack.gossip(CONTROL_TAG.gossip, 'members', encodeTrustRecordList(attack.forgeRecords()));
  },
  gossipUnicast: (attack) => attack.gossip(CONTROL_TAG.gossipUnicast, 'words', WORD),
  gossipBroadcast: (attack) => attack.gossip(CONTROL_TAG.gossipBroadcast, 'words', WORD),
  overlayControl: (attack) => attack.sendTagged(CONTROL_TAG.overlayControl, Uint8Array.of(0, 1)),
  members: (attack) => {
    for (const bytes of [[], [0], [1, 255], [99]]) {
      attack.sendTagged(CONTROL_TAG.members, Uint8Array.from(bytes));
    }
  },
  nameTaken: (attack) =>
    attack.sendTagged(
      CONTROL_TAG.nameTaken,
      encodePeerNameInUseMessage('', attack.claimTargetName()),
    ),
  rekey: (attack) => attack.sendTagged(CONTROL_TAG.rekey, new Uint8Array(49)),
  forget: (attack) => attack.sendTagged(CONTROL_TAG.forget, Uint8Array.of(1)),
  forceTcp: sendEmpty(CONTROL_TAG.forceTcp),
  datagram: (attack) => attack.sendTagged(CONTROL_TAG.datagram, new Uint8Array(100)),
};

const MEMBERSHIP_MESSAGES: Record<MembershipMessage['kind'], Surface> = {
  hello: (attack) => {
    const { target, bystander } = attack.fixture;
    const own = target.members.store.findCertificate(target.name, target.members.hostKey.publicKey);
    for (const records of [
      own?.records ?? [],
      ...attack.forgeRecords().map((record) => [record]),
    ]) {
      attack.connect().send(attack.hello([...records]), { kind: 'accept' });
    }
    // The signing half of a host key is not authenticated by the handshake.
    const { hostKey } = attack.identity;
    const mixed = {
      agreementKeyPair: hostKey.agreementKeyPair,
      publicKey: bystander.members.hostKey.publicKey,
    };
    attack.connect({ hostKey: mixed as HostKey }).send(attack.hello(), { kind: 'accept' });
  },
  records: (attack) => {
    for (const records of [
      attack.fixture.formerRecords,
      ...attack.forgeRecords().map((record) => [record]),
    ]) {
      attack.connect().send(attack.hello(), { kind: 'records', records }, { kind: 'accept' });
    }
  },
  accept: (attack) => attack.send({ kind: 'accept' }),
  refuse: (attack) => {
    for (const reason of ['removed', 'retired-ca', 'name-held'] as const) {
      attack.send({ kind: 'refuse', reason });
    }
  },
  'name-free': (attack) => attack.send({ kind: 'name-free' }),
  stored: (attack) => {
    const { target } = attack.fixture;
    const before = target.mesh.membershipConfirmations();
    attack.send({
      kind: 'stored',
      recordId: [...target.members.store.records.keys()].at(-1) ?? '',
    });
    assert.deepEqual(target.mesh.membershipConfirmations(), before);
  },
};

const OTHER_SURFACES: Record<string, Surface> = {
  'silence after the handshake': (attack) => attack.connect(),
  'handshake features': (attack) => {
    const extraFeatures = {
      NamePriority: '999999999999999',
      Connections: '',
      FullMeshLimit: '0',
      IPv4Range: '192.0.2.0/24',
    };
    attack.connect({ extraFeatures, trustsRemote: true }).send(attack.hello(), { kind: 'accept' });
  },
  'a handshake probe': (attack) => attack.connect({ isProbe: true }),
  'an unknown control tag': sendEmpty(200),
  'a legacy handshake with a former password': (attack) => {
    for (const password of attack.fixture.formerPasswords) {
      attack.connect({ maxVersion: 2, password: encodeUtf8(password) });
    }
  },
  'an unencrypted handshake': (attack) => attack.connect({ maxVersion: 2, credentials: null }),
  'the UID of a running host, followed by a disconnect': (attack) => {
    for (const { mesh } of attack.fixture.nodes) {
      const peer = attack.connect({ uid: mesh.topology.self.uid });
      peer.send(attack.hello());
      peer.close();
    }
  },
  datagrams: (attack) => {
    const { world, target } = attack.fixture;
    const connectionUid = attack.connect().rig.introduction?.connectionUid ?? assert.fail();
    world.sendDatagram(RAW_PEER_IP, target.ip, 'sleeve', connectionUid);
    assert.equal(target.overlays[0]?.links.size, 2);
  },
};

/** Returns the identities under which the attacker connects. */
function listIdentities({ world, target, bystander, stolen }: Fixture): RawPeerOptions[] {
  const { psk, hostKey } = stolen.members;
  const newKey = world.newKey();
  return [
    { name: stolen.name, hostKey, psk },
    { name: 99 as PeerName, hostKey: newKey, psk },
    { name: bystander.name, hostKey: newKey, psk },
    { name: target.name, hostKey: newKey, psk },
  ];
}

/** Asserts that the target has sent only its own certificate and a refusal. */
function assertNothingLeaked(peer: RawPeer, target: MemberNode): void {
  for (const { isSnapshot, entries } of peer.receivedRecords) {
    const isOwn = entries.every(
      (entry) => entry.type === 'certificate' && entry.name === target.name,
    );
    assert.ok(isOwn && !isSnapshot, 'the attacker was sent a record about other hosts');
  }
  assert.ok(peer.rig.messages.every(({ tag }) => tag === CONTROL_TAG.members));
  assert.ok(peer.received.every(({ kind }) => ['hello', 'records', 'refuse'].includes(kind)));
}

const SURFACES = [
  ...Object.entries(CONTROL_TAGS).map(([tag, run]) => [`the control tag ${tag}`, run] as const),
  ...Object.entries(MEMBERSHIP_MESSAGES).map(
    ([kind, run]) => [`the ${kind} message`, run] as const,
  ),
  ...Object.entries(OTHER_SURFACES),
];

for (const [title, run] of SURFACES) {
  test(`an unauthorised peer cannot read or change any state through ${title}`, () => {
    const fixture = new Fixture();
    const { world, target, stolen } = fixture;
    world.journal = [];
    const before = fixture.observe();
    for (const identity of listIdentities(fixture)) {
      for (const caKey of [target.members.caKey, stolen.members.caKey, '42'.repeat(32)]) {
        const attack = new Attack(fixture, identity, caKey);
        run(attack);
        // The wait covers the admission timeout, and refills the rate limit for new connections.
        world.run(15_000);
        for (const peer of attack.peers) assertNothingLeaked(peer, target);
        assert.equal(target.sockets.size, 2, 'the attacker still has a connection');
        assert.deepEqual(fixture.observe(), before);
      }
    }
    assert.equal(target.status().counters['connections-rejected-accept-rate'], undefined);
    assert.ok(!world.journal.some((line) => line.includes('10.0.77.7')));
  });
}

test('an unauthorised peer at a configured address cannot stop the router from redialling that address', () => {
  const fixture = new Fixture();
  const { world, target, stolen } = fixture;
  // The dialer drops a configured address if the peer there was removed with `weave rmpeer`.
  target.input((nowMs) => target.mesh.removePeer(stolen.name, nowMs));
  for (const identity of listIdentities(fixture)) {
    let dials = 0;
    world.listeners.set(RAW_PEER_ADDRESS, (from) => {
      dials++;
      const peer = new RawPeer(world, from, { ...identity, outbound: false });
      peer.send(new Attack(fixture, identity, target.members.caKey).hello(), { kind: 'accept' });
      assertNothingLeaked(peer, target);
      peer.close();
    });
    const address = { text: RAW_PEER_IP, ips: [RAW_PEER_IP as typeof target.ip], port: null };
    target.input((nowMs) => target.mesh.connect([address], true, nowMs));
    world.run(30_000);
    assert.deepEqual(target.status().targets, [RAW_PEER_IP]);
    assert.ok(dials >= 3, `the address was dialled only ${dials} times`);
    const shown = target
      .status()
      .connections.find((connection) => connection.address === RAW_PEER_ADDRESS);
    assert.equal(shown?.peer, null);
  }
});
